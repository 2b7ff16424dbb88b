//! The bytes that all accounts share, and the queue of those that wait for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::{BUDGET_DIVISOR, POOL_BYTES_MIN};

/// The first bytes of each account come from the part of the pool for small requests.
const SMALL_BYTES: usize = 32 << 10;

/// The memory for the requests and responses of one node. Clones share one pool.
#[derive(Debug, Clone)]
pub struct MemoryPool(Arc<Mutex<Ledger>>);

/// The state of a pool, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PoolUsage {
    /// The size of the pool, in bytes.
    pub capacity_bytes: usize,
    /// Bytes that are reserved.
    pub reserved_bytes: usize,
    /// Reservations that are waiting for memory.
    pub waiting: usize,
    /// Stalled clients that have had to give up their memory.
    pub evictions: u64,
}

/// Identifies an account for as long as it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AccountId(pub(super) usize);

/// A position in the queue: the account's ticket, then the number of this wait.
pub(super) type QueuePosition = (u64, u64);

/// The decision about a stalled account.
#[derive(Debug, Clone, Copy)]
pub(super) enum Verdict {
    /// The account must give up its memory.
    Evict,
    /// The account keeps its memory, and now counts as stalled with this many bytes.
    Keep { stalled_bytes: usize },
}

/// Bytes, divided between the two parts of the pool.
#[derive(Debug, Clone, Copy, Default)]
struct Parts {
    small: usize,
    large: usize,
}

#[derive(Debug)]
struct Waiter {
    account: AccountId,
    needs: Parts,
    wake: Arc<Notify>,
}

/// The reserved bytes and the queue of waiting accounts. Callers pass the total of an account
/// before and after a change.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    capacity: usize,
    /// Bytes of all accounts except the oversize one.
    used: Parts,
    /// The one account that may exceed the pool, with its bytes.
    oversize: Option<(AccountId, usize)>,
    waiters: BTreeMap<QueuePosition, Waiter>,
    next_ticket: u64,
    stalled_bytes: usize,
    stalled_accounts: usize,
    evictions: u64,
}

impl MemoryPool {
    /// A pool of this many bytes.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Ledger { capacity, ..Ledger::default() })))
    }

    /// The pool of a node with this memory budget.
    #[must_use]
    pub fn for_budget(budget_bytes: usize) -> Self {
        Self::new((budget_bytes / BUDGET_DIVISOR).max(POOL_BYTES_MIN))
    }

    /// Returns the current state of the pool.
    #[must_use]
    pub fn usage(&self) -> PoolUsage {
        let ledger = self.ledger();
        let oversize = ledger.oversize.map_or(0, |(_, bytes)| bytes);
        PoolUsage {
            capacity_bytes: ledger.capacity,
            reserved_bytes: ledger.used.small + ledger.used.large + oversize,
            waiting: ledger.waiters.len(),
            evictions: ledger.evictions,
        }
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock()
    }
}

impl Parts {
    fn of(bytes: usize) -> Self {
        Self { small: bytes.min(SMALL_BYTES), large: bytes.saturating_sub(SMALL_BYTES) }
    }

    const fn plus(self, other: Self) -> Self {
        Self { small: self.small + other.small, large: self.large + other.large }
    }

    const fn minus(self, other: Self) -> Self {
        Self {
            small: self.small.saturating_sub(other.small),
            large: self.large.saturating_sub(other.large),
        }
    }

    const fn fits_in(self, free: Self) -> bool {
        self.small <= free.small && self.large <= free.large
    }
}

impl Ledger {
    /// Raises an account's total. Returns `false`, and changes nothing, if the bytes are not
    /// available and the change is not forced.
    pub(super) fn grow(&mut self, id: AccountId, from: usize, to: usize, is_forced: bool) -> bool {
        let needs = Parts::of(to).minus(Parts::of(from));
        if self.is_oversize(id) {
            self.oversize = Some((id, to));
        } else if needs.fits_in(self.free()) {
            self.used = self.used.plus(needs);
        } else if self.oversize.is_none() && self.first_waiter().is_none_or(|first| first == id) {
            self.used = self.used.minus(Parts::of(from));
            self.oversize = Some((id, to));
            self.wake_waiters();
        } else if is_forced {
            self.used = self.used.plus(needs);
        } else {
            return false;
        }
        true
    }

