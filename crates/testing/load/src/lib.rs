//! The program that `breccia bench` starts. It runs the YCSB core workloads over the Redis
//! protocol, over gRPC or in process.
//!
//! The same tool can drive a real Redis, so both are measured in the same way. With two targets,
//! their rounds alternate on the same machine.
//!
//! This crate is only for the development of Breccia. See "API stability" in `docs/rust.md`.

mod accounts;
mod client;
mod driver;
mod etcd;
mod grpc;
mod in_process;
mod keys;
mod mongodb;
mod report;
mod resp;
mod resp_cluster;
mod target;
mod workload;

use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use breccia_command::bench::{BenchArgs, Target, Workload};
use breccia_command::exit::{Exit, Failure, exit_of};
use breccia_command::progress;
use breccia_node::FsyncPolicy;
use clap::{Parser, ValueEnum};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

use self::accounts::Accounts;
use self::driver::{Pace, load_records, run as run_workload};
use self::in_process::InProcess;
use self::keys::Chooser;
use self::report::{Report, TargetReport};
use self::target::Connection;
use self::workload::{Generator, Records, Values};

/// As a node has it, for the one in this process.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// And with its settings.
#[cfg(target_os = "linux")]
#[used]
#[unsafe(export_name = "malloc_conf")]
static MALLOC_CONF: &[u8; 53] = b"thp:never,dirty_decay_ms:1000,background_thread:true\0";

/// The table that gRPC and in-process targets read and write. Redis targets have no tables.
const BENCH_TABLE: &str = "bench";

fn runtime(args: &BenchArgs) -> io::Result<Runtime> {
    let mut runtime = match args.threads() {
        Some(1) => Builder::new_current_thread(),
        _ => Builder::new_multi_thread(),
    };
    if let Some(threads) = args.threads() {
        runtime.worker_threads(threads);
    }
    runtime.enable_all().build()
}

fn pace(args: &BenchArgs) -> Pace {
    let connections = args.connections as f64;
    Pace {
        warmup: Duration::from_secs(args.warmup),
        measured: Duration::from_secs(args.seconds),
        pipeline: args.pipeline,
        interval: args.rate.map(|rate| Duration::from_secs_f64(connections / rate)),
    }
}

fn parameters(args: &BenchArgs) -> Vec<(&'static str, Value)> {
    let rate = args.rate.map_or(Value::from("unlimited (closed loop)"), Value::from);
    vec![
        ("workload", name(&args.workload).into()),
        ("distribution", name(&args.distribution()).into()),
        ("records", args.records.into()),
        ("value_bytes", args.value_bytes.into()),
        ("connections", args.connections.into()),
        ("pipeline", args.pipeline.into()),
        ("threads", args.threads().map_or(Value::from("one per core"), Value::from)),
        ("rate", rate),
        ("seconds", args.seconds.into()),
        ("rounds", args.rounds.into()),
    ]
}

/// What the command line calls a value.
fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}

/// A target while it is measured.
struct Bench {
    connections: Vec<Connection>,
    records: Records,
    report: TargetReport,
}

/// Breccia's load generator, which `breccia bench` starts
#[derive(Debug, Parser)]
#[command(version)]
struct Program {
    #[command(flatten)]
    args: BenchArgs,
}

/// Runs `breccia-load` with the arguments of this process, and returns its exit code.
pub fn main() -> ExitCode {
    let Program { args } = Program::parse();
    let exit = run(args).unwrap_or_else(|error| {
        let exit = exit_of(&error);
        if exit != Exit::Done {
            eprintln!("error: {error:#}");
        }
        exit
    });
    exit.into()
}

fn run(args: BenchArgs) -> Result<Exit> {
    args.check()?;
    runtime(&args)?.block_on(measure(args))
}

