//! A complete run: starts nodes and clients, injects faults, and checks the histories.

pub mod scale;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::sleep;

use crate::bank::Bank;
use crate::checker::{Counterexample, Verdict, check};
use crate::cluster::{Cluster, ClusterConfig};
pub use crate::example::Example;
use crate::example::ExampleClients;
use crate::history::{Key, Operation, Protocol};
use crate::nemesis::{
    AdviceCounts, Drill, Drills, Fault, Happened, Incident, Patience, Planner, check_room, inject,
};
use crate::pipelines::Pipelines;
use crate::redis::RedisWorkloads;
use crate::workload::{Counts, Workload, WorkloadConfig};

/// How often it is looked after clients and nodes while all is well.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long a key may take to be read at the end.
const LAST_LOOK_WITHIN: Duration = Duration::from_secs(30);
/// How long clients continue after the last of a fixed list of faults.
const LOAD_AFTER_LAST_FAULT: Duration = Duration::from_secs(1);
/// The source file of the methods that [`Fault::BadCode`] makes panic.
const FAULTY_SOURCE: &str = "register/src/faults.rs";
/// How many violations are told.
const VIOLATIONS_MAX: usize = 3;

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
    let (nodes, ready) = (config.cluster.clone(), config.patience.ready);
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

struct Running<'a> {
    config: &'a RunConfig,
    workload: Workload,
    redis: Option<RedisWorkloads>,
    pipelines: Option<Pipelines>,
    findings: Findings,
    happened: Vec<Happened>,
    pairs: Vec<(Fault, Fault)>,
    advice: AdviceCounts,
    say: &'a mut dyn FnMut(&str),
}

impl<'a> Running<'a> {
    fn new(config: &'a RunConfig, workload: Workload, say: &'a mut dyn FnMut(&str)) -> Self {
        Self {
            config,
            workload,
            redis: None,
            pipelines: None,
            findings: Findings::default(),
            happened: Vec::new(),
            pairs: Vec::new(),
            advice: AdviceCounts::default(),
            say,
        }
    }

    /// Makes the final checks, and stops the cluster.
    async fn finish(mut self, mut cluster: Cluster, start: Instant) -> DrillReport {
        self.check_extras(&cluster).await;
        self.audit().await;
        self.judge(&mut cluster).await;
        let config = self.config.clone();
        let Self { workload, mut findings, happened, pairs, advice, .. } = self;
        let kept = if findings.is_good() {
            cluster.discard().await.map(|()| None)
        } else {
            cluster.keep().await.map(Some)
        };
        // The findings are reported even if the data cannot be kept.
        let kept = kept.unwrap_or_else(|error| {
            findings.troubles.push(format!("{error:#}"));
            None
        });
        let counts = workload.counts();
        let report = Report { counts, took: start.elapsed(), happened, findings, kept, config };
        DrillReport { report, pairs, advice }
    }

    fn trouble(&mut self, trouble: String) {
        (self.say)(&format!("PROBLEM: {trouble}"));
        self.findings.troubles.push(trouble);
    }

    async fn start_extras(&mut self, cluster: &Cluster, workloads: Workloads) {
        if workloads.redis {
            self.start_redis(cluster).await;
        }
        if workloads.pipelines {
            let RunConfig { workload, patience, faults, .. } = self.config;
            match Pipelines::start(cluster, workload, faults, patience.whole).await {
                Ok(pipelines) => self.pipelines = Some(pipelines),
                Err(error) => self.trouble(format!("{error:#}")),
            }
        }
        if let Some(pipelines) = self.pipelines.as_mut().filter(|_| workloads.indexes)
            && let Err(error) = pipelines.start_indexes(cluster, self.config.workload.seed).await
        {
            self.trouble(format!("{error:#}"));
        }
    }

