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

    /// Waits for a turn. The caller must be polled regardless of any client: the turn is assigned to
    /// this future even while it is not.
    pub(crate) async fn take(&self, within: Duration) -> Result<Turn, SqlError> {
        let _waiting = self.queue.try_acquire().map_err(|_| SqlError::Busy)?;
        match timeout(within, Arc::clone(&self.turns).acquire_owned()).await {
            Ok(Ok(turn)) => Ok(turn),
            Ok(Err(_)) | Err(_) => Err(RequestError::DeadlineExceeded.into()),
        }
    }
}
