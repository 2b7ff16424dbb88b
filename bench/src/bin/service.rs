//! `cargo run --release --bin service -- --server http://127.0.0.1:7400,...` compares the speed of
//! an application-defined service with the key-value service, on nodes that run `examples/stock`.
//!
//! Each round runs every kind of call for the same time, with the same callers. Each caller has its
//! own connection for unary calls, or shares one generated client with the others, and sends its
//! next call when the previous one completes. Prints the medians over all rounds of calls per
//! second, latencies and ratios.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use breccia_api::v1::key_value_client::KeyValueClient;
use breccia_api::v1::tables_client::TablesClient;
use breccia_api::v1::{CreateTableRequest, GetRequest, PutRequest, TableOptions, put_request};
use breccia_client::Client;
use clap::Parser;
use hdrhistogram::Histogram;
use prost::Message;
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use shop::{Article, Delivery, Level, StockClient};

/// The table that the key-value service writes and reads.
const TABLE: &str = "service-bench";
/// How long calls are made before any is recorded.
const WARMUP: Duration = Duration::from_secs(1);
/// The longest round.
const SECONDS_MAX: u64 = 3_600;
/// How long connecting may take.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// How often a silent connection is probed, and how long the answer may take: a call has no other
/// deadline than that of the node.
const PROBE_EVERY: Duration = Duration::from_secs(10);
const PROBE_DEADLINE: Duration = Duration::from_secs(20);
/// Significant decimal digits of recorded latencies.
const LATENCY_DIGITS: u8 = 3;
/// What is compared, each with what it stands beside.
const RATIOS: [(Load, Load); 5] = [
    (Load::StockReceive, Load::KeyValuePut),
    (Load::StockGet, Load::KeyValueGet),
    (Load::StockReceiveOne, Load::StockReceive),
    (Load::ClientReceive, Load::StockReceive),
    (Load::ClientGet, Load::StockGet),
];

/// Compares an application-defined service with the key-value service, on running nodes of
/// `examples/stock`.
#[derive(Debug, Parser)]
#[command(name = "service")]
struct Arguments {
    /// Nodes as http://HOST:PORT, separated by commas; the callers are spread over them
    #[arg(
        long,
        value_name = "URL",
        value_delimiter = ',',
        default_value = "http://127.0.0.1:7400"
    )]
    server: Vec<Endpoint>,
    /// How long each kind of call is measured in each round
    #[arg(
        long, default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX)
    )]
    seconds: u64,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    rounds: u64,
    /// Number of concurrent callers
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..))]
    clients: u64,
    /// Number of keys that writes choose from
    #[arg(long, default_value = "1000000")]
    keys: NonZeroU64,
}

/// What callers do, in the order of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Load {
    /// Writes rows by the key-value service.
    KeyValuePut,
    /// Writes rows by the stock's service.
    StockReceive,
    /// Reads rows by the key-value service.
    KeyValueGet,
    /// Reads rows by the stock's service.
    StockGet,
    /// All write the same row, by the stock's service.
    StockReceiveOne,
    /// Writes rows through the generated client.
    ClientReceive,
    /// Reads rows through the generated client.
    ClientGet,
}

impl Load {
    /// All of them.
    const ALL: [Self; 7] = [
        Self::KeyValuePut,
        Self::StockReceive,
        Self::KeyValueGet,
        Self::StockGet,
        Self::StockReceiveOne,
        Self::ClientReceive,
        Self::ClientGet,
    ];

    /// Its name.
    const fn name(self) -> &'static str {
        match self {
            Self::KeyValuePut => "KeyValue/Put",
            Self::StockReceive => "Stock/Receive",
            Self::KeyValueGet => "KeyValue/Get",
            Self::StockGet => "Stock/Get",
            Self::StockReceiveOne => "Stock/Receive of one key",
            Self::ClientReceive => "StockClient::receive",
            Self::ClientGet => "StockClient::get",
        }
    }
}

