//! Coordinates the check of a shard: cuts it, collects the digests, and starts repairs.

use std::collections::{BTreeMap, BTreeSet};

use breccia_meta::ClusterState;
use breccia_ring::Role;
use breccia_shard::builds::Step;
use breccia_types::table::{
    ADVISORY_LOCKS_TABLE_ID, CALLS_TABLE_ID, CHANGES_TABLE_ID, EXPIRIES_TABLE_ID,
    INDEX_ENTRIES_TABLE_ID, MEMBERS_TABLE_ID, SPILLS_TABLE_ID, TRANSACTIONS_TABLE_ID,
    UNIQUE_ENTRIES_TABLE_ID, VERDICTS_TABLE_ID,
};
use breccia_types::{Member, ReplicaId, RequestError, Right, ShardId, TableId};
use futures::future::{BoxFuture, join_all};

use super::verdicts::{Comparison, Reading};
use super::{OWN_RECORDS, ReplicaCheck, ShardCheck};
use crate::access::audit::Outcome;
use crate::base::context;
use crate::base::digest::{OWN_RECORDS_ID, TableLayout};
use crate::base::outcome::applied;
use crate::cut::{Action, CutPlan, Target};
use crate::handles::ClusterHandle;
use crate::node::Node;

/// The tables that are not in the catalog, and the names under which a check lists them.
const INTERNAL_TABLES: [(TableId, &str); 10] = [
    (CALLS_TABLE_ID, "(service calls)"),
    (MEMBERS_TABLE_ID, "(members of Redis collections)"),
    (EXPIRIES_TABLE_ID, "(Redis expiry notifications)"),
    (CHANGES_TABLE_ID, "(change feeds)"),
    (INDEX_ENTRIES_TABLE_ID, "(index entries)"),
    (TRANSACTIONS_TABLE_ID, "(transactions)"),
    (UNIQUE_ENTRIES_TABLE_ID, "(unique entries)"),
    (ADVISORY_LOCKS_TABLE_ID, "(advisory locks)"),
    (SPILLS_TABLE_ID, "(spilled writes)"),
    (VERDICTS_TABLE_ID, "(migrations)"),
];
/// How far a learner may be behind its leader and still be compared.
const BEHIND_MILLIS_MAX: u64 = 2_000;

/// A replica of the shard that is being checked.
struct Holder {
    member: Member,
    replica: ReplicaId,
    is_voter: bool,
}

impl ClusterHandle {
    /// Compares the contents of all replicas of a shard at the same point of its log, while they
    /// serve. `shard` is a shard of [`Node::placement`], or [`ShardId::META`].
    ///
    /// Every replica reads all of its rows, so a large shard needs a
    /// [`RequestContext`](crate::RequestContext) with a long deadline. Dropping the future stops
    /// the reads. With `repair`, each replica that is corrupt or differs from a majority is taken
    /// out of service, and the placement driver then rebuilds it in the background. A replica with a
    /// damaged file is rebuilt even without `repair`.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such shard,
    /// [`RequestError::ShardUnavailable`] if it has no stable leader, and
    /// [`RequestError::DeadlineExceeded`]. Differences and unreadable replicas are not errors.
    pub fn check(
        &self,
        shard: ShardId,
        repair: bool,
    ) -> BoxFuture<'_, Result<ShardCheck, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            let checking = self.compare_replicas(shard, repair);
            let checked = tokio::time::timeout_at(context::deadline(), checking).await;
            checked.map_err(|_| RequestError::DeadlineExceeded)?
        })
    }

    async fn compare_replicas(
        &self,
        shard: ShardId,
        repair: bool,
    ) -> Result<ShardCheck, RequestError> {
        self.node.refresh().await?;
        let state = self.node.inner.shared.view.state().ok_or(RequestError::ShuttingDown)?;
        let mut holders = holders_of(&state, shard)?;
        if holders.iter().any(|holder| !holder.is_voter) {
            // A learner that is still receiving its copy has nothing to compare yet.
            let overview = self.node.reports().overview().await?;
            let found = overview.shards.iter().filter(|found| found.shard == shard.get());
            let replicas: Vec<_> = found.flat_map(|found| &found.replicas).collect();
            let is_behind = |holder: &Holder| {
                let replica = replicas.iter().find(|it| it.node == holder.member.node);
                replica.and_then(|it| it.behind_millis).is_some_and(|it| it > BEHIND_MILLIS_MAX)
            };
            holders.retain(|holder| holder.is_voter || !is_behind(holder));
        }
        let (tables, mut names) = tables_of(&state);
        let targets = holders.iter().map(|it| Target { shard, node: it.member.node }).collect();
        let plan = CutPlan { targets, action: Action::Digest { tables }, needs_all: false };
        let made = self.node.wiring().cut_coordinator().make_cut(&plan).await;
        let made = made.map_err(|reason| RequestError::ShardUnavailable { shard, reason })?;
        let mut reading = Vec::with_capacity(holders.len());
        for holder in &holders {
            let target = Target { shard, node: holder.member.node };
            let (is_voter, cut) = (holder.is_voter, made.cut.id);
            let left_out = made.left_out.get(&target).cloned();
            reading.push(async move {
                let digests = match left_out {
                    None => self.node.wiring().cut_coordinator().collect_digests(cut, target).await,
                    Some(failure) => Err(failure),
                };
                Reading { is_voter, digests }
            });
        }
        let readings = join_all(reading).await;
        let comparison = Comparison::of(&readings);
        let incomplete = comparison.tables_missing_entries();
        if repair {
            rebuild_indexes(&self.node, &state, shard, &incomplete).await?;
        }
        let tables_missing_entries =
            incomplete.iter().filter_map(|table| names.get(table).cloned()).collect();
        let mut replicas = Vec::with_capacity(holders.len());
        for (holder, reading) in holders.into_iter().zip(&readings) {
            let target = Target { shard, node: holder.member.node };
            let is_quarantined = repair
                && comparison.should_rebuild(reading)
                && self.quarantine_audited(target, holder.replica).await;
            let tables = reading.digests.iter().flatten().filter(|it| it.table != OWN_RECORDS_ID);
            let (rows, bytes) = tables.fold((0, 0), |all, it| (all.0 + it.rows, all.1 + it.bytes));
            let (node, verdict) = (holder.member, comparison.verdict(reading));
            replicas.push(ReplicaCheck { node, rows, bytes, verdict, is_quarantined });
        }
        let differing = comparison.differing_tables();
        let differing_tables = differing.iter().filter_map(|table| names.remove(table)).collect();
        let has_majority = comparison.has_majority();
        Ok(ShardCheck { shard, replicas, differing_tables, tables_missing_entries, has_majority })
    }

    /// Takes a replica out of service, and records that even if the caller stops waiting. Returns
    /// whether the replica's node confirmed it.
    async fn quarantine_audited(&self, target: Target, replica: ReplicaId) -> bool {
        let node = self.node.clone();
        let repairing = tokio::spawn(async move {
            let Target { shard, node: holder } = target;
            let result = node.wiring().cut_coordinator().request_quarantine(target, replica).await;
            if let Err(failure) = &result {
                tracing::warn!(%shard, %holder, reason = failure.reason, "cannot start a repair");
            }
            let outcome = if result.is_ok() { Outcome::Done } else { Outcome::Unknown };
            let action = format!("rebuild the replica of shard {shard} on node {holder}");
            node.inner.cluster.audit.changed(node.identity.author(), action, outcome).await;
            result.is_ok()
        });
        repairing.await.unwrap_or(false)
    }
}

