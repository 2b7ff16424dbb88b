//! Sends a reduction to the shards: over one snapshot if transactions can write to its table.

use std::sync::Arc;

use breccia_router::{Consistency, Reduced};
use breccia_types::redis::Database;
use breccia_types::reduce::{Gaps, Meter, Scope};
use breccia_types::table::FIRST_USER_TABLE_ID;
use breccia_types::{ReductionId, RequestError, Table};
use bytes::Bytes;
use tokio::time::Instant;

use crate::base::context;
use crate::handles::ReductionsHandle;
use crate::requests::snapshots::Snapshots;
use crate::requests::snapshots::rows::RowView;
use crate::requests::snapshots::wire::{REDUCTION as SNAPSHOT, SnapshotRequest};

impl ReductionsHandle {
    /// Whether transactions can write to a table, and the reader may not miss any.
    pub(in crate::requests) fn needs_snapshot(&self, table: &Table) -> bool {
        !matches!(self.node.consistency, Consistency::Stale { .. })
            && table.id >= FIRST_USER_TABLE_ID
            && Database::named(&table.name).is_none()
            && self.node.inner.shared.view.owner(table.id).is_none()
            && self.node.cluster().is_upgraded()
    }

    /// Reduces one snapshot, and starts again if that is lost.
    pub(super) async fn reduce_snapshot(
        &self,
        table: &Table,
        (reduction, request): (ReductionId, Bytes),
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Result<Reduced, RequestError> {
        let (deadline, mut scope) = (Instant::now() + scope.within, scope.clone());
        let rest = |scope: &mut Scope| scope.within = deadline.duration_since(Instant::now());
        let only = match *self.shards_of(table, &scope.keys) {
            [only] if scope.gaps == Gaps::Refuse => Some(only),
            _ => None,
        };
        if let Some(shard) = scope.shard.or(only) {
            let (request, lock_timeout) = (request.clone(), context::lock_timeout());
            let own = RowView::spills(self.node.view.as_deref());
            let once = SnapshotRequest::Once { reduction, request, lock_timeout, own }.encode();
            let alone = Scope { shard: Some(shard), ..scope.clone() };
            match self.reduce_shards(table, (SNAPSHOT, once), &alone, meter).await {
                Err(_) if scope.shard.is_none() && self.node.placement().has_ended(shard) => {}
                reduced => return reduced,
            }
        }
        let (tables, before) = ([Arc::new(table.clone())], meter.progress());
        loop {
            rest(&mut scope);
            let shards = self.shards_of(table, &scope.keys);
            let snapshots = Snapshots::take(&self.node, &tables, &shards, &scope).await?;
            rest(&mut scope);
            match snapshots.reduce(table, (reduction, request.clone()), &scope, meter).await {
                Err(error) if Snapshots::is_lost(&error) && Instant::now() < deadline => {
                    meter.take_back(meter.progress());
                    meter.add(before);
                }
                reduced => return reduced,
            }
        }
    }

    /// Reduces the present state of each shard.
    pub(super) async fn reduce_shards(
        &self,
        table: &Table,
        asked: (ReductionId, Bytes),
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Result<Reduced, RequestError> {
        let mut shards =
            scope.shard.map_or_else(|| self.shards_of(table, &scope.keys), |it| vec![it]);
        let broken = self.take_broken(&mut shards, scope.gaps)?;
        let work = self.work(table, asked, scope, meter);
        let reducer = &self.node.inner.requests.reducer;
        // The caller who names a shard may be reading it in pages, which cannot be combined.
        let mut reduced = match scope.shard {
            Some(_) => reducer.reduce(&shards, &work, scope.gaps).await,
            None => reducer.reduce_across_splits(&shards, &work, scope.gaps).await,
        }?;
        reduced.coverage.shards_asked += broken.len();
        reduced.coverage.missing.extend(broken);
        Ok(reduced)
    }
}
