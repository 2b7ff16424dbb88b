//! Encoded results that must be complete before they are sent.

use std::sync::Arc;
use std::time::Duration;

use breccia_postgres_values::Result;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::admission::{Turn, Turns};
use crate::delivery::deliver;
use crate::error::SqlError;
use crate::limits::{BUFFER_BYTES_FREE, LARGE_QUERIES_WAITING_MAX};
use crate::memory::{Account, Charge};
use crate::postgres::error_of;

/// The state that the buffers of a node share while they are being filled.
///
/// If all of them grew together they could use up the memory before any is complete. So they share
/// a quota, and only one at a time may grow beyond it.
#[derive(Debug)]
pub(crate) struct Buffers {
    quota: Arc<Semaphore>,
    beyond_quota: Turns,
}

impl Buffers {
    pub(crate) fn new(quota_bytes: usize) -> Self {
        let quota = Arc::new(Semaphore::new(quota_bytes.min(Semaphore::MAX_PERMITS)));
        Self { quota, beyond_quota: Turns::new(1, LARGE_QUERIES_WAITING_MAX) }
    }
}

/// Chunks of an encoded result, which count toward the node's memory for queries.
/// [`Sql::buffer`](crate::Sql::buffer) creates one.
#[derive(Debug)]
pub struct Buffer {
    shared: Arc<Buffers>,
    account: Arc<Account>,
    within: Duration,
    chunks: Vec<(Bytes, Charge)>,
    bytes: usize,
    quota: Vec<OwnedSemaphorePermit>,
    turn: Option<Turn>,
}

impl Buffer {
    pub(crate) const fn new(shared: Arc<Buffers>, account: Arc<Account>, within: Duration) -> Self {
        Self {
            shared,
            account,
            within,
            chunks: Vec::new(),
            bytes: 0,
            quota: Vec::new(),
            turn: None,
        }
    }

    /// The total length of the chunks.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends a chunk, waiting for memory if necessary.
    ///
    /// # Errors
    /// [`SqlError::Busy`], [`SqlError::OverLimit`], or an exceeded deadline.
    pub async fn push(&mut self, chunk: Bytes) -> Result<()> {
        let charge = self.account.reserve(chunk.len()).await;
        let charge =
            charge.map_err(|error| error_of(SqlError::of_running(&error, &self.account)))?;
        self.bytes += chunk.len();
        if self.turn.is_none() && self.bytes > BUFFER_BYTES_FREE {
            let permits = u32::try_from(chunk.len()).unwrap_or(u32::MAX);
            match Arc::clone(&self.shared.quota).try_acquire_many_owned(permits) {
                Ok(quota) => self.quota.push(quota),
                Err(_) => {
                    let turn = self.shared.beyond_quota.take(Some(self.within)).await;
                    self.turn = Some(turn.map_err(error_of)?);
                }
            }
        }
        self.chunks.push((chunk, charge));
        Ok(())
    }

    /// The chunks, in order. Like any result, the stream ends with [`SqlError::Cancelled`] if it is
    /// left unread while other queries need the memory.
    pub fn into_stream(self) -> BoxStream<'static, Result<Bytes>> {
        if self.bytes <= BUFFER_BYTES_FREE {
            let chunks: Vec<_> = self.chunks.into_iter().map(|(chunk, _)| Ok(chunk)).collect();
            return stream::iter(chunks).boxed();
        }
        let mut current = self.account.empty();
        let chunks = stream::iter(self.chunks).map(move |(chunk, charge)| {
            drop(std::mem::replace(&mut current, charge));
            Ok(chunk)
        });
        deliver(chunks, self.account, &Handle::current()).map_err(error_of).boxed()
    }
}