    async fn start_redis(&mut self, cluster: &Cluster) {
        let RunConfig { workload, patience, .. } = self.config;
        let targets = cluster.targets(workload.deadline);
        match RedisWorkloads::start(targets, workload, patience.writable).await {
            Ok(redis) => self.redis = Some(redis),
            Err(error) => self.trouble(format!(
                "{error:#}; if the binary lacks Redis collections, transactions or scripts, pass \
                 --strings-only"
            )),
        }
    }

    fn planner(&self) -> Planner {
        let RunConfig { workload, cluster, faults, .. } = self.config;
        let shards = usize::try_from(cluster.shards).unwrap_or(1);
        Planner::new(workload.seed, faults.clone(), cluster.nodes, shards)
    }

    async fn inject_each_once(&mut self, cluster: &mut Cluster, drills: Drills) {
        for incident in self.planner().each_incident_once(drills) {
            self.calm_until(Instant::now() + incident.first.calm, cluster).await;
            if !self.findings.is_over() {
                self.fault(cluster, incident).await;
            }
        }
        self.calm_until(Instant::now() + LOAD_AFTER_LAST_FAULT, cluster).await;
    }

    /// Has faults happen until the time is over, or something is found.
    async fn until_the_end(&mut self, cluster: &mut Cluster, drills: Drills) {
        let (duration, mut planner) = (&self.config.duration, self.planner());
        let end = Instant::now() + *duration;
        while Instant::now() < end && !self.findings.is_over() {
            let next = planner.next_incident(drills);
            let calm = next.map_or(*duration, |incident| incident.first.calm);
            self.calm_until((Instant::now() + calm).min(end), cluster).await;
            if let Some(incident) =
                next.filter(|_| Instant::now() < end && !self.findings.is_over())
            {
                self.fault(cluster, incident).await;
            }
        }
    }

    async fn fault(&mut self, cluster: &mut Cluster, incident: Incident) {
        let (workload, counts) = (&mut self.workload, &mut self.advice);
        let (patience, start) = (self.config.patience, Instant::now());
        let injected = match incident.is_drill() {
            true => Drill { cluster, workload, patience, counts }.run(incident).await,
            false => inject(cluster, workload, incident.first, patience).await,
        };
        let happened = match injected {
            Ok(happened) => happened,
            Err(error) => return self.trouble(format!("{error:#}")),
        };
        let Happened { fault, node, gap } = happened;
        (self.say)(&format!(
            "{:>7.1} s  {fault:<12} on node {node}{}, healthy after {:.1} s; longest time without \
             a write {:.2} s (shard {}); {} operations",
            self.workload.clock().now().since_start().as_secs_f64(),
            incident.second.map(|it| format!(" with {}", it.fault)).unwrap_or_default(),
            start.elapsed().as_secs_f64(),
            gap.length.as_secs_f64(),
            gap.shard,
            self.workload.counts().iter().map(|(_, counts)| counts.answered).sum::<u64>(),
        ));
        if let Some(pipelines) = &mut self.pipelines
            && let Err(error) = pipelines.check_after(fault, cluster).await
        {
            self.trouble(format!("after {fault}: {error:#}"));
        }
        if let Some(second) = incident.second {
            // Two faults may leave no majority, so their gap has no limit.
            return self.pairs.push((fault, second.fault));
        }
        let gap_max = self.config.gap_max.filter(|_| fault.spares_a_majority());
        let allowed = fault.leaders_move_within().unwrap_or_default();
        if gap_max.is_some_and(|max| gap.length > max.max(allowed)) {
            self.trouble(format!("{fault} on node {node}: {:?} without a write", gap.length));
        }
        self.happened.push(happened);
    }

    /// Waits, while keys are judged that are no longer in use and nodes are looked after.
    async fn calm_until(&mut self, until: Instant, cluster: &mut Cluster) {
        while Instant::now() < until && !self.findings.is_over() {
            sleep(LOOK_EVERY.min(until.saturating_duration_since(Instant::now()))).await;
            self.look_after(cluster);
            for key in self.workload.take_retired() {
                let operations = self.workload.histories().of(&key);
                self.note(key, judged(operations).await);
            }
        }
    }

