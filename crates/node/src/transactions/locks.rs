//! What row locks and advisory locks need from the node as a whole: it lists them, ends deadlocks,
//! frees the rows of failed nodes, and passes row locks on to the next leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_replication::ShardConsensus;
use breccia_replication::raft::ChangeError;
use breccia_shard::transactions::Request;
use breccia_shard::transactions::spills::{Spill, SpillCommand, SpillState};
use breccia_transactions::drain;
use breccia_types::lock::{Lock, LockKind, LockQueues};
use breccia_types::{NodeId, ReplicaId, RequestError, ShardId};
use futures::future::{join_all, join4};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::cluster::is_led;
use super::row_locks::Owners;
use super::{NodeCluster, advisory};
use crate::rpc::Rpc;
use crate::storage::local::LocalShard;
use crate::storage::row_locks::{Bequest, Owner};
use crate::storage::waits::{Handover, POLL};

pub(super) const INTERVAL: Duration = Duration::from_millis(400);
/// How long an unavailable node may delay a round.
const RESPONSE_WITHIN: Duration = Duration::from_millis(750);
/// The age from which a leader asks whether the owner of row locks still exists.
const CHECKED_AFTER: Duration = Duration::from_secs(1);
/// A node loses its row locks once it has missed this many rounds in a row, over at least this time.
const MISSES_MIN: u32 = 3;
const SILENCE_MIN: Duration = Duration::from_secs(5);
/// How long one command of a drain may take.
const DRAINED_WITHIN: Duration = Duration::from_secs(10);
/// How long a successor may take to receive the row locks.
const BEQUEATHED_WITHIN: Duration = Duration::from_secs(2);

/// The locks of one node's clients.
pub(crate) struct Locks {
    pub(super) cluster: Arc<NodeCluster>,
    pub(crate) advisory: advisory::Registry,
    pub(super) owners: Owners,
    list: Rpc<(), Vec<Lock>>,
    bequeath: Rpc<Succession, ()>,
    is_stopping: AtomicBool,
}

/// Why a lock was not taken.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum LockError {
    /// Waiting would never end.
    #[error("deadlock detected")]
    Deadlock,
    /// The wait has exceeded the lock timeout.
    #[error("canceling statement due to lock timeout")]
    Timeout,
    /// A limit on the number of advisory locks is reached.
    #[error("{0} has too many advisory locks")]
    TooMany(&'static str),
    /// Other nodes have taken this node for dead.
    #[error("terminating connection due to the loss of its advisory locks")]
    Lost,
    /// A leader that had row locks of the transaction has failed, or has taken this node for dead.
    #[error("the transaction has lost its row locks in a failover")]
    RowsLost,
    /// A request to a shard has failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// The row locks of a shard, for another replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Succession {
    shard: ShardId,
    /// The term in which the replica is to lead, or `None` if the shard is about to be split.
    term: Option<u64>,
    #[serde(with = "hex")]
    bequest: Vec<u8>,
}

/// The rounds that a node has missed.
pub(super) struct Silence {
    since: Instant,
    misses: u32,
}

impl Locks {
    pub(crate) fn new(
        cluster: Arc<NodeCluster>,
        list: Rpc<(), Vec<Lock>>,
        bequeath: Rpc<Succession, ()>,
    ) -> Self {
        let advisory = advisory::Registry::default();
        let owners = Owners::default();
        let is_stopping = AtomicBool::new(false);
        Self { cluster, advisory, owners, list, bequeath, is_stopping }
    }

