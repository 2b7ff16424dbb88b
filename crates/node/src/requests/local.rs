//! Executes the router's requests on this node's replicas.

mod errors;

use std::sync::Arc;
use std::time::Duration;

use breccia_activity::{Stage, trace};
use breccia_replication::ReadError;
use breccia_replication::raft::{Leadership, ReadMode};
use breccia_router::{
    Consistency, LocalError, LocalRole, LocalShards, Queued, ShardRead, ShardRoute,
};
use breccia_shard::ReadError as ServiceError;
use breccia_shard::transactions::spills::{SpillRef, WithSpills};
use breccia_shard::{RowFormats, Services, kv, rules};
use breccia_store::{CachedView, LazySnapshot, Lookup, Reader, key, row};
use breccia_types::kv::Row;
use breccia_types::read::{KvRead, KvReadReply, ReadOperation};
use breccia_types::table::RowKind;
use breccia_types::{
    Command, Level, NodeClock, Rejected, RequestError, ShardId, TableView, Timestamp,
};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use tokio::time::Instant;

pub(super) use self::errors::{malformed, not_run};
use self::errors::{migrating, not_passed, splitting};
use crate::base::draws;
use crate::requests::memory::{ReadLimits, reply_bytes};
use crate::requests::route::LocalRoutes;
use crate::requests::sequences::Sequences;
use crate::requests::snapshots::rows;
use crate::requests::workers::WorkerPool;
use crate::storage::health::NodeHealth;
use crate::storage::local::LocalShard;
use crate::storage::replicas::ShardMap;
use crate::storage::row_locks::{self, Standing};

/// How recently a replica must have heard from its leader for clients to be redirected to that
/// leader: four heartbeats.
const LEADER_HEARD_WITHIN: Duration = Duration::from_secs(1);

/// The router's interface to the replicas on this node.
#[derive(Clone)]
pub(crate) struct LocalExecutor {
    pub(crate) shards: ShardMap,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) services: Services,
    pub(crate) forms: RowFormats,
    pub(crate) routing: Arc<LocalRoutes>,
    /// The threads for service reads, each of which may use CPU time and memory up to its limits.
    pub(crate) readers: Arc<WorkerPool>,
    pub(crate) read_limits: ReadLimits,
    pub(crate) sequences: Arc<Sequences>,
}

/// Creates the pool for service reads, given the node's number of threads. Plain row reads do not
/// use this pool.
pub(crate) fn readers(threads: usize) -> Arc<WorkerPool> {
    WorkerPool::new(threads.saturating_mul(4))
}

impl LocalShards for LocalExecutor {
    fn role(&self, shard: ShardId) -> LocalRole {
        let shards = self.shards.load();
        match shards.get(&shard) {
            Some(found) if found.data.health.quarantined().is_none() => {
                match found.group.leadership() {
                    Leadership::Own => LocalRole::Leader,
                    Leadership::Other(leader) => {
                        LocalRole::Follower { leader: leader.map(|leader| leader.node) }
                    }
                    Leadership::Stopped => LocalRole::Absent,
                }
            }
            _ => LocalRole::Absent,
        }
    }

    fn hears_leader(&self, shard: ShardId) -> bool {
        let shards = self.shards.load();
        let heard = shards.get(&shard).and_then(|found| found.group.since_contact());
        heard.is_some_and(|since| since < LEADER_HEARD_WITHIN)
    }

    fn write(&self, shard: ShardId, commands: Vec<Command>) -> Result<Queued, LocalError> {
        self.submit(shard, commands, None)
    }

    fn write_before(
        &self,
        shard: ShardId,
        commands: Vec<Command>,
        deadline: Instant,
    ) -> Result<Queued, LocalError> {
        self.submit(shard, commands, Some(deadline))
    }

    fn read(
        &self,
        shard: ShardId,
        read: ShardRead,
    ) -> BoxFuture<'static, Result<Bytes, LocalError>> {
        let local = self.clone();
        async move {
            match read.service {
                // Rows that are in memory are read without waiting for a thread.
                kv::SERVICE_ID => {
                    let request = kv::codec::decode_read(read.request).map_err(malformed)?;
                    let rows = || local.read_rows(shard, &request, read.consistency);
                    local
                        .read_limits
                        .respond(shard, rows, reply_bytes, kv::codec::encode_read_reply)
                        .await
                }
                breccia_lookup::SERVICE_ID => local.serve_selections(shard, read).await,
                row_locks::SERVICE_ID => local.serve_lock_call(shard, read.request).await,
                draws::SERVICE_ID => local.serve_draw(read.request).await,
                rows::SERVICE_ID => local.serve_observed(shard, read).await,
                rules::SERVICE_ID => local.read_feed(shard, read.request).await,
                _ => local.read_encoded(shard, read).await,
            }
        }
        .boxed()
    }

    fn route(
        &self,
        shard: ShardId,
        request: ShardRoute,
    ) -> BoxFuture<'static, Result<Bytes, LocalError>> {
        let local = self.clone();
        async move {
            let _waiting = trace::wait(Stage::Service);
            local.answer(shard, request).await
        }
        .boxed()
    }
}

