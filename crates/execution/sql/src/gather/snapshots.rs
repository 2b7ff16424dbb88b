//! Takes the snapshot of a query that may send several requests.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_node::Snapshots;
use breccia_types::reduce::{Coverage, KeyRange, Meter, Scope};
use breccia_types::{ShardId, Table};
use bytes::Bytes;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNode;
use datafusion::physical_plan::ExecutionPlan;

use super::{Gatherer, external};
use crate::stage::Stage;
use crate::view::View;

impl Gatherer {
    /// Takes the snapshots before `plan` runs, if the query needs them.
    pub(crate) async fn prepare(
        &self,
        plan: &Arc<dyn ExecutionPlan>,
        stages: &[Stage],
    ) -> Result<()> {
        // A recursion or a join can run the same stage several times.
        let may_repeat = plan.exists(|operator| Ok(operator.children().len() > 1))?;
        match stages {
            [] => Ok(()),
            [only] if !may_repeat && self.reads_once(only)? => Ok(()),
            _ => self.take_snapshots(stages).await,
        }
    }

    fn reads_once(&self, stage: &Stage) -> Result<bool> {
        let (targets, _) = self.targets(stage)?;
        let [first] = targets.as_slice() else { return Ok(targets.is_empty()) };
        // A page can end within a key only if that is a Redis collection.
        let is_one_row =
            first.keys.only_key().is_some() && !matches!(stage.plan()?.scan.view, View::Members(_));
        Ok(is_one_row || !stage.is_paged())
    }

    /// Takes snapshots for all stages of the query, unless it has them.
    pub(super) async fn take_snapshots(&self, stages: &[Stage]) -> Result<()> {
        let (mut tables, mut ranges, mut shards) = (Vec::new(), Vec::new(), BTreeSet::new());
        for stage in stages {
            let table = &stage.plan()?.scan.table;
            if self.snapshots_of(table).is_some() {
                continue;
            }
            let (targets, asked) = self.targets(stage)?;
            ranges.extend(targets.into_iter().map(|target| (table.id, target.keys)));
            tables.push(Arc::clone(table));
            shards.extend(asked);
        }
        if tables.is_empty() {
            return Ok(());
        }
        ranges.dedup();
        let (node, scope) = (self.node.clone(), self.scope.clone());
        let shards = Vec::from_iter(self.after_splits(shards));
        let taking = self.spawn(async move {
            Snapshots::take_ranges(&node, (&tables, ranges), &shards, &scope)
                .await
                .map_err(external)
        });
        let taken = taking.await?;
        self.snapshots.get_or_init(|| taken);
        Ok(())
    }

    /// The snapshots from which a table is read, if there are any.
    pub(super) fn snapshots_of(&self, table: &Table) -> Option<&Snapshots> {
        let shared = self.overlay.as_ref().and_then(|overlay| overlay.snapshot_of(table));
        shared.map(|it| it.states()).or_else(|| self.snapshots.get())
    }

    /// The shards that may have rows in these ranges: those of the snapshots, if there are any.
    pub(super) fn shards_of(&self, table: &Table, ranges: &[KeyRange]) -> BTreeSet<ShardId> {
        let ranges = ranges.iter();
        match self.snapshots_of(table) {
            Some(snapshots) => ranges.flat_map(|keys| snapshots.shards_of(table, keys)).collect(),
            None => self.after_splits(
                ranges.flat_map(|keys| self.node.reductions().shards_of(table, keys)).collect(),
            ),
        }
    }

    /// A split while a set was collected must not leave both a shard and its successors in it.
    fn after_splits(&self, shards: BTreeSet<ShardId>) -> BTreeSet<ShardId> {
        let placement = self.node.placement();
        shards.into_iter().flat_map(|shard| placement.successors(shard)).collect()
    }

    /// Runs a stage over the snapshots if there are any, and otherwise over the current rows.
    pub(super) async fn read(
        &self,
        stage: &Stage,
        scope: &Scope,
        meter: &Arc<Meter>,
    ) -> Result<(Option<Bytes>, Coverage)> {
        let table = &stage.plan()?.scan.table;
        let reduced = match self.snapshots_of(table) {
            Some(snapshots) => snapshots.reduce_with(table, stage, scope, meter).await,
            None => self.node.reduce_with(table, stage, scope, meter).await,
        };
        reduced.map_err(external)
    }
}