    /// Whether all nodes run and say nothing odd.
    fn look_after(&mut self, cluster: &mut Cluster) {
        for (node, how) in cluster.ended_by_themselves() {
            self.trouble(format!("node {node} exited unexpectedly: {how}"));
        }
        let of_redis = self.redis.as_ref().map(RedisWorkloads::take_unexpected).unwrap_or_default();
        let of_pipelines = self.pipelines.as_ref().map(Pipelines::take_unexpected);
        let extra = of_redis.into_iter().chain(of_pipelines.unwrap_or_default());
        for unexpected in self.workload.take_unexpected().into_iter().chain(extra) {
            self.trouble(format!("unexpected response: {unexpected}"));
        }
    }

    /// Stops the Redis and pipeline workloads, if they run, and checks their final state.
    async fn check_extras(&mut self, cluster: &Cluster) {
        let mut results = Vec::new();
        if let Some(redis) = &mut self.redis {
            results.extend(redis.finish(LAST_LOOK_WITHIN).await);
        }
        if let Some(pipelines) = &mut self.pipelines {
            results.extend(pipelines.finish(cluster).await);
        }
        for checked in results {
            match checked {
                Ok(summary) => (self.say)(&summary),
                Err(error) => self.trouble(format!("{error:#}")),
            }
        }
    }

    /// Stops the clients of the example, if there are any, and audits its state.
    async fn audit(&mut self) {
        let Some(clients) = &mut self.workload.example else { return };
        (self.say)("waiting for the example's pending calls to end, and auditing its state");
        match clients.finish(self.config.patience.whole).await {
            Ok(totals) => (self.say)(&format!("the audit passed: {totals}")),
            Err(error) => self.trouble(format!("the audit failed: {error:#}")),
        }
    }

    /// After everything: reads all, and judges all keys.
    async fn judge(&mut self, cluster: &mut Cluster) {
        for idle in self.workload.stop().await {
            self.trouble(idle);
        }
        (self.say)("reading every key from every node over every protocol");
        for failure in self.workload.look_at_all(LAST_LOOK_WITHIN).await {
            self.trouble(failure);
        }
        let keys = self.workload.histories().keys();
        (self.say)(&format!("checking {} keys", keys.len()));
        self.findings.violations.clear();
        self.findings.undecided.clear();
        for key in keys {
            let operations = self.workload.histories().of(&key);
            self.findings.keys += 1;
            self.findings.operations += operations.len();
            self.note(key, judged(operations).await);
        }
        match cluster.rotations(self.config.patience.whole).await {
            Ok(rotations) => self.findings.rotations = rotations,
            Err(error) => self.trouble(format!("{error:#}")),
        }
        if self.config.checks_room && self.findings.is_good() {
            (self.say)("deleting many rows and waiting for their disk space to be reclaimed");
            if let Err(error) = check_room(cluster).await {
                self.trouble(format!("{error:#}"));
            }
        }
        self.look_after(cluster);
        for panic in cluster.panics().into_iter().filter(|line| !line.contains(FAULTY_SOURCE)) {
            self.trouble(panic);
        }
    }

    fn note(&mut self, key: Key, verdict: Verdict) {
        match verdict {
            Verdict::Linearizable => {}
            Verdict::Undecided => self.findings.undecided.push(key),
            Verdict::Violation(counterexample) => {
                (self.say)(&format!("VIOLATION at {key}"));
                if self.findings.violations.len() < VIOLATIONS_MAX {
                    let counterexample = *counterexample;
                    self.findings.violations.push(Violation { key, counterexample });
                }
            }
        }
    }
}

/// Judges a key beside the clients' work.
async fn judged(operations: Vec<Operation>) -> Verdict {
    tokio::task::spawn_blocking(move || check(&operations)).await.unwrap_or(Verdict::Undecided)
}