    /// Returns the locks that this node's clients hold or wait for.
    pub(crate) fn local(&self) -> Vec<Lock> {
        [self.advisory.locks(), self.owners.locks()].concat()
    }

    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        stop.run_until_cancelled(join4(
            self.watch_waiters(),
            self.watch_owners(),
            self.watch_drains(),
            self.watch_migrations(),
        ))
        .await;
    }

    async fn watch_waiters(&self) {
        let mut waiters = BTreeSet::new();
        loop {
            sleep(INTERVAL).await;
            let earlier = std::mem::replace(&mut waiters, waiting_holders(&self.local()));
            if !earlier.is_disjoint(&waiters) {
                self.end_deadlocks().await;
            }
        }
    }

    async fn end_deadlocks(&self) {
        let victims = |locks: BTreeSet<Lock>| {
            let search = move || LockQueues::from_iter(locks).deadlocked();
            async { tokio::task::spawn_blocking(search).await.unwrap_or_default() }
        };
        let first = self.all().await;
        if !victims(first.clone()).await.iter().any(|victim| victim.node == self.cluster.node) {
            return;
        }
        // The waiter for a row learns only with its next poll that a holder has released it.
        if first.iter().any(|it| !it.is_granted && it.key.kind == LockKind::Transaction) {
            sleep(POLL + POLL / 4).await;
        }
        // The nodes respond at different moments, but whatever is in both lists has coexisted.
        for victim in victims(&first & &self.all().await).await {
            self.advisory.report_deadlock(victim.token);
            self.owners.report_deadlock(victim.token);
        }
    }

    async fn all(&self) -> BTreeSet<Lock> {
        let state = self.cluster.view.state();
        let lists = state.iter().flat_map(|it| it.members.keys()).map(|node| self.of(*node));
        join_all(lists).await.into_iter().flatten().flatten().collect()
    }

    /// Returns `None` if the node does not respond in time.
    async fn of(&self, node: NodeId) -> Option<Vec<Lock>> {
        if node == self.cluster.node {
            return Some(self.local());
        }
        (self.list)(node, (), RESPONSE_WITHIN).await.ok()
    }

    /// Frees the rows of the owners that no longer exist, in the shards that this node leads.
    async fn watch_owners(&self) {
        let mut silences = BTreeMap::<NodeId, Silence>::new();
        loop {
            sleep(INTERVAL).await;
            let began = Instant::now();
            let Some(old) = began.checked_sub(CHECKED_AFTER) else { continue };
            let mut by_node = BTreeMap::<NodeId, Vec<(LocalShard, Owner)>>::new();
            for shard in self.cluster.shards.load().values() {
                let spilling = shard.open_spills().into_iter().map(|spill| owner_of(&spill));
                for owner in BTreeSet::from_iter(spilling.chain(shard.row_owners(old))) {
                    by_node.entry(owner.node).or_default().push((shard.clone(), owner));
                }
            }
            silences.retain(|node, _| by_node.contains_key(node));
            let lists = join_all(by_node.keys().map(|node| self.of(*node))).await;
            for ((node, parts), locks) in by_node.into_iter().zip(lists) {
                let has_ended = locks.is_some();
                let Some(open) = open_among(node, locks, began, &mut silences) else { continue };
                let ended = parts.iter().filter(|(_, owner)| !open.contains(&owner.id));
                ended.for_each(|(shard, owner)| revoke(shard, *owner, has_ended));
            }
        }
    }

    /// Asks a node for the ids of its transactions. See [`open_among`].
    pub(super) async fn open_transactions(
        &self,
        node: NodeId,
        silences: &mut BTreeMap<NodeId, Silence>,
    ) -> Option<BTreeSet<u64>> {
        let began = Instant::now();
        open_among(node, self.of(node).await, began, silences)
    }

    /// Drains the committed spills that their clients' nodes may have given up.
    async fn watch_drains(&self) {
        let cluster = &*self.cluster;
        loop {
            sleep(INTERVAL).await;
            let old = cluster.clock.now().saturating_sub(CHECKED_AFTER);
            let mut drains = Vec::new();
            for shard in cluster.shards.load().values().filter(|shard| is_led(shard)) {
                let spills = shard.data.locks().read().spills().clone();
                for spill in spills.iter().filter(|it| it.decided_at().is_some_and(|at| at < old)) {
                    if shard.data.check_table(spill.table.id).is_err() {
                        shard.discard(spill);
                    }
                    drains.push(drain(cluster, shard.id(), spill.id, DRAINED_WITHIN));
                }
            }
            for error in join_all(drains).await.into_iter().filter_map(Result::err) {
                tracing::debug!(%error, "cannot drain a spill; will retry");
            }
        }
    }

    /// Transfers the leadership of a shard together with its row locks.
    pub(crate) async fn transfer(
        &self,
        shard: &LocalShard,
        to: ReplicaId,
    ) -> Result<(), ChangeError> {
        let bequeathed = shard.bequeath_rows();
        if let Some((_, bequest, term)) = bequeathed.as_ref().filter(|it| !it.1.is_empty()) {
            let heir = shard.group.group_status().members.voters.get(&to).copied();
            let heir = heir.filter(|node| *node != self.cluster.node);
            if !self.send(shard, heir, bequest, Some(term + 1)).await {
                return Err(ChangeError::Silent { replica: to });
            }
        }
        shard.group.transfer_leader(to).await
    }

    /// Passes the row locks of a shard to all replicas that can lead one of its children.
    pub(crate) async fn bequeath_to_children(&self, shard: &LocalShard) -> Option<Handover> {
        let (handover, bequest, _) = shard.bequeath_rows()?;
        if !bequest.is_empty() {
            let mut others = shard.group.group_status().members.voters;
            others.retain(|_, node| *node != self.cluster.node);
            self.send(shard, others.into_values(), &bequest, None).await;
        }
        shard.data.waits.keep_for_children(bequest);
        Some(handover)
    }

    /// Refuses further row locks, and with them the leadership of their shards.
    pub(crate) fn begin_to_stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    /// Returns whether all heirs have the locks.
    async fn send(
        &self,
        shard: &LocalShard,
        heirs: impl IntoIterator<Item = NodeId>,
        bequest: &Bequest,
        term: Option<u64>,
    ) -> bool {
        let succession = Succession { shard: shard.id(), term, bequest: bequest.encode() };
        let send = |node| (self.bequeath)(node, succession.clone(), BEQUEATHED_WITHIN);
        let results = join_all(heirs.into_iter().map(send)).await;
        let failure = results.into_iter().find_map(Result::err);
        failure
            .map(|error| tracing::info!(shard = %shard.id(), %error, "cannot pass row locks on"))
            .is_none()
    }

    /// Receives what another node has sent with [`Locks::transfer`] or
    /// [`Locks::bequeath_to_children`].
    pub(crate) fn inherit(
        &self,
        Succession { shard, term, bequest }: Succession,
    ) -> Result<(), String> {
        let bequest = Bequest::decode(bequest.into()).map_err(|error| error.to_string())?;
        let shards = self.cluster.shards.load();
        let local =
            shards.get(&shard).ok_or_else(|| format!("this node has no replica of {shard}"))?;
        match term {
            Some(_) if self.is_stopping.load(Ordering::SeqCst) => {
                return Err("this node is stopping".to_owned());
            }
            Some(term) => local.data.waits.inherit_rows(&bequest, &(0..=u16::MAX), term),
            None => local.data.waits.keep_for_children(bequest),
        }
        Ok(())
    }
}

