//! Bounds the bytes that requests and responses hold in memory.
//!
//! A node has one [`MemoryPool`]. Each HTTP request and each Redis connection has an [`Account`]
//! with it, and holds a [`Reservation`] for each of its buffers. Three rules keep the pool moving:
//!
//! - The first bytes of every account come from a part of the pool that large requests cannot use,
//!   so small requests do not queue behind large ones.
//! - One account at a time may exceed the pool, and the account that has waited longest is next.
//!   A request larger than the whole pool therefore succeeds, and accounts that wait while they
//!   hold memory cannot deadlock.
//! - An account whose client has stopped sending or reading must give up its memory when others
//!   need it: see [`Account::must_yield`].

mod account;
mod pool;
mod reads;
#[cfg(test)]
mod tests;
mod wait_clock;

use std::time::Duration;

pub use account::{Account, ClientWait, MemoryExhausted, Reservation, TotalWaitLimit, WeakAccount};
pub use pool::{MemoryPool, PoolUsage};
pub use reads::{charge_reads_to, read_within, read_within_current, retain_reads, try_charge_read};

/// The pool's size is the node's memory budget divided by this.
pub const BUDGET_DIVISOR: usize = 4;
/// The smallest pool, in bytes.
pub const POOL_BYTES_MIN: usize = 64 << 20;
/// Bytes to reserve for each byte of a request. A write is in memory as the request, as a command,
/// as a log entry and as a message to the other replicas.
pub const REQUEST_COPIES: usize = 4;
/// Bytes to reserve for each byte of a result: the rows, and their encoded form.
pub const RESULT_COPIES: usize = 2;
/// How long a request waits for memory before it is rejected. The limit applies to each wait,
/// except under [`Account::limit_total_wait`].
pub const WAIT_MAX: Duration = Duration::from_secs(20);
/// A client is stalled once the node has waited this long for it to transfer [`PROGRESS_BYTES`].
pub const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Bytes that a client must send or read to count as making progress.
pub const PROGRESS_BYTES: usize = 256 << 10;
