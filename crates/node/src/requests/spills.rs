//! Lets readers see the writes in spills: those that are committed, and those of their own transaction.

use std::sync::Arc;

use breccia_router::reduce::SNAPSHOT_LOST;
use breccia_shard::transactions::spills::{SpillRef, WithSpills};
use breccia_store::{HeldSnapshot, Reader};
use breccia_types::{RequestError, TableId};

use super::snapshots::rows::RowView;
use crate::handles::ScansHandle;
use crate::node::Node;
use crate::storage::local::LocalShard;

/// The spills of one transaction, as of one moment. Cheap to clone.
#[doc(hidden)]
pub type OwnSpills = Arc<[SpillRef]>;

/// A held state of a shard, and the spills that its reader sees.
pub(crate) struct HeldState {
    pub(crate) rows: Arc<dyn HeldSnapshot>,
    pub(crate) own: OwnSpills,
    /// A state of the same shard that has the rounds of `own`.
    pub(crate) spilled: Arc<dyn HeldSnapshot>,
}

impl ScansHandle {
    /// Returns a handle whose reads see the spills of a transaction.
    #[doc(hidden)]
    #[must_use]
    pub fn with_spills(&self, spills: &OwnSpills) -> Node {
        if spills.is_empty() {
            return self.node.clone();
        }
        let view = Some(Arc::new(RowView::Spills(Arc::clone(spills))));
        Node { view, ..self.node.reading(breccia_router::Consistency::Linearizable) }
    }
}

impl LocalShard {
    /// Lays the committed spills over a snapshot, and then `own` from `spilled`. May block on the disk.
    pub(crate) fn with_spills<'a>(
        &self,
        state: &'a dyn Reader,
        spilled: &'a dyn Reader,
        own: &[SpillRef],
    ) -> Result<WithSpills<'a>, RequestError> {
        let layered =
            WithSpills::new(state).and_committed().and_then(|it| it.and_own(spilled, own));
        layered.map_err(|error| self.on_read_error(&error))?.ok_or_else(|| self.spill_lost())
    }

    /// Whether some committed rows of a table may still be in a spill.
    #[inline]
    pub(crate) fn is_draining(&self, table: TableId) -> bool {
        let locks = self.data.locks();
        locks.has_spills() && locks.read().spills().on(table).any(|it| it.decided_at().is_some())
    }

    pub(crate) fn spill_lost(&self) -> RequestError {
        let reason = format!("{SNAPSHOT_LOST} (it lacks the transaction's own writes)");
        RequestError::ShardUnavailable { shard: self.id(), reason }
    }
}

impl HeldState {
    /// Returns the rows. May block on the disk.
    pub(crate) fn read(&self, shard: &LocalShard) -> Result<WithSpills<'_>, RequestError> {
        shard.with_spills(self.rows.reader(), self.spilled.reader(), &self.own)
    }
}
