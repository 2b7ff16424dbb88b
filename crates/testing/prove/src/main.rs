//! `breccia-prove`, which tests a cluster of real processes under injected faults.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use breccia_prove::cluster::ClusterConfig;
use breccia_prove::nemesis::{BACKUP_ARGUMENTS, Drills, Fault, Patience, Planner};
use breccia_prove::run::scale::{ScaleTimes, run_scale};
use breccia_prove::run::{DrillReport, Example, RunConfig, Schedule, Workloads, run_drills};
use breccia_prove::signals::interrupted;
use breccia_prove::workload::WorkloadConfig;
use breccia_testkit::process::allow_many_files;
use clap::Parser;

/// Set once the process has namespaces of its own.
const INSIDE: &str = "BRECCIA_PROVE_INSIDE";

/// Runs a cluster and injects faults while clients of all protocols work on the same keys, then
/// checks that their history is linearizable and that no acknowledged write was lost. Further
/// clients run queues, transfers and counters on Redis collections, transactions and scripts.
///
/// Exits with 0 if all guarantees held. Otherwise it exits with 1, includes the counterexample in
/// the report, and keeps the nodes' logs and data. Faults that cut links or fill disks require user
/// namespaces.
#[derive(Debug, Parser)]
#[command(name = "breccia-prove")]
struct Arguments {
    /// Path of the breccia binary
    #[arg(long, env = "BRECCIA_BINARY")]
    binary: PathBuf,
    /// Call the service of the `register` example instead of the built-in tables; --binary must be
    /// that example
    #[arg(long)]
    service: bool,
    /// Also move money between the accounts of the `wallet` example, and audit them; --binary must
    /// be that example
    #[arg(long, conflicts_with = "service")]
    wallet: bool,
    /// Also buy seats in the `tickets` example, and audit the orders; --binary must be that example
    #[arg(long, conflicts_with_all = ["service", "wallet"])]
    tickets: bool,
    /// Omit the queues, transfers, counters, feeds and publishes
    #[arg(long)]
    strings_only: bool,
    /// Also look up written rows by value, while an index is created and dropped
    #[arg(long, conflicts_with = "strings_only")]
    indexes: bool,
    /// Also run transactions across tables and shards, and check their histories and sums
    #[arg(long, conflicts_with_all = ["strings_only", "zones"])]
    transactions: bool,
    /// Also run SQL writes, transactions at each isolation level, races for unique values, and
    /// schema changes
    #[arg(long, conflicts_with_all = ["strings_only", "zones"])]
    statements: bool,
    /// Use TLS between nodes, and rotate their CA continuously
    #[arg(long)]
    tls: bool,
    /// Number of nodes
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Number of shards
    #[arg(long, default_value_t = 4)]
    shards: u32,
    /// How long to inject faults, in seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Inject the listed faults once each, in order, instead of at random for --seconds
    #[arg(long, conflicts_with = "seconds")]
    once: bool,
    /// Seed for the requests and the faults. Three consecutive seeds each begin with another third
    /// of the faults [default: random]
    #[arg(long, default_value_t = rand::random::<u32>().into(), hide_default_value = true)]
    seed: u64,
    /// Faults, separated by commas: kill, kill-all, terminate, pause, slow, partition, one-way,
    /// link, disk, disks, wipe, clock, big, hog, lose, backup, split, corrupt, slow-disk,
    /// hung-disk, one-way-link, bad-code (with --service), or none [default: all that a cluster of
    /// this size must survive]
    #[arg(long)]
    faults: Option<String>,
    /// During lasting faults, require that `doctor` names them, and that writes continue when a
    /// node is stopped after `safe-to-stop` has said yes
    #[arg(long)]
    advice: bool,
    /// Inject a second fault during some lasting faults; with --once, the next one in the list
    #[arg(long)]
    overlap: bool,
    /// Divide the nodes among three zones. Instead of the usual faults, kill a zone, fill a disk,
    /// and drain and add nodes
    #[arg(long, conflicts_with_all = [
        "faults", "seconds", "once", "advice", "overlap", "tls", "service", "wallet", "tickets",
    ])]
    zones: bool,
    /// With --zones, how soon everything must work again after a zone is killed
    #[arg(long, default_value_t = 5_000)]
    recovery_max_ms: u64,
    /// With --zones, how long the clients work between two events
    #[arg(long, default_value_t = 10_000)]
    hold_ms: u64,
    /// Also allow faults that the cluster cannot survive, to verify that violations are detected
    #[arg(long)]
    beyond_promises: bool,
    /// Operations per second on the shared keys; the other workloads scale with it
    #[arg(long, default_value_t = 400)]
    rate: u32,
    /// Number of clients per protocol
    #[arg(long, default_value_t = 4)]
    clients: u32,
    /// Longest time that a shard may accept no writes during a fault that leaves a majority running
    /// [default: not checked]
    #[arg(long)]
    gap_max_ms: Option<u64>,
    /// Check at the end that nodes reclaim the disk space of deleted rows
    #[arg(long)]
    room: bool,
    /// How long nodes may take to become ready and to recover all replicas
    #[arg(long, default_value_t = 120)]
    patience_seconds: u64,
    /// Also write the report to this file
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Additional argument for `breccia serve`; may be repeated
    #[arg(long = "serve", value_name = "ARGUMENT", allow_hyphen_values = true)]
    serve: Vec<String>,
}

