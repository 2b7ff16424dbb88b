//! The memory that one request or connection holds, and the pace of its client.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::pool::{AccountId, MemoryPool, QueuePosition, Verdict};
use super::wait_clock::WaitClock;
use super::{PROGRESS_BYTES, STALLED_AFTER, WAIT_MAX};

/// An account takes memory from the pool in multiples of this, so that most changes of a small
/// reservation do not lock the pool.
const QUANTUM_BYTES: usize = 16 << 10;

/// No memory became available within [`WAIT_MAX`]. The client should retry later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the node's memory for requests is exhausted; retry later, or raise --memory")]
pub struct MemoryExhausted;

/// The memory of one request or connection. Clones share one account.
#[derive(Debug, Clone)]
pub struct Account(Arc<AccountState>);

/// A reference to an account that does not keep it open.
#[derive(Debug, Clone)]
pub struct WeakAccount(Weak<AccountState>);

#[derive(Debug)]
struct AccountState {
    pool: MemoryPool,
    /// Bytes that the account holds without involving the pool.
    allowance: usize,
    /// Locked before the pool.
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    /// The sum of the account's reservations.
    reserved: usize,
    /// The bytes that the pool has granted for those reservations.
    granted: usize,
    /// The account's place in the queue. It keeps that place while it accumulates memory, and loses
    /// it when it releases most of it, so that a long stream takes turns with other requests.
    ticket: Option<u64>,
    /// The bytes with which the pool counts the account as stalled.
    stalled_bytes: usize,
    pace: Pace,
    memory_waits: WaitClock,
    /// Whether [`WAIT_MAX`] applies to all waits for memory together.
    limits_total_wait: bool,
}

/// The time that the node has waited for the client since the client last made progress.
#[derive(Debug, Default)]
struct Pace {
    client_waits: WaitClock,
    transferred: usize,
}

/// Bytes of an account, which return to the pool when this is dropped.
#[derive(Debug)]
pub struct Reservation {
    account: Account,
    /// Changed only while the account's usage is locked.
    bytes: AtomicUsize,
}

/// Marks an account as waiting for its client to send or to read, until this is dropped.
#[derive(Debug)]
pub struct ClientWait(Account);

/// Limits the total time that an account waits for memory, until this is dropped.
#[derive(Debug)]
pub struct TotalWaitLimit(Account);

/// Marks an account as waiting for memory, until this is dropped.
struct MemoryWait<'a> {
    account: &'a Account,
    limit: Duration,
}

/// An entry in the pool's queue, removed when its wait ends in any way.
struct Queued<'a> {
    pool: &'a MemoryPool,
    position: QueuePosition,
}

impl Account {
    /// Opens an account that may hold `allowance` bytes without taking them from the pool.
    #[must_use]
    pub fn new(pool: &MemoryPool, allowance: usize) -> Self {
        Self(Arc::new(AccountState { pool: pool.clone(), allowance, usage: Mutex::default() }))
    }

    /// Returns an empty reservation.
    #[must_use]
    pub fn reservation(&self) -> Reservation {
        Reservation { account: self.clone(), bytes: AtomicUsize::new(0) }
    }

    /// The sum of the account's reservations, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.usage.lock().reserved
    }

    /// The pool that the account draws on.
    #[must_use]
    pub fn pool(&self) -> &MemoryPool {
        &self.0.pool
    }

    /// Returns a reference that does not keep the account open.
    #[must_use]
    pub fn downgrade(&self) -> WeakAccount {
        WeakAccount(Arc::downgrade(&self.0))
    }

    /// Starts a wait for the client.
    #[must_use]
    pub fn wait_for_client(&self) -> ClientWait {
        self.0.usage.lock().pace.client_waits.start_wait();
        ClientWait(self.clone())
    }

    /// Applies [`WAIT_MAX`] to all of the account's waits for memory together. This suits a short
    /// request, but not a stream or a connection, which may wait any number of times.
    #[must_use]
    pub fn limit_total_wait(&self) -> TotalWaitLimit {
        self.0.usage.lock().limits_total_wait = true;
        TotalWaitLimit(self.clone())
    }

    /// Records that the client has sent or read this many bytes.
    pub fn on_transferred(&self, bytes: usize) {
        let mut usage = self.0.usage.lock();
        usage.pace.transferred += bytes;
        if usage.pace.transferred >= PROGRESS_BYTES {
            self.reset_pace(&mut usage);
        }
    }

    /// Whether the client has stalled while holding memory that others need. If so, the caller must
    /// close its connection. Call this about once per [`STALLED_AFTER`] while waiting for a client.
    #[must_use]
    pub fn must_yield(&self) -> bool {
        let mut usage = self.0.usage.lock();
        let client_waits = &usage.pace.client_waits;
        let is_stalled = client_waits.is_running() && client_waits.elapsed() >= STALLED_AFTER;
        self.clear_stalled(&mut usage);
        if !is_stalled || usage.granted == 0 {
            return false;
        }
        let verdict = self.0.pool.ledger().judge_stalled(self.id(), usage.granted);
        match verdict {
            Verdict::Evict => true,
            Verdict::Keep { stalled_bytes } => {
                usage.stalled_bytes = stalled_bytes;
                false
            }
        }
    }

    fn wait_for_memory(&self) -> MemoryWait<'_> {
        let mut usage = self.0.usage.lock();
        let limit = if usage.limits_total_wait {
            WAIT_MAX.saturating_sub(usage.memory_waits.elapsed())
        } else {
            WAIT_MAX
        };
        usage.memory_waits.start_wait();
        MemoryWait { account: self, limit }
    }

    fn reset_pace(&self, usage: &mut Usage) {
        usage.pace.client_waits.reset();
        usage.pace.transferred = 0;
        self.clear_stalled(usage);
    }

    fn clear_stalled(&self, usage: &mut Usage) {
        if usage.stalled_bytes > 0 {
            self.0.pool.ledger().set_stalled(std::mem::take(&mut usage.stalled_bytes), 0);
        }
    }

    /// Changes the sum of the reservations. Returns `false` if the pool does not grant it.
    fn set_reserved(&self, usage: &mut Usage, reserved: usize, is_forced: bool) -> bool {
        let (from, to) = (usage.granted, self.grant_for(reserved));
        if to > from && !self.0.pool.ledger().grow(self.id(), from, to, is_forced) {
            return false;
        }
        (usage.reserved, usage.granted) = (reserved, to);
        if to < from {
            self.0.pool.ledger().shrink(self.id(), from, to);
            if to <= from / 2 {
                usage.ticket = None;
            }
            if to == 0 {
                self.reset_pace(usage);
            }
        }
        true
    }

    fn grant_for(&self, reserved: usize) -> usize {
        reserved.saturating_sub(self.0.allowance).next_multiple_of(QUANTUM_BYTES)
    }

    fn id(&self) -> AccountId {
        AccountId(Arc::as_ptr(&self.0).addr())
    }
}

