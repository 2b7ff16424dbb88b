//! The memory pool from which DataFusion's sorts, joins and aggregations allocate.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use datafusion::common::Result;
use datafusion::execution::memory_pool::{MemoryPool, MemoryReservation};

use super::{Account, Refusal};

/// An operator can get one part in this many of the limit, even if the others have used all of it.
const SHARE_MIN_DIVISOR: usize = 8;

/// Has a limit of its own, and charges everything to an account.
#[derive(Debug)]
pub(crate) struct Pool {
    account: Arc<Account>,
    limit: usize,
    reserved: Arc<AtomicUsize>,
    /// Whether the operators can spill to disk.
    has_disk: bool,
}

impl Account {
    /// A pool whose operators spill, or fail without a disk, at `limit` bytes.
    pub(crate) fn pool(self: &Arc<Self>, limit: usize, has_disk: bool) -> Arc<Pool> {
        Arc::new(Pool { account: Arc::clone(self), limit, reserved: Arc::default(), has_disk })
    }
}

impl Pool {
    pub(crate) const fn limit(&self) -> usize {
        self.limit
    }

    /// Bytes that a further operator may use before it spills.
    pub(crate) fn share(&self) -> usize {
        self.share_beside(self.reserved())
    }

    /// A view of this pool whose reservations count, but are limited only by the account.
    pub(crate) fn admitting(&self) -> Arc<dyn MemoryPool> {
        Arc::new(Self {
            account: Arc::clone(&self.account),
            limit: usize::MAX,
            reserved: Arc::clone(&self.reserved),
            has_disk: false,
        })
    }

    /// The size to which a reservation may grow.
    fn allowance(&self, reservation: &MemoryReservation, of_others: usize) -> usize {
        let free = self.limit.saturating_sub(of_others);
        let consumer = reservation.consumer();
        if !self.has_disk {
            free
        } else if consumer.can_spill() && reservation.size() > 0 {
            self.share_beside(of_others)
        } else if consumer.can_spill() && consumer.name().contains("Aggregate") {
            // An aggregation must read a batch that it has spilled before it can make it smaller.
            self.limit
        } else {
            free.max(self.share_min(of_others))
        }
    }

    /// An operator keeps its memory while it emits its rows. It therefore spills early enough to
    /// leave a third of what is free for the operators that consume them.
    fn share_beside(&self, of_others: usize) -> usize {
        let free = self.limit.saturating_sub(of_others);
        (free - free / 3).max(self.share_min(of_others))
    }

    /// No operator can be made to release memory, so one that starts late would starve without a
    /// share of its own. The share shrinks once dozens of operators have taken theirs.
    fn share_min(&self, of_others: usize) -> usize {
        self.limit / SHARE_MIN_DIVISOR / (of_others / self.limit.max(1)).max(1)
    }
}

/// Whether a reservation belongs to the operator that merges sorted partitions.
///
/// That operator holds one batch of each partition and cannot spill. Like other batches that pass
/// between operators, its batches are charged to the account but not to the pool.
fn is_passing(reservation: &MemoryReservation) -> bool {
    reservation.consumer().name().starts_with("SortPreservingMergeExec")
}

impl MemoryPool for Pool {
    fn name(&self) -> &str {
        "query"
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        if !is_passing(reservation) {
            self.reserved.fetch_add(additional, Ordering::Relaxed);
        }
        self.account.ledger().add(self.account.id, additional);
    }

    fn shrink(&self, reservation: &MemoryReservation, bytes: usize) {
        if !is_passing(reservation) {
            self.reserved.fetch_sub(bytes, Ordering::Relaxed);
        }
        self.account.ledger().release(self.account.id, bytes);
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if is_passing(reservation) {
            return self.account.take(additional);
        }
        let of_others = self.reserved().saturating_sub(reservation.size());
        let allowance = self.allowance(reservation, of_others);
        let size = reservation.size().saturating_add(additional);
        if size > allowance {
            let needed = of_others.saturating_add(size);
            let limit = of_others.saturating_add(allowance).min(self.limit);
            return Err(self.account.refuse(Refusal::TooLarge { needed, limit }));
        }
        self.account.take(additional)?;
        self.reserved.fetch_add(additional, Ordering::Relaxed);
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.reserved.load(Ordering::Relaxed)
    }
}

impl fmt::Display for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.reserved(), self.limit)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use datafusion::execution::memory_pool::MemoryConsumer;

    use super::*;
    use crate::memory::{Memory, Role};

    fn pool(has_disk: bool) -> Arc<Pool> {
        Memory::new(8_000).account(Role::Query, Duration::ZERO).pool(2_400, has_disk)
    }

    fn reservation(pool: &Arc<Pool>, name: &str, can_spill: bool) -> MemoryReservation {
        MemoryConsumer::new(name).with_can_spill(can_spill).register(&(Arc::clone(pool) as _))
    }

    #[test]
    fn an_operator_that_starts_after_the_memory_is_used_up_still_gets_a_share() {
        for (has_disk, of_others, name, can_spill, own, allowance) in [
            (true, 0, "SortInput", true, 1, 1_600),
            (true, 1_500, "SortInput", true, 1, 600),
            (true, 2_400, "SortInput", true, 1, 300),
            (true, 4_800, "SortInput", true, 1, 150),
            (true, 2_400, "JoinInput", true, 0, 300),
            (true, 2_400, "SingleHashAggregateStream[0]", true, 0, 2_400),
            (true, 2_400, "SingleHashAggregateStream[0]", true, 1, 300),
            (true, 1_500, "TopK[0]", false, 1, 900),
            (true, 2_400, "TopK[0]", false, 1, 300),
            (false, 1_500, "SortInput", true, 1, 900),
            (false, 2_400, "TopK[0]", false, 0, 0),
        ] {
            let pool = pool(has_disk);
            let others = reservation(&pool, "others", false);
            others.grow(of_others);
            let late = reservation(&pool, name, can_spill);
            late.grow(own);
            assert!(late.try_resize(allowance + 1).is_err(), "{name} beside {of_others}");
            assert!(late.try_resize(allowance).is_ok(), "{name} beside {of_others}");
        }
    }

    #[test]
    fn admitted_memory_counts_for_the_others_and_is_limited_by_the_account() {
        let pool = pool(true);
        let admitted = MemoryConsumer::new("HashJoinInput").register(&pool.admitting());
        admitted.try_grow(3_000).expect("exceeds only the pool");
        assert_eq!(pool.share(), 300);
        assert!(admitted.try_grow(4_001).is_err());
        drop(admitted);
        assert_eq!(pool.share(), 1_600);
    }
}