impl Arguments {
    fn faults(&self) -> Result<Vec<Fault>> {
        let faults = match self.faults.as_deref() {
            None if self.zones => return Ok(Vec::new()),
            None => {
                let bad_code = self.service.then_some(Fault::BadCode);
                Fault::survivable(self.nodes).into_iter().chain(bad_code).collect()
            }
            Some("none") => return Ok(Vec::new()),
            Some(list) => list
                .split(',')
                .map(|name| name.trim().parse())
                .collect::<Result<Vec<Fault>, _>>()?,
        };
        if faults.contains(&Fault::BadCode) && !self.service {
            bail!("bad-code requires --service");
        }
        let fatal = faults.iter().find(|fault| !fault.is_survivable(self.nodes));
        if let Some(fault) = fatal.filter(|_| !self.beyond_promises) {
            bail!("{fault} requires at least three nodes, or --beyond-promises");
        }
        Ok(faults)
    }

    fn drills(&self) -> Result<Drills> {
        if (self.advice || self.overlap) && self.nodes < 3 {
            bail!("--advice and --overlap require at least three nodes");
        }
        let mut drills = Drills::default();
        (drills.advice, drills.overlap) = (self.advice, self.overlap);
        Ok(drills)
    }

    fn config(&self) -> Result<RunConfig> {
        let mut faults = self.faults()?;
        // An unoptimized run has either `hog` or SQL queries, so they take turns.
        let takes_turns = cfg!(debug_assertions) && self.faults.is_none() && !self.once;
        if takes_turns && Planner::turn_of(Fault::Hog, self.seed) > 0 {
            faults.retain(|fault| *fault != Fault::Hog);
        }
        let binary = self.binary.canonicalize();
        let binary =
            binary.with_context(|| format!("cannot find the binary {}", self.binary.display()))?;
        let mut workload = WorkloadConfig::new(self.seed);
        workload.rate = self.rate;
        workload.clients_per_protocol = self.clients;
        workload.shards = self.shards;
        let patience = Duration::from_secs(self.patience_seconds);
        let mut more = self.serve.clone();
        if faults.contains(&Fault::Backup) {
            more.extend(BACKUP_ARGUMENTS.map(str::to_owned));
        }
        Ok(RunConfig {
            cluster: ClusterConfig {
                binary,
                nodes: self.nodes,
                shards: self.shards,
                has_network: faults.iter().any(|fault| fault.needs_network()),
                has_small_disks: self.zones || faults.iter().any(|fault| fault.needs_small_disks()),
                has_service: self.service,
                has_tls: self.tls,
                more,
            },
            workload,
            faults,
            duration: Duration::from_secs(self.seconds),
            patience: Patience { ready: patience, whole: patience, ..Patience::default() },
            checks_room: self.room,
            gap_max: self.gap_max_ms.map(Duration::from_millis),
        })
    }
}

