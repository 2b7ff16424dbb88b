//! Limits how many queries compute at a time.
//!
//! A query needs a turn until its first rows are ready. By then its sorts, aggregations and joins
//! have read their input, and the rest happens at the pace of the client, which must not hold a turn.

use std::sync::Arc;
use std::time::Duration;

use breccia_types::RequestError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::error::SqlError;
use crate::limits::TURN_WAIT_MAX;

/// A number of turns, and a bounded queue for them.
#[derive(Debug)]
pub(crate) struct Turns {
    turns: Arc<Semaphore>,
    queue: Semaphore,
}

/// A turn, which ends when it is dropped.
pub(crate) type Turn = OwnedSemaphorePermit;

impl Turns {
    pub(crate) fn new(at_once: usize, waiting_max: usize) -> Self {
        let turns = Arc::new(Semaphore::new(at_once.clamp(1, Semaphore::MAX_PERMITS)));
        Self { turns, queue: Semaphore::new(waiting_max) }
    }

    /// Waits for a turn, for at most `within` if the client has set a deadline. The caller must be
    /// polled regardless of any client: the turn is assigned to this future even while it is not.
    pub(crate) async fn take(&self, within: Option<Duration>) -> Result<Turn, SqlError> {
        let _waiting = self.queue.try_acquire().map_err(|_| SqlError::Busy)?;
        let taking = Arc::clone(&self.turns).acquire_owned();
        match timeout(within.unwrap_or(TURN_WAIT_MAX), taking).await {
            Ok(Ok(turn)) => Ok(turn),
            Err(_) if within.is_some() => Err(RequestError::DeadlineExceeded.into()),
            Ok(Err(_)) | Err(_) => Err(SqlError::Busy),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_query_with_a_deadline_times_out_while_it_waits() {
        let turns = Turns::new(1, 1);
        let _running = turns.take(None).await.expect("is free");
        let late = turns.take(Some(Duration::from_secs(1))).await.err();
        assert_eq!(late, Some(RequestError::DeadlineExceeded.into()));
        let began = Instant::now();
        assert_eq!(turns.take(None).await.err(), Some(SqlError::Busy));
        assert!(began.elapsed() >= TURN_WAIT_MAX);
    }
}
