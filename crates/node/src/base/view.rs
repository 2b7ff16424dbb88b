//! The cluster state, as this node knows it from its replica of the meta shard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use std::time::Duration;

use arc_swap::{ArcSwapOption, Guard};
use breccia_meta::ClusterState;
use breccia_meta::rules::typed::is_private;
use breccia_ring::{Placement, PlacementError};
use breccia_router::{PlacementWatch, Placements};
use breccia_schema::Schema;
use breccia_shard::rules::FeedRule;
use breccia_shard::typed::Spelling;
use breccia_store::{Reader, RetentionRules};
use breccia_types::{
    Epoch, Level, LogIndex, Member, NodeId, RequestError, ShardId, Slot, Table, TableId, TableKind,
};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::lease::Lease;

/// The latest cluster state that this node has applied. Reading it never waits.
pub(crate) struct ClusterView {
    /// The highest index that the meta shard reached while this node's replica could not follow.
    missed: AtomicU64,
    /// States from before this index are not published.
    floor: AtomicU64,
    state: ArcSwapOption<ClusterState>,
    pub(crate) lease: Lease,
    /// The bans in this node's own record, which the meta shard may not have recorded yet.
    own_bans: Mutex<BTreeSet<NodeId>>,
    pub(crate) rules: Arc<RetentionRules>,
    /// Signals changes of the state.
    changes: watch::Sender<()>,
    placed: watch::Sender<Placements>,
}

/// A step that makes all shards reject a table whose name has passed to another table.
#[derive(Debug, PartialEq)]
pub(crate) enum Fence {
    /// The drop of this table.
    Drop(Box<Table>),
    /// The installation of the table rules with this revision.
    Rules(u64),
    /// The end of the prepared migration, which may give the name or its table another definition.
    Migration,
}

impl ClusterView {
    /// Creates a view without a state.
    ///
    /// # Errors
    /// Never fails in practice.
    pub(crate) fn new(rules: Arc<RetentionRules>) -> Result<Self, PlacementError> {
        let unknown = Arc::new(Placement::even(Epoch::new(0), 1)?);
        Ok(Self {
            missed: AtomicU64::default(),
            floor: AtomicU64::default(),
            state: ArcSwapOption::empty(),
            lease: Lease::default(),
            own_bans: Mutex::default(),
            rules,
            changes: watch::Sender::new(()),
            placed: watch::Sender::new(Placements { shards: Arc::clone(&unknown), meta: unknown }),
        })
    }

    /// Adds bans that this node has stored in its own record.
    pub(crate) fn add_bans(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.own_bans.lock().extend(nodes);
    }

    /// The nodes that a recovery has banned, according to this node or the meta shard.
    pub(crate) fn bans(&self) -> BTreeSet<NodeId> {
        let mut bans = self.own_bans.lock().clone();
        bans.extend(self.state().iter().flat_map(|state| state.banned.keys()));
        bans
    }

    pub(crate) fn is_banned(&self, node: NodeId) -> bool {
        self.bans().contains(&node)
    }

    /// Whether a recovery has begun on this node, but is not recorded in the meta shard yet.
    pub(crate) fn is_recovering(&self) -> bool {
        let Some(state) = self.state() else { return false };
        self.own_bans.lock().iter().any(|node| !state.banned.contains_key(node))
    }

    /// Records that the meta shard has reached `agreed` while this node's replica cannot follow.
    pub(crate) fn on_missed(&self, agreed: LogIndex) {
        self.missed.fetch_max(agreed.get(), Ordering::Relaxed);
    }

    /// Whether a state is older than an index passed to `on_missed`.
    pub(crate) fn is_outdated(&self, state: &ClusterState) -> bool {
        state.applied.get() < self.missed.load(Ordering::Relaxed)
    }

    /// Keeps the present state while a new replica of the meta shard replays the log up to `index`.
    pub(crate) fn ignore_states_before(&self, index: LogIndex) {
        self.floor.store(index.get(), Ordering::Relaxed);
    }

    /// Subscribes to changes of the state.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Subscribes to the placements. Until this node has a state, they have epoch 0 and no
    /// replicas.
    pub(crate) fn placements(&self) -> PlacementWatch {
        self.placed.subscribe()
    }

    /// Waits at most `patience` for the state to satisfy `is_so`. Returns whether it does.
    pub(crate) async fn wait_until(
        &self,
        patience: Duration,
        is_so: impl Fn(&ClusterState) -> bool,
    ) -> bool {
        let mut changes = self.changes();
        let waiting = async {
            while !self.state().is_some_and(|state| is_so(&state)) {
                // The sender lives as long as the view.
                if changes.changed().await.is_err() {
                    return false;
                }
            }
            true
        };
        tokio::time::timeout(patience, waiting).await.unwrap_or(false)
    }