/// The messages and the client of `examples/stock`.
mod shop {
    breccia_client::include_proto!("shop.v1");
}

/// What was measured of each load, round by round.
type Rounds = BTreeMap<Load, Vec<Measured>>;

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    // One thread, as `breccia bench` has: the nodes need the other cores.
    Builder::new_current_thread().enable_all().build()?.block_on(measure(&arguments))
}

/// Runs all rounds, and prints what came of them.
///
/// # Errors
/// If a node does not answer at the start.
async fn measure(arguments: &Arguments) -> Result<()> {
    let addresses = arguments.server.iter().map(|endpoint| endpoint.uri().to_string());
    let shared = Client::builder().tries_max(1).connect(addresses).await?;
    let mut callers = Vec::new();
    for (number, endpoint) in (0..arguments.clients).zip(arguments.server.iter().cycle()) {
        let keys = Keys::new(number, arguments.keys);
        callers.push(Caller::connect(endpoint, StockClient(shared.clone()), keys).await?);
    }
    let length = Duration::from_secs(arguments.seconds);
    let mut rounds = Rounds::new();
    for _ in 0..arguments.rounds {
        for load in Load::ALL {
            let (measured, back) = run(load, callers, length).await?;
            callers = back;
            rounds.entry(load).or_default().push(measured);
        }
    }
    println!(
        "{} callers, {} nodes, {} keys, {} rounds of {} s\n",
        arguments.clients,
        arguments.server.len(),
        arguments.keys,
        arguments.rounds,
        arguments.seconds
    );
    show(&rounds);
    Ok(())
}

/// Has all callers do the same at the same time, and gives them back.
///
/// # Errors
/// If a latency cannot be recorded.
async fn run(
    load: Load,
    callers: Vec<Caller>,
    length: Duration,
) -> Result<(Measured, Vec<Caller>)> {
    let from = Instant::now() + WARMUP;
    let end = from + length;
    let mut tasks = JoinSet::new();
    for caller in callers {
        tasks.spawn(caller.drive(load, from, end));
    }
    let mut total = Measured::new()?;
    let mut back = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        let (measured, caller) = ended.context("a caller's task failed")??;
        total.add(measured)?;
        back.push(caller);
    }
    Ok((total, back))
}

/// One caller, with a connection of its own.
struct Caller {
    /// The built-in service.
    key_value: KeyValueClient<Channel>,
    /// The program's own.
    stock: Grpc<Channel>,
    /// The generated client that all callers share.
    client: StockClient,
    /// What it asks for.
    keys: Keys,
}

impl Caller {
    /// Connects to a node, makes the table if it is absent, and makes each call once: the first
    /// ones of a service wait until it is open.
    ///
    /// # Errors
    /// If no node answers there, or it refuses a call.
    async fn connect(endpoint: &Endpoint, client: StockClient, keys: Keys) -> Result<Self> {
        let endpoint = endpoint
            .clone()
            .connect_timeout(CONNECT_DEADLINE)
            .http2_keep_alive_interval(PROBE_EVERY)
            .keep_alive_timeout(PROBE_DEADLINE);
        let connected = endpoint.connect().await;
        let channel = connected.with_context(|| format!("cannot connect to {}", endpoint.uri()))?;
        let options = Some(TableOptions::default());
        let request = CreateTableRequest { name: TABLE.to_owned(), options };
        match TablesClient::new(channel.clone()).create(request).await {
            Ok(_) => {}
            Err(status) if status.code() == Code::AlreadyExists => {}
            Err(status) => return Err(status).context("cannot create the table"),
        }
        let key_value = KeyValueClient::new(channel.clone());
        let mut caller = Self { key_value, stock: Grpc::new(channel), client, keys };
        for load in Load::ALL {
            let called = caller.call(load).await;
            called.with_context(|| {
                format!(
                    "{} failed at {}; check that the node runs `stock`",
                    load.name(),
                    endpoint.uri()
                )
            })?;
        }
        Ok(caller)
    }

