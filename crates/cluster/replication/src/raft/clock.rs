//! The monotonic clock of all Raft groups, in microseconds since an origin within this process.

use std::sync::OnceLock;
use std::time::Duration;

use breccia_raft::Moment;
use tokio::time::Instant;

fn origin() -> Instant {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    // The origin lies in the past, so that times before the first call can be represented too.
    *ORIGIN.get_or_init(|| Instant::now().checked_sub(HEAD_START).unwrap_or_else(Instant::now))
}

const HEAD_START: Duration = Duration::from_secs(60);

/// The current time.
pub(crate) fn now() -> Moment {
    Moment::new(u64::try_from(origin().elapsed().as_micros()).unwrap_or(u64::MAX))
}

/// The instant that a moment stands for.
pub(crate) fn instant(moment: Moment) -> std::time::Instant {
    origin().into_std() + Duration::from_micros(moment.micros())
}
