//! Serves the requests of the control protocol.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use breccia_activity::Activity;
use breccia_replication::raft::{ChangeError, GroupHealth, RaftGroup, ReplicaChange};
use breccia_transport::{Duplex, Handler, Method, Peer, Refusal};
use breccia_types::lock::Lock;
use breccia_types::{NodeClock, NodeId, ReplicaId, ShardId};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};

use super::{Answer, Ask, Change, LedShard, MembersSeen, StorageReport, decode_request, encode};
use crate::access::key_exchange::KeyIssuer;
use crate::cluster::admission::Admission;
use crate::cluster::connections::ConnectionRequest;
use crate::cluster::driver::preview::{LatestLook, PlannedChange};
use crate::cluster::driver::splits::DeclinedSplits;
use crate::cluster::leaders::LeaderReport;
use crate::cluster::leases::{LeaseRequest, Leases};
use crate::cluster::probe::Probe;
use crate::cluster::replica_health::ReplicaHealth;
use crate::node::Node;
use crate::report::status::Reporter;
use crate::split::SplitAt;
use crate::storage::health::NodeHealth;
use crate::storage::local::LocalShard;
use crate::storage::replicas::ShardMap;
use crate::transactions::advisory;
use crate::transactions::locks::Succession;

/// The number of entries that a replica can replay without noticeably delaying the others.
const SHORT_REPLAY_ENTRIES: u64 = 1_000;

/// Serves control requests.
#[derive(Clone)]
pub(crate) struct Control {
    pub(crate) shards: ShardMap,
    pub(crate) health: Arc<NodeHealth>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) key_issuer: Arc<KeyIssuer>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) latest_look: LatestLook,
    pub(crate) declined_splits: DeclinedSplits,
    pub(crate) leases: Arc<Leases>,
}

impl Handler for Control {
    fn on_call(
        &self,
        from: Peer,
        method: Method,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let control = self.clone();
        async move {
            let question = decode_request(&body)?;
            if question.method() != method {
                return Err(Refusal("the request was sent with the wrong transport method".into()));
            }
            if let Ask::Join { member, .. } = &question
                && member.node != from.node
            {
                return Err(Refusal("a node cannot join on behalf of another node".into()));
            }
            if let Ask::Keys { invitation } = question {
                return Ok(encode(
                    &control.key_issuer.answer(from.node, invitation.as_ref()).await,
                ));
            }
            Ok(encode(&control.answer(question).await))
        }
        .boxed()
    }

    fn on_open(&self, _: Peer, _: Method, _: Bytes, _: Duplex) -> BoxFuture<'static, ()> {
        // The control protocol has no streams. Dropping the stream closes it.
        futures::future::ready(()).boxed()
    }
}