async fn measure(args: BenchArgs) -> Result<Exit> {
    let fsync = args.fsync.parse::<FsyncPolicy>();
    let fsync = fsync.map_err(|error| Failure::usage(format!("--fsync: {error}")))?;
    let inproc = args.target.contains(&Target::InProcess);
    let node = match inproc {
        true => Some(InProcess::open(args.data.clone(), fsync).await?),
        false => None,
    };
    let values = Values::new(args.value_bytes);
    let mut benches = Vec::new();
    for target in &args.target {
        benches.push(prepare(&args, target, node.as_ref(), &values).await?);
    }
    if !args.load_only {
        let chooser = Chooser::new(args.distribution(), args.records);
        for round in 0..args.rounds {
            for bench in &mut benches {
                one_round(&args, bench, round, &chooser, &values).await?;
            }
        }
    }
    for bench in &benches {
        if let Some(Connection::Accounts(accounts)) = bench.connections.first()
            && !args.no_verify
        {
            accounts.verify(args.records).await?;
        }
    }
    let targets = benches.into_iter().map(|bench| bench.report).collect();
    let mut parameters = parameters(&args);
    if inproc {
        parameters.push(("fsync", fsync.to_string().into()));
    }
    let report = Report { parameters, records: args.records, targets };
    let mut out = std::io::stdout().lock();
    if args.json {
        serde_json::to_writer_pretty(&mut out, &report.to_json()?)?;
        std::io::Write::write_all(&mut out, b"\n")?;
    } else {
        report.write_text(&mut out)?;
    }
    drop(out);
    if let Some(node) = node {
        node.close().await;
    }
    Ok(Exit::Done)
}

/// Connects to a target and loads its records.
async fn prepare(
    args: &BenchArgs,
    target: &Target,
    node: Option<&InProcess>,
    values: &Values,
) -> Result<Bench> {
    let mut connections = connect(args, target, node).await?;
    let mut server = String::new();
    if let Some(first) = connections.first_mut() {
        server = first.describe().await;
    }
    let mut load_seconds = 0.0;
    if !args.no_load {
        let bar = progress::count(args.records, &format!("loading {target}"));
        let started = Instant::now();
        let shown = bar.clone();
        let progress = move |count| shown.inc(count);
        connections = load_records(connections, args.records, values, progress).await?;
        load_seconds = started.elapsed().as_secs_f64();
        bar.finish_and_clear();
    }
    let report =
        TargetReport { target: target.to_string(), server, load_seconds, rounds: Vec::new() };
    Ok(Bench { connections, records: Records::new(args.records, args.connections), report })
}

async fn connect(
    args: &BenchArgs,
    target: &Target,
    node: Option<&InProcess>,
) -> Result<Vec<Connection>> {
    if let Target::GrpcCluster(addresses) = target
        && matches!(args.workload, Workload::Transfer | Workload::MergeTransfer)
    {
        // The client finds the other nodes by itself.
        let accounts = Accounts::open(addresses.of(0), args.workload).await?;
        return Ok((0..args.connections)
            .map(|_| Connection::Accounts(Arc::clone(&accounts)))
            .collect());
    }
    let mut connections = Vec::with_capacity(args.connections);
    let mut clients = client::Clients::default();
    for number in 0..args.connections {
        connections.push(Connection::open(target, number, node, &mut clients).await?);
    }
    Ok(connections)
}

async fn one_round(
    args: &BenchArgs,
    bench: &mut Bench,
    round: usize,
    chooser: &Chooser,
    values: &Values,
) -> Result<()> {
    let target = &bench.report.target;
    let label = format!("{target} round {} of {}", round + 1, args.rounds);
    let bar = progress::spinner(&label);
    let round = u64::try_from(round).unwrap_or(0);
    // A later run must not repeat the writes of this one: MongoDB skips those that change nothing.
    let process = u64::from(std::process::id()) << 42;
    let driven = std::mem::take(&mut bench.connections).into_iter().zip(0_u32..).enumerate();
    let driven = driven.map(|(position, (connection, seed))| {
        let generator = Generator {
            workload: args.workload,
            chooser: chooser.clone(),
            records: bench.records.clone(),
            values: values.clone(),
            random: SmallRng::seed_from_u64(process ^ (round << 32) ^ u64::from(seed)),
            connection: position,
        };
        (connection, generator)
    });
    let (measured, connections) = run_workload(driven.collect(), pace(args)).await?;
    bar.finish_and_clear();
    bench.connections = connections;
    bench.report.rounds.push(measured);
    Ok(())
}