    /// Makes one call after the other until `end`, and records those that are answered after
    /// `from`. Those that fail all count.
    ///
    /// # Errors
    /// If a latency cannot be recorded.
    async fn drive(mut self, load: Load, from: Instant, end: Instant) -> Result<(Measured, Self)> {
        let mut measured = Measured::new()?;
        loop {
            let started = Instant::now();
            if started >= end {
                break;
            }
            let called = self.call(load).await;
            let answered = Instant::now();
            match called {
                Err(status) => measured.fail(&status),
                Ok(()) if answered >= from => measured.record(answered.duration_since(started))?,
                Ok(()) => {}
            }
        }
        measured.elapsed = from.elapsed();
        Ok((measured, self))
    }

    /// Makes one call. A row that is not there is an error by both services.
    async fn call(&mut self, load: Load) -> Result<(), Status> {
        let key = self.keys.next(load);
        match load {
            Load::KeyValuePut => {
                // What the stock's service keeps of a delivery.
                let value = Level { free: 1 }.encode_to_vec();
                let request = PutRequest {
                    table: TABLE.to_owned(),
                    key: key.into(),
                    content: Some(put_request::Content::Value(value.into())),
                    ..PutRequest::default()
                };
                self.key_value.put(request).await?;
            }
            Load::KeyValueGet => {
                let request =
                    GetRequest { table: TABLE.to_owned(), key: key.into(), as_of_micros: None };
                let row = self.key_value.get(request).await?.into_inner().row;
                row.ok_or_else(|| Status::not_found("there is no such row"))?;
            }
            Load::StockReceive | Load::StockReceiveOne => {
                let delivery = Delivery { article: key, pieces: 1 };
                self.ask_stock("/shop.v1.Stock/Receive", delivery).await?;
            }
            Load::StockGet => {
                self.ask_stock("/shop.v1.Stock/Get", Article { article: key }).await?;
            }
            Load::ClientReceive => {
                let called = self.client.receive(Delivery { article: key, pieces: 1 }).await;
                called.map_err(|error| Status::unknown(error.to_string()))?;
            }
            Load::ClientGet => {
                let called = self.client.get(Article { article: key }).await;
                called.map_err(|error| Status::unknown(error.to_string()))?;
            }
        }
        Ok(())
    }

    /// Calls a method of the stock's service, as a client made from its `.proto` file does.
    async fn ask_stock<M: Message + 'static>(
        &mut self,
        path: &'static str,
        message: M,
    ) -> Result<Level, Status> {
        let ready = self.stock.ready().await;
        ready.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec = ProstCodec::<M, Level>::default();
        let path = PathAndQuery::from_static(path);
        let reply = self.stock.unary(Request::new(message), path, codec).await?;
        Ok(reply.into_inner())
    }
}

/// Chooses the keys of one caller: random ones, and the same in each run. Both services write the
/// same keys in the same order, and reads choose among those that both have written.
struct Keys {
    /// Tells callers apart.
    seed: u64,
    /// Keys are below this; the one that all callers share is this.
    end: NonZeroU64,
    /// How many the key-value service was asked to write.
    puts: u64,
    /// How many the stock's service was asked to write.
    receives: u64,
    /// How many either was asked to read.
    gets: u64,
}

impl Keys {
    /// Those of the caller of this number.
    const fn new(caller: u64, end: NonZeroU64) -> Self {
        Self { seed: scatter(caller), end, puts: 0, receives: 0, gets: 0 }
    }

    /// The key of the next call, 16 digits.
    fn next(&mut self, load: Load) -> String {
        let written = match load {
            Load::KeyValuePut => take(&mut self.puts),
            Load::StockReceive | Load::ClientReceive => take(&mut self.receives),
            Load::KeyValueGet | Load::StockGet | Load::ClientGet => {
                scatter(take(&mut self.gets)) % self.puts.min(self.receives).max(1)
            }
            Load::StockReceiveOne => return format!("{:016}", self.end),
        };
        let key = scatter(self.seed.wrapping_add(written)) % self.end;
        format!("{key:016}")
    }
}

