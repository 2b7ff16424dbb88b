//! Opens and removes this node's replicas according to the placement.
//!
//! A node acts on a placement only after its replica of the meta shard has stored it on disk. The
//! placement that the node reads at its next start is therefore never older than the one it acted
//! on, and any other replica on its disk is left over from a removal. The exception is a new replica
//! of the meta shard, which passes through earlier placements while it replays the log. The node
//! does not act on those.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use breccia_meta::ClusterState;
use breccia_replication::raft::{Leadership, OpenError, Replicas};
use breccia_replication::{LogError, SharedLog};
use breccia_ring::{Placement, ReplicaPlace, Split};
use breccia_store::{Engine, StoreError};
use breccia_types::{Member, NodeId, ReplicaId, ShardId};
use thiserror::Error;
use tokio_util::sync::CancellationToken;

use crate::base::view::ClusterView;
use crate::storage::deriving::{Readiness, split_founding};
use crate::storage::local::LocalShard;
use crate::storage::replica::LocalMachines;

/// The name of the node record that maps each local shard to its replica id, as JSON.
const HELD: &str = "replicas";
/// The pause before a failed attempt to open or remove a replica is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The open replicas on this node, by shard.
pub(crate) type ShardMap = Arc<ArcSwap<BTreeMap<ShardId, LocalShard>>>;

/// Why a replica could not be opened or removed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum HoldError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The replica cannot be opened or closed.
    #[error(transparent)]
    Replica(#[from] OpenError),
    /// The replica's log failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A blocking task panicked or was canceled.
    #[error("a background task did not finish: {0}")]
    Thread(#[from] tokio::task::JoinError),
}

/// The replicas that this node holds.
pub(crate) struct LocalReplicas {
    pub(crate) node: NodeId,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) log: Arc<SharedLog>,
    pub(crate) machines: Arc<LocalMachines>,
    pub(crate) groups: Replicas,
    pub(crate) shards: ShardMap,
    /// Held while replicas are opened or removed. Contains the members that are known to be on
    /// disk.
    pub(crate) changing: tokio::sync::Mutex<BTreeMap<NodeId, Member>>,
}

impl LocalReplicas {
    /// Deletes the logs and data of replicas whose removal was interrupted when the node last
    /// stopped. Call this before any replica is opened.
    pub(crate) async fn clean_up(&self) -> Result<(), HoldError> {
        let Some(state) = self.cluster.state() else { return Ok(()) };
        let wanted = self.wanted(&state)?;
        let (log, engine) = (Arc::clone(&self.log), Arc::clone(&self.engine));
        let logs = tokio::task::spawn_blocking(move || log.groups()).await??;
        for key in logs {
            if wanted.get(&key.shard) != Some(&key.replica) {
                tracing::info!(shard = %key.shard, replica = %key.replica, "removing old log");
                self.log.destroy(key.shard, key.replica).await?;
            }
        }
        for shard in engine.shards() {
            if shard != ShardId::META && !wanted.contains_key(&shard) {
                tracing::info!(%shard, "removing the data of an obsolete replica");
                self.remove_data(shard).await?;
            }
        }
        Ok(())
    }

    /// Follows the placement until stopped.
    pub(crate) async fn follow(self: Arc<Self>, stop: CancellationToken) {
        let (mut changes, mut sealed) = (self.cluster.changes(), self.machines.sealed.subscribe());
        loop {
            let settled = self.follow_placement().await;
            if let Err(error) = &settled {
                tracing::error!(%error, "cannot open or remove a replica; will retry");
            }
            let next = async {
                match settled {
                    Ok(()) if self.cluster.placement().splits().is_empty() => {
                        changes.changed().await.is_ok()
                    }
                    // A child waits until its parent's replica is sealed, or turns out to be damaged.
                    Ok(()) => tokio::select! {
                        changed = changes.changed() => changed.is_ok(),
                        _ = tokio::time::timeout(RETRY_PAUSE, sealed.changed()) => true,
                    },
                    Err(_) => {
                        tokio::time::sleep(RETRY_PAUSE).await;
                        true
                    }
                }
            };
            if stop.run_until_cancelled(next).await != Some(true) {
                return;
            }
        }
    }

