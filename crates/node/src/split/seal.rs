//! The part of a split that the shard's leader performs: sealing it, and switching the placement.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::{ClusterState, MetaWrite, PlacementOf};
use breccia_replication::ShardConsensus;
use breccia_ring::LogPoint;
use breccia_router::{Consistency, ShardRead};
use breccia_shard::commit::indexes;
use breccia_shard::split::{seal, sealed_at};
use breccia_types::{Level, RequestError, ShardId};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::point::{HeavySlot, halve, middle};
use super::{BlockedSplit, SPLIT_WITHIN, SplitAt, SplitOutcome};
use crate::base::meta::MetaLog;
use crate::rpc::Rpc;
use crate::storage::deriving::slot_rules;
use crate::storage::led::LedShard;
use crate::storage::local::LocalShard;
use crate::storage::replicas::LocalReplicas;
use crate::transactions::locks::Locks;

/// How long a node may take to link the files for the children.
const PREPARED_WITHIN: Duration = Duration::from_secs(30);
/// How long the seal, and then the election of the children's leaders, may each take.
const STEP_WITHIN: Duration = Duration::from_secs(10);
/// How often a node looks for sealed shards whose leadership it has taken over.
const LOOKED_EVERY: Duration = Duration::from_millis(250);

/// This node's part in splits.
pub(crate) struct Splitter {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) meta: MetaLog,
    pub(crate) locks: Arc<Locks>,
    /// Calls [`Splitter::prepare`] on a member.
    pub(crate) prepare_on: Rpc<(ShardId, [ShardId; 2]), ()>,
}

impl Splitter {
    /// Splits a shard that this node leads, and waits until the children serve requests.
    pub(crate) async fn split(
        &self,
        shard: ShardId,
        at: SplitAt,
    ) -> Result<SplitOutcome, BlockedSplit> {
        let for_now = |reason: &dyn ToString| BlockedSplit::for_now(shard, reason.to_string());
        if let Some(service) = self.replicas.machines.services.preventing_splits() {
            let advice = "implement `Service::supports_splits` for it";
            let reason = format!("{service} does not support splits");
            return Err(BlockedSplit::until(shard, reason, advice));
        }
        let local = self.replicas.shards.load().get(&shard).cloned();
        let local = local.ok_or_else(|| for_now(&"its leader has changed"))?;
        local.data.health.check(shard).map_err(|error| for_now(&error))?;
        let state = self.meta.cluster.state().ok_or_else(|| for_now(&"the node is starting"))?;
        let given = if let SplitAt::Slot(slot) = at { Some(slot) } else { None };
        let slots = state.placement.check_split(shard, given).map_err(|error| for_now(&error))?;
        let at = match given {
            Some(slot) => slot,
            None => choose_slot(&local, &state, slots, at).await?,
        };

        // If another split takes these ids first, the pause is longer.
        let prepare = (shard, self.meta.cluster.placement().next_children());
        let holders = state.placement.replicas(shard).iter();
        let preparing = holders.map(|it| (self.prepare_on)(it.node, prepare, PREPARED_WITHIN));
        try_join_all(preparing).await.map_err(|error| for_now(&error))?;

        let began = Instant::now();
        self.seal(&local, at).await.map_err(|reason| for_now(&reason))?;
        let bytes = local.data.disk_bytes();
        let outcome = self.await_children(shard).await.map_err(|error| for_now(&error))?;
        let outcome = SplitOutcome { bytes, pause: began.elapsed(), ..outcome };
        let SplitOutcome { children: [lower, upper], pause, .. } = outcome;
        tracing::info!(%shard, %lower, %upper, at, bytes, pause_millis = pause.as_millis(), "split a shard");
        Ok(outcome)
    }