impl LocalExecutor {
    /// Returns this node's replica of a shard, if it has one that is in service.
    pub(crate) fn get(&self, shard: ShardId) -> Result<LocalShard, LocalError> {
        let absent = LocalError::NotLeader { leader: None };
        let found = self.shards.load().get(&shard).cloned().ok_or(absent)?;
        found
            .data
            .health
            .check(shard)
            .map_err(|error| LocalError::NotNow { reason: error.to_string() })?;
        Ok(found)
    }

    fn submit(
        &self,
        shard: ShardId,
        mut commands: Vec<Command>,
        deadline: Option<Instant>,
    ) -> Result<Queued, LocalError> {
        let standing = Standing::take_from(&mut commands).map_err(malformed)?;
        let found = self.writable(shard, &commands)?;
        let health = Arc::clone(&self.health);
        let failed = move |error| not_run(shard, error, health.is_closing());
        let queued = found
            .submit((commands, standing), &self.services, &self.clock, deadline)
            .map_err(&failed)?;
        // The commands of a proposal are consecutive, so they are all on the same side of a seal.
        let outcomes = queued.map_err(failed).map(|outcomes| match outcomes.as_deref() {
            Ok([Err(Rejected::Sealed { .. }), ..]) => Err(splitting()),
            // A new leader did not know the lock yet. The router's retry waits in the queue.
            Ok([Err(locked @ Rejected::Locked { .. })]) => {
                Err(LocalError::NotNow { reason: locked.to_string() })
            }
            _ => outcomes,
        });
        Ok(outcomes.boxed())
    }

    /// Returns this node's replica of a shard, if the node can accept these commands for it.
    fn writable(&self, shard: ShardId, commands: &[Command]) -> Result<LocalShard, LocalError> {
        if let Some(unknown) = commands.iter().find(|command| !self.services.know(command)) {
            let reason = format!(
                "its leader runs an older version and does not support this command of {}",
                unknown.service
            );
            return Err(RequestError::ShardUnavailable { shard, reason }.into());
        }
        if self.health.read_only().is_some() {
            let frees_space = commands.iter().all(|command| self.services.frees_space(command));
            self.health.check_write(frees_space)?;
        }
        let found = self.get(shard)?;
        // The rest of the node relies on this: only replay sees the rules of earlier levels.
        if found.data.level() < Level::PREVIOUS_RELEASE {
            let reason = "its data is from an older version, and is being upgraded".to_owned();
            return Err(LocalError::NotNow { reason });
        }
        Ok(found)
    }

    /// Returns this node's replica of a shard, once it may be read with the given consistency.
    pub(crate) async fn readable(
        &self,
        shard: ShardId,
        wanted: Consistency,
    ) -> Result<LocalShard, LocalError> {
        let found = self.caught_up(shard, wanted).await?;
        if found.data.is_sealed() { Err(splitting()) } else { Ok(found) }
    }

    async fn caught_up(
        &self,
        shard: ShardId,
        wanted: Consistency,
    ) -> Result<LocalShard, LocalError> {
        let found = self.get(shard)?;
        let mode = match wanted {
            Consistency::Linearizable => ReadMode::Lease,
            Consistency::Strict => ReadMode::Strict,
            Consistency::Stale { max } => {
                if found.lacks_at_most(max) {
                    return Ok(found);
                }
                let contact = found.group.since_contact();
                let is_cut_off = contact.is_some_and(|since| since >= LEADER_HEARD_WITHIN);
                if found.group.leadership() != Leadership::Own || is_cut_off {
                    return Err(found.too_stale(max));
                }
                // After a read barrier, the leader has every acknowledged write.
                ReadMode::Lease
            }
        };
        if !self.clock.is_settled() && found.group.group_status().members.voters.len() > 1 {
            // The node cannot evaluate expiry before it has compared its clock with the others.
            return Err(LocalError::NotNow {
                reason: "the node has not compared its clock with the other nodes yet".to_owned(),
            });
        }
        let passed = found.group.read_barrier_in(mode).await;
        let is_closing = self.health.is_closing();
        match (passed, wanted) {
            (Ok(()), _) => Ok(found),
            (
                Err(ReadError::NoQuorum | ReadError::NotLeader { .. }),
                Consistency::Stale { max },
            ) => Err(found.too_stale(max)),
            (Err(error), _) => Err(not_passed(shard, error, is_closing)),
        }
    }

