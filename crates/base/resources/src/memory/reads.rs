//! Charges the results of reads, whose size is unknown until they are in memory.
//!
//! A front end names the reservation of the current request with [`charge_reads_to`], and the node
//! charges every result to it. Reads that have no such reservation, such as those of a program that
//! embeds a node, are not charged.

use std::sync::Arc;

use super::RESULT_COPIES;
use super::account::{MemoryExhausted, Reservation};

tokio::task_local! {
    static CURRENT: Arc<Reservation>;
}

/// Runs a future, and charges the results of its reads to a reservation.
pub fn charge_reads_to<F: Future>(
    reservation: Arc<Reservation>,
    future: F,
) -> impl Future<Output = F::Output> {
    CURRENT.scope(reservation, future)
}

/// Charges a result of `bytes` to the current request, if that is possible without waiting.
#[must_use]
pub fn try_charge_read(bytes: usize) -> bool {
    CURRENT.try_with(|current| current.try_grow(bytes * RESULT_COPIES)).unwrap_or(true)
}

/// Declares that the current request keeps only `bytes` of all that it has read so far.
pub fn retain_reads(bytes: usize) {
    let _uncharged = CURRENT.try_with(|current| current.set(bytes * RESULT_COPIES));
}

/// Calls [`read_within`] with the reservation of the current request.
///
/// # Errors
/// As [`read_within`].
pub async fn read_within_current<T, E, F: Future<Output = Result<T, E>>>(
    read: impl Fn() -> F,
    bytes_of: impl Fn(&T) -> usize,
) -> Result<Result<T, E>, MemoryExhausted> {
    match CURRENT.try_with(Arc::clone) {
        Ok(current) => read_within(&current, read, bytes_of).await,
        Err(_) => Ok(read().await),
    }
}

/// Runs a read and charges its result. A result that does not fit is discarded, and the read runs
/// again when that much memory has been reserved: a request that waits holds no result.
///
/// # Errors
/// [`MemoryExhausted`] if the wait is too long. The inner result is that of the read.
pub async fn read_within<T, E, F: Future<Output = Result<T, E>>>(
    reservation: &Reservation,
    read: impl Fn() -> F,
    bytes_of: impl Fn(&T) -> usize,
) -> Result<Result<T, E>, MemoryExhausted> {
    let mut reserved = 0;
    loop {
        let missing = {
            let result = read().await;
            let needed = result.as_ref().map_or(0, |found| bytes_of(found) * RESULT_COPIES);
            if needed <= reserved || reservation.try_grow(needed - reserved) {
                return Ok(result);
            }
            needed - reserved
        };
        reservation.grow(missing).await?;
        reserved += missing;
    }
}
