//! Runs the action of a cut on a pinned replica, and keeps its result until it is taken or expires.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::num::NonZeroU64;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_replication::raft::Pin;
use breccia_store::{CapturedExport, ShardEngine, StoreError};
use breccia_types::{ShardId, Timestamp};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::pace::Pace;
use super::protocol::{Action, CutParticipant, Failure, LogEnd};
use super::{CutId, Unfinished};
use crate::base::digest::{ShardView, TableDigest, TableLayout};
use crate::storage::replica::ShardData;
use crate::storage::space::Disk;

/// How long a node waits for an action to capture its state. This is longer than a pin lasts.
pub(super) const SETTLED_WITHIN: Duration = Duration::from_secs(10);
/// How long a node waits for digests before it responds that they are pending.
pub(super) const COLLECT_WAIT: Duration = Duration::from_secs(1);
/// The time without a request for the digests after which their computation stops.
const COLLECTED_EVERY_MAX: Duration = Duration::from_secs(30);
/// How long an export may take, unless it is still waiting for the rate limit. It may read every
/// byte of the shard.
const EXPORTED_WITHIN: Duration = Duration::from_secs(6 * 60 * 60);
/// How long the result of an action is kept.
const RESULT_KEPT: Duration = Duration::from_secs(10 * 60);
/// How many small exports a node completes at a time, and how many large ones. Each needs a thread.
const COMPLETING_MAX: usize = 4;

/// The actions that this node runs for cuts.
#[derive(Clone, Default)]
pub(crate) struct Cuts {
    jobs: Arc<Mutex<Jobs>>,
    pace: Arc<Pace>,
    turns: Arc<Turns>,
}

/// The permits to complete exports.
struct Turns {
    small: Semaphore,
    large: Semaphore,
}

type Jobs = BTreeMap<(CutId, ShardId), Arc<Job>>;

/// The action of one cut on one replica.
struct Job {
    stage: watch::Sender<Stage>,
    /// Canceled when the result is no longer needed, or the node stops.
    cancel: CancellationToken,
    /// The time of the last request for the digests.
    collected_at: Mutex<Instant>,
    /// The disk that an export must not fill.
    disk: Disk,
    /// Canceled once the node has captured all of its replicas in the cut. Until then, writes may be
    /// waiting, so no export reads or syncs its files.
    all_captured: CancellationToken,
    turns: Arc<Turns>,
    pace: Arc<Pace>,
    /// The limit of the rate at which the node's exports read, in bytes per second.
    read_rate: Option<NonZeroU64>,
}

enum Stage {
    /// The state has not been captured yet.
    Pinned,
    /// The state is captured, and the replica has continued.
    Settled,
    Exported(ExportGuard, Unfinished),
    Digested(Vec<TableDigest>),
    Failed(Failure),
}

/// An export that waits for its turn to be completed.
struct Captured {
    export: Box<dyn CapturedExport>,
    engine: Arc<dyn ShardEngine>,
    directory: ExportGuard,
}

/// The directory of an exported shard, which is removed when the guard is dropped.
#[derive(Debug)]
pub(crate) struct ExportGuard(PathBuf);

impl CutParticipant {
    /// Pins this node's replicas at the ends of their logs, and starts the action in the background.
    pub(super) fn start_jobs(
        &self,
        cut: CutId,
        ends: &[LogEnd],
        action: &Action,
    ) -> Vec<Result<(), Failure>> {
        let all_captured = CancellationToken::new();
        let started =
            ends.iter().map(|end| self.start_job(cut, end, action, &all_captured)).collect();
        if *action == Action::Export {
            let shards = ends.iter().map(|end| end.shard).collect();
            tokio::spawn(self.clone().watch_captures(cut, shards, all_captured));
        }
        started
    }

    /// Lets the captures of a cut share one search for obsolete files, and reports their end.
    async fn watch_captures(self, cut: CutId, shards: Vec<ShardId>, ended: CancellationToken) {
        let _report_on_drop = ended.drop_guard();
        let any = shards.iter().find_map(|shard| self.replica_in_service(*shard).ok());
        let Some(engine) = any.map(|local| local.data.engine()) else { return };
        let postponed = spawn_blocking(move || engine.postpone_deletions()).await;
        let capturing: Vec<_> = shards.iter().map(|shard| self.cuts.settled(cut, *shard)).collect();
        join_all(capturing).await;
        spawn_blocking(move || drop(postponed));
    }