/// The count so far, which is one more from then on.
const fn take(count: &mut u64) -> u64 {
    let taken = *count;
    *count += 1;
    taken
}

/// A number that looks random, another one for each: the last step of `SplitMix64`.
const fn scatter(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// What came of the calls of a caller, or of all callers.
struct Measured {
    /// Of the calls that succeeded, in microseconds.
    latencies: Histogram<u64>,
    /// How long calls were recorded.
    elapsed: Duration,
    /// Calls that failed.
    failed: u64,
    /// Why the first one did.
    first_failure: Option<String>,
}

impl Measured {
    /// Nothing yet.
    fn new() -> Result<Self> {
        let latencies = Histogram::new(LATENCY_DIGITS)?;
        Ok(Self { latencies, elapsed: Duration::ZERO, failed: 0, first_failure: None })
    }

    /// Records a call that succeeded.
    fn record(&mut self, latency: Duration) -> Result<()> {
        let micros = u64::try_from(latency.as_micros())?;
        Ok(self.latencies.record(micros)?)
    }

    /// Counts a call that failed.
    fn fail(&mut self, status: &Status) {
        self.failed += 1;
        self.first_failure.get_or_insert_with(|| status.to_string());
    }

    /// Adds what another caller measured at the same time.
    fn add(&mut self, other: Self) -> Result<()> {
        self.latencies.add(&other.latencies)?;
        self.elapsed = self.elapsed.max(other.elapsed);
        self.failed += other.failed;
        self.first_failure = self.first_failure.take().or(other.first_failure);
        Ok(())
    }

    /// Calls that succeeded in a second.
    fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// The latency that this share of the calls did not exceed, in milliseconds.
    fn millis_at(&self, quantile: f64) -> f64 {
        self.latencies.value_at_quantile(quantile) as f64 / 1_000.0
    }
}

/// Prints the medians of the rounds, the ratios, and what failed.
fn show(rounds: &Rounds) {
    println!("call                           calls/s    p50 ms    p99 ms    failed");
    for (load, rounds) in rounds {
        let rate = median(rounds.iter().map(Measured::rate));
        let p50 = median(rounds.iter().map(|round| round.millis_at(0.5)));
        let p99 = median(rounds.iter().map(|round| round.millis_at(0.99)));
        let failed: u64 = rounds.iter().map(|round| round.failed).sum();
        println!("{:<28}{rate:>10.0}{p50:>10.2}{p99:>10.2}{failed:>10}", load.name());
    }
    println!();
    for (load, beside) in RATIOS {
        let pairs = rates(rounds, load).into_iter().zip(rates(rounds, beside));
        let ratios: Vec<f64> =
            pairs.map(|(rate, beside)| rate / beside.max(f64::MIN_POSITIVE)).collect();
        let each: Vec<String> = ratios.iter().map(|ratio| format!("{ratio:.2}")).collect();
        println!(
            "{} has {:.2} times the throughput of {} (each round: {})",
            load.name(),
            median(ratios.iter().copied()),
            beside.name(),
            each.join(", ")
        );
    }
    for (load, rounds) in rounds {
        if let Some(failure) = rounds.iter().find_map(|round| round.first_failure.as_ref()) {
            println!("{} failed; the first error was: {failure}", load.name());
        }
    }
}

/// Calls per second of each round.
fn rates(rounds: &Rounds, load: Load) -> Vec<f64> {
    rounds.get(&load).map(|rounds| rounds.iter().map(Measured::rate).collect()).unwrap_or_default()
}

/// The middle value, or the mean of the two that are in the middle; 0 of none.
fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    let at = |index: usize| sorted.get(index).copied().unwrap_or(0.0);
    f64::midpoint(at(sorted.len().saturating_sub(1) / 2), at(sorted.len() / 2))
}
