//! A snapshot that outlives a request.

use std::sync::Arc;

use breccia_types::{TableId, Timestamp};

use super::{RocksShard, RocksSnapshot};
use crate::engine::{HeldSnapshot, Reader};
use crate::rocks::filter::Hold;

pub(super) struct RocksHeldSnapshot {
    // Declared before the shard that it points into: fields drop in this order.
    snapshot: RocksSnapshot<'static>,
    shard: Arc<RocksShard>,
    hold: Hold,
}

impl RocksHeldSnapshot {
    pub(super) fn new(shard: Arc<RocksShard>, now: Timestamp, tables: &[TableId]) -> Self {
        // The hold comes first, so a compaction that ignores it sees no write after the snapshot.
        let hold = shard.obsolete.hold(now, tables);
        let snapshot = RocksSnapshot::new(&shard);
        // SAFETY: the snapshot points into the allocation of `shard`, which this value keeps alive
        // and drops after the snapshot. The snapshot is lent out only for the life of `&self`.
        let snapshot =
            unsafe { std::mem::transmute::<RocksSnapshot<'_>, RocksSnapshot<'static>>(snapshot) };
        Self { snapshot, shard, hold }
    }
}

impl HeldSnapshot for RocksHeldSnapshot {
    fn reader(&self) -> &dyn Reader {
        &self.snapshot
    }

    fn now(&self) -> Timestamp {
        self.hold.now
    }
}

impl Drop for RocksHeldSnapshot {
    fn drop(&mut self) {
        self.shard.obsolete.release(&self.hold);
    }
}