    /// Lowers an account's total.
    pub(super) fn shrink(&mut self, id: AccountId, from: usize, to: usize) {
        if self.is_oversize(id) {
            self.oversize = Some((id, to));
            self.readmit_oversize();
        } else {
            self.used = self.used.minus(Parts::of(from).minus(Parts::of(to)));
        }
        self.wake_waiters();
    }

    /// Moves the oversize account back into the pool if it nearly fits, so that the next one need
    /// not wait until a slow client has read the last bytes of a response.
    fn readmit_oversize(&mut self) {
        let Some((_, bytes)) = self.oversize else { return };
        if bytes <= SMALL_BYTES || self.used.large + bytes <= self.capacity {
            self.used = self.used.plus(Parts::of(bytes));
            self.oversize = None;
        }
    }

    /// Returns a ticket that is later than all previous ones.
    pub(super) const fn ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }

    /// Queues an account that wants to raise its total, or updates what it needs.
    pub(super) fn enqueue(
        &mut self,
        position: QueuePosition,
        account: AccountId,
        (from, to): (usize, usize),
        wake: Arc<Notify>,
    ) {
        let needs = Parts::of(to).minus(Parts::of(from));
        self.waiters.insert(position, Waiter { account, needs, wake });
    }

    pub(super) fn dequeue(&mut self, position: QueuePosition) {
        self.waiters.remove(&position);
        self.wake_waiters();
    }

    /// Wakes the waiters that can probably proceed. One that cannot stays in the queue.
    fn wake_waiters(&self) {
        let next_oversize = self.oversize.map(|(id, _)| id).or_else(|| self.first_waiter());
        let mut free = self.free();
        for waiter in self.waiters.values() {
            if Some(waiter.account) == next_oversize {
                waiter.wake.notify_one();
            } else if waiter.needs.fits_in(free) {
                free = free.minus(waiter.needs);
                waiter.wake.notify_one();
            }
        }
    }

    /// Changes the bytes with which an account counts as stalled; 0 means that it does not count.
    pub(super) fn set_stalled(&mut self, from: usize, to: usize) {
        self.stalled_bytes = self.stalled_bytes - from + to;
        self.stalled_accounts = self.stalled_accounts - usize::from(from > 0) + usize::from(to > 0);
    }

    /// Decides whether to evict a stalled account that holds `bytes` and does not count as stalled
    /// yet. An account that holds far less than the other stalled ones is spared.
    pub(super) fn judge_stalled(&mut self, id: AccountId, bytes: usize) -> Verdict {
        if self.is_oversize(id) {
            self.readmit_oversize();
            self.wake_waiters();
        }
        let has_waiters = self.waiters.values().any(|waiter| waiter.account != id);
        let evicts = if self.is_oversize(id) {
            has_waiters
        } else {
            let is_short = has_waiters || self.used.small + self.used.large > self.capacity;
            let blocks_small_requests = self.free().small < SMALL_BYTES;
            let allowance = self.capacity / if blocks_small_requests { 8 } else { 2 };
            let all_stalled = self.stalled_bytes + bytes;
            let average = all_stalled / (self.stalled_accounts + 1);
            is_short && all_stalled > allowance && bytes >= average / 2
        };
        if evicts {
            self.evictions += 1;
            return Verdict::Evict;
        }
        let stalled_bytes = if self.is_oversize(id) { 0 } else { bytes };
        self.set_stalled(0, stalled_bytes);
        Verdict::Keep { stalled_bytes }
    }

    fn free(&self) -> Parts {
        let small = self.capacity / 4;
        Parts { small, large: self.capacity - small }.minus(self.used)
    }

    fn is_oversize(&self, id: AccountId) -> bool {
        self.oversize.is_some_and(|(oversize, _)| oversize == id)
    }

    fn first_waiter(&self) -> Option<AccountId> {
        self.waiters.values().next().map(|waiter| waiter.account)
    }
}