impl WeakAccount {
    /// Whether the account still exists.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Returns the account if it is still open.
    #[must_use]
    pub fn upgrade(&self) -> Option<Account> {
        self.0.upgrade().map(Account)
    }
}

impl Reservation {
    /// The account that the reservation belongs to.
    #[must_use]
    pub const fn account(&self) -> &Account {
        &self.account
    }

    /// The number of reserved bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Reserves `bytes` more if that is possible without waiting.
    #[must_use]
    pub fn try_grow(&self, bytes: usize) -> bool {
        self.change(|held| held + bytes, false)
    }

    /// Reserves `bytes` more, waiting for them if necessary. Cancel-safe.
    ///
    /// # Errors
    /// [`MemoryExhausted`] after [`WAIT_MAX`].
    pub async fn grow(&self, bytes: usize) -> Result<(), MemoryExhausted> {
        if self.try_grow(bytes) {
            return Ok(());
        }
        let wait = self.account.wait_for_memory();
        // Boxed, because every request's future would otherwise carry the timer.
        Box::pin(timeout(wait.limit, self.wait_for(bytes))).await.map_err(|_| MemoryExhausted)
    }

    /// Changes the reservation to `bytes` if that is possible without waiting.
    #[must_use]
    pub fn try_resize(&self, bytes: usize) -> bool {
        bytes == self.bytes() || self.change(|_| bytes, false)
    }

    /// Changes the reservation to `bytes`, waiting for them if necessary. Cancel-safe.
    ///
    /// # Errors
    /// [`MemoryExhausted`] after [`WAIT_MAX`].
    pub async fn resize(&self, bytes: usize) -> Result<(), MemoryExhausted> {
        if self.try_resize(bytes) {
            return Ok(());
        }
        self.grow(bytes.saturating_sub(self.bytes())).await
    }

    /// Changes the reservation to `bytes` even if the pool is full. Use this method to release
    /// memory, or to account for memory that is already allocated: other requests then wait until
    /// it is released.
    pub fn set(&self, bytes: usize) {
        if bytes != self.bytes() {
            self.change(|_| bytes, true);
        }
    }

    fn change(&self, new_size: impl FnOnce(usize) -> usize, is_forced: bool) -> bool {
        let mut usage = self.account.0.usage.lock();
        let (from, to) = (self.bytes(), new_size(self.bytes()));
        let reserved = usage.reserved - from + to;
        let is_changed = self.account.set_reserved(&mut usage, reserved, is_forced);
        if is_changed {
            self.bytes.store(to, Ordering::Relaxed);
        }
        is_changed
    }

    async fn wait_for(&self, bytes: usize) {
        let (account, wake) = (&self.account, Arc::new(Notify::new()));
        let pool = account.pool();
        let number = pool.ledger().ticket();
        let ticket = *account.0.usage.lock().ticket.get_or_insert(number);
        let queued = Queued { pool, position: (ticket, number) };
        loop {
            let totals = {
                let usage = account.0.usage.lock();
                (usage.granted, account.grant_for(usage.reserved + bytes))
            };
            // Queueing before the attempt means that no release in between is missed.
            pool.ledger().enqueue(queued.position, account.id(), totals, Arc::clone(&wake));
            if self.try_grow(bytes) {
                return;
            }
            wake.notified().await;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Drop for ClientWait {
    fn drop(&mut self) {
        self.0.0.usage.lock().pace.client_waits.end_wait();
    }
}

impl Drop for TotalWaitLimit {
    fn drop(&mut self) {
        self.0.0.usage.lock().limits_total_wait = false;
    }
}

impl Drop for MemoryWait<'_> {
    fn drop(&mut self) {
        self.account.0.usage.lock().memory_waits.end_wait();
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.pool.ledger().dequeue(self.position);
    }
}