impl Control {
    /// Serves a request, which may also come from this node itself.
    pub(crate) async fn answer(&self, question: Ask) -> Answer {
        match question {
            Ask::Join { member, keys } => match self.admission.admit(member, keys).await {
                Ok((cluster, meta_replica, members)) => {
                    let bans = self.admission.cluster.bans().into_iter().collect();
                    Answer::Joined { cluster, meta_replica, members, bans }
                }
                Err(reason) => Answer::NotDone { reason },
            },
            Ask::Led => self.report_led(),
            Ask::Load => Answer::Load { periods: self.activity.slots.periods() },
            Ask::Leaders => self.report_leaders().await,
            Ask::Keys { .. } => {
                Answer::NotDone { reason: "a node cannot request keys from itself".to_owned() }
            }
            Ask::Clock => Answer::Clock { micros: self.clock.uncorrected().as_micros() },
            Ask::Disk => Answer::Disk { disk: self.health.disk.report() },
            Ask::Probe { peers } => self.probe(peers).await,
            Ask::Status => self.report_status().await,
            Ask::Program => self.report_program().await,
            Ask::Backlog => self.report_backlog().await,
            Ask::Change { shard, .. } if self.is_being_split(shard) => {
                Answer::NotDone { reason: format!("{shard} is being split") }
            }
            Ask::Split { shard, at } => Answer::Split { result: self.split(shard, at).await },
            Ask::Seal { shard, at } => self.seal(shard, at).await,
            Ask::PrepareSplit { shard, children } => self.prepare_split(shard, children).await,
            Ask::SplitStatus => self.split_status_answer(),
            Ask::Shortages => self.shortages_answer(),
            Ask::Change { shard, seen, change } => match self.group(shard) {
                Some(group) => done(change_replicas(&group, &seen, change).await),
                None => Answer::NotDone { reason: format!("this node has no replica of {shard}") },
            },
            Ask::Recover { request } => {
                let serve =
                    |node: Node| async move { node.wiring().survivor().serve(request).await };
                self.on_node(serve, |response| Answer::Recover { response }).await
            }
            Ask::Cut { request } => {
                let serve = |node: Node| async move {
                    node.wiring().cut_participant().serve(request).await
                };
                self.on_node(serve, |response| Answer::Cut { response }).await
            }
            Ask::Backup { request } => {
                let serve =
                    |node: Node| async move { node.wiring().backup_worker().serve(request).await };
                self.on_node(serve, |response| Answer::Backup { response }).await
            }
            Ask::Inspect { request } => {
                let serve =
                    |node: Node| async move { node.statistics().serve_inspection(request).await };
                self.on_node(serve, |response| Answer::Inspect { response }).await
            }
            Ask::Lease { request } => self.serve_lease(request).await,
            Ask::Cancel { key } => self.cancel(key),
            Ask::Connections { request } => self.serve_connections(request),
            Ask::Locks => Answer::Connections { connections: Vec::new(), locks: self.locks() },
            Ask::InheritLocks { succession } => self.inherit_locks(succession).await,
            Ask::Claim { probe } => self.serve_claim(probe).await,
            Ask::Attempt { attempt } => self.report_attempt(attempt),
            Ask::Transactions => self.report_transactions(),
            Ask::Plan { change } => self.report_plan(&change),
            Ask::Transfer { shard, to } => self.transfer(shard, to).await,
        }
    }

    async fn prepare_split(&self, shard: ShardId, children: [ShardId; 2]) -> Answer {
        let serve =
            |node: Node| async move { node.wiring().splitter().prepare(shard, children).await };
        self.on_node(serve, |()| Answer::Done).await
    }

    async fn transfer(&self, shard: ShardId, to: ReplicaId) -> Answer {
        let local = self.shards.load().get(&shard).cloned();
        match local.zip(self.reporter.node()) {
            Some((local, node)) => done(node.inner.transactions.locks.transfer(&local, to).await),
            None => Answer::NotDone { reason: format!("this node has no replica of {shard}") },
        }
    }

    async fn serve_lease(&self, request: LeaseRequest) -> Answer {
        self.leases.serve(request).await.unwrap_or_else(|| Answer::NotDone {
            reason: "this node does not lead the meta shard, or has not caught up".to_owned(),
        })
    }

    async fn report_backlog(&self) -> Answer {
        let serve = |node: Node| async move { node.reports().serve_backlog().await };
        self.on_node(serve, |(shards, methods)| Answer::Backlog { shards, methods }).await
    }

    async fn seal(&self, shard: ShardId, at: SplitAt) -> Answer {
        let serve = |node: Node| async move { Ok(node.wiring().splitter().split(shard, at).await) };
        self.on_node(serve, |result| Answer::Split { result }).await
    }

    async fn probe(&self, peers: BTreeSet<NodeId>) -> Answer {
        let serve = |node: Node| async move { Ok(Probe::run(&node.inner, peers).await) };
        self.on_node(serve, |probe| Answer::Probe { probe }).await
    }

    fn cancel(&self, key: u64) -> Answer {
        if let Some(local) = self.reporter.node().and_then(|node| node.local_connections()) {
            local.cancel(key);
        }
        Answer::Done
    }