/// Makes a shard scan these tables until it has built their indexes again.
async fn rebuild_indexes(
    node: &Node,
    state: &ClusterState,
    shard: ShardId,
    tables: &BTreeSet<TableId>,
) -> Result<(), RequestError> {
    let mut commands = Vec::new();
    for &table in tables {
        let indexes = state.rules.indexes(table);
        commands.extend(indexes.iter().map(|index| Step::rebuild(table, index.id).command()));
    }
    if commands.is_empty() {
        return Ok(());
    }
    let slots = vec![None; commands.len()];
    for outcome in node.write_shard(shard, (commands, slots)).await? {
        applied(shard, Some(outcome))?;
    }
    node.access().audit(format!("rebuild the incomplete indexes of shard {shard}")).await;
    Ok(())
}

/// The replicas of a shard, sorted by node.
fn holders_of(state: &ClusterState, shard: ShardId) -> Result<Vec<Holder>, RequestError> {
    let places = match shard == ShardId::META {
        true => state.meta_placement.replicas(ShardId::default()),
        false => state.placement.replicas(shard),
    };
    if shard != ShardId::META && state.placement.slot_range(shard).is_none() {
        let reason = format!("the cluster has no shard {shard}; `breccia shards` lists the shards");
        return Err(RequestError::InvalidArgument { argument: "shard", reason });
    }
    let holders = places.iter().filter_map(|place| {
        let member = state.members.get(&place.node)?.clone();
        Some(Holder { member, replica: place.replica, is_voter: place.role == Role::Voter })
    });
    let mut holders: Vec<_> = holders.collect();
    if holders.is_empty() {
        let reason = "it has no replicas yet".to_owned();
        return Err(RequestError::ShardUnavailable { shard, reason });
    }
    holders.sort_unstable_by_key(|holder| holder.member.node);
    Ok(holders)
}

/// The tables to compare, and their names. Tables that are being dropped are left out: no reader
/// sees them, and the nodes no longer know their retention.
fn tables_of(state: &ClusterState) -> (Vec<TableLayout>, BTreeMap<TableId, String>) {
    let mut layouts = vec![TableLayout::OWN_RECORDS];
    let mut names = BTreeMap::from([(OWN_RECORDS_ID, OWN_RECORDS.to_owned())]);
    for (id, name) in INTERNAL_TABLES {
        layouts.push(TableLayout::plain(id));
        names.insert(id, name.to_owned());
    }
    for table in state.kept_tables() {
        layouts.push(TableLayout::of(table));
        names.insert(table.id, table.name.clone());
    }
    (layouts, names)
}
