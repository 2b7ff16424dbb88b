//! The uploads and drills that a node runs in the background for a coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_backup::{Attempt, Progress, Receipt, Upload};
use breccia_meta::ClusterState;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::BackupProgress;
use super::config::Store;
use super::drill::drill_here;
use super::protocol::{
    BackupResponse, Job, JobId, JobOutput, NEEDS_UPGRADE, ShardToUpload, Worker,
};
use crate::cut::{CutId, CutParticipant, ExportGuard, Unfinished};
use crate::storage::space::Usage;

/// How long a job lasts without being polled.
pub(super) const LEASE: Duration = Duration::from_secs(30);
/// The most jobs on a node. Only one is wanted; the others are waiting for their leases to end.
const JOBS_MAX: usize = 16;
/// How many shards a node uploads at a time. Each waits for several round trips to the store.
const SHARDS_IN_FLIGHT_MAX: usize = 4;

/// The jobs of a node.
#[derive(Default)]
pub(super) struct Jobs(Mutex<BTreeMap<JobId, Arc<JobState>>>);

struct JobState {
    /// The number of the backup, if the job is an upload.
    uploads: Option<u64>,
    stop: CancellationToken,
    polled_at: Mutex<Instant>,
    /// The counts of shards and the total size. The other counts are in `transfer`.
    progress: Mutex<BackupProgress>,
    transfer: Progress,
    outcome: Mutex<Option<Result<JobOutput, String>>>,
}

impl Jobs {
    /// Starts a job, unless it has been started already.
    pub(super) fn start(
        self: &Arc<Self>,
        worker: &Worker,
        id: JobId,
        job: Job,
    ) -> Result<(), String> {
        let store = worker.backups.store()?;
        let uploads = match &job {
            Job::Upload { attempt, .. } => Some(attempt.number),
            Job::Drill { .. } => None,
        };
        let state = Arc::new(JobState::new(uploads, worker.cuts.stop.child_token()));
        let work = match job {
            Job::Upload { attempt, cut, shards, ordinal, records_finishes } => {
                let (Worker { cuts, disk, view, .. }, state) = (worker.clone(), Arc::clone(&state));
                async move {
                    let has_ended = |it: &ClusterState| {
                        it.backups.latest >= attempt.number
                            && (!it.backups.is_running(attempt.number)
                                || it.backups.attempts() > ordinal)
                    };
                    let paths: Vec<_> =
                        shards.iter().map(|it| cuts.export_path(cut, it.shard)).collect();
                    let uploading = async {
                        let (exports, unfinished): (Vec<_>, Vec<_>) =
                            take_exports(&cuts, cut, shards).await?.into_iter().unzip();
                        if !records_finishes && unfinished.iter().any(Unfinished::has_decisions) {
                            return Err(NEEDS_UPGRADE.to_owned());
                        }
                        let receipts = state.upload(&store, &attempt, ordinal > 1, exports).await?;
                        Ok(JobOutput::Uploaded { receipts, unfinished })
                    };
                    // Dropping `uploading` cancels the exports, and removes their files.
                    tokio::select! {
                        output = uploading => output,
                        reason = disk.until_exports_endanger_writes(&paths) => Err(reason),
                        _ = view.wait_until(Duration::MAX, has_ended) => {
                            Err("the backup has ended".to_owned())
                        }
                    }
                }
                .boxed()
            }
            Job::Drill { backup, shard } => drill_here(worker, &store, backup, shard)?,
        };
        self.spawn(id, state, work)
    }

    fn spawn(
        self: &Arc<Self>,
        id: JobId,
        state: Arc<JobState>,
        work: impl Future<Output = Result<JobOutput, String>> + Send + 'static,
    ) -> Result<(), String> {
        let mut jobs = self.0.lock();
        if jobs.contains_key(&id) {
            return Ok(());
        }
        if jobs.len() >= JOBS_MAX {
            return Err("it is still stopping the jobs of earlier backups; retry".to_owned());
        }
        // An earlier backup can no longer complete, and a drill would only compete for the disk.
        for earlier in jobs.values().filter(|other| other.uploads < state.uploads) {
            earlier.stop.cancel();
        }
        jobs.insert(id, Arc::clone(&state));
        let jobs = Arc::clone(self);
        tokio::spawn(async move {
            // A separate task, so that a panic becomes the outcome of the job.
            let mut task = tokio::spawn(work);
            let working = async {
                let outcome = (&mut task).await.unwrap_or_else(|error| Err(error.to_string()));
                *state.outcome.lock() = Some(outcome);
                // The outcome stays available, because a response can be lost.
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = working => {}
                () = state.stop.cancelled() => {}
                () = state.until_abandoned() => {
                    // The coordinator no longer polls a job once it has received the outcome.
                    if state.outcome.lock().is_none() {
                        tracing::warn!("stopping a backup job whose coordinator has disappeared");
                    }
                }
            }
            task.abort();
            jobs.0.lock().remove(&id);
        });
        Ok(())
    }