    /// Opens the replicas that the placement assigns to this node, and removes all others.
    pub(crate) async fn follow_placement(&self) -> Result<(), HoldError> {
        let mut members = self.changing.lock().await;
        let Some(state) = self.cluster.state() else { return Ok(()) };
        if *members != state.members {
            // After a restart, the node needs the member list to find the others. If the list is
            // not on disk, it depends on them to connect to it.
            match self.keep_what_is_known().await {
                Ok(()) => members.clone_from(&state.members),
                Err(error) => tracing::warn!(%error, "cannot flush the member list to disk"),
            }
        }
        let wanted = self.wanted(&state)?;
        let open = self.shards.load_full();
        let gone = open
            .iter()
            .filter(|(shard, held)| wanted.get(shard) != Some(&held.group.replica()))
            .map(|(shard, _)| *shard);
        let gone: Vec<_> = gone.collect();
        if gone.is_empty() && wanted.keys().all(|shard| open.contains_key(shard)) {
            return Ok(());
        }
        self.keep_what_is_known().await?;
        for shard in &gone {
            self.remove(*shard).await?;
        }
        let open = self.shards.load_full();
        for (shard, replica) in wanted.iter().filter(|(shard, _)| !open.contains_key(shard)) {
            match split_founding(&state, *shard, *replica) {
                Some((split, own)) => self.open_child(&state, split, (*shard, own)).await?,
                None => self.open(*shard, *replica).await?,
            }
        }
        Ok(())
    }

    /// Opens an initial replica of a split's child, unless it must wait for the parent. The node
    /// that leads the parent campaigns in the child at once.
    async fn open_child(
        &self,
        state: &Arc<ClusterState>,
        split: Split,
        (shard, own): (ShardId, ReplicaPlace),
    ) -> Result<(), HoldError> {
        self.claim(shard, own.replica).await?;
        let (machines, state, parent) =
            (Arc::clone(&self.machines), Arc::clone(state), split.parent);
        let deriving = move || {
            let readiness = machines.derive(&state, &split, (shard, own))?;
            let parent = machines.shards.read().get(&parent).cloned();
            if let Some((parent, slots)) = parent.zip(state.placement.slot_range(shard))
                && readiness == Readiness::Ready
                && machines.engine.shards().contains(&shard)
            {
                parent.waits.pass_to_child(&machines.data(shard)?.waits, &slots);
            }
            Ok::<_, StoreError>(readiness)
        };
        if tokio::task::spawn_blocking(deriving).await?? == Readiness::Waiting {
            return Ok(());
        }
        self.open(shard, own.replica).await?;
        let leads = self.groups.get(parent).is_some_and(|it| it.leadership() == Leadership::Own);
        if let Some(child) = self.groups.get(shard).filter(|_| leads) {
            tokio::spawn(async move { child.campaign_first().await });
        }
        Ok(())
    }

    /// The replicas that this node must fetch from a backup before it opens them: those that are
    /// alone in their shards, and have never been opened.
    pub(crate) fn awaiting_backup(
        &self,
        state: &ClusterState,
    ) -> Result<BTreeMap<ShardId, ReplicaId>, StoreError> {
        if state.pending_restore().is_none() {
            return Ok(BTreeMap::new());
        }
        let (mut awaiting, held) = (replicas_on(self.node, state), self.held()?);
        awaiting.retain(|shard, replica| {
            state.placement.replicas(*shard).len() == 1 && held.get(shard) != Some(replica)
        });
        Ok(awaiting)
    }

