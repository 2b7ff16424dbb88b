//! `breccia-soak`, which finds leaks: resources that keep growing although the data does not.

mod aging;
mod blocks;
mod cluster;
mod commits;
mod family;
mod growth;
mod postgres;
mod queue;
mod redis;
mod session;
mod statements;
mod unique;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use breccia_prove::signals::interrupted;
use clap::{Parser, ValueEnum};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use self::aging::Effort;
use self::cluster::{Cluster, ROWS};
use self::family::Family;
use self::growth::{Allowance, Sample, Trend, correct_late_sizes};
use self::postgres::Postgres;
use self::session::Session;

const SAMPLES_PER_PERIOD: u32 = 60;
/// How many periods a family gets for its resources to level off. Caches and buffers also grow, but
/// only until they are full.
const PERIODS_MAX: u32 = 3;
const PERIOD_MIN: Duration = Duration::from_secs(20);
/// The work of `aging` and `queue`, which would outlast a whole run on an unoptimized build.
const AGING: Effort = if cfg!(debug_assertions) {
    Effort { members: 50_000, measuring: Duration::from_secs(2) }
} else {
    Effort { members: 1_000_000, measuring: Duration::from_secs(10) }
};
/// How late a node may report the size of its request ids. It measures them every second.
const ID_SIZE_LAG: Duration = Duration::from_secs(2);
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the rows of expired hash fields may remain after the load.
const SWEPT_WITHIN: Duration = Duration::from_secs(60);
const SWEEP_POLL_PAUSE: Duration = Duration::from_secs(2);

/// Runs one family of requests after another on three nodes, with a data set of constant size.
///
/// Exits with 1, and names the family, if memory, file descriptors, threads, disk use or processor
/// time per request keep growing, or if a Redis collection or an indexed queue slows down with use.
/// Exits with 2 if a request fails.
#[derive(Debug, Parser)]
#[command(name = "breccia-soak")]
struct Arguments {
    /// Path of the `ledger` program. Without `services` and `watches`, any breccia binary will do
    #[arg(long)]
    binary: PathBuf,
    /// Total duration in seconds. A family whose resources grow runs up to three times as long
    #[arg(long, default_value_t = 1800)]
    seconds: u64,
    /// The families to run, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_name = "FAMILY")]
    only: Vec<Family>,
    /// Chooses the families if the time is too short for all. Consecutive seeds take them in turn
    /// [default: random]
    #[arg(long, default_value_t = rand::random::<u32>().into(), hide_default_value = true)]
    seed: u64,
    /// Only check that the requests of each family succeed
    #[arg(long)]
    smoke: bool,
}

