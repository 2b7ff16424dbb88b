//! Workloads that test Redis collections, transactions, blocking pops and scripts.
//!
//! Each [`Scenario`] has its own database, and checks invariants rather than linearizability.

mod client;
mod counters;
mod queues;
mod transfers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use breccia_testkit::redis::Reply;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::client::{Client, Command, Failure};
use self::counters::Counters;
use self::queues::Queues;
use self::transfers::Transfers;
use crate::clients::Targets;
use crate::workload::WorkloadConfig;

/// A collection with this many members is stored as one row per member.
const LARGE_MEMBERS: usize = 200;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The rounds that a client completes even in a short run, so that it sends every kind of request.
const ROUNDS_MIN: u64 = 12;
/// The percentage of rounds after which a client moves to a random node.
const MOVES_PERCENT: u32 = 5;
/// The most unexpected responses that are kept until they are reported.
const UNEXPECTED_MAX: usize = 5;

/// One workload: its requests, its record of their outcomes, and its final check.
#[async_trait]
trait Scenario: Send + Sync {
    fn name(&self) -> &'static str;

    /// The argument of `SELECT`. The databases are far apart, so that they lie in different shards.
    fn database(&self) -> u8;

    fn clients(&self) -> u64;

    /// The transaction that creates the initial state. An attempt with an unknown outcome can take
    /// effect at any later time, which must not break an invariant.
    fn setup(&self) -> Vec<Command>;

    /// Runs one round of a client, and records its outcome.
    async fn round(&self, client: &mut Client, round: u64) -> Result<(), Failure>;

    /// The commands that read the final state. They run as one transaction, because a write with an
    /// unknown outcome can still take effect between two reads.
    fn final_reads(&self) -> Vec<Command>;

    /// Checks the responses to the final reads, and returns a summary of the work that was done.
    fn check(&self, responses: &[Vec<Reply>]) -> Result<String>;
}

/// The running clients of all scenarios.
pub(crate) struct RedisWorkloads {
    targets: Targets,
    scenarios: [Arc<dyn Scenario>; 3],
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

/// The state that all clients share.
struct Shared {
    pause_mean: Duration,
    unexpected: Mutex<Vec<String>>,
    is_stopping: AtomicBool,
}

impl RedisWorkloads {
    /// Creates the initial state of each scenario, and starts the clients.
    pub(crate) async fn start(
        targets: Targets,
        config: &WorkloadConfig,
        within: Duration,
    ) -> Result<Self> {
        let scenarios: [Arc<dyn Scenario>; 3] =
            [Arc::<Queues>::default(), Arc::<Transfers>::default(), Arc::<Counters>::default()];
        let shared = Arc::new(Shared {
            pause_mean: config.pause(),
            unexpected: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        });
        let mut clients = JoinSet::new();
        for scenario in &scenarios {
            let client = |number| Client::new(&targets, scenario.database(), number, config.seed);
            // A new cluster can reject the commands until it has raised its feature level.
            let is_retried = |_: &Failure| true;
            let created = retry(client(0), &scenario.setup(), within, is_retried).await;
            created.with_context(|| format!("cannot set up the {}", scenario.name()))?;
            for number in 0..scenario.clients() {
                clients.spawn(work(Arc::clone(scenario), client(number), Arc::clone(&shared)));
            }
        }
        Ok(Self { targets, scenarios, shared, clients })
    }

    /// Returns the wrong responses that were received since the last call.
    pub(crate) fn take_unexpected(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.unexpected.lock())
    }

    /// Stops the clients, and returns a summary or an error for each scenario and failed client.
    pub(crate) async fn finish(&mut self, within: Duration) -> Vec<Result<String>> {
        self.shared.is_stopping.store(true, Ordering::SeqCst);
        let mut results = Vec::new();
        while let Some(ended) = self.clients.join_next().await {
            results.extend(ended.context("a Redis client failed").err().map(Err));
        }
        for scenario in &self.scenarios {
            let (name, checked) = (scenario.name(), self.check(scenario.as_ref(), within).await);
            let checked = checked.with_context(|| format!("the {name} failed their check"));
            results.push(checked.map(|done| format!("the {name} passed their check: {done}")));
        }
        results
    }

    /// Checks the final state of a scenario through every node.
    async fn check(&self, scenario: &dyn Scenario, within: Duration) -> Result<String> {
        let mut summary = String::new();
        for node in 0..u64::try_from(self.targets.nodes.len())? {
            let client = Client::new(&self.targets, scenario.database(), node, 0);
            let is_retried = |failure: &Failure| !matches!(failure, Failure::Unexpected(_));
            let responses = retry(client, &scenario.final_reads(), within, is_retried).await;
            let checked = responses.and_then(|responses| scenario.check(&responses));
            summary = checked.with_context(|| format!("on node {node}"))?;
        }
        Ok(summary)
    }
}

/// Sends a transaction to one node until it succeeds.
async fn retry(
    mut client: Client,
    commands: &[Command],
    within: Duration,
    is_retried: fn(&Failure) -> bool,
) -> Result<Vec<Vec<Reply>>> {
    let start = Instant::now();
    loop {
        match client.transact(commands).await {
            Ok(responses) => return Ok(responses),
            Err(failure) if is_retried(&failure) && start.elapsed() < within => {}
            Err(failure) => bail!(failure),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Runs the rounds of one client until the workloads stop.
async fn work(scenario: Arc<dyn Scenario>, mut client: Client, shared: Arc<Shared>) {
    let mut round = 0;
    while round < ROUNDS_MIN || !shared.is_stopping.load(Ordering::SeqCst) {
        let outcome = scenario.round(&mut client, round).await;
        if let Err(Failure::Unexpected(text)) = &outcome {
            let mut unexpected = shared.unexpected.lock();
            if unexpected.len() < UNEXPECTED_MAX {
                unexpected.push(format!("{} on node {}: {text}", scenario.name(), client.node()));
            }
        }
        if outcome.is_err() || client.random.random_ratio(MOVES_PERCENT, 100) {
            client.move_on();
        }
        round += 1;
        sleep(shared.pause_mean.mul_f64(client.random.random_range(0.0..2.0))).await;
    }
}
