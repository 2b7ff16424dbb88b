//! A complete run: starts nodes and clients, injects faults, and checks the histories.

mod running;
pub mod scale;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use breccia_testkit::faults::POSTGRES_PORT;

use self::running::Running;
use crate::bank::Bank;
use crate::checker::Counterexample;
use crate::cluster::{Cluster, ClusterConfig};
pub use crate::example::Example;
use crate::example::ExampleClients;
use crate::history::{Key, Protocol};
use crate::nemesis::{AdviceCounts, Drills, Fault, Happened, Patience};
use crate::workload::{Counts, Workload, WorkloadConfig};

/// What a run is to be.
#[derive(Debug, Clone)]
pub struct RunConfig {
    /// The nodes.
    pub cluster: ClusterConfig,
    /// The clients.
    pub workload: WorkloadConfig,
    /// What happens to the nodes.
    pub faults: Vec<Fault>,
    /// How long it happens.
    pub duration: Duration,
    /// How long nodes may take.
    pub patience: Patience,
    /// Whether it is looked at the end whether nodes give back the room of deleted rows, which takes up
    /// to two minutes.
    pub checks_room: bool,
    /// How long a shard may go without a write around a fault that spares a majority, if that is to
    /// be judged.
    pub gap_max: Option<Duration>,
}

/// A key whose history nothing explains.
#[derive(Debug, Clone)]
pub struct Violation {
    /// The key.
    pub key: Key,
    /// Why.
    pub counterexample: Counterexample,
}

/// What a run found.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    /// Keys that were judged.
    pub keys: usize,
    /// Operations on them.
    pub operations: usize,
    /// How often the CA was replaced meanwhile, if nodes spoke TLS.
    pub rotations: Option<usize>,
    /// Keys whose histories nothing explains.
    pub violations: Vec<Violation>,
    /// Keys that could not be judged.
    pub undecided: Vec<Key>,
    /// What else went wrong: nodes that ended, did not heal, or did not answer.
    pub troubles: Vec<String>,
}

impl Findings {
    /// Whether there is something that ends a run. A key that cannot be judged yet is judged again
    /// at the end.
    fn is_over(&self) -> bool {
        !self.violations.is_empty() || !self.troubles.is_empty()
    }

    /// Whether all promises were kept, as far as was seen.
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.violations.is_empty() && self.undecided.is_empty() && self.troubles.is_empty()
    }
}

/// A run that has ended.
#[derive(Debug, Clone)]
pub struct Report {
    /// What it was to be.
    pub config: RunConfig,
    /// How long it took.
    pub took: Duration,
    /// Outcomes by protocol.
    pub counts: Vec<(Protocol, Counts)>,
    /// What happened to the nodes.
    pub happened: Vec<Happened>,
    /// What was found.
    pub findings: Findings,
    /// Where logs and data are, if something was found.
    pub kept: Option<PathBuf>,
}

/// A run with [`Drills`] that has ended.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DrillReport {
    /// The findings, and the faults that were injected alone.
    pub report: Report,
    /// The faults that overlapped, each pair in the order in which it began.
    pub pairs: Vec<(Fault, Fault)>,
    /// How much advice was checked.
    pub advice: AdviceCounts,
    /// Each kind of check of transactions, and how often it was made. Empty without that workload.
    pub transactions: Vec<(&'static str, usize)>,
    /// Each kind of check of SQL writes, and how often it was made. Empty without that workload.
    pub statements: Vec<(&'static str, usize)>,
}

/// The workloads that run beside the clients whose histories are checked.
#[derive(Debug, Clone, Copy, Default)]
pub struct Extras {
    /// Whether clients move money between the accounts of `examples/wallet`, which the nodes must
    /// run, and a mock bank. The accounts are audited at the end and in every backup.
    pub wallet: bool,
    /// Whether clients run queues, transfers and counters on Redis collections, transactions and
    /// scripts, follow a change feed and replace a table. The nodes must support all of these.
    pub redis: bool,
}

/// Like [`Extras`], with a choice of example.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Workloads {
    /// The example that the nodes run, which is audited at the end and in every backup.
    pub example: Option<Example>,
    /// Whether clients run the Redis workloads of [`Extras::redis`].
    pub redis: bool,
    /// Whether clients follow a change feed, and read a table that is being replaced.
    pub pipelines: bool,
    /// Whether clients look up their writes in indexes. This needs `pipelines`, and SQL.
    pub indexes: bool,
    /// Whether clients run transactions across tables and shards. This needs SQL.
    pub transactions: bool,
    /// Whether clients write to typed tables while their columns change. This needs SQL.
    pub statements: bool,
}