    fn start_job(
        &self,
        cut: CutId,
        end: &LogEnd,
        action: &Action,
        all_captured: &CancellationToken,
    ) -> Result<(), Failure> {
        let (key, local) = ((cut, end.shard), self.replica_in_service(end.shard)?);
        let mut running = self.cuts.jobs.lock();
        if running.contains_key(&key) {
            return Ok(());
        }
        let pin = local.group.pin(cut.token(), end.index)?;
        let job = Arc::new(Job {
            stage: watch::Sender::new(Stage::Pinned),
            cancel: self.stop.child_token(),
            collected_at: Mutex::new(Instant::now()),
            disk: self.disk.clone(),
            all_captured: all_captured.clone(),
            turns: Arc::clone(&self.cuts.turns),
            pace: Arc::clone(&self.cuts.pace),
            read_rate: self.read_rate,
        });
        running.insert(key, Arc::clone(&job));
        drop(running);
        let into = self.export_path(cut, end.shard);
        let (jobs, data, action) = (Arc::clone(&self.cuts.jobs), local.data, action.clone());
        tokio::spawn(async move {
            let result = job.run(pin, data, action, into).await;
            job.stage.send_replace(result.unwrap_or_else(Stage::Failed));
            let _ = timeout(RESULT_KEPT, job.cancel.cancelled()).await;
            jobs.lock().remove(&key);
        });
        Ok(())
    }
}

impl Cuts {
    /// Waits until an action has captured its replica's state.
    pub(super) async fn settled(&self, cut: CutId, shard: ShardId) -> Result<(), Failure> {
        let job = self.job(cut, shard)?;
        job.wait_while(SETTLED_WITHIN, |stage| matches!(stage, Stage::Pinned)).await;
        match &*job.stage.borrow() {
            Stage::Pinned => Err(Failure::unavailable("its disk is too slow")),
            Stage::Failed(failure) => Err(failure.clone()),
            Stage::Settled | Stage::Exported(..) | Stage::Digested(_) => Ok(()),
        }
    }

    /// Waits briefly for the digests of a shard. Returns `None` if they are not complete yet.
    pub(super) async fn collect(
        &self,
        cut: CutId,
        shard: ShardId,
    ) -> Result<Option<Vec<TableDigest>>, Failure> {
        let job = self.job(cut, shard)?;
        *job.collected_at.lock() = Instant::now();
        job.wait_while(COLLECT_WAIT, Stage::is_running).await;
        match &*job.stage.borrow() {
            Stage::Pinned | Stage::Settled => Ok(None),
            Stage::Digested(digests) => Ok(Some(digests.clone())),
            Stage::Failed(failure) => Err(failure.clone()),
            Stage::Exported(..) => Err(no_result()),
        }
    }

    /// Waits for the export of a shard, and takes it. Dropping the future cancels the export.
    pub(super) async fn take_export(
        &self,
        cut: CutId,
        shard: ShardId,
    ) -> Result<(ExportGuard, Unfinished), Failure> {
        let job = self.job(cut, shard)?;
        let _cancel_on_drop = job.cancel.clone().drop_guard();
        loop {
            let began = Instant::now();
            job.wait_while(EXPORTED_WITHIN, Stage::is_running).await;
            if !job.stage.borrow().is_running() || self.pace.active_until() < Some(began) {
                break;
            }
        }
        let stage = job.stage.send_replace(Stage::Failed(no_result()));
        match stage {
            Stage::Exported(export, unfinished) => Ok((export, unfinished)),
            Stage::Failed(failure) => Err(failure),
            Stage::Pinned | Stage::Settled => Err(Failure::unavailable("the export timed out")),
            Stage::Digested(_) => Err(no_result()),
        }
    }

    /// Stops the actions of a cut, and discards their results.
    pub(super) fn cancel(&self, cut: CutId) {
        let jobs = self.jobs.lock();
        jobs.iter().filter(|((of, _), _)| *of == cut).for_each(|(_, job)| job.cancel.cancel());
    }

    fn job(&self, cut: CutId, shard: ShardId) -> Result<Arc<Job>, Failure> {
        self.jobs.lock().get(&(cut, shard)).cloned().ok_or_else(no_result)
    }
}

impl Default for Turns {
    fn default() -> Self {
        Self { small: Semaphore::new(COMPLETING_MAX), large: Semaphore::new(COMPLETING_MAX) }
    }
}

impl Job {
    /// Waits for the replica to reach the pin, and runs the action. An export goes to `into`.
    async fn run(
        self: &Arc<Self>,
        mut pin: Pin,
        data: Arc<ShardData>,
        action: Action,
        into: PathBuf,
    ) -> Result<Stage, Failure> {
        let reached = self.cancel.run_until_cancelled(pin.reached()).await;
        let timestamp = reached.ok_or_else(canceled)??;
        let (job, path) = (Arc::clone(self), into.clone());
        let working = async move {
            match action {
                Action::Export => job.export(pin, data, path).await,
                Action::Digest { tables } => {
                    blocking(move || job.digest(pin, &data, timestamp, &tables)).await
                }
            }
        };
        match self.cancel.run_until_cancelled(working).await {
            Some(result) => result,
            None => {
                // An export that is computing checksums fails soon once its files are gone.
                drop(ExportGuard(into));
                Err(canceled())
            }
        }
    }

