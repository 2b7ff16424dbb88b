//! Workloads that test SQL writes and transactions, constraints, passes and schema changes.

mod bulk;
mod columns;
mod families;
mod histories;
mod jobs;
mod journal;
mod large;
mod lists;
mod migrations;
mod postgres;
mod session;
mod shared;
mod swaps;
mod transfers;
mod unique;
mod unique_model;
mod writers;

use std::sync::Arc;

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use self::bulk::Bulk;
use self::columns::Columns;
use self::families::Families;
use self::jobs::Jobs;
use self::large::Large;
use self::lists::{COMMITS_MIN, LEVELS, Level};
use self::migrations::Migrations;
use self::shared::{Check, Shared};
use self::swaps::Swaps;
use self::transfers::Transfers;
use self::writers::WRITERS;
use crate::cluster::Cluster;
use crate::nemesis::Fault;
use crate::retry::retry;
use crate::run::RunConfig;

/// The only count that may stay at 0, because a run need not have faults.
const FAULTS: Check = "faults under statements";

/// The running clients of these workloads.
pub(crate) struct Statements {
    shared: Arc<Shared>,
    columns: Arc<Columns>,
    bulk: Arc<Bulk>,
    transfers: Arc<Transfers>,
    jobs: Arc<Jobs>,
    large: Arc<Large>,
    migrations: Arc<Migrations>,
    swaps: Arc<Swaps>,
    families: Arc<Families>,
    running: JoinSet<()>,
}

impl Statements {
    /// Creates the tables, and starts the clients.
    pub(crate) async fn start(cluster: &Cluster, config: &RunConfig) -> Result<Self> {
        let shared = Arc::new(Shared::connect(cluster, config).await?);
        let columns = Arc::new(Columns::create(Arc::clone(&shared)).await?);
        let bulk = Arc::new(Bulk::create(Arc::clone(&shared)).await?);
        let registers = histories::Registers::create(Arc::clone(&shared)).await?;
        let transfers = Arc::new(Transfers::create(Arc::clone(&shared)).await?);
        let jobs = Arc::new(Jobs::create(Arc::clone(&shared)).await?);
        let large = Arc::new(Large::create(Arc::clone(&shared)).await?);
        let migrations = Arc::new(Migrations::create(Arc::clone(&shared)).await?);
        let swaps = Arc::new(Swaps::create(Arc::clone(&shared)).await?);
        let families = Arc::new(Families::create(Arc::clone(&shared)).await?);
        let handles = unique::Handles::create(Arc::clone(&shared)).await?;
        for level in LEVELS {
            level.create_table(&shared).await?;
        }
        let mut seeds = StdRng::seed_from_u64(config.workload.seed ^ 50);
        let mut random = || StdRng::seed_from_u64(seeds.random());
        let running = JoinSet::new();
        let mut started = Self {
            shared,
            columns,
            bulk,
            transfers,
            jobs,
            large,
            migrations,
            swaps,
            families,
            running,
        };
        for (number, writer) in (0..).zip(WRITERS) {
            started.spawn(writer.run(number, Arc::clone(&started.columns), random()));
        }
        started.spawn(Arc::clone(&started.columns).run(random()));
        started.spawn(Arc::clone(&started.bulk).run_passes(random()));
        started.spawn(Arc::clone(&started.bulk).run_updates(random()));
        started.spawn(Arc::clone(&started.bulk).run_queries(random()));
        started.spawn(registers.run(random()));
        for style in transfers::STYLES {
            started.spawn(Arc::clone(&started.transfers).run(style, random()));
        }
        started.spawn(Arc::clone(&started.transfers).run_audits(random()));
        started.spawn(handles.run(random()));
        for level in LEVELS {
            started.spawn(level.run(Arc::clone(&started.shared), random()));
        }
        for _ in 0..jobs::WORKERS {
            started.spawn(Arc::clone(&started.jobs).run(random()));
        }
        started.spawn(Arc::clone(&started.large).run(random()));
        started.spawn(Arc::clone(&started.large).run_audits(random()));
        started.spawn(Arc::clone(&started.migrations).run(random()));
        started.spawn(Arc::clone(&started.migrations).run_writes(random()));
        started.spawn(Arc::clone(&started.migrations).run_audits(random()));
        started.spawn(Arc::clone(&started.swaps).run(random()));
        started.spawn(Arc::clone(&started.swaps).run_writes(random()));
        started.spawn(Arc::clone(&started.swaps).run_audits(random()));
        started.spawn(Arc::clone(&started.families).run_parents(random()));
        for _ in 0..families::WRITERS {
            started.spawn(Arc::clone(&started.families).run_children(random()));
        }
        started.spawn(Arc::clone(&started.families).run_audits(random()));
        Ok(started)
    }