    /// Creates the data of a replica that is [awaiting a backup](Self::awaiting_backup), and opens
    /// it. After a crash before the replica is claimed, [`Self::clean_up`] removes that data.
    pub(crate) async fn open_restored(
        &self,
        (shard, replica): (ShardId, ReplicaId),
        import: impl FnOnce(&dyn Engine) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), HoldError> {
        let _changing = self.changing.lock().await;
        let Some(state) = self.cluster.state() else { return Ok(()) };
        if self.awaiting_backup(&state)?.get(&shard) != Some(&replica) {
            return Ok(());
        }
        self.keep_what_is_known().await?;
        if self.held()?.contains_key(&shard) {
            self.remove(shard).await?;
        }
        let engine = Arc::clone(&self.engine);
        tokio::task::spawn_blocking(move || import(engine.as_ref())).await??;
        self.open(shard, replica).await
    }

    /// Records that a shard's data on this node belongs to a replica. Any data of an earlier replica
    /// is removed first.
    async fn claim(&self, shard: ShardId, replica: ReplicaId) -> Result<(), HoldError> {
        let mut held = self.held()?;
        match held.get(&shard) {
            Some(present) if *present == replica => {}
            present => {
                if let Some(present) = present {
                    self.log.destroy(shard, *present).await?;
                    self.remove_data(shard).await?;
                }
                held.insert(shard, replica);
                self.put_held(held).await?;
            }
        }
        Ok(())
    }

    /// Opens a replica, with the data that this node has for it.
    pub(crate) async fn open(&self, shard: ShardId, replica: ReplicaId) -> Result<(), HoldError> {
        self.claim(shard, replica).await?;
        let machines = Arc::clone(&self.machines);
        let data = tokio::task::spawn_blocking(move || machines.data(shard)).await??;
        let group = self.groups.open(shard, replica).await?;
        tracing::info!(%shard, %replica, "opened a replica");
        // Binds the queue to the runtime that also runs the group.
        data.waits.runtime();
        let opened = LocalShard { data, group };
        self.shards.rcu(|shards| {
            let mut shards = BTreeMap::clone(shards);
            shards.insert(shard, opened.clone());
            shards
        });
        Ok(())
    }

    /// Replaces this node's replica of the meta shard with the one that has since been placed here.
    /// The old log is deleted, and the old replica id is never used again.
    ///
    /// The data is a committed state, from which the new replica continues. It is discarded if it is
    /// damaged, or if it is missing any of the cluster's `bans`: a recovery may then have continued
    /// the log from an earlier entry than this data reflects.
    pub(crate) async fn renew_meta(
        &self,
        replica: ReplicaId,
        bans: &[NodeId],
    ) -> Result<(), HoldError> {
        let _changing = self.changing.lock().await;
        let open = self.shards.load_full();
        let present = open.get(&ShardId::META).map(|present| present.group.replica());
        if present == Some(replica) {
            return Ok(());
        }
        // Record the new id first, so that a crash cannot bring the old replica back.
        let mut held = self.held()?;
        held.insert(ShardId::META, replica);
        self.put_held(held).await?;
        self.close(ShardId::META).await?;
        let health = open.get(&ShardId::META).map(|meta| &meta.data.health);
        let is_damaged = health.is_some_and(|it| it.quarantined().or(it.damage()).is_some());
        let state = self.cluster.state();
        let knows = |node| state.as_ref().is_some_and(|state| state.banned.contains_key(node));
        let knows_bans = bans.iter().all(knows);
        if is_damaged || !knows_bans {
            // Earlier states would bring back dropped tables and revoked permissions.
            let known = state.as_ref().filter(|_| knows_bans).map(|state| state.applied);
            self.cluster.ignore_states_before(known.unwrap_or_default());
            self.remove_data(ShardId::META).await?;
        } else {
            // The new replica's log starts where this data ends, so the data must be durable.
            self.keep_what_is_known().await?;
        }
        self.open(ShardId::META, replica).await
    }

