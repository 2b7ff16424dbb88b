//! Workloads that test transactions across tables and shards.

mod accounts;
mod histories;
pub(crate) mod judge;
mod ledger;
mod restores;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use breccia_client::{Client, Table, TableOptions};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::accounts::Accounts;
pub(crate) use self::ledger::Ledger;
use self::ledger::Tally;
use self::restores::Restores;
pub(crate) use self::restores::audit_nodes;
use crate::cluster::Cluster;
use crate::example::connect;
use crate::nemesis::Fault;
use crate::pipelines::allows_sql;
use crate::retry::retry;
use crate::run::RunConfig;

/// The number of clients that transfer concurrently.
const TELLERS: usize = 3;

/// The running clients of these workloads.
pub(crate) struct Transactions {
    shared: Arc<Shared>,
    running: JoinSet<()>,
    /// Absent if the nodes have no backup store.
    restores: Option<Restores>,
}

/// The state that all clients share.
struct Shared {
    client: Client,
    ledger: Arc<Ledger>,
    is_stopping: AtomicBool,
    may_query: AtomicBool,
    /// How long a check may take in a healthy cluster.
    patience: Duration,
    /// The unit of the clients' pauses.
    pause: Duration,
    problems: Mutex<Vec<String>>,
}

impl Transactions {
    /// Creates the tables, and starts the clients.
    pub(crate) async fn start(cluster: &Cluster, config: &RunConfig) -> Result<Self> {
        let shared = Arc::new(Shared {
            client: connect(&cluster.addresses()).await?,
            ledger: Arc::default(),
            is_stopping: false.into(),
            may_query: allows_sql(&config.faults).into(),
            patience: config.patience.whole,
            pause: config.workload.pause(),
            problems: Mutex::default(),
        });
        let has_backups = config.faults.contains(&Fault::Backup);
        let accounts = Accounts::create(&shared, has_backups).await?;
        let counter = accounts::create_counter(&shared).await?;
        let registers = histories::Registers::create(&shared).await?;
        let mut seeds = StdRng::seed_from_u64(config.workload.seed ^ 40);
        let mut random = || StdRng::seed_from_u64(seeds.random());
        let mut started = Self { shared, running: JoinSet::new(), restores: None };
        for _ in 0..TELLERS {
            started
                .spawn(|shared| accounts.clone().run_transfers(shared, counter.clone(), random()));
        }
        started.spawn(|shared| accounts::run_queries(shared, random()));
        started.spawn(|shared| registers.run(shared, random()));
        if has_backups {
            started.restores = Some(Restores::start(cluster, &started.shared).await?);
        }
        Ok(started)
    }

    fn spawn<F: Future<Output = Result<()>> + Send + 'static>(
        &mut self,
        client: impl FnOnce(Arc<Shared>) -> F,
    ) {
        let running = client(Arc::clone(&self.shared));
        let shared = Arc::clone(&self.shared);
        self.running.spawn(async move {
            if let Err(error) = running.await {
                shared.problems.lock().push(format!("{error:#}"));
            }
        });
    }

    pub(crate) fn ledger(&self) -> Arc<Ledger> {
        Arc::clone(&self.shared.ledger)
    }

    /// Checks that the clients make progress again after a fault, and restores tables after a backup.
    pub(crate) async fn check_after(&mut self, fault: Fault, cluster: &Cluster) -> Result<()> {
        if fault == Fault::Split {
            // The next fault is meant to disturb the splits that are still running.
            return Ok(());
        }
        self.shared.until_progress().await?;
        match (&mut self.restores, fault) {
            (Some(restores), Fault::Backup) => restores.check(cluster, &self.shared).await?,
            // A recovery restarts the feeds, so later moments need a new backup.
            (Some(restores), Fault::Lose) => {
                *restores = Restores::start(cluster, &self.shared).await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the violations that were found since the last call.
    pub(crate) fn take_unexpected(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.problems.lock())
    }

    /// Makes every kind of check that the run has not reached, while the clients still work.
    pub(crate) async fn complete_checks(&mut self, cluster: &Cluster) -> Result<()> {
        self.shared.may_query.store(true, Ordering::SeqCst);
        for tally in Tally::REQUIRED {
            self.shared.until_above(tally, 0).await?;
        }
        if let Some(restores) = &mut self.restores
            && self.shared.ledger.count(Tally::Moments) == 0
        {
            restores.check(cluster, &self.shared).await?;
        }
        Ok(())
    }

    /// Stops the clients, and checks the final state.
    pub(crate) async fn finish(&mut self, cluster: &Cluster) -> Result<String> {
        let shared = &self.shared;
        shared.is_stopping.store(true, Ordering::SeqCst);
        while let Some(ended) = self.running.join_next().await {
            ended.context("a client of transactions failed")?;
        }
        let acknowledged = shared.ledger.acknowledged();
        audit_nodes(&cluster.addresses(), &shared.ledger, acknowledged, shared.patience).await?;
        shared.ledger.add(Tally::FinalAudits, 1);
        if self.restores.is_some() {
            // The changes would count against the limit on disk space at the end of a run.
            accounts::set_feeds(shared, None).await?;
        }
        Ok(format!("{acknowledged} transfers in transactions kept the sum, and left no lock"))
    }
}

impl Shared {
    async fn create_table(&self, name: &str, options: TableOptions) -> Result<Table> {
        retry(self.patience, || async {
            // An earlier attempt may have created the table.
            let _ = self.client.create_table(name, options.clone()).await;
            Ok(self.client.table(name).await?)
        })
        .await
    }

    /// Waits for a random time of up to this many pauses, and returns whether the run continues.
    async fn continues_after(&self, pauses: u32, random: &mut StdRng) -> bool {
        sleep((self.pause * pauses).mul_f64(random.random())).await;
        !self.is_stopping.load(Ordering::SeqCst)
    }

    /// Waits for another transfer, history and query. A fault can cause almost any error, so clients
    /// ignore errors, and this finds the ones that last.
    async fn until_progress(&self) -> Result<()> {
        let tallies = [Tally::Transfers, Tally::Histories, Tally::Queries];
        for (tally, before) in tallies.map(|tally| (tally, self.ledger.count(tally))) {
            if tally != Tally::Queries || self.may_query.load(Ordering::SeqCst) {
                self.until_above(tally, before).await?;
            }
        }
        Ok(())
    }

    async fn until_above(&self, tally: Tally, count: usize) -> Result<()> {
        retry(self.patience, || async {
            // A client that has found a violation has stopped, and the run reports why.
            let has_failed = !self.problems.lock().is_empty();
            if has_failed { Ok(()) } else { self.ledger.require_above(tally, count) }
        })
        .await
    }
}