    /// Reads rows from this node's replica of a shard.
    pub(crate) async fn read_rows(
        &self,
        shard: ShardId,
        read: &KvRead,
        wanted: Consistency,
    ) -> Result<KvReadReply, LocalError> {
        let found = self.readable(shard, wanted).await?;
        let reply = self.read_unlocked(&found, read, wanted).await?;
        found.data.check_named(read.table.to_ref()).map_err(|error| found.or_retry(error))?;
        Ok(reply)
    }

    pub(super) async fn read_from(
        &self,
        found: &LocalShard,
        read: &KvRead,
    ) -> Result<KvReadReply, LocalError> {
        if let ReadOperation::Get { key, as_of: None } = &read.operation
            && let Some(row) =
                self.get_cached(found, read.table, key).map_err(|it| found.or_retry(it))?
            && let Some(row) = if read.is_stored { Some(row) } else { found.show(read.table, row) }
        {
            return Ok(KvReadReply::Row(row));
        }
        self.read_blocking(found, read, Vec::new()).await
    }

    pub(super) async fn read_blocking(
        &self,
        found: &LocalShard,
        read: &KvRead,
        own: Vec<SpillRef>,
    ) -> Result<KvReadReply, LocalError> {
        let _waiting = trace::wait(Stage::Read);
        let permit = self.read_limits.enter(&read.operation).await;
        let (shard, read, now) = (found.clone(), read.clone(), self.clock.now());
        let reading = tokio::task::spawn_blocking(move || (shard.read(&read, &own, now), permit));
        let (reply, permit) = reading.await.map_err(malformed)?;
        let reply = reply.map_err(|error| match error {
            RequestError::SchemaChanged { .. } => migrating(),
            error => found.or_retry(error),
        })?;
        if let Some(permit) = permit {
            permit.finish(reply_bytes(&reply));
        }
        Ok(reply)
    }

    async fn read_encoded(&self, shard: ShardId, read: ShardRead) -> Result<Bytes, LocalError> {
        let found = self.readable(shard, read.consistency).await?;
        self.await_service_rows(&found, &read).await?;
        let (services, clock) = (self.services.clone(), Arc::clone(&self.clock));
        let ShardRead { service: asked, consistency, request, .. } = read;
        let executor = services.get(asked).and_then(|service| service.executor(&request));
        let reading = move || {
            if let Consistency::Stale { max } = consistency
                && !(found.lacks_at_most(max) || found.group.may_read())
            {
                return Err(found.too_stale(max));
            }
            if consistency != Consistency::Linearizable && found.data.is_sealed() {
                return Err(splitting());
            }
            let service = services.get(asked);
            let service = service
                .ok_or_else(|| malformed(format!("{asked} is not available on this node")))?;
            let (engine, now) = (found.data.engine(), clock.now());
            let (dropped, rows) = (found.data.dropped(), LazySnapshot::new(engine.as_ref()));
            let read_from = |rows: &dyn Reader, dropped| {
                let mut rows = WithSpills::new(rows);
                if found.data.locks().has_spills() {
                    rows = rows.and_committed()?;
                }
                let rows = found.data.marks.attach(rows.reader());
                service.read_undropped(&rows, dropped, now, request.clone())
            };
            let mut read = read_from(&rows, dropped.clone());
            if rows.is_overtaken() || found.data.dropped() != dropped {
                let snapshot = engine.snapshot();
                // Load after the snapshot, so that the snapshot has all rows of any other table.
                read = read_from(snapshot.as_ref(), found.data.dropped());
            }
            read.map_err(|error| match error {
                ServiceError::Store(error) => found.or_retry(found.on_read_error(&error)),
                ServiceError::Refused(error) => LocalError::Failed(error),
                error => malformed(error),
            })
        };
        let _waiting = trace::wait(Stage::Read);
        if let Some(executor) = executor {
            let response = executor.run(reading, |response| response).await;
            return response.map_err(|error| self.unless_opening(error));
        }
        match asked {
            // Reads of the cluster state must never queue behind user code.
            breccia_meta::SERVICE_ID => {
                tokio::task::spawn_blocking(reading).await.map_err(malformed)?
            }
            _ => self.readers.run(reading).await.ok_or_else(|| malformed("the read panicked"))?,
        }
    }