fn main() -> ExitCode {
    match prove(&Arguments::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("breccia-prove: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn prove(arguments: &Arguments) -> Result<ExitCode> {
    let config = arguments.config()?;
    let needs_namespaces = config.cluster.has_network || config.cluster.has_small_disks;
    if needs_namespaces && std::env::var_os(INSIDE).is_none() {
        return Err(enter_namespaces(config.cluster.has_network));
    }
    allow_many_files();
    println!("seed {}", config.workload.seed);
    if cfg!(debug_assertions) && config.faults.contains(&Fault::Hog) {
        println!("no SQL runs under faults, because this run is unoptimized and has `hog`");
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let ended = runtime.block_on(async {
        tokio::select! {
            ended = Box::pin(run(arguments, config)) => ended,
            // Dropping the run ends its nodes and removes what they kept.
            signal = interrupted() => Err(anyhow!("interrupted by {}", signal?)),
        }
    })?;
    let Ended { text, is_good } = ended;
    println!("\n{text}");
    if let Some(file) = &arguments.report {
        std::fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(if is_good { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

/// The report of a run, and its verdict.
struct Ended {
    text: String,
    is_good: bool,
}

async fn run(arguments: &Arguments, config: RunConfig) -> Result<Ended> {
    let say = |line: &str| println!("{line}");
    let mut workloads = Workloads::default();
    let wallet = arguments.wallet.then_some(Example::Wallet);
    workloads.example = wallet.or(arguments.tickets.then_some(Example::Tickets));
    workloads.redis = !arguments.strings_only;
    workloads.pipelines = !arguments.strings_only;
    workloads.indexes = arguments.indexes;
    workloads.transactions = arguments.transactions;
    workloads.statements = arguments.statements;
    if arguments.zones {
        let times = ScaleTimes {
            recovery_max: Duration::from_millis(arguments.recovery_max_ms),
            hold: Duration::from_millis(arguments.hold_ms),
        };
        let ended = run_scale(config, workloads, times, say).await?;
        return Ok(Ended { text: ended.to_string(), is_good: ended.report.findings.is_good() });
    }
    let schedule = if arguments.once { Schedule::EachOnce } else { Schedule::Random };
    let ended = run_drills(config, workloads, schedule, arguments.drills()?, say).await?;
    let text = ended.to_string() + &omissions(arguments.faults()?, &ended);
    Ok(Ended { text, is_good: ended.report.findings.is_good() })
}

/// A line that names the faults that a run did not reach, if there are any.
fn omissions(mut faults: Vec<Fault>, ended: &DrillReport) -> String {
    faults.retain(|fault| ended.report.happened.iter().all(|alone| alone.fault != *fault));
    faults.retain(|fault| {
        ended.pairs.iter().all(|(first, second)| ![first, second].contains(&fault))
    });
    if faults.is_empty() {
        return String::new();
    }
    let names: Vec<_> = faults.iter().map(Fault::to_string).collect();
    let next = ended.report.config.workload.seed.wrapping_add(1);
    format!("\nNot injected in this run: {}. Continue with seed {next}.\n", names.join(", "))
}

/// Becomes the same command in namespaces of its own, where it may mount disks and connect
/// networks. Returns only if that is not possible.
fn enter_namespaces(has_network: bool) -> anyhow::Error {
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(error) => return error.into(),
    };
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--mount", "--fork", "--kill-child"]);
    if has_network {
        command.arg("--net");
    }
    command.arg("--").arg(program).args(std::env::args_os().skip(1)).env(INSIDE, "1");
    anyhow::Error::new(command.exec()).context("cannot run unshare")
}
