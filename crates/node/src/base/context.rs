//! Options that apply to a request as a whole, such as its deadline.
//!
//! The context belongs to the task rather than to a node handle. It therefore reaches every step of
//! a request, through any handle, and setting it allocates nothing.

use std::num::NonZeroU16;
use std::time::Duration;

use breccia_types::limits::{REQUEST_DEADLINE_DEFAULT, REQUEST_ID_REMEMBERED};
use tokio::time::Instant;

/// The maximum duration of a write, regardless of its deadline. A write with an unknown outcome is
/// retried, and the retries must end well before shards forget its request id.
const WRITE_TIME_MAX: Duration = Duration::from_secs(5 * 60);

const _: () = assert!(WRITE_TIME_MAX.as_secs() * 2 < REQUEST_ID_REMEMBERED.as_secs());

tokio::task_local! {
    static CURRENT: RequestContext;
}

/// Options for all requests that a future makes to a [`Node`](crate::Node).
///
/// ```no_run
/// # async fn example(node: breccia_node::Node) -> Result<(), breccia_types::RequestError> {
/// let deadline = tokio::time::Instant::now() + std::time::Duration::from_secs(120);
/// let context = breccia_node::RequestContext::default().with_deadline(deadline);
/// let rows = context.scope(node.count(node.redis_table())).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestContext {
    deadline: Option<Instant>,
    /// Zero for none. A `Duration` would make the future of every request larger.
    lock_timeout_millis: u32,
    /// The generation of the advisory locks without which edits must not commit.
    lock_generation: Option<NonZeroU16>,
    allows_future_versions: bool,
}

impl RequestContext {
    /// Returns the context of the running future, or the default outside [`RequestContext::scope`].
    #[must_use]
    pub fn current() -> Self {
        CURRENT.try_with(|context| *context).unwrap_or_default()
    }

    /// Sets the deadline, which also applies on the nodes that the request is forwarded to. Without
    /// a deadline, each operation may take 30 seconds. A write never takes more than five minutes.
    #[must_use]
    pub const fn with_deadline(self, deadline: Instant) -> Self {
        Self { deadline: Some(deadline), ..self }
    }

    /// Accepts versions that are more than
    /// [`VERSION_AHEAD_MAX`](breccia_types::version::VERSION_AHEAD_MAX) in the future.
    #[must_use]
    pub const fn allowing_future_versions(self) -> Self {
        Self { allows_future_versions: true, ..self }
    }

    /// Limits each wait of a SQL write or a schema change for locks.
    #[doc(hidden)]
    #[must_use]
    pub fn with_lock_timeout(self, timeout: Option<Duration>) -> Self {
        let millis = timeout.unwrap_or_default().as_millis();
        Self { lock_timeout_millis: u32::try_from(millis).unwrap_or(u32::MAX), ..self }
    }

    /// Returns the limit on waits for locks, if one is set.
    #[doc(hidden)]
    #[must_use]
    pub fn lock_timeout(self) -> Option<Duration> {
        (self.lock_timeout_millis > 0)
            .then(|| Duration::from_millis(self.lock_timeout_millis.into()))
    }

    pub(crate) const fn with_lock_generation(self, generation: NonZeroU16) -> Self {
        Self { lock_generation: Some(generation), ..self }
    }

    /// Returns the deadline, if one is set.
    #[must_use]
    pub const fn deadline(self) -> Option<Instant> {
        self.deadline
    }

    /// Whether versions may be any distance in the future.
    #[must_use]
    pub const fn allows_future_versions(self) -> bool {
        self.allows_future_versions
    }

    /// Runs a future in this context. Tasks that it spawns do not inherit the context.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }
}

/// The deadline of a read that starts now.
pub(crate) fn deadline() -> Instant {
    let given = RequestContext::current().deadline;
    given.unwrap_or_else(|| Instant::now() + REQUEST_DEADLINE_DEFAULT)
}

/// The deadline of a write that starts now.
pub(crate) fn write_deadline() -> Instant {
    write_deadline_from(Instant::now())
}

/// Like [`write_deadline`], for a caller that has just read the clock.
pub(crate) fn write_deadline_from(now: Instant) -> Instant {
    let given = RequestContext::current().deadline;
    given.map_or(now + REQUEST_DEADLINE_DEFAULT, |given| given.min(now + WRITE_TIME_MAX))
}

/// How long a read that starts now may take.
pub(crate) fn time_left() -> Duration {
    deadline().saturating_duration_since(Instant::now())
}

/// The client's limit on each wait for locks.
pub(crate) fn lock_timeout() -> Option<Duration> {
    RequestContext::current().lock_timeout()
}

/// The generation of the client's advisory locks, if it has any.
pub(crate) fn lock_generation() -> Option<NonZeroU16> {
    RequestContext::current().lock_generation
}

/// The client's deadline, if it leaves more time than the default.
pub(crate) fn extended_deadline() -> Option<Instant> {
    let given = RequestContext::current().deadline;
    given.filter(|given| *given > Instant::now() + REQUEST_DEADLINE_DEFAULT)
}

/// Wraps work that is spawned so that it finishes even if the client stops waiting. The client's
/// deadline can give the work more time, but not less.
pub(crate) fn detached<F: Future>(work: F) -> impl Future<Output = F::Output> {
    RequestContext { deadline: extended_deadline(), ..RequestContext::current() }.scope(work)
}