    /// Lets the router retry a request that has failed while the node's services were opening.
    pub(crate) fn unless_opening(&self, error: LocalError) -> LocalError {
        match error {
            LocalError::Failed(RequestError::ShuttingDown) if !self.health.is_closing() => {
                LocalError::NotNow { reason: "the node is still opening its services".to_owned() }
            }
            error => error,
        }
    }

    /// Looks up a row without waiting. The outer `None` means that the read would have to wait.
    pub(crate) fn get_at_once(
        &self,
        shard: ShardId,
        table: TableView,
        key: &Bytes,
    ) -> Result<Option<Option<Row>>, RequestError> {
        let shards = self.shards.load();
        let found = shards.get(&shard).filter(|found| self.may_read_at_once(found));
        let Some(found) = found else { return Ok(None) };
        let version = found.data.waits.version();
        if found.data.locks().has_pending_write(table.id, key) {
            return Ok(None);
        }
        // The slow path knows whether another replica can serve a read that has failed here.
        let Ok(row) = self.get_cached(found, table, key) else { return Ok(None) };
        found.data.check_named(table.to_ref())?;
        let row = row.filter(|_| !found.may_have_skipped_merge(table, version));
        Ok(row.and_then(|row| found.show(table, row)))
    }

    /// Calls `read` with the cached state of a shard and the time, if the shard can be read without
    /// waiting. Returns whether `read` succeeded and saw a consistent state.
    pub(crate) fn read_at_once(
        &self,
        shard: ShardId,
        read: &mut dyn FnMut(&dyn Reader, Timestamp) -> bool,
    ) -> bool {
        let shards = self.shards.load();
        shards.get(&shard).filter(|found| self.may_read_at_once(found)).is_some_and(|found| {
            let engine = found.data.engine();
            let view = CachedView::new(engine.as_ref());
            read(&view, self.clock.now()) && view.is_consistent()
        })
    }

    pub(super) fn may_read_at_once(&self, shard: &LocalShard) -> bool {
        shard.data.health.quarantined().is_none()
            && shard.group.may_read()
            && !shard.data.is_sealed()
            && self.clock.is_settled()
    }

    /// Looks up a row in memory. The outer `None` means that the disk must be read.
    pub(crate) fn get_cached(
        &self,
        shard: &LocalShard,
        table: TableView,
        key: &Bytes,
    ) -> Result<Option<Option<Row>>, RequestError> {
        if table.kind == RowKind::Versioned || shard.is_draining(table.id) {
            return Ok(None);
        }
        let raw = key::row(table.id, key);
        let found = shard.data.engine().get_cached(&raw);
        match found.map_err(|error| shard.on_read_error(&error))? {
            Lookup::Absent => Ok(Some(None)),
            Lookup::NotCached => Ok(None),
            Lookup::Found(stored) if breccia_store::collection::bitmap::is_head(&stored) => {
                Ok(None)
            }
            Lookup::Found(stored) => {
                // All threads share the clock, and most rows never expire.
                let lasts = row::decode_head(&stored).is_ok_and(|head| head.expires_at.is_none());
                let now = if lasts { Timestamp::MIN } else { self.clock.now() };
                let row = row::decode_row(key.clone(), stored, now);
                row.map(Some).map_err(|error| shard.on_read_error(&error))
            }
        }
    }
}

impl LocalShard {
    /// Converts the error of a read. If the read has taken this replica out of service and the shard
    /// has other voters, the router retries it on one of them.
    pub(crate) fn or_retry(&self, error: RequestError) -> LocalError {
        // A follower that serves a stale read may not have applied a rollback yet.
        if let RequestError::TableDropped { id } = error
            && !self.data.dropped().is_gone(id)
            && self.group.leadership() != Leadership::Own
            && self.group.since_contact().is_some_and(|since| since < LEADER_HEARD_WITHIN)
        {
            return LocalError::NotNow { reason: error.to_string() };
        }
        let has_others = || self.group.group_status().members.voters.len() > 1;
        match self.data.health.quarantined() {
            Some(reason) if has_others() => LocalError::NotNow { reason },
            _ => LocalError::Failed(error),
        }
    }

    /// Whether this replica has every write that was acknowledged more than `max` ago.
    fn lacks_at_most(&self, max: Duration) -> bool {
        self.group.staleness().is_some_and(|age| age <= max)
    }

    /// Why this replica cannot serve a stale read.
    fn too_stale(&self, max: Duration) -> LocalError {
        let problem = match self.group.staleness() {
            Some(age) => format!(
                "may be {age:.1?} behind; allow more staleness, or start the nodes that are down"
            ),
            None => "has not caught up since it started; start the nodes that are down".to_owned(),
        };
        let reason =
            format!("the staleness bound of {max:?} cannot be met: this replica {problem}");
        LocalError::NotNow { reason }
    }
}