    /// Links the files of this node's replica for its children, so that the pause is short.
    pub(crate) async fn prepare(
        &self,
        shard: ShardId,
        children: [ShardId; 2],
    ) -> Result<(), String> {
        let engine = Arc::clone(&self.replicas.engine);
        let unused = Arc::downgrade(&engine);
        // If the split does not happen, the links would keep the shard's old files.
        tokio::spawn(async move {
            sleep(SPLIT_WITHIN).await;
            spawn_blocking(move || unused.upgrade().map(|engine| engine.end_split(shard)));
        });
        let preparing = spawn_blocking(move || engine.prepare_split(shard, children));
        preparing.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    async fn seal(&self, local: &LocalShard, at: u16) -> Result<(), String> {
        self.replicas.machines.health.check_write(false).map_err(|error| error.to_string())?;
        if local.data.level() < Level::PREVIOUS_RELEASE {
            return Err("it has not reached the cluster's feature level yet".to_owned());
        }
        let _handover = self.locks.bequeath_to_children(local).await;
        // A write that were queued behind the seal could not be retried in its client's order.
        let _closed = local.data.close_to_writes().ok_or("it is being split already")?;
        if local.group.group_status().members.is_changing {
            return Err("its replicas are being changed".to_owned());
        }
        let sealing = timeout(STEP_WITHIN, local.group.propose(vec![seal(at)])).await;
        let outcomes = sealing.map_err(|_| "its log did not accept the seal in time")?;
        match outcomes.map_err(|error| error.to_string())?.pop() {
            Some(Ok(_)) => Ok(()),
            _ => Err("it is being split already".to_owned()),
        }
    }

    /// Waits until [`switch_sealed`] has replaced a sealed shard, and both children serve reads.
    async fn await_children(&self, parent: ShardId) -> Result<SplitOutcome, RequestError> {
        let view = &self.meta.cluster;
        view.wait_until(STEP_WITHIN, |state| state.placement.has_ended(parent)).await;
        let Some(outcome) = SplitOutcome::recorded(&view.placement(), parent) else {
            let reason = format!("{parent} is sealed, and its split waits for this shard");
            return Err(RequestError::ShardUnavailable { shard: ShardId::META, reason });
        };
        let deadline = Instant::now() + STEP_WITHIN;
        let (service, consistency) = (indexes::SERVICE_ID, Consistency::Linearizable);
        let read = ShardRead { service, request: Bytes::new(), consistency };
        let router = &self.meta.router;
        // The split cannot fail any more, and a read that times out shows in the pause.
        join_all(outcome.children.map(|child| router.read(child, read.clone(), deadline))).await;
        Ok(outcome)
    }

    /// Takes the next step for a shard that this node leads, if it is being split.
    async fn continue_split(&self, local: &LocalShard) -> Result<(), RequestError> {
        let (shard, placement) = (local.id(), self.meta.cluster.placement());
        let split = placement.splits().iter().find(|split| split.parent == shard);
        match (local.data.is_sealed(), split) {
            (true, None) if !placement.has_ended(shard) => self.switch(local).await,
            // A recovery has lost the end of the log, and the children wait for the seal.
            (false, Some(split)) => {
                let upper = placement.slot_range(split.children[1]);
                drop(upper.map(|slots| local.group.propose(vec![seal(*slots.start())])));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Replaces a sealed shard with its children in the placement. They begin with the members of
    /// its log, which include this node, so at least one of their voters has the data.
    async fn switch(&self, local: &LocalShard) -> Result<(), RequestError> {
        let (shard, engine) = (local.id(), local.data.engine());
        let at = spawn_blocking(move || sealed_at(engine.as_ref())).await;
        let at = at.map_err(RequestError::internal)?.map_err(|it| local.on_read_error(&it))?;
        let led = LedShard::of(local).filter(|led| !led.is_changing);
        let (Some(at), Some(led)) = (at, led) else { return Ok(()) };
        let (term, index) = led.members.version;
        // Another change of the placement may come first, or another leader's switch.
        while let present = self.meta.cluster.placement()
            && !present.has_ended(shard)
        {
            let followed =
                present.after_log(shard, &led.members.places(), LogPoint { term, index });
            let next = followed.as_ref().unwrap_or(&present).after_split(shard, at);
            let placement = next.map_err(RequestError::internal)?.encode();
            let (of, from_epoch) = (PlacementOf::Shards, present.epoch().get());
            self.meta.change(&MetaWrite::Place { of, from_epoch, placement }).await?;
        }
        Ok(())
    }
}

/// Finishes the splits of the sealed shards that this node leads, until stopped.
pub(crate) async fn switch_sealed(splitter: Splitter, stop: CancellationToken) {
    let mut sealed = splitter.replicas.machines.sealed.subscribe();
    while stop.run_until_cancelled(timeout(LOOKED_EVERY, sealed.changed())).await.is_some() {
        let shards = splitter.replicas.shards.load_full();
        for local in shards.values().filter(|it| it.id() != ShardId::META && it.is_led_here()) {
            if let Some(Err(error)) = stop.run_until_cancelled(splitter.continue_split(local)).await
            {
                tracing::warn!(shard = %local.id(), %error, "cannot finish a split; will retry");
            }
        }
    }
}

async fn choose_slot(
    local: &LocalShard,
    state: &ClusterState,
    slots: RangeInclusive<u16>,
    at: SplitAt,
) -> Result<u16, BlockedSplit> {
    let (shard, engine, rules) = (local.id(), local.data.engine(), slot_rules(state));
    let sampling = spawn_blocking(move || engine.flush().and_then(|()| engine.sample_keys()));
    let sample = sampling.await.map_err(|error| BlockedSplit::for_now(shard, error))?;
    let sample =
        sample.map_err(|error| BlockedSplit::for_now(shard, local.on_read_error(&error)))?;
    let sample = sample.iter().filter_map(|(raw, bytes)| Some((rules.slot_of(raw)?.get(), *bytes)));
    match halve(&slots, sample) {
        Ok(slot) => Ok(slot),
        Err(_) if at == SplitAt::Anywhere => Ok(middle(&slots)),
        Err(HeavySlot { slot, percent }) => Err(BlockedSplit::until(
            shard,
            format!("slot {slot} has about {percent} % of its data"),
            "spread the data over more partition keys or Redis databases, or choose a slot with \
             `breccia split --at`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Node, NodeConfig};

    #[tokio::test]
    async fn a_preparation_that_no_split_follows_is_discarded() {
        let data = tempfile::tempdir().expect("a directory");
        let config = NodeConfig { memory_bytes: 64 << 20, ..NodeConfig::new(data.path()) };
        let node = Node::open(config).await.expect("opens");
        let links = || {
            use std::os::unix::fs::MetadataExt;
            let files = std::fs::read_dir(data.path().join("db")).expect("lists").flatten();
            let files = files.flat_map(|file| file.metadata());
            files.filter(|file| file.is_file() && file.nlink() > 1).count()
        };
        let children = node.placement().next_children();
        node.wiring().splitter().prepare(ShardId::new(0), children).await.expect("prepares");
        assert!(links() > 0);
        tokio::time::pause();
        tokio::time::advance(SPLIT_WITHIN).await;
        tokio::time::resume();
        breccia_testkit::waiting::wait_until("the links are removed", async || links() == 0).await;
        node.shutdown().await;
    }
}
