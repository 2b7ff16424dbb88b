//! The task that coordinates backups and drills while its node leads the meta shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_meta::backups::BackupChange;
use breccia_meta::{ClusterState, MetaReply, MetaWrite};
use breccia_types::{NodeClock, NodeId, ShardId};
use futures::TryStreamExt;
use futures::future::{BoxFuture, join, join_all};
use futures::stream::FuturesUnordered;
use thiserror::Error;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::config::Store;
use super::decision::{Work, next_work};
use super::jobs::LEASE;
use super::protocol::{BackupRequest, BackupResponse, Job, JobId, JobOutput, Probe};
use super::{BackupProgress, Backups};
use crate::base::meta::MetaLog;
use crate::cut::CutCoordinator;
use crate::rpc::{AskError, Rpc, STILL_STARTING};
use crate::storage::local::LocalShard;
use crate::storage::replicas::ShardMap;

/// How often the task checks whether work is due, and whether its node still leads.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long after its start a node without backup settings may still receive them.
const SETTINGS_WITHIN: Duration = Duration::from_secs(20);
/// How long a node may take to respond to one request.
const RESPONSE_WITHIN: Duration = Duration::from_secs(5);
/// How long a node with a job may be unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The pause between two polls of a job, which doubles from the minimum to the maximum.
const POLL_PAUSE_MIN: Duration = Duration::from_millis(10);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(320);

const _: () = assert!(SILENCE_MAX.as_secs() + RESPONSE_WITHIN.as_secs() < LEASE.as_secs());

/// The failure of a backup whose coordinator did not finish it.
pub(super) const INTERRUPTED: &str =
    "its coordinator stopped, or lost the leadership of the meta shard";

/// The failure of a backup that an operator has canceled.
pub(crate) const CANCELED: &str = "it was canceled";

/// Ends a number that the store turned out to have used already. The backup continues under a higher
/// one, so users are not shown a failure.
pub(crate) const RENUMBERED: &str = "it continues under a higher number";

/// Chooses the node that sends each shard, given the choice of the last backup.
pub(crate) type ChooseSources = Box<
    dyn Fn(Vec<(ShardId, NodeId)>) -> BoxFuture<'static, Result<BTreeMap<ShardId, NodeId>, String>>
        + Send
        + Sync,
>;

/// The reason why the nodes did not finish their work.
#[derive(Debug, Error)]
pub(super) enum WorkError {
    /// A node has stopped, restarted or lost contact, so another attempt may succeed.
    #[error("{0}")]
    Interrupted(String),
    /// Another attempt would probably fail for the same reason.
    #[error("{0}")]
    Failed(String),
}

/// Coordinates backups and drills.
pub(crate) struct Coordinator {
    pub(crate) node: NodeId,
    pub(crate) started: std::time::Instant,
    pub(crate) backups: Arc<Backups>,
    pub(crate) meta: MetaLog,
    pub(crate) shards: ShardMap,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) cuts: CutCoordinator,
    pub(crate) rpc: Rpc<BackupRequest, BackupResponse>,
    pub(crate) choose_sources: ChooseSources,
}

