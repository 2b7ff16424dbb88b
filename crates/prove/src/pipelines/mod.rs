//! Workloads that test change feeds and the replacement of tables.

mod feed;
mod loads;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::clients::Address;
use crate::example::connect;

/// The time limit for one request.
const DEADLINE: Duration = Duration::from_secs(10);

/// The running clients of both workloads.
pub(crate) struct Pipelines {
    shared: Arc<Shared>,
    /// Each task returns a summary of what it has checked, if it checks anything.
    tasks: JoinSet<Result<Option<String>>>,
}

/// The state that all tasks share.
struct Shared {
    is_stopping: AtomicBool,
    /// How long the final checks may take.
    patience: Duration,
    problems: Mutex<Vec<String>>,
}

impl Pipelines {
    /// Creates the tables, and starts the clients. A feed may restart only if `may_recover` is set.
    pub(crate) async fn start(
        nodes: &[Address],
        seed: u64,
        may_recover: bool,
        patience: Duration,
    ) -> Result<Self> {
        let shared = Shared { is_stopping: false.into(), patience, problems: Mutex::default() };
        let mut pipelines = Self { shared: Arc::new(shared), tasks: JoinSet::new() };
        let client = connect(nodes).await?;
        let started = feed::start(&mut pipelines, &client, seed, may_recover).await;
        started.context("cannot set up the change feed")?;
        let started = loads::start(&mut pipelines, &client, seed).await;
        started.context("cannot publish the first load")?;
        Ok(pipelines)
    }

    /// Returns the violations that were found since the last call.
    pub(crate) fn take_unexpected(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.problems.lock())
    }

    /// Stops the clients, and returns their summaries and the remaining violations.
    pub(crate) async fn finish(&mut self) -> Vec<Result<String>> {
        self.shared.is_stopping.store(true, Ordering::SeqCst);
        let mut results = Vec::new();
        while let Some(ended) = self.tasks.join_next().await {
            results.extend(ended.context("a client failed").flatten().transpose());
        }
        results.extend(self.take_unexpected().into_iter().map(|it| Err(anyhow::anyhow!(it))));
        results
    }

    /// Starts a task, whose error is reported at once.
    fn spawn<F: Future<Output = Result<Option<String>>> + Send + 'static>(
        &mut self,
        task: impl FnOnce(Arc<Shared>) -> F,
    ) {
        let (running, shared) = (task(Arc::clone(&self.shared)), Arc::clone(&self.shared));
        self.tasks.spawn(async move {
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