    fn serve_connections(&self, request: ConnectionRequest) -> Answer {
        let local = self.reporter.node().and_then(|node| node.local_connections());
        let connections = local.map(|local| request.serve(local.as_ref())).unwrap_or_default();
        let listed = HashSet::<i32>::from_iter(connections.iter().map(|it| it.process_id));
        let mut locks = self.locks();
        locks.retain(|lock| listed.contains(&lock.process_id));
        Answer::Connections { connections, locks }
    }

    fn locks(&self) -> Vec<Lock> {
        self.reporter.node().map(|node| node.inner.transactions.locks.local()).unwrap_or_default()
    }

    async fn inherit_locks(&self, succession: Succession) -> Answer {
        let serve = |node: Node| async move { node.inner.transactions.locks.inherit(succession) };
        self.on_node(serve, |()| Answer::Done).await
    }

    async fn serve_claim(&self, probe: advisory::Probe) -> Answer {
        let serve = |node: Node| async move {
            Ok(node.inner.transactions.locks.advisory.serve(probe).await)
        };
        self.on_node(serve, |state| Answer::Claim { state }).await
    }

    fn report_attempt(&self, attempt: u64) -> Answer {
        let works = |node: Node| node.inner.transactions.cluster.liveness.works_on(attempt);
        Answer::Attempt { is_working: self.reporter.node().is_some_and(works) }
    }

    fn report_transactions(&self) -> Answer {
        let overdue = self.reporter.node().map(|node| node.inner.transactions.overdue());
        Answer::Transactions { overdue: overdue.unwrap_or_default() }
    }

    fn report_plan(&self, change: &PlannedChange) -> Answer {
        match self.latest_look.preview(&self.admission.cluster, change, &self.declined_splits) {
            Ok(plan) => Answer::Plan { plan },
            Err(reason) => Answer::NotDone { reason },
        }
    }

    async fn report_leaders(&self) -> Answer {
        let serve = |node: Node| async move { Ok(LeaderReport::of(&node)) };
        self.on_node(serve, |report| Answer::Leaders { report }).await
    }

    async fn report_program(&self) -> Answer {
        let serve = |node: Node| async move { node.reports().serve_program_report().await };
        self.on_node(serve, |report| Answer::Program { report }).await
    }

    async fn report_status(&self) -> Answer {
        let reporter = Arc::clone(&self.reporter);
        match tokio::task::spawn_blocking(move || reporter.status()).await {
            Ok(Some(status)) => Answer::Status { status: Box::new(status) },
            Ok(None) => Answer::NotDone { reason: "the node is still starting".to_owned() },
            Err(error) => Answer::NotDone { reason: error.to_string() },
        }
    }

    fn report_led(&self) -> Answer {
        Answer::Led {
            shards: self.led(),
            damaged: self.damaged(),
            is_read_only: self.health.read_only().is_some(),
            has_failed: self.health.failed().is_some(),
            task_failure: self.health.tasks.failure().map(str::to_owned),
            is_stopping: self.health.is_stopping(),
            is_off_time: self.clock.correction_micros() != 0,
            keys: self.key_issuer.keys.told(),
            // Read after the keys, so that a later registration sees at least those keys.
            is_registering: self.admission.is_registering(),
            storage: self.storage_report(),
            has_load: self.activity.slots.has_requests(),
        }
    }

    /// Serves a request that needs the whole node, once the node is open.
    async fn on_node<T, F: Future<Output = Result<T, String>>>(
        &self,
        serve: impl FnOnce(Node) -> F,
        answer: impl FnOnce(T) -> Answer,
    ) -> Answer {
        let Some(node) = self.reporter.node() else {
            return Answer::NotDone { reason: crate::rpc::STILL_STARTING.to_owned() };
        };
        serve(node).await.map_or_else(|reason| Answer::NotDone { reason }, answer)
    }

    fn split_status_answer(&self) -> Answer {
        match self.split_status() {
            Ok(status) => Answer::SplitStatus { status },
            Err(reason) => Answer::NotDone { reason: reason.to_owned() },
        }
    }