/// How the faults of a run are chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Schedule {
    /// Each once and then at random, for [`RunConfig::duration`]. A short run may omit some of its
    /// faults; the next two seeds begin with others.
    Random,
    /// Each of [`RunConfig::faults`] once, in order, however long that takes.
    EachOnce,
}

/// Runs all of it, without [`Extras`]. Tells what happens by `say`.
///
/// # Errors
/// If the cluster cannot be started; what goes wrong later is in the report.
pub async fn run(config: RunConfig, say: impl FnMut(&str)) -> Result<Report> {
    run_with(config, Extras::default(), say).await
}

/// Like [`run`], with additional workloads.
///
/// # Errors
/// If the cluster or the bank cannot be started; later problems are in the report.
pub async fn run_with(config: RunConfig, extras: Extras, say: impl FnMut(&str)) -> Result<Report> {
    run_scheduled(config, extras, Schedule::Random, say).await
}

/// Like [`run_with`], with a choice of schedule.
///
/// # Errors
/// If the cluster or the bank cannot be started; later problems are in the report.
pub async fn run_scheduled(
    config: RunConfig,
    extras: Extras,
    schedule: Schedule,
    say: impl FnMut(&str),
) -> Result<Report> {
    let workloads = Workloads {
        example: extras.wallet.then_some(Example::Wallet),
        redis: extras.redis,
        pipelines: extras.redis,
        indexes: false,
        transactions: false,
        statements: false,
    };
    Ok(run_drills(config, workloads, schedule, Drills::default(), say).await?.report)
}

/// Like [`run_scheduled`], with overlapping faults and tests of the advice to operators.
///
/// # Errors
/// If the cluster or the bank cannot be started; later problems are in the report.
pub async fn run_drills(
    config: RunConfig,
    workloads: Workloads,
    schedule: Schedule,
    drills: Drills,
    mut say: impl FnMut(&str),
) -> Result<DrillReport> {
    let bank = match workloads.example.is_some() {
        true => Some(Bank::open(config.cluster.has_network).await?),
        false => None,
    };
    let start = Instant::now();
    let environment = Vec::from_iter(bank.as_ref().map(Bank::variable));
    let delays_syncs = config.faults.iter().any(|fault| fault.delays_syncs());
    let ready = config.patience.ready;
    let mut nodes = config.cluster.clone();
    if workloads.statements {
        nodes.more.push(format!("--postgres={{ip}}:{POSTGRES_PORT}"));
    }
    let mut cluster = Cluster::start_with(nodes, &environment, delays_syncs, ready).await?;
    let starting = cluster.until_whole(config.patience.whole).await;
    say(&format!(
        "started {} nodes in {} after {:.1} s",
        cluster.len(),
        cluster.folder().display(),
        start.elapsed().as_secs_f64()
    ));
    let targets = Arc::new(cluster.targets(config.workload.deadline));
    let workload = Workload::start(targets, config.workload.clone());
    let mut running = Running::new(&config, workload, &mut say);
    if let Err(error) = starting {
        running.trouble(format!("{error:#}"));
    }
    if let Some((example, bank)) = workloads.example.zip(bank) {
        match ExampleClients::start(example, &cluster.addresses(), bank, &config.workload).await {
            Ok(clients) => running.workload.example = Some(clients),
            Err(error) => running.trouble(format!("cannot start the clients: {error:#}")),
        }
    }
    running.start_extras(&cluster, workloads).await;
    match schedule {
        Schedule::Random => running.until_the_end(&mut cluster, drills).await,
        Schedule::EachOnce => running.inject_each_once(&mut cluster, drills).await,
    }
    Ok(running.finish(cluster, start).await)
}