impl Arguments {
    fn includes(&self, family: Family) -> bool {
        if self.only.is_empty() {
            self.smoke || family.has_turn(self.seed, self.seconds / PERIOD_MIN.as_secs())
        } else {
            self.only.contains(&family)
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = tokio::select! {
        result = soak(&arguments) => result,
        // Dropping the run kills its nodes and removes their data.
        signal = interrupted() => signal.and_then(|name| Err(anyhow!("interrupted by {name}"))),
    };
    result.unwrap_or_else(|error| {
        eprintln!("breccia-soak: {error:#}");
        ExitCode::from(2)
    })
}

async fn soak(arguments: &Arguments) -> Result<ExitCode> {
    let (families, omitted): (Vec<Family>, Vec<Family>) =
        Family::value_variants().iter().partition(|family| arguments.includes(**family));
    let period = Duration::from_secs(arguments.seconds) / u32::try_from(families.len())?;
    ensure!(period >= PERIOD_MIN, "--seconds must allow at least {PERIOD_MIN:?} for each family");
    let mut cluster = Cluster::start(&arguments.binary)?;
    if arguments.smoke {
        return smoke_test(&arguments.binary, &cluster, &families)
            .await
            .map(|()| ExitCode::SUCCESS);
    }
    println!("seed {}", arguments.seed);
    println!("Each family runs for {} s. {}", period.as_secs(), Trend::LEGEND);
    let (mut problems, mut history) = (Vec::new(), Vec::new());
    for family in families {
        let found = if family == Family::Aging {
            // Its streams and bitmaps would count as growth in the other families.
            drop(cluster);
            cluster = Cluster::start(&arguments.binary)?;
            aging::check(&cluster, AGING).await
        } else if family == Family::Queue {
            queue::check(&cluster, AGING).await
        } else if family == Family::Unique {
            // Rows of other families that expire meanwhile would hide leaked entries.
            drop(cluster);
            cluster = Cluster::start(&arguments.binary)?;
            soak_unique(&cluster, period).await
        } else if family == Family::SingleNode {
            // A single node gives Redis commands no request ids, so its disk space must not grow.
            drop(cluster);
            cluster = Cluster::start_nodes(&arguments.binary, 1)?;
            soak_family(&cluster, family, period, &mut Vec::new()).await
        } else if matches!(family, Family::Backups | Family::Splits) {
            // The request ids of earlier families would change the amount of data. Both children
            // of a split keep all of them. Once they expire, their deletion rewrites a shard's
            // files at every flush, so each retained backup would have its own copy of the shard.
            drop(cluster);
            cluster = Cluster::start(&arguments.binary)?;
            cluster.import_pages()?;
            soak_family(&cluster, family, period, &mut Vec::new()).await
        } else if family.has_redis_request_ids() {
            soak_redis(&cluster, family, period, &mut history).await
        } else {
            soak_family(&cluster, family, period, &mut history).await
        };
        let found = found.with_context(|| format!("the family `{family}` failed"))?;
        problems.extend(found.iter().map(|problem| format!("{family}: {problem}")));
    }
    // A leak that depends on time rather than on requests may be too slow to show in one period.
    let overall = Trend::of(&history).problems(Allowance::WholeRun);
    problems.extend(overall.iter().map(|problem| format!("the whole run: {problem}")));
    if arguments.only.is_empty() && !omitted.is_empty() {
        let names: Vec<_> = omitted.iter().map(Family::to_string).collect();
        let next = arguments.seed.wrapping_add(1);
        println!("\nNot in this run: {}. Continue with seed {next}.", names.join(", "));
    }
    if problems.is_empty() {
        println!("\nPASSED: no resource kept growing");
        return Ok(ExitCode::SUCCESS);
    }
    println!("\nFAILED:\n{}", problems.join("\n"));
    Ok(ExitCode::FAILURE)
}

async fn smoke_test(binary: &Path, cluster: &Cluster, families: &[Family]) -> Result<()> {
    for &family in families {
        if family == Family::Aging {
            aging::check(cluster, Effort { members: 2_000, measuring: Duration::ZERO }).await?;
            continue;
        }
        if family == Family::Queue {
            queue::check(cluster, Effort { members: 0, measuring: Duration::ZERO }).await?;
            continue;
        }
        let is_alone = family == Family::SingleNode;
        let alone = is_alone.then(|| Cluster::start_nodes(binary, 1)).transpose()?;
        let cluster = alone.as_ref().unwrap_or(cluster);
        create_tables(cluster, family).await?;
        let mut session = Session::open(cluster, 0).await?;
        let requests = session.step(family, 0).await.context(family)?;
        let problems = cluster.sample(requests)?.exceeded_bounds();
        ensure!(problems.is_empty(), "{family}: {problems:?}");
        if family == Family::Strings {
            ensure!(cluster.stored_rows().await? > ROWS, "{family} has added no rows");
        }
        if family == Family::Commits {
            commits::check_released(cluster).await?;
        }
        if family == Family::Statements {
            statements::check_ended(cluster).await?;
        }
        drop(session);
        if family == Family::Blocks {
            blocks::check_released(cluster).await?;
        }
        println!("{family}: {requests} requests succeeded");
    }
    Ok(())
}

async fn create_tables(cluster: &Cluster, family: Family) -> Result<()> {
    let script = match family {
        Family::Blocks => blocks::SETUP,
        Family::Unique => unique::SETUP,
        _ => return Ok(()),
    };
    let mut postgres = Postgres::open_node(cluster, 0).await?;
    statements::run_script(&mut postgres, script, "").await.map(drop)
}

/// Runs a family of Redis commands, and counts the rows that it has added. Small leaked rows would
/// not show in its disk space.
async fn soak_redis(
    cluster: &Cluster,
    family: Family,
    period: Duration,
    history: &mut Vec<Sample>,
) -> Result<Vec<String>> {
    let before = cluster.stored_rows().await?;
    let mut problems = soak_family(cluster, family, period, history).await?;
    let deadline = Instant::now() + SWEPT_WITHIN;
    let mut added = cluster.stored_rows().await?.saturating_sub(before);
    while added > redis::ADDED_ROWS_MAX && Instant::now() < deadline {
        sleep(SWEEP_POLL_PAUSE).await;
        added = cluster.stored_rows().await?.saturating_sub(before);
    }
    println!("{family}: {added} rows were added");
    if added > redis::ADDED_ROWS_MAX {
        problems.push(format!("{added} rows were added, above {}", redis::ADDED_ROWS_MAX));
    }
    Ok(problems)
}

async fn soak_unique(cluster: &Cluster, period: Duration) -> Result<Vec<String>> {
    let before = cluster.stored_rows().await?;
    let mut problems = soak_family(cluster, Family::Unique, period, &mut Vec::new()).await?;
    if let Err(error) = unique::check_swept(cluster, before).await {
        problems.push(format!("{error:#}"));
    }
    Ok(problems)
}

/// Runs a family until its resources level off, and otherwise returns the problems. Appends the
/// samples to `history`.
async fn soak_family(
    cluster: &Cluster,
    family: Family,
    period: Duration,
    history: &mut Vec<Sample>,
) -> Result<Vec<String>> {
    create_tables(cluster, family).await?;
    let (load, mut clients) = (Arc::new(Load::default()), JoinSet::new());
    for client in 0..family.clients() {
        let session = Session::open(cluster, client).await?;
        clients.spawn(Arc::clone(&load).run(session, family, family.pause(period)));
    }
    let (mut samples, mut problems) = (Vec::new(), Vec::new());
    let tick = period / SAMPLES_PER_PERIOD;
    // The last samples are not judged yet. They only correct the ones before them.
    let lag = usize::try_from(ID_SIZE_LAG.as_millis().div_ceil(tick.as_millis()))?;
    for periods in 1..=PERIODS_MAX {
        let judged = usize::try_from(periods * SAMPLES_PER_PERIOD)?;
        let mut ticks = interval(tick);
        while samples.len() < judged + lag {
            ticks.tick().await;
            clients.try_join_next().transpose()?.transpose()?;
            samples.push(cluster.sample(load.requests.load(Ordering::Relaxed))?);
            correct_late_sizes(&mut samples, lag);
        }
        let trend = Trend::of(samples.get(..judged).context("a sample is missing")?);
        println!("{family:<12} {trend}");
        problems = trend.problems(family.allowance(period * periods));
        if problems.is_empty() {
            break;
        }
    }
    load.is_stopping.store(true, Ordering::Relaxed);
    clients.join_all().await.into_iter().collect::<Result<()>>()?;
    let exceeded = samples.iter().map(Sample::exceeded_bounds).rfind(|found| !found.is_empty());
    problems.extend(exceeded.unwrap_or_default());
    if family == Family::Commits
        && let Err(error) = commits::check_forgotten(cluster).await
    {
        problems.push(format!("{error:#}"));
    }
    if family == Family::Statements
        && let Err(error) = statements::check_ended(cluster).await
    {
        problems.push(format!("{error:#}"));
    }
    if family == Family::Blocks
        && let Err(error) = blocks::check_released(cluster).await
    {
        problems.push(format!("{error:#}"));
    }
    history.append(&mut samples);
    Ok(problems)
}

/// The state that the clients of one family share.
#[derive(Default)]
struct Load {
    steps: AtomicU64,
    requests: AtomicU64,
    is_stopping: AtomicBool,
}

impl Load {
    async fn run(
        self: Arc<Self>,
        mut session: Session,
        family: Family,
        pause: Duration,
    ) -> Result<()> {
        while !self.is_stopping.load(Ordering::Relaxed) {
            let step = session.step(family, self.steps.fetch_add(1, Ordering::Relaxed));
            let requests = timeout(STEP_TIMEOUT, step).await.context("a request timed out")??;
            self.requests.fetch_add(requests, Ordering::Relaxed);
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
        Ok(())
    }
}