    async fn export(
        self: Arc<Self>,
        pin: Pin,
        data: Arc<ShardData>,
        into: PathBuf,
    ) -> Result<Stage, Failure> {
        let unfinished = Unfinished::of(data.id, &data.locks().read());
        let job = Arc::clone(&self);
        let captured = blocking(move || job.capture(pin, data.engine(), ExportGuard(into))).await?;
        self.all_captured.cancelled().await;
        let turns = if captured.export.is_small() { &self.turns.small } else { &self.turns.large };
        let _turn = turns.acquire().await.map_err(Failure::unavailable)?;
        let job = Arc::clone(&self);
        Ok(Stage::Exported(blocking(move || job.complete(captured)).await?, unfinished))
    }

    fn capture(
        &self,
        pin: Pin,
        engine: Arc<dyn ShardEngine>,
        directory: ExportGuard,
    ) -> Result<Captured, Failure> {
        let has_space = !self.disk.is_near_reserve();
        let export = Arc::clone(&engine).capture_export(directory.path(), has_space);
        let export = export.inspect_err(|error| self.note_damage(engine.as_ref(), error))?;
        self.settle(pin)?;
        Ok(Captured { export, engine, directory })
    }

    fn complete(&self, captured: Captured) -> Result<ExportGuard, Failure> {
        let Captured { export, engine, directory } = captured;
        let pace = || self.read_rate.into_iter().for_each(|it| self.pace.wait(it, &self.cancel));
        let may_copy = || {
            pace();
            self.may_copy()
        };
        let completed = export.complete(&may_copy, &pace);
        completed.inspect_err(|error| self.note_damage(engine.as_ref(), error))?;
        Ok(directory)
    }

    fn note_damage(&self, engine: &dyn ShardEngine, error: &StoreError) {
        // A canceled export loses its files, which is not damage.
        if !self.cancel.is_cancelled() {
            engine.note_damage(error);
        }
    }

    /// Fails if an export that copies rows is no longer needed, or would endanger writes.
    fn may_copy(&self) -> Result<(), StoreError> {
        if self.cancel.is_cancelled() {
            let detail = "it was canceled".to_owned();
            return Err(StoreError::Io { operation: "exporting a shard", detail });
        }
        if self.disk.is_near_reserve() {
            let detail = "the shard's rows must be copied, and the copy would reach the \
                          disk's reserve; free disk space";
            return Err(StoreError::DiskFull { detail: detail.to_owned() });
        }
        Ok(())
    }

    fn digest(
        &self,
        pin: Pin,
        data: &ShardData,
        timestamp: Timestamp,
        tables: &[TableLayout],
    ) -> Result<Stage, Failure> {
        let engine = data.engine();
        let note_damage = |error: &StoreError| engine.note_damage(error);
        let view = ShardView::capture(engine.as_ref(), timestamp).inspect_err(note_damage)?;
        self.settle(pin)?;
        let is_abandoned = || {
            self.cancel.is_cancelled() || self.collected_at.lock().elapsed() > COLLECTED_EVERY_MAX
        };
        // The digests cover only visible rows, and may come from caches.
        let mut on_file = |_| match is_abandoned() {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        };
        engine.verify_files(&mut on_file)?.continue_value().ok_or_else(canceled)?;
        let digests = view.digests(tables, &is_abandoned).inspect_err(note_damage)?;
        digests.map(Stage::Digested).ok_or_else(canceled)
    }

    /// Lets the replica continue. Fails if it had already continued, so that the captured state may
    /// be a later one.
    fn settle(&self, pin: Pin) -> Result<(), Failure> {
        let released = pin.release().map_err(Failure::from);
        self.stage.send_modify(|stage| {
            if matches!(stage, Stage::Pinned) {
                *stage = released.clone().map_or_else(Stage::Failed, |()| Stage::Settled);
            }
        });
        released
    }

    async fn wait_while(&self, patience: Duration, is_so: fn(&Stage) -> bool) {
        let mut stage = self.stage.subscribe();
        // The caller inspects the stage, whether or not it has changed in time.
        let _ = timeout(patience, stage.wait_for(|stage| !is_so(stage))).await;
    }
}

impl Stage {
    const fn is_running(&self) -> bool {
        matches!(self, Self::Pinned | Self::Settled)
    }
}

impl ExportGuard {
    /// The directory, with the contents that [`ShardEngine::export`] wrote.
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ExportGuard {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.0);
        let remove = move || match std::fs::remove_dir_all(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(path = %path.display(), %error, "cannot remove an export");
            }
            _ => {}
        };
        match Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(remove)),
            Err(_) => remove(),
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    spawn_blocking(work).await.map_err(Failure::unavailable)?
}

fn canceled() -> Failure {
    Failure::unavailable("the cut was abandoned, or the node is shutting down")
}

fn no_result() -> Failure {
    Failure::unavailable("its result has expired or was already taken, or the node has restarted")
}