    /// Returns the state of a job, and renews its lease.
    pub(super) fn poll(&self, id: JobId) -> BackupResponse {
        let Some(job) = self.0.lock().get(&id).cloned() else { return BackupResponse::UnknownJob };
        *job.polled_at.lock() = Instant::now();
        let outcome = job.outcome.lock().clone();
        let progress = BackupProgress {
            done_bytes: job.transfer.done_bytes(),
            new_bytes: job.transfer.transferred_bytes(),
            ..*job.progress.lock()
        };
        BackupResponse::Polled { progress, outcome }
    }

    /// Whether a job belongs to this backup, even if only its outcome is left to be fetched.
    pub(super) fn has_upload(&self, number: u64) -> bool {
        self.0.lock().values().any(|job| job.uploads == Some(number))
    }

    pub(super) fn end(&self, id: JobId) {
        if let Some(job) = self.0.lock().get(&id) {
            job.stop.cancel();
        }
    }
}

/// Claims all exports at once, because unclaimed ones expire. Fails as soon as any export does.
async fn take_exports(
    cuts: &CutParticipant,
    cut: CutId,
    shards: Vec<ShardToUpload>,
) -> Result<Vec<((ShardToUpload, ExportGuard), Unfinished)>, String> {
    let taking = FuturesUnordered::new();
    for shard in shards {
        let export = cuts.take_export(cut, shard.shard);
        taking.push(async move { export.await.map(|(export, it)| ((shard, export), it)) }.boxed());
    }
    taking.try_collect().await
}

impl JobState {
    fn new(uploads: Option<u64>, stop: CancellationToken) -> Self {
        let (progress, transfer, outcome) = Default::default();
        Self { uploads, stop, polled_at: Mutex::new(Instant::now()), progress, transfer, outcome }
    }

    async fn until_abandoned(&self) {
        loop {
            let lease_end = *self.polled_at.lock() + LEASE;
            if Instant::now() >= lease_end {
                return;
            }
            tokio::time::sleep_until(lease_end).await;
        }
    }

    async fn upload(
        &self,
        store: &Store,
        attempt: &Attempt,
        resumes: bool,
        exports: Vec<(ShardToUpload, ExportGuard)>,
    ) -> Result<Vec<Receipt>, String> {
        let paths: Vec<_> = exports.iter().map(|(_, export)| export.path().to_owned()).collect();
        let usage = Usage::of(paths).await;
        self.progress.lock().bytes = usage.bytes;
        let mut receipts = Vec::new();
        let mut running = FuturesUnordered::<BoxFuture<'_, Result<Receipt, String>>>::new();
        for (ShardToUpload { shard, reuses }, export) in exports {
            if running.len() >= SHARDS_IN_FLIGHT_MAX {
                receipts.extend(running.next().await.transpose()?);
            }
            let upload = Upload::new(attempt.clone(), shard, export.path());
            let upload = upload.reuse(reuses).resume(resumes).remove_sent_files(true);
            let uploading = async move {
                let receipt = store.uploader.upload(upload, &self.transfer).await;
                drop(export);
                self.progress.lock().shards_done += u64::from(receipt.is_ok());
                receipt.map_err(|error| format!("cannot upload {shard}: {error}"))
            };
            running.push(uploading.boxed());
        }
        while let Some(receipt) = running.next().await {
            receipts.push(receipt?);
        }
        Ok(receipts)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    /// Starts a job that never ends by itself. The receiver is closed when the job is stopped.
    fn endless(jobs: &Arc<Jobs>, id: JobId, number: u64) -> oneshot::Receiver<()> {
        let (alive, stopped) = oneshot::channel();
        let work = async move {
            let _alive = alive;
            std::future::pending().await
        };
        let state = Arc::new(JobState::new(Some(number), CancellationToken::new()));
        jobs.spawn(id, state, work).expect("starts");
        stopped
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_runs_while_it_is_polled_and_stops_when_its_coordinator_disappears() {
        let (jobs, id) = (Arc::default(), JobId::random());
        let mut stopped = endless(&jobs, id, 1);
        for _ in 0..5 {
            assert!(tokio::time::timeout(LEASE / 2, &mut stopped).await.is_err(), "still runs");
            assert!(matches!(jobs.poll(id), BackupResponse::Polled { outcome: None, .. }));
        }
        assert!(tokio::time::timeout(LEASE * 2, stopped).await.is_ok(), "has stopped");
        assert_eq!(jobs.poll(id), BackupResponse::UnknownJob);
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_backup_stops_an_earlier_one_but_a_late_or_repeated_request_stops_nothing() {
        let (jobs, id) = (Arc::default(), JobId::random());
        let earlier = endless(&jobs, JobId::random(), 1);
        let later = endless(&jobs, id, 2);
        assert!(tokio::time::timeout(LEASE / 4, earlier).await.is_ok(), "has stopped");
        let _late = endless(&jobs, JobId::random(), 1);
        let repeated = endless(&jobs, id, 2);
        assert!(tokio::time::timeout(LEASE / 4, repeated).await.is_ok(), "never ran");
        assert!(tokio::time::timeout(LEASE / 4, later).await.is_err(), "still runs");
    }
}