impl LocalShard {
    /// Returns the spills that can still be discarded, if this replica is the leader.
    pub(crate) fn open_spills(&self) -> Vec<Spill> {
        if !(self.data.locks().has_spills() && is_led(self)) {
            return Vec::new();
        }
        let locks = self.data.locks().read();
        locks.spills().iter().filter(|it| it.state == SpillState::Open).cloned().collect()
    }

    /// Proposes to remove a spill. The caller must repeat that for as long as the spill exists.
    pub(crate) fn discard(&self, spill: &Spill) {
        let command = Request::Spill(SpillCommand::Discard(spill.id)).command(None);
        drop(self.data.unless_sealing(|| self.group.propose(vec![command])));
    }
}

/// Returns the ids of the transactions in a node's response. A node that stays silent has none, and
/// until then, the result is `None`.
fn open_among(
    node: NodeId,
    response: Option<Vec<Lock>>,
    asked_at: Instant,
    silences: &mut BTreeMap<NodeId, Silence>,
) -> Option<BTreeSet<u64>> {
    if let Some(locks) = response {
        silences.remove(&node);
        let open = locks.iter().filter(|it| it.is_granted && it.key.kind == LockKind::Transaction);
        return Some(open.map(|lock| lock.key.bits).collect());
    }
    let silence = silences.entry(node).or_insert(Silence { since: asked_at, misses: 0 });
    silence.misses += 1;
    (silence.misses >= MISSES_MIN && silence.since.elapsed() >= SILENCE_MIN).then(|| {
        tracing::info!(%node, "releasing the locks of a node that does not respond");
        BTreeSet::new()
    })
}

const fn owner_of(spill: &Spill) -> Owner {
    Owner { node: spill.node, id: spill.id.owner }
}

/// Frees the rows of an owner that has ended, or whose node is silent.
fn revoke(shard: &LocalShard, owner: Owner, has_ended: bool) {
    shard.revoke_rows(owner, has_ended);
    for spill in shard.open_spills().iter().filter(|spill| owner_of(spill) == owner) {
        shard.discard(spill);
    }
}

/// Returns the tokens of the waiters that hold another lock. Every cycle has one on some node.
fn waiting_holders(locks: &[Lock]) -> BTreeSet<u64> {
    let (held, awaited): (Vec<&Lock>, Vec<_>) = locks.iter().partition(|lock| lock.is_granted);
    let holders = BTreeSet::from_iter(held.iter().map(|lock| lock.process_id));
    awaited.iter().filter(|it| holders.contains(&it.process_id)).map(|it| it.token).collect()
}
