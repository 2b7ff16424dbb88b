//! The benchmarks. Any failed call ends them, except while they wait for the nodes or the index.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use breccia::Partition;
use breccia::breccia_client::Client;
use clap::{Parser, Subcommand};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{sleep, timeout};

use crate::service::{Amount, Count, LedgerClient, Move};

/// The first slot of the upper half. With an even number of shards, no shard spans both halves.
const MIDDLE_SLOT: u16 = 8_192;
/// The number of accounts that transfers choose from.
const ACCOUNTS: u64 = 1_000_000;
/// The number of watches that are opened concurrently.
const OPENED_AT_ONCE: u64 = 100;
const ROWS_PER_STREAM: u64 = 10_000;
const STREAMS: usize = 4;
/// The number of callers that write while the index is built.
const WRITERS: usize = 16;
const PATIENCE: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(10);

/// Runs a benchmark against nodes of `ledger serve`.
#[derive(Debug, Parser)]
pub struct Arguments {
    /// Nodes as HOST:PORT, separated by commas
    #[arg(long, required = true, value_delimiter = ',')]
    server: Vec<String>,
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    /// Compare transfers between shards with single-key writes, in alternating rounds
    Transfers {
        #[arg(long, default_value_t = 3)]
        rounds: u32,
        /// How long each kind of call is measured in each round
        #[arg(long, default_value_t = 10.0)]
        seconds: f64,
        /// Number of concurrent callers
        #[arg(long, default_value_t = 256)]
        clients: usize,
    },
    /// Measure how soon a watch receives a write
    Watches {
        /// Number of open watches, each of its own account
        #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
        watches: u64,
        /// Number of writes, which are made one at a time
        #[arg(long, default_value_t = 2_000)]
        writes: u32,
    },
    /// Write the rows for `index` to nodes that have no rows and no index
    Fill {
        #[arg(long, default_value_t = 1_000_000)]
        rows: u64,
    },
    /// Measure the time until the index is readable; start this when the nodes restart with it
    Index {
        #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
        rows: u64,
    },
}

pub async fn run(Arguments { server, benchmark }: Arguments) -> Result<()> {
    let start = Instant::now();
    let ledger = until_ok(async || {
        let ledger = LedgerClient(Client::connect(&server).await?);
        ledger.get(amount(0, 0)).await?;
        Ok(ledger)
    });
    let ledger = ledger.await.context("the nodes do not respond")?;
    match benchmark {
        Benchmark::Transfers { rounds, seconds, clients } => {
            transfers(&ledger, rounds, Duration::try_from_secs_f64(seconds)?, clients).await
        }
        Benchmark::Watches { watches: count, writes } => watches(&ledger, count, writes).await,
        Benchmark::Fill { rows } => fill(&ledger, rows).await,
        Benchmark::Index { rows } => index(&ledger, rows, start).await,
    }
}

async fn transfers(
    ledger: &LedgerClient,
    rounds: u32,
    length: Duration,
    clients: usize,
) -> Result<()> {
    let add = async || {
        ledger.add(amount(rand::random_range(0..ACCOUNTS), 1)).await?;
        Ok(())
    };
    let transfer = async || {
        let is_upper = rand::random();
        let (from, to) = (account_in_half(is_upper)?, account_in_half(!is_upper)?);
        ledger.transfer(Move { from, to, cents: 1 }).await?;
        Ok(())
    };
    println!("{clients} callers, {ACCOUNTS} accounts, {rounds} rounds of {length:?}");
    rate(clients, sleep(length / 10), &transfer).await?;
    let mut ratios = Vec::new();
    for _ in 0..rounds {
        let (writes, ()) = rate(clients, sleep(length), &add).await?;
        let (transfers, ()) = rate(clients, sleep(length), &transfer).await?;
        println!("{writes:.0} single-key writes/s, {transfers:.0} transfers/s");
        ratios.push(transfers / writes);
    }
    let median = quantile(&mut ratios, 0.5);
    println!("transfers between shards have {median:.2} times the throughput of single-key writes");
    Ok(())
}

