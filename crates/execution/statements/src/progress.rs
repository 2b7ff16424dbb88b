//! Tells a client how far a long statement has come.

use std::time::Duration;

use breccia_postgres_values::{Error, SqlState};
use tokio::time::Instant;

use crate::Request;

const INTERVAL: Duration = Duration::from_secs(5);

/// The notices of one statement.
pub(crate) struct Notices {
    last_at: Instant,
}

impl Notices {
    pub(crate) fn start() -> Self {
        Self { last_at: Instant::now() }
    }

    /// Sends a notice if one is due. `done` says what has happened to the rows.
    pub(crate) fn report(&mut self, request: Request<'_>, rows: u64, done: &str) {
        if self.last_at.elapsed() >= INTERVAL {
            self.last_at = Instant::now();
            let message = format!("{rows} rows {done} so far");
            request.host.notice(Error::new(SqlState::SUCCESSFUL_COMPLETION, message));
        }
    }
}