    fn group(&self, shard: ShardId) -> Option<Arc<RaftGroup>> {
        self.shards.load().get(&shard).map(|held| Arc::clone(&held.group))
    }

    fn damaged(&self) -> Vec<(ShardId, ReplicaId)> {
        let shards = self.shards.load();
        let damaged = shards.iter().filter(|(_, held)| held.data.health.quarantined().is_some());
        damaged.map(|(shard, held)| (*shard, held.group.replica())).collect()
    }

    fn led(&self) -> Vec<LedShard> {
        let shards = self.shards.load();
        shards.values().filter_map(LedShard::of).collect()
    }

    fn is_being_split(&self, shard: ShardId) -> bool {
        self.shards.load().get(&shard).is_some_and(|held| held.data.unless_sealing(|| ()).is_none())
    }

    fn storage_report(&self) -> StorageReport {
        let (shards, placement) = (self.shards.load(), self.admission.cluster.placement());
        let children = placement.splits().iter().flat_map(|split| &split.children);
        let children = children.filter_map(|child| shards.get(child));
        let filled = children.filter(|held| held.group.group_status().applied.get() > 0);
        let untrimmed = shards.values().filter(|held| !held.data.is_trimmed());
        let damaged = shards.values().filter(|held| held.data.health.damage().is_some());
        let disk = self.health.disk.report();
        // A joining node must not vote before the cluster state is on its disk. After a crash, it
        // would have to join again, which needs a majority.
        let is_starting = self.reporter.node().is_none();
        let lagging = shards.values().filter(|held| {
            is_starting && held.id() == ShardId::META
                || !ReplicaHealth::local(held, &disk).keeps_up()
        });
        // The replicas share the threads that apply entries, so a long replay delays them all.
        let is_busy = is_starting || shards.values().any(has_long_replay);
        let replaying = shards.values().filter(|held| is_busy || held.group.staleness().is_none());
        let buffered = shards.values().map(|held| (held.id(), held.data.buffered_bytes()));
        StorageReport {
            lagging: lagging.map(|held| (held.id(), held.group.replica())).collect(),
            replaying: replaying.map(|held| (held.id(), held.group.replica())).collect(),
            disk,
            damaged_files: damaged.map(|held| (held.id(), held.group.replica())).collect(),
            spare_bytes: self.health.spare_bytes(),
            retained_log_bytes: self.health.retained_log_bytes(),
            buffered_bytes: buffered.filter(|(_, bytes)| *bytes > 0).collect(),
            filled: filled.map(|held| held.group.replica()).collect(),
            untrimmed: untrimmed.map(LocalShard::id).collect(),
        }
    }
}

/// Whether a replica has not caught up since it was opened, and is applying a long backlog.
fn has_long_replay(held: &LocalShard) -> bool {
    if held.group.staleness().is_some() {
        return false;
    }
    let status = held.group.group_status();
    let backlog = status.committed.get().saturating_sub(status.applied.get());
    status.health == GroupHealth::Running && backlog > SHORT_REPLAY_ENTRIES
}

fn done(result: Result<impl Sized, ChangeError>) -> Answer {
    match result {
        Ok(_) => Answer::Done,
        Err(error) => Answer::NotDone { reason: error.to_string() },
    }
}

async fn change_replicas(
    group: &RaftGroup,
    seen: &MembersSeen,
    change: Change,
) -> Result<(), ChangeError> {
    let status = group.group_status();
    if MembersSeen::of(&status) != *seen {
        return Err(ChangeError::Outdated);
    }
    let change = match change {
        Change::AddLearner { replica, node } => ReplicaChange::AddLearner { replica, node },
        Change::Promote { replicas } => ReplicaChange::Promote { replicas },
        Change::Replace { old, new } => ReplicaChange::Replace { old, new },
        Change::Swap { old, new } => ReplicaChange::Swap { old, new },
        Change::Demote { replicas } => ReplicaChange::Demote { replicas },
        Change::Remove { replica } => ReplicaChange::Remove { replica },
    };
    group.change_replicas(change, status.members.version).await.map(|_| ())
}