async fn watches(ledger: &LedgerClient, count: u64, writes: u32) -> Result<()> {
    let mut watches = Vec::new();
    for first in (0..count).step_by(OPENED_AT_ONCE as usize) {
        let open = async |number| {
            let mut watch = ledger.watch(amount(number, 0)).await?;
            watch.try_next().await?.context("a watch has no first state")?;
            anyhow::Ok(watch)
        };
        watches.extend(try_join_all((first..count.min(first + OPENED_AT_ONCE)).map(open)).await?);
    }
    let (mut since_request, mut since_response) = (Vec::new(), Vec::new());
    for _ in 0..writes {
        let number = rand::random_range(0..count);
        let (watch, start) = (&mut watches[number as usize], Instant::now());
        let writing = async { (ledger.add(amount(number, 1)).await, start.elapsed()) };
        let watching = async { (timeout(PATIENCE, watch.try_next()).await, start.elapsed()) };
        let ((written, responded), (watched, seen)) = tokio::join!(writing, watching);
        ensure!(watched?? == Some(written?), "a watch received another state than was written");
        since_request.push(seen.as_secs_f64() * 1e3);
        since_response.push(seen.saturating_sub(responded).as_secs_f64() * 1e3);
        sleep(PAUSE).await;
    }
    for (since, mut millis) in [("was sent", since_request), ("was acknowledged", since_response)] {
        let (p50, p99) = (quantile(&mut millis, 0.5), quantile(&mut millis, 0.99));
        println!(
            "one of {count} watches has a write {p50:.2} ms (p99: {p99:.2} ms) after it {since}"
        );
    }
    Ok(())
}

async fn fill(ledger: &LedgerClient, rows: u64) -> Result<()> {
    let streams = (0..rows).step_by(ROWS_PER_STREAM as usize).map(|first| {
        let numbers = first..rows.min(first + ROWS_PER_STREAM);
        ledger.fill(numbers.map(|number| amount(number, number as i64))).into_future()
    });
    let counts = stream::iter(streams).buffer_unordered(STREAMS);
    let written = counts.try_fold(0, async |sum, count| Ok(sum + count.rows)).await?;
    println!("wrote {written} rows");
    Ok(())
}

async fn index(ledger: &LedgerClient, rows: u64, start: Instant) -> Result<()> {
    let building = async {
        until_ok(async || Ok(ledger.indexed(Count { rows: 1 }).await?)).await?;
        anyhow::Ok(start.elapsed().as_secs_f64())
    };
    let add = async || {
        ledger.add(amount(rand::random_range(0..rows), 1)).await?;
        Ok(())
    };
    let (writes, seconds) = rate(WRITERS, building, &add).await?;
    let seconds = seconds.context("the index was not built")?;
    let entries = ledger.indexed(Count { rows: rows + 1 }).await?.rows;
    ensure!(entries == rows, "the index has {entries} entries for {rows} rows");
    println!(
        "an index of {rows} rows was readable {seconds:.1} s after the restart, under {writes:.0} writes/s"
    );
    Ok(())
}

/// Makes calls from concurrent callers until `until` completes. Returns the calls per second, and
/// the output of `until`.
async fn rate<T>(
    callers: usize,
    until: impl Future<Output = T>,
    call: &impl AsyncFn() -> Result<()>,
) -> Result<(f64, T)> {
    let (start, calls, is_over) = (Instant::now(), Cell::new(0_u64), Cell::new(false));
    let caller = async |_| {
        while !is_over.get() {
            call().await?;
            calls.set(calls.get() + 1);
        }
        anyhow::Ok(())
    };
    let ending = async {
        let output = until.await;
        is_over.set(true);
        anyhow::Ok(output)
    };
    let (_, output) = tokio::try_join!(try_join_all((0..callers).map(caller)), ending)?;
    Ok((calls.get() as f64 / start.elapsed().as_secs_f64(), output))
}

async fn until_ok<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt().await {
            Err(_) if start.elapsed() < PATIENCE => sleep(PAUSE).await,
            ended => return ended,
        }
    }
}

fn amount(number: u64, cents: i64) -> Amount {
    Amount { account: format!("{number:016}"), cents }
}

/// A random account in the upper or the lower half of the slots.
fn account_in_half(is_upper: bool) -> Result<String> {
    loop {
        let Amount { account, .. } = amount(rand::random_range(0..ACCOUNTS), 0);
        let slot = Partition::of::<String>("account", &account)?.slot();
        if (slot.get() >= MIDDLE_SLOT) == is_upper {
            return Ok(account);
        }
    }
}

fn quantile(values: &mut [f64], share: f64) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get((values.len() as f64 * share) as usize).copied().unwrap_or(f64::NAN)
}
