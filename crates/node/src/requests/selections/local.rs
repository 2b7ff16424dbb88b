//! Runs selections on this node's replicas: on the calling thread if they are small and in memory,
//! and otherwise again on a thread that may block.

use std::sync::Arc;

use breccia_activity::{Stage, trace};
use breccia_lookup::{
    Pending, Refusal, Reply, Request, Search, Selected, Selection, Snapshot, Stamp, encode_reply,
    execute,
};
use breccia_router::{Consistency, LocalError, ShardRead};
use breccia_shard::transactions::spills::WithSpills;
use breccia_types::ShardId;
use breccia_types::validity::Validity;
use bytes::Bytes;
use futures::future::join_all;

use crate::requests::local::{LocalExecutor, malformed, not_run};
use crate::requests::snapshots::pin::Pin;
use crate::storage::local::LocalShard;
use crate::storage::waits::read_claim;

/// A replica that may be read, and the stamp of the statement's earlier read of its shard.
type Replica = (LocalShard, Option<Stamp>);

impl LocalExecutor {
    /// Serves a request that the router has delivered to the leader of `shard`.
    pub(in crate::requests) async fn serve_selections(
        &self,
        shard: ShardId,
        read: ShardRead,
    ) -> Result<Bytes, LocalError> {
        let request = Request::decode(read.request).map_err(malformed)?;
        let select = || self.select(Some(shard), &request, read.consistency);
        self.read_limits.respond(shard, select, reply_bytes, encode_reply).await
    }

    /// Reads the shards that this node can serve, and fails if `required` is not among them.
    pub(super) async fn select(
        &self,
        required: Option<ShardId>,
        request: &Request,
        wanted: Consistency,
    ) -> Result<Reply, LocalError> {
        // The rare cases are boxed, so that the future of every read does not grow.
        let replicas = match self.ready_replicas(request, wanted) {
            Some(replicas) => replicas,
            None => Box::pin(self.await_replicas(required, request, wanted)).await?,
        };
        if !matches!(wanted, Consistency::Stale { .. })
            && replicas.iter().any(|(found, _)| !found.data.locks().is_empty())
        {
            Box::pin(self.await_keys(&replicas, &request.selections)).await?;
        }
        if let Ok(selected) = self.execute_on(&replicas, &[], &request.selections, false) {
            return Ok(Ok(selected));
        }
        let (local, selections) = (self.clone(), Arc::clone(&request.selections));
        Box::pin(self.blocking(move || local.execute_on(&replicas, &[], &selections, true))).await
    }

    /// Whether this node's replica of a shard can be read at once: as the leader, or as a follower
    /// that has applied its whole log, up to the stamp if there is one.
    pub(super) fn is_idle(&self, shard: ShardId, stamp: Option<Stamp>) -> bool {
        self.shards.load().get(&shard).is_some_and(|found| {
            (self.may_read_at_once(found) && found.data.locks().is_empty()) || is_at(found, stamp)
        })
    }

    /// Reads leaders as usual, and followers at their stamps, without waiting. Returns `None` if a
    /// replica is in another state.
    pub(super) fn select_at_stamps(&self, request: &Request) -> Option<Reply> {
        let shards = self.shards.load();
        let mut replicas = Vec::with_capacity(request.shards.len());
        let mut expected = Vec::with_capacity(request.shards.len());
        for &(shard, stamp) in &request.shards {
            let found = shards.get(&shard)?;
            if !(self.may_read_at_once(found) && found.data.locks().is_empty()) {
                expected.push((shard, stamp.filter(|_| is_at(found, stamp))?));
            }
            replicas.push((found.clone(), stamp));
        }
        match self.execute_on(&replicas, &expected, &request.selections, false) {
            Ok(selected) if !expected.iter().all(|it| selected.stamps.contains(it)) => None,
            reply => Some(reply),
        }
    }

    fn ready_replicas(&self, request: &Request, wanted: Consistency) -> Option<Vec<Replica>> {
        let shards = self.shards.load();
        let is_ready =
            |found: &&LocalShard| wanted != Consistency::Strict && self.may_read_at_once(found);
        let ready = |&(shard, stamp): &(ShardId, _)| {
            Some((shards.get(&shard).filter(is_ready)?.clone(), stamp))
        };
        request.shards.iter().map(ready).collect()
    }

    async fn await_replicas(
        &self,
        required: Option<ShardId>,
        request: &Request,
        wanted: Consistency,
    ) -> Result<Vec<Replica>, LocalError> {
        let mut barriers = Vec::with_capacity(request.shards.len());
        for (shard, _) in &request.shards {
            barriers.push(self.readable(*shard, wanted));
        }
        let outcomes = join_all(barriers).await;
        let mut replicas = Vec::with_capacity(outcomes.len());
        for (outcome, (shard, stamp)) in outcomes.into_iter().zip(&request.shards) {
            match outcome {
                Ok(found) => replicas.push((found, *stamp)),
                Err(error) if required == Some(*shard) => return Err(error),
                Err(_) => {}
            }
        }
        Ok(replicas)
    }

