//! The memory pool from which DataFusion's sorts, joins and aggregations allocate.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use datafusion::common::Result;
use datafusion::execution::memory_pool::{MemoryPool, MemoryReservation};

use super::{Account, Refusal};

/// Has a limit of its own, and charges everything to an account.
#[derive(Debug)]
struct Pool {
    account: Arc<Account>,
    limit: usize,
    reserved: AtomicUsize,
    /// Whether the operators can spill to disk.
    has_disk: bool,
}

impl Account {
    /// A pool of at most `limit` bytes.
    pub(crate) fn pool(self: &Arc<Self>, limit: usize, has_disk: bool) -> Arc<dyn MemoryPool> {
        Arc::new(Pool { account: Arc::clone(self), limit, reserved: AtomicUsize::new(0), has_disk })
    }
}

/// Whether a reservation belongs to the operator that merges sorted partitions.
///
/// That operator holds one batch of each partition and cannot spill, and it starts only after the
/// sorts below it have taken all they can for merging their files. Like other batches that pass
/// between operators, its batches are therefore charged to the account but not to the pool.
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
        let (needed, mut limit) = (self.reserved().saturating_add(additional), self.limit);
        // An operator keeps its memory while it emits its rows. It therefore spills early enough to
        // leave a third of what is available for the operators that consume them.
        if self.has_disk && reservation.consumer().can_spill() && reservation.size() > 0 {
            let of_others = self.reserved().saturating_sub(reservation.size());
            limit -= limit.saturating_sub(of_others) / 3;
        }
        if needed > limit {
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
