//! Workloads that test change feeds, the replacement of tables, and indexes.

mod feed;
mod indexes;
mod loads;
pub(crate) mod moments;
mod record;
mod register;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::loads::Timeline;
use self::moments::Moments;
use self::record::Record;
use crate::cluster::Cluster;
use crate::example::connect;
use crate::nemesis::{Fault, check_all};
use crate::retry::until_passed;
use crate::workload::WorkloadConfig;

/// The time limit for one request.
const DEADLINE: Duration = Duration::from_secs(10);

/// The running clients of these workloads.
pub(crate) struct Pipelines {
    tasks: Tasks,
    record: Record,
    /// Absent if the nodes have no backup store.
    moments: Option<Moments>,
    timeline: Arc<Mutex<Timeline>>,
    has_indexes: bool,
}

struct Tasks {
    shared: Arc<Shared>,
    /// Each task returns a summary of what it has checked, if it checks anything.
    running: JoinSet<Result<Option<String>>>,
}

/// The state that all tasks share.
struct Shared {
    is_stopping: AtomicBool,
    /// How long the final checks may take.
    patience: Duration,
    /// The longest pause between two reads or writes of a client.
    pause_max: Duration,
    uses_sql: bool,
    problems: Mutex<Vec<String>>,
}

impl Pipelines {
    /// Creates the tables, and starts the clients. `faults` are those that the run may inject.
    pub(crate) async fn start(
        cluster: &Cluster,
        workload: &WorkloadConfig,
        faults: &[Fault],
        patience: Duration,
    ) -> Result<Self> {
        let uses_sql = allows_sql(faults);
        let seed = workload.seed;
        let pause_max = workload.pause();
        let problems = Mutex::default();
        let shared = Shared { is_stopping: false.into(), patience, pause_max, uses_sql, problems };
        let mut tasks = Tasks { shared: Arc::new(shared), running: JoinSet::new() };
        let client = connect(&cluster.addresses()).await?;
        let record = feed::start(&mut tasks, &client, seed, faults.contains(&Fault::Lose)).await;
        let record = record.context("cannot set up the change feed")?;
        let timeline = loads::start(&mut tasks, &client, seed).await;
        let timeline = timeline.context("cannot publish the first load")?;
        let has_backups = faults.contains(&Fault::Backup);
        let moments = has_backups.then(|| Moments::new(StdRng::seed_from_u64(seed ^ 20)));
        let mut pipelines = Self { tasks, record, moments, timeline, has_indexes: false };
        pipelines.check_feed(cluster, true).await?;
        Ok(pipelines)
    }

    /// Adds the clients of an indexed table.
    pub(crate) async fn start_indexes(&mut self, cluster: &Cluster, seed: u64) -> Result<()> {
        let client = connect(&cluster.addresses()).await?;
        self.has_indexes = true;
        let started = indexes::start(&mut self.tasks, &client, seed).await;
        started.context("cannot set up the indexed table")
    }

    /// Checks the feed once the cluster is healthy again after a fault.
    pub(crate) async fn check_after(&mut self, fault: Fault, cluster: &Cluster) -> Result<()> {
        // A recovery restarts the feed, so later moments need a new backup.
        self.check_feed(cluster, matches!(fault, Fault::Backup | Fault::Lose)).await
    }

    /// Returns the violations that were found since the last call.
    pub(crate) fn take_unexpected(&self) -> Vec<String> {
        std::mem::take(&mut self.tasks.shared.problems.lock())
    }

    /// Stops the clients, and returns their summaries and the remaining violations.
    pub(crate) async fn finish(&mut self, cluster: &Cluster) -> Vec<Result<String>> {
        self.tasks.shared.is_stopping.store(true, Ordering::SeqCst);
        let mut results = Vec::new();
        while let Some(ended) = self.tasks.running.join_next().await {
            results.extend(ended.context("a client failed").flatten().transpose());
        }
        if self.has_indexes {
            // The lookups have read only the leaders.
            let check = async || check_all(cluster, 0).await;
            let checked = until_passed(self.tasks.shared.patience, check).await;
            results.push(checked.map(|()| "no replica lacks an index entry".to_owned()));
        }
        let updated = self.record.update(self.tasks.shared.patience).await;
        let checked = self.record.checked;
        results.push(updated.map(|()| format!("the feed agrees with {checked} responses")));
        results.extend(self.moments.as_ref().map(|moments| Ok(moments.summary())));
        let timeline = Arc::clone(&self.timeline);
        let checking = tokio::task::spawn_blocking(move || timeline.lock().check());
        results.push(checking.await.context("Porcupine has panicked").flatten());
        results.extend(self.take_unexpected().into_iter().map(|it| Err(anyhow::anyhow!(it))));
        results
    }

    async fn check_feed(&mut self, cluster: &Cluster, takes_backup: bool) -> Result<()> {
        let patience = self.tasks.shared.patience;
        self.record.update(patience).await?;
        match self.moments.as_mut().filter(|_| takes_backup) {
            Some(moments) => moments.check(cluster, &mut self.record, patience).await,
            None => Ok(()),
        }
    }
}

/// Whether clients may send queries during these faults. Unoptimized, the code of a query takes
/// 70 MB of the resident memory that `hog` checks.
pub(crate) fn allows_sql(faults: &[Fault]) -> bool {
    !(cfg!(debug_assertions) && faults.contains(&Fault::Hog))
}

impl Tasks {
    /// Starts a task, whose error is reported at once.
    fn spawn<F: Future<Output = Result<Option<String>>> + Send + 'static>(
        &mut self,
        task: impl FnOnce(Arc<Shared>) -> F,
    ) {
        let (running, shared) = (task(Arc::clone(&self.shared)), Arc::clone(&self.shared));
        self.running.spawn(async move {
            let report = |error| shared.problems.lock().push(format!("{error:#}"));
            Ok(running.await.map_err(report).unwrap_or_default())
        });
    }
}

impl Shared {
    /// Pauses for a random time up to `longest`, and returns whether the run continues.
    async fn continues_after(&self, longest: Duration, random: &mut StdRng) -> bool {
        sleep(longest.mul_f64(random.random())).await;
        !self.is_stopping.load(Ordering::SeqCst)
    }
}