    /// Waits for the pending writes of the rows that are read by key, as a get does.
    async fn await_keys(
        &self,
        replicas: &[Replica],
        selections: &[Selection],
    ) -> Result<(), LocalError> {
        for (found, _) in replicas {
            let mut claims = Vec::new();
            for selection in selections {
                let Search::Keys(keys) = &selection.search else { continue };
                let own = keys.iter().filter(|(shard, _)| *shard == found.id());
                claims.extend(own.map(|(_, key)| read_claim(selection.shape.table.id, key)));
            }
            let waited = found.await_pending(claims).await;
            waited.map_err(|error| not_run(found.id(), error, self.health.is_closing()))?;
        }
        Ok(())
    }

    async fn blocking(
        &self,
        read: impl FnOnce() -> Reply + Send + 'static,
    ) -> Result<Reply, LocalError> {
        let _waiting = trace::wait(Stage::Read);
        let permit = self.read_limits.enter_selections().await;
        let reading = tokio::task::spawn_blocking(move || (read(), permit));
        let (reply, permit) = reading.await.map_err(malformed)?;
        permit.finish(reply_bytes(&reply));
        Ok(reply)
    }

    /// Answers selections from a pinned state.
    pub(in crate::requests) async fn select_pinned(
        &self,
        pin: Arc<Pin>,
        selections: Arc<[Selection]>,
    ) -> Result<Reply, LocalError> {
        let local = self.clone();
        self.blocking(move || {
            let state = pin.read();
            let rows = state.read(&pin.shard).or(Err(Refusal::Unsupported))?;
            let snapshot = Snapshot { shard: pin.shard.id(), state: rows.reader(), earlier: None };
            let selected =
                execute(&selections, &[snapshot], state.rows.now(), true, &|_, _| false)?;
            local.check(&selections, std::iter::once(&pin.shard)).map(|()| selected)
        })
        .await
    }

    /// Reads the present states. The validity of `followers` is that of their stamps.
    fn execute_on(
        &self,
        replicas: &[Replica],
        followers: &[(ShardId, Stamp)],
        selections: &[Selection],
        may_wait: bool,
    ) -> Reply {
        let shards = replicas.iter().map(|(found, _)| found);
        let leaders = shards.clone().filter(|it| followers.iter().all(|(id, _)| *id != it.id()));
        let mut pending = Pending::default();
        let mut validity = leaders
            .map(|found| self.validity_of(found, |locks| pending.add(locks, selections)))
            .fold(Validity::default(), Validity::and);
        let has_spills = || shards.clone().any(|found| found.data.locks().has_spills());
        let had_spills = has_spills();
        let engines = Vec::from_iter(shards.clone().map(|found| found.data.engine()));
        let stored = Vec::from_iter(engines.iter().map(|it| it.brief_snapshot(may_wait)));
        let mut states = Vec::from_iter(stored.iter().map(|it| WithSpills::new(it.as_ref())));
        if had_spills || has_spills() {
            let layered = states.into_iter().map(WithSpills::and_committed);
            states = layered.collect::<Result<_, _>>().or(Err(Refusal::Unsupported))?;
        }
        let snapshots = replicas.iter().zip(&states).map(|((found, earlier), state)| Snapshot {
            shard: found.id(),
            state: state.reader(),
            earlier: *earlier,
        });
        let snapshots = Vec::from_iter(snapshots);
        let is_locked = |skipper, key: &[u8]| shards.clone().any(|it| it.is_locked(skipper, key));
        // At a time from before the snapshots, the entries of expired rows could still be visible.
        let selected = execute(selections, &snapshots, self.clock.now(), may_wait, &is_locked)?;
        self.check(selections, shards)?;
        validity.has_pending |= pending.is_in(&selected.answers);
        Ok(Selected { validity: validity.and(selected.validity), ..selected })
    }

    /// Checks, after reading, that the tables still exist and belong to no service.
    fn check<'s>(
        &self,
        selections: &[Selection],
        shards: impl Iterator<Item = &'s LocalShard> + Clone,
    ) -> Result<(), Refusal> {
        let is_supported = |Selection { shape, .. }: &Selection| {
            (shape.revision.is_some() || matches!(self.forms.of(shape.owner), Ok(None)))
                && shards.clone().all(|found| {
                    found.data.check_table(shape.owner).is_ok()
                        && found.data.check_named(shape.table.to_ref()).is_ok()
                })
        };
        selections.iter().all(is_supported).then_some(()).ok_or(Refusal::Unsupported)
    }
}

/// Checks the position before the locks, which are updated first. If a later snapshot still has the
/// stamp, it therefore has no pending write. Entries without commands can follow the stamp's.
fn is_at(found: &LocalShard, stamp: Option<Stamp>) -> bool {
    let applied = found.group.applied_if_idle();
    applied.is_some_and(|applied| stamp.is_none_or(|stamp| stamp.applied <= applied))
        && found.data.locks().is_empty()
        && !found.data.is_sealed()
        && found.data.health.quarantined().is_none()
}

fn reply_bytes(reply: &Reply) -> usize {
    reply.as_ref().map_or(0, Selected::bytes)
}