    fn spawn(&mut self, client: impl Future<Output = Result<()>> + Send + 'static) {
        let shared = Arc::clone(&self.shared);
        self.running.spawn(async move {
            if let Err(error) = client.await {
                shared.problems.lock().push(format!("{error:#}"));
            }
        });
    }

    /// Waits until every client has succeeded again. A fault can cause almost any error, so clients
    /// ignore errors, and this finds the ones that last.
    pub(crate) async fn check_after(&self, fault: Fault, cluster: &Cluster) -> Result<()> {
        self.shared.add(FAULTS);
        if fault == Fault::Split {
            // The next fault is meant to disturb the splits that are still running.
            return Ok(());
        }
        let before: Vec<_> = recurring().map(|check| self.shared.count(check)).collect();
        for (check, count) in recurring().zip(before) {
            self.until_above(check, count).await?;
        }
        if fault == Fault::Backup {
            self.swaps.check_restore(cluster).await?;
        }
        Ok(())
    }

    /// Waits for every kind of check that the run has not reached.
    pub(crate) async fn complete_checks(&self) -> Result<()> {
        for check in required() {
            self.until_above(check, 0).await?;
        }
        for check in LEVELS.into_iter().flat_map(Level::commits) {
            self.until_above(check, COMMITS_MIN - 1).await?;
        }
        Ok(())
    }

    /// Stops the clients, and checks the final state.
    pub(crate) async fn finish(&mut self) -> Result<()> {
        self.shared.stop();
        while let Some(ended) = self.running.join_next().await {
            ended.context("a client of statements failed")?;
        }
        self.columns.audit().await?;
        self.transfers.audit().await?;
        self.jobs.audit().await?;
        self.large.audit().await?;
        self.migrations.audit().await?;
        self.swaps.audit().await?;
        self.families.audit().await?;
        self.bulk.audit_group().await
    }

    /// Returns the violations that were found since the last call.
    pub(crate) fn take_unexpected(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.problems.lock())
    }

    /// Every kind of check with its count, including those that are 0.
    pub(crate) fn report(&self) -> Vec<(&'static str, usize)> {
        required().chain([FAULTS]).map(|check| (check, self.shared.count(check))).collect()
    }

    async fn until_above(&self, check: Check, count: usize) -> Result<()> {
        retry(self.shared.patience, || async {
            // A client that has found a violation has stopped, and the run reports why.
            let has_failed = !self.shared.problems.lock().is_empty();
            if has_failed { Ok(()) } else { self.shared.require_above(check, count) }
        })
        .await
    }
}

/// The counts that must rise after every fault.
fn recurring() -> impl Iterator<Item = Check> {
    let others =
        [columns::CHANGES, bulk::PASSES, bulk::UPDATES, bulk::QUERIES, histories::ACCEPTED];
    WRITERS
        .into_iter()
        .map(|writer| writer.accepted)
        .chain(others)
        .chain(transfers::RECURRING)
        .chain([jobs::WORKED])
        .chain(large::RECURRING)
        .chain(migrations::RECURRING)
        .chain(swaps::RECURRING)
        .chain(families::RECURRING)
        .chain(unique::RECURRING)
        .chain(LEVELS.into_iter().flat_map(Level::recurring))
}

/// The counts that must rise in every run, whatever its faults.
fn required() -> impl Iterator<Item = Check> {
    let writes = WRITERS.into_iter().flat_map(|writer| [writer.accepted, writer.rejected]);
    writes
        .chain(columns::CHECKS)
        .chain(bulk::CHECKS)
        .chain(histories::CHECKS)
        .chain(transfers::RECURRING)
        .chain([jobs::WORKED])
        .chain(large::RECURRING)
        .chain(migrations::RECURRING)
        .chain(swaps::RECURRING)
        .chain(families::RECURRING)
        .chain(transfers::OCCASIONAL)
        .chain(unique::RECURRING)
        .chain(unique::OCCASIONAL)
        .chain(families::OCCASIONAL)
        .chain(LEVELS.into_iter().flat_map(|it| it.recurring().into_iter().chain(it.occasional())))
}