    /// Loads the state from the meta shard and publishes it.
    pub(crate) fn publish_from(&self, meta: &dyn Reader) {
        match ClusterState::load_after(meta, self.state().as_deref()) {
            Ok(Some(state)) if state.applied.get() < self.floor.load(Ordering::Relaxed) => {}
            Ok(Some(state)) => {
                let versioned = state.kept_tables().filter(|table| {
                    let options = &table.options;
                    options.kind == TableKind::Versioned && !options.retention.keeps_all()
                });
                self.rules.replace(versioned.map(|table| (table.id, table.options.retention)));
                let placed = Placements {
                    shards: Arc::clone(&state.placement),
                    meta: Arc::clone(&state.meta_placement),
                };
                self.state.store(Some(Arc::new(state)));
                self.placed.send_if_modified(|present| {
                    let is_new = *present != placed;
                    *present = placed;
                    is_new
                });
                self.changes.send_replace(());
            }
            Ok(None) => {}
            Err(error) => tracing::error!(%error, "cannot read the meta shard"),
        }
    }

    /// Borrows the state briefly, which is cheaper than `state`.
    pub(crate) fn present(&self) -> Guard<Option<Arc<ClusterState>>> {
        self.state.load()
    }

    /// The state; `None` until this node has received it.
    pub(crate) fn state(&self) -> Option<Arc<ClusterState>> {
        self.state.load_full()
    }

    /// The state, or an error until this node has received it.
    pub(crate) fn known_state(&self) -> Result<Arc<ClusterState>, RequestError> {
        self.state().ok_or_else(|| RequestError::ShardUnavailable {
            shard: ShardId::META,
            reason: "this node has not received the cluster state yet".to_owned(),
        })
    }

    /// The placement of the data shards. Until this node has a state, it has epoch 0 and no
    /// replicas.
    pub(crate) fn placement(&self) -> Arc<Placement> {
        Arc::clone(&self.placed.borrow().shards)
    }

    /// The member with this id.
    pub(crate) fn member(&self, node: NodeId) -> Option<Member> {
        self.state.load().as_ref()?.members.get(&node).cloned()
    }

    /// The shard that holds a slot; `None` until this node has a state.
    pub(crate) fn shard_of(&self, slot: Slot) -> Option<ShardId> {
        self.state.load().as_ref().map(|state| state.placement.shard_of(slot))
    }

    /// The table with this name.
    pub(crate) fn table(&self, name: &str) -> Result<Arc<Table>, RequestError> {
        let state = self.state.load();
        let found =
            state.as_ref().and_then(|state| state.tables.get(name)).filter(|_| !is_private(name));
        found.cloned().ok_or_else(|| RequestError::UnknownTable { name: name.to_owned() })
    }

    /// The schema of a table, if it is typed.
    pub(crate) fn schema(&self, table: TableId) -> Option<Arc<Schema>> {
        self.state.load().as_ref()?.schema(table).cloned()
    }

    /// Whether all nodes know of packed rows.
    pub(crate) fn can_pack(&self) -> bool {
        self.state.load().as_ref().is_some_and(|state| state.level >= Level::SPILLS)
    }

    /// The conversion of the keys that clients send for a table.
    pub(crate) fn spelling(&self, table: TableId) -> Spelling {
        Spelling::new(self.schema(table))
    }

    /// The service that owns a table, if any. Only its functions may write to the table.
    pub(crate) fn owner(&self, table: TableId) -> Option<String> {
        self.state.load().as_ref()?.owners.get(&table).cloned()
    }

    /// The step that must be finished before the table with this name may be used, if any.
    pub(crate) fn fence(&self, name: &str) -> Option<Fence> {
        let state = self.state.load();
        let state = state.as_ref()?;
        if state.rules.migrations.prepared.as_ref().is_some_and(|it| it.fences(name)) {
            return Some(Fence::Migration);
        }
        match state.dropping.iter().find(|table| table.name == name) {
            Some(old) => Some(Fence::Drop(Box::new(old.clone()))),
            None => state.rules.switches.get(name).copied().map(Fence::Rules),
        }
    }

    /// The rule of a table's change feed, if it has one.
    pub(crate) fn feed(&self, table: TableId) -> Option<FeedRule> {
        self.state.load().as_ref()?.rules.wanted.feeds.get(&table).copied()
    }

    /// All tables except private copies, sorted by name.
    pub(crate) fn tables(&self) -> Vec<Arc<Table>> {
        let state = self.state.load();
        let all = state.iter().flat_map(|state| state.tables.values());
        all.filter(|table| !is_private(&table.name)).cloned().collect()
    }
}

/// Whether `name` is a member's id or one of its addresses.
pub(crate) fn is_called(member: &Member, name: &str) -> bool {
    let Member { node, peer, http, resp, .. } = member;
    let addresses = [peer, http, resp].into_iter().filter(|address| !address.is_empty());
    addresses.into_iter().any(|address| address == name)
        || node.to_string() == name
        || node.to_cluster_name() == name
}