    /// Stops a replica, and removes its log.
    async fn close(&self, shard: ShardId) -> Result<(), HoldError> {
        self.shards.rcu(|shards| {
            let mut shards = BTreeMap::clone(shards);
            shards.remove(&shard);
            shards
        });
        Ok(self.groups.remove(shard).await?)
    }

    async fn remove(&self, shard: ShardId) -> Result<(), HoldError> {
        self.close(shard).await?;
        self.remove_data(shard).await?;
        let mut held = self.held()?;
        held.remove(&shard);
        self.put_held(held).await?;
        tracing::info!(%shard, "removed a replica");
        Ok(())
    }

    async fn remove_data(&self, shard: ShardId) -> Result<(), HoldError> {
        self.machines.forget(shard);
        let engine = Arc::clone(&self.engine);
        let removing = tokio::task::spawn_blocking(move || {
            engine.end_split(shard);
            if engine.shards().contains(&shard) { engine.remove_shard(shard) } else { Ok(()) }
        });
        Ok(removing.await??)
    }

    /// Flushes the meta shard, so that the cluster state is on disk before the node acts on it.
    pub(crate) async fn keep_what_is_known(&self) -> Result<(), HoldError> {
        let engine = Arc::clone(&self.engine);
        let keeping =
            tokio::task::spawn_blocking(move || engine.open_shard(ShardId::META)?.flush());
        Ok(keeping.await??)
    }

    /// The replicas that this node should hold. The meta shard's replica is kept until another node
    /// reports which replica has replaced it, because this node receives the placement only through
    /// that replica.
    fn wanted(&self, state: &ClusterState) -> Result<BTreeMap<ShardId, ReplicaId>, StoreError> {
        let mut held = self.held()?;
        let meta = held.get(&ShardId::META).copied();
        // Replica ids only increase, so such a state is from before the present replica was added.
        if meta.is_some_and(|meta| meta > state.meta_placement.last_replica()) {
            let stored = self.engine.shards();
            held.retain(|shard, _| *shard == ShardId::META || stored.contains(shard));
            return Ok(held);
        }
        let (mut wanted, awaiting) = (replicas_on(self.node, state), self.awaiting_backup(state)?);
        wanted.retain(|shard, _| !awaiting.contains_key(shard));
        wanted.extend(meta.map(|meta| (ShardId::META, meta)));
        Ok(wanted)
    }

    fn held(&self) -> Result<BTreeMap<ShardId, ReplicaId>, StoreError> {
        let Some(stored) = self.engine.get_node_record(HELD)? else {
            return Ok(BTreeMap::new());
        };
        let entries: Vec<(ShardId, ReplicaId)> = serde_json::from_slice(&stored)
            .map_err(|_| StoreError::UnknownFormat { what: HELD, found: 0, known: 1 })?;
        Ok(entries.into_iter().collect())
    }

    async fn put_held(&self, held: BTreeMap<ShardId, ReplicaId>) -> Result<(), HoldError> {
        let entries: Vec<_> = held.into_iter().collect();
        // Serializing pairs of numbers cannot fail.
        let stored = serde_json::to_vec(&entries).unwrap_or_default();
        let engine = Arc::clone(&self.engine);
        let putting = tokio::task::spawn_blocking(move || engine.put_node_record(HELD, &stored));
        Ok(putting.await??)
    }
}

/// The replicas that the placement assigns to a node, including that of the meta shard.
pub(crate) fn replicas_on(node: NodeId, state: &ClusterState) -> BTreeMap<ShardId, ReplicaId> {
    let held = |placement: &Placement| -> Vec<_> {
        placement.held_by(node).map(|(shard, place)| (shard, place.replica)).collect()
    };
    let meta = held(&state.meta_placement).into_iter().map(|(_, id)| (ShardId::META, id));
    meta.chain(held(&state.placement)).collect()
}
