//! A run in progress: injects the faults, watches the workloads, and makes the final checks.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{DrillReport, Findings, Report, RunConfig, Violation, Workloads};
use crate::checker::{Verdict, check};
use crate::cluster::Cluster;
use crate::history::{Key, Operation};
use crate::nemesis::{
    AdviceCounts, Drill, Drills, Fault, Happened, Incident, Planner, check_room, inject,
};
use crate::pipelines::{Pipelines, allows_sql};
use crate::redis::RedisWorkloads;
use crate::statements::Statements;
use crate::transactions::Transactions;
use crate::workload::Workload;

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

pub(super) struct Running<'a> {
    pub(super) config: &'a RunConfig,
    pub(super) workload: Workload,
    redis: Option<RedisWorkloads>,
    pipelines: Option<Pipelines>,
    transactions: Option<Transactions>,
    statements: Option<Statements>,
    /// Whether the statements start after the last fault, because one of the faults rules out SQL.
    defers_statements: bool,
    pub(super) findings: Findings,
    happened: Vec<Happened>,
    pairs: Vec<(Fault, Fault)>,
    advice: AdviceCounts,
    pub(super) say: &'a mut dyn FnMut(&str),
}

impl<'a> Running<'a> {
    pub(super) fn new(
        config: &'a RunConfig,
        workload: Workload,
        say: &'a mut dyn FnMut(&str),
    ) -> Self {
        Self {
            config,
            workload,
            redis: None,
            pipelines: None,
            transactions: None,
            statements: None,
            defers_statements: false,
            findings: Findings::default(),
            happened: Vec::new(),
            pairs: Vec::new(),
            advice: AdviceCounts::default(),
            say,
        }
    }

    /// Makes the final checks, and stops the cluster.
    pub(super) async fn finish(mut self, mut cluster: Cluster, start: Instant) -> DrillReport {
        // Statements take locks, of which the check of transactions must find none.
        self.check_statements(&cluster).await;
        let statements = self.statements.as_ref().map(Statements::report).unwrap_or_default();
        self.check_transactions(&cluster).await;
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
        let transactions = workload.ledger.as_ref().map(|it| it.report()).unwrap_or_default();
        DrillReport { report, pairs, advice, transactions, statements }
    }

    pub(super) fn trouble(&mut self, trouble: String) {
        (self.say)(&format!("PROBLEM: {trouble}"));
        self.findings.troubles.push(trouble);
    }

    pub(super) async fn start_extras(&mut self, cluster: &Cluster, workloads: Workloads) {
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
        if workloads.transactions {
            match Transactions::start(cluster, self.config).await {
                Ok(transactions) => {
                    self.workload.ledger = Some(transactions.ledger());
                    self.transactions = Some(transactions);
                }
                Err(error) => self.trouble(format!("cannot start the transactions: {error:#}")),
            }
        }
        if workloads.statements && allows_sql(&self.config.faults) {
            self.start_statements(cluster).await;
        } else {
            self.defers_statements = workloads.statements;
        }
    }

    async fn start_statements(&mut self, cluster: &Cluster) {
        match Statements::start(cluster, self.config).await {
            Ok(statements) => self.statements = Some(statements),
            Err(error) => self.trouble(format!("cannot start the statements: {error:#}")),
        }
    }

    async fn start_redis(&mut self, cluster: &Cluster) {
        let RunConfig { workload, patience, .. } = self.config;
        let targets = cluster.targets(workload.deadline);
        match RedisWorkloads::start(targets, workload, patience.writable).await {
            Ok(redis) => self.redis = Some(redis),
            Err(error) => self.trouble(format!("{error:#}")),
        }
    }

    fn planner(&self) -> Planner {
        let RunConfig { workload, cluster, faults, .. } = self.config;
        let shards = usize::try_from(cluster.shards).unwrap_or(1);
        Planner::new(workload.seed, faults.clone(), cluster.nodes, shards)
    }

    pub(super) async fn inject_each_once(&mut self, cluster: &mut Cluster, drills: Drills) {
        for incident in self.planner().each_incident_once(drills) {
            self.calm_until(Instant::now() + incident.first.calm, cluster).await;
            if !self.findings.is_over() {
                self.fault(cluster, incident).await;
            }
        }
        self.calm_until(Instant::now() + LOAD_AFTER_LAST_FAULT, cluster).await;
    }

    /// Has faults happen until the time is over, or something is found.
    pub(super) async fn until_the_end(&mut self, cluster: &mut Cluster, drills: Drills) {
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
        // This comes second, because the pipelines must take the first backup after a recovery.
        if let Some(transactions) = &mut self.transactions
            && let Err(error) = transactions.check_after(fault, cluster).await
        {
            self.trouble(format!("transactions after {fault}: {error:#}"));
        }
        if let Some(statements) = &self.statements
            && let Err(error) = statements.check_after(fault, cluster).await
        {
            self.trouble(format!("statements after {fault}: {error:#}"));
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
    pub(super) async fn calm_until(&mut self, until: Instant, cluster: &mut Cluster) {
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
        let of_transactions = self.transactions.as_ref().map(Transactions::take_unexpected);
        let extra = extra.chain(of_transactions.unwrap_or_default());
        let of_statements = self.statements.as_ref().map(Statements::take_unexpected);
        let extra = extra.chain(of_statements.unwrap_or_default());
        for unexpected in self.workload.take_unexpected().into_iter().chain(extra) {
            self.trouble(format!("unexpected response: {unexpected}"));
        }
    }

    /// Stops the statements, if the run has them, and checks their final state.
    async fn check_statements(&mut self, cluster: &Cluster) {
        if self.defers_statements && !self.findings.is_over() {
            self.start_statements(cluster).await;
        }
        if let Some(statements) = &self.statements
            && !self.findings.is_over()
            && let Err(error) = statements.complete_checks().await
        {
            self.trouble(format!("statements: {error:#}"));
        }
        if let Some(statements) = &mut self.statements
            && let Err(error) = statements.finish().await
        {
            self.trouble(format!("statements at the end: {error:#}"));
        }
    }

    /// Stops the transactions, if they run, and checks their final state.
    async fn check_transactions(&mut self, cluster: &Cluster) {
        if let Some(transactions) = &mut self.transactions
            && !self.findings.is_over()
            && let Err(error) = transactions.complete_checks(cluster).await
        {
            self.trouble(format!("transactions: {error:#}"));
        }
        let Some(transactions) = &mut self.transactions else { return };
        match transactions.finish(cluster).await {
            Ok(summary) => (self.say)(&summary),
            Err(error) => self.trouble(format!("transactions at the end: {error:#}")),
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