impl Coordinator {
    /// Does the work that is due, until stopped.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut changes = self.meta.cluster.changes();
        let working = async {
            loop {
                // A change and a timeout both start the next check.
                let _ = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
                if let Err(reason) = self.work().await {
                    tracing::warn!(reason, "cannot coordinate backups; retrying");
                    tokio::time::sleep(RESPONSE_WITHIN).await;
                }
            }
        };
        stop.run_until_cancelled(Box::pin(join(working, self.publish_bans()))).await;
    }

    /// Records the bans of a recovery that could not reach the store. The next backup would do that
    /// too, but may be a day away.
    async fn publish_bans(&self) {
        let mut published = BTreeSet::new();
        loop {
            tokio::time::sleep(RESPONSE_WITHIN).await;
            let bans = self.meta.cluster.bans();
            if let Some(store) = self.store().ok().filter(|_| self.leads() && bans != published) {
                match self.fence(&store).await {
                    Ok(()) => published = bans,
                    Err(reason) => tracing::warn!(reason, "cannot record a ban in the store"),
                }
            }
        }
    }

    /// Fails if a recovery has continued the cluster without this node.
    pub(super) async fn fence(&self, store: &Store) -> Result<(), String> {
        let view = &self.meta.cluster;
        let cluster = view.known_state().map_err(|error| error.to_string())?.id;
        store.repository.fence(cluster, view.bans()).await.map_err(|error| error.to_string())
    }

    async fn work(&self) -> Result<(), String> {
        if self.due_work().is_none() {
            return Ok(());
        }
        // A new leader may not have applied all that its predecessor recorded.
        self.current_state().await?;
        match self.due_work() {
            None => Ok(()),
            Some((Work::Resume { number }, state)) => self.resume(&state, number).await,
            Some((Work::Backup, state)) => self.back_up(&state).await,
            Some((Work::Drill, state)) => self.drill(&state).await,
        }
    }

    fn due_work(&self) -> Option<(Work, Arc<ClusterState>)> {
        let has_settings = self.backups.store().is_ok();
        if !self.leads() || !has_settings && self.started.elapsed() < SETTINGS_WITHIN {
            return None;
        }
        let state = self.meta.cluster.state()?;
        Some((next_work(&state.backups, has_settings, self.clock.now())?, state))
    }

    /// Whether this node leads the meta shard.
    pub(super) fn leads(&self) -> bool {
        self.shards.load().get(&ShardId::META).is_some_and(LocalShard::is_led_here)
    }

    pub(super) async fn current_state(&self) -> Result<Arc<ClusterState>, String> {
        self.meta.current_state().await.map_err(|error| error.to_string())
    }

    pub(super) fn store(&self) -> Result<Arc<Store>, String> {
        self.backups.store().map_err(|reason| self.blame(self.node, &reason))
    }

    /// Changes the record. Returns `false` if another coordinator has superseded this one.
    pub(super) async fn record(&self, change: BackupChange) -> Result<bool, String> {
        let reply = self.meta.change(&MetaWrite::Backup { change }).await;
        Ok(reply.map_err(|error| error.to_string())? == MetaReply::Done)
    }

    /// Runs `work`, unless this node stops leading the meta shard or the state stops satisfying
    /// `is_valid` first.
    pub(super) async fn while_leading<T>(
        &self,
        is_valid: impl Fn(&ClusterState) -> bool,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let deposed = async {
            while self.leads() && self.meta.cluster.state().is_some_and(|state| is_valid(&state)) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            output = work => Some(output),
            () = deposed => None,
        }
    }

    /// Returns a node's probe, if its backup settings are those of the coordinator.
    pub(super) async fn probe(&self, node: NodeId, own: &Store) -> Result<Probe, WorkError> {
        let reason = match self.ask(node, BackupRequest::Probe).await {
            Ok(BackupResponse::Probed { probe }) => {
                match mismatch(&probe, &own.url(), own.repository.key_fingerprint().as_deref()) {
                    Some(reason) => format!("{reason} on {}", self.name_of(self.node)),
                    None => return Ok(probe),
                }
            }
            Ok(_) => "unexpected response".to_owned(),
            Err(AskError::Transport(error)) => {
                return Err(WorkError::Interrupted(self.blame(node, &error.to_string())));
            }
            Err(AskError::NotDone { reason }) if reason == STILL_STARTING => {
                return Err(WorkError::Interrupted(self.blame(node, &reason)));
            }
            Err(error) => error.to_string(),
        };
        Err(WorkError::Failed(self.blame(node, &reason)))
    }

    /// Runs one job on each of these nodes, until all have succeeded or one has failed. If the
    /// future is dropped, the jobs stop when their leases end.
    pub(super) async fn run_jobs(
        &self,
        jobs: BTreeMap<NodeId, Job>,
        on_progress: &(dyn Fn(NodeId, BackupProgress) + Sync),
    ) -> Result<Vec<JobOutput>, WorkError> {
        let id = JobId::random();
        let nodes: Vec<_> = jobs.keys().copied().collect();
        // With many jobs, `try_join_all` reports a failure only after all earlier jobs have ended.
        let running = FuturesUnordered::new();
        for (node, job) in jobs {
            running.push(self.run_job(node, id, job, on_progress));
        }
        let outputs = running.try_collect::<Vec<JobOutput>>().await;
        let ending: Vec<_> =
            nodes.iter().map(|to| self.ask(*to, BackupRequest::End { id })).collect();
        join_all(ending).await;
        outputs
    }

    async fn run_job(
        &self,
        node: NodeId,
        id: JobId,
        job: Job,
        on_progress: &(dyn Fn(NodeId, BackupProgress) + Sync),
    ) -> Result<JobOutput, WorkError> {
        let failed = |reason: String| WorkError::Failed(self.blame(node, &reason));
        let interrupted = |reason: &str| WorkError::Interrupted(self.blame(node, reason));
        let mut request = BackupRequest::Start { id, job };
        let (mut heard, mut pause) = (Instant::now(), POLL_PAUSE_MIN);
        loop {
            match self.ask(node, request.clone()).await {
                Ok(BackupResponse::Done) => {
                    (request, heard) = (BackupRequest::Poll { id }, Instant::now());
                }
                Ok(BackupResponse::Polled { progress, outcome }) => {
                    on_progress(node, progress);
                    heard = Instant::now();
                    if let Some(outcome) = outcome {
                        return outcome.map_err(failed);
                    }
                }
                Ok(_) => {
                    return Err(interrupted("it restarted, or lost contact with the coordinator"));
                }
                Err(AskError::Transport(_)) if heard.elapsed() < SILENCE_MAX => {}
                Err(error) => return Err(interrupted(&error.to_string())),
            }
            tokio::time::sleep(pause).await;
            pause = POLL_PAUSE_MAX.min(pause * 2);
        }
    }

    async fn ask(&self, to: NodeId, request: BackupRequest) -> Result<BackupResponse, AskError> {
        (self.rpc)(to, request, RESPONSE_WITHIN).await
    }

    /// Attributes a failure to a node.
    pub(super) fn blame(&self, node: NodeId, reason: &str) -> String {
        format!("{}: {reason}", self.name_of(node))
    }

    fn name_of(&self, node: NodeId) -> String {
        let member = self.meta.cluster.member(node);
        match member.filter(|member| !member.peer.is_empty()) {
            Some(member) => format!("node {}", member.peer),
            None => format!("node {node}"),
        }
    }
}

/// Describes how a node's settings differ from those of the coordinator, if they do.
fn mismatch(probe: &Probe, url: &str, key_fingerprint: Option<&str>) -> Option<String> {
    if probe.url != url {
        return Some(format!("its --backup-url is {}, but must match {url}", probe.url));
    }
    let name = |key: Option<&str>| key.map_or("`none`".to_owned(), |it| format!("key {it}"));
    let theirs = probe.key_fingerprint.as_deref();
    (theirs != key_fingerprint).then(|| {
        format!("its --backup-key is {}, but must match {}", name(theirs), name(key_fingerprint))
    })
}
