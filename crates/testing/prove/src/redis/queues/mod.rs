//! Producers and consumers of unique elements in lists.
//!
//! Each `RPOP` or `BRPOP` with an unknown outcome excuses one lost element, and a long run has many
//! of them. A second queue is therefore consumed only with `BLMOVE`, which excuses no loss.

mod ledger;

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use anyhow::{Context, Result};
use async_trait::async_trait;
use breccia_testkit::redis::Reply;
use parking_lot::Mutex;
use rand::RngExt;

use self::ledger::{Delivery, Effect, Element, Ledger, Pop};
use super::client::{Client, Command, Failure, command};
use super::{LARGE_MEMBERS, Scenario};

const PRODUCERS: u64 = 2;
const CONSUMERS_PER_QUEUE: u64 = 2;
/// The pops in a consumer's round. Consumers outpace producers, so that they also have to block.
const POPS_PER_ROUND: usize = 3;
/// The timeout of a blocking pop, which must be well below the deadline of a request.
const BLOCK_SECONDS: &str = "0.2";
/// One push in this many is large enough to turn the list into one row per element.
const BURST_ONE_IN: u32 = 200;
/// The length above which producers wait for the consumers.
const LENGTH_MAX: i64 = 1_000;

pub(super) struct Queues {
    mixed: Queue,
    reliable: Queue,
}

struct Queue {
    key: &'static str,
    /// The list that `BLMOVE` moves elements to.
    processing: &'static str,
    /// The commands that consumers use in turn.
    pops: &'static [Pop],
    ledger: Mutex<Ledger>,
    elements: AtomicU64,
    /// The length that a producer saw last.
    length: AtomicI64,
}

impl Default for Queues {
    fn default() -> Self {
        let queue = |key, processing, pops| Queue {
            key,
            processing,
            pops,
            ledger: Mutex::default(),
            elements: AtomicU64::new(0),
            length: AtomicI64::new(0),
        };
        Self {
            mixed: queue("mixed", "mixed-processing", &[Pop::Rpop, Pop::Brpop, Pop::Blmove]),
            reliable: queue("reliable", "reliable-processing", &[Pop::Blmove]),
        }
    }
}

#[async_trait]
impl Scenario for Queues {
    fn name(&self) -> &'static str {
        "queues"
    }

    fn database(&self) -> u8 {
        1
    }

    fn clients(&self) -> u64 {
        PRODUCERS + 2 * CONSUMERS_PER_QUEUE
    }

    /// The queues start empty, so the setup only shows that the node supports lists.
    fn setup(&self) -> Vec<Command> {
        self.final_reads()
    }

    async fn round(&self, client: &mut Client, round: u64) -> Result<(), Failure> {
        let queue =
            |number: u64| if number.is_multiple_of(2) { &self.mixed } else { &self.reliable };
        if client.number < PRODUCERS {
            let is_burst = round == 0 || client.random.random_ratio(1, BURST_ONE_IN);
            let count = if is_burst { LARGE_MEMBERS } else { 1 };
            return queue(client.number + round).produce(client, count).await;
        }
        let queue = queue(client.number);
        // The first command varies, because the first pop of a round finds an element most often.
        let first = usize::try_from(round).unwrap_or(0) % queue.pops.len();
        for pop in queue.pops.iter().cycle().skip(first).take(POPS_PER_ROUND) {
            queue.consume(client, *pop).await?;
        }
        Ok(())
    }

    fn final_reads(&self) -> Vec<Command> {
        let keys = [&self.mixed, &self.reliable].map(|queue| [queue.key, queue.processing]);
        keys.as_flattened().iter().map(|key| command(&["LRANGE", key, "0", "-1"])).collect()
    }

    fn check(&self, responses: &[Vec<Reply>]) -> Result<String> {
        let mut lists = responses.iter().map(|response| match response.as_slice() {
            [Reply::Array(_), elements @ ..] => Ok(elements.iter().map(Element::from).collect()),
            other => Err(Failure::unexpected("LRANGE", other)),
        });
        let mut summaries = Vec::new();
        for queue in [&self.mixed, &self.reliable] {
            let waiting: Vec<Element> = lists.next().context("a list is missing")??;
            let processing: Vec<Element> = lists.next().context("a list is missing")??;
            let ledger = queue.ledger.lock();
            let checked = ledger.check(&waiting, &processing);
            let checked = checked.and_then(|done| ledger.check_progress(queue.pops).map(|()| done));
            let summary = checked.with_context(|| format!("in the {} queue", queue.key))?;
            summaries.push(format!("in the {} queue, {summary}", queue.key));
        }
        Ok(summaries.join("; "))
    }
}

impl Queue {
    async fn produce(&self, client: &mut Client, count: usize) -> Result<(), Failure> {
        let length = if self.length.load(Ordering::Relaxed) > LENGTH_MAX {
            client.number(&["LLEN", self.key]).await?
        } else {
            let next =
                |_| format!("{}-{}", self.key, self.elements.fetch_add(1, Ordering::Relaxed));
            let elements: Vec<String> = (0..count).map(next).collect();
            let push = [command(&["LPUSH", self.key]), elements.clone()].concat();
            let outcome = client.number(&push).await;
            let pushes = elements.into_iter().map(|text| (Element(text), effect(&outcome)));
            self.ledger.lock().pushes.extend(pushes);
            outcome?
        };
        self.length.store(length, Ordering::Relaxed);
        Ok(())
    }

    async fn consume(&self, client: &mut Client, pop: Pop) -> Result<(), Failure> {
        let outcome = self.pop(client, pop).await;
        if effect(&outcome) == Effect::Unknown {
            self.ledger.lock().unknown_pops.push(pop);
        }
        let Some(element) = outcome? else { return Ok(()) };
        let removed = match pop {
            Pop::Blmove => client.number(&["LREM", self.processing, "1", &element.0]).await,
            Pop::Rpop | Pop::Brpop => Ok(1),
        };
        let removal = effect(&removed);
        self.ledger.lock().deliveries.push(Delivery { element: element.clone(), pop, removal });
        match removed? {
            1 => Ok(()),
            count => Err(Failure::Unexpected(format!(
                "LREM returned {count} for {element}, which BLMOVE had moved to {}",
                self.processing
            ))),
        }
    }

    async fn pop(&self, client: &mut Client, pop: Pop) -> Result<Option<Element>, Failure> {
        let words: &[&str] = match pop {
            Pop::Rpop => &[pop.name(), self.key],
            Pop::Brpop => &[pop.name(), self.key, BLOCK_SECONDS],
            Pop::Blmove => &[pop.name(), self.key, self.processing, "RIGHT", "LEFT", BLOCK_SECONDS],
        };
        match (pop, client.ask(words).await?.as_slice()) {
            (_, [Reply::Null]) => Ok(None),
            (Pop::Rpop | Pop::Blmove, [element @ Reply::Value(_)]) => Ok(Some(element.into())),
            (Pop::Brpop, [Reply::Array(2), Reply::Value(key), element]) if key == self.key => {
                Ok(Some(element.into()))
            }
            (_, other) => Err(Failure::unexpected(pop.name(), other)),
        }
    }
}

impl From<&Reply> for Element {
    fn from(reply: &Reply) -> Self {
        Self(reply.to_string())
    }
}

const fn effect<T>(outcome: &Result<T, Failure>) -> Effect {
    match outcome {
        Ok(_) => Effect::Acknowledged,
        Err(Failure::Rejected(_)) => Effect::Rejected,
        Err(Failure::Unknown(_) | Failure::Unexpected(_)) => Effect::Unknown,
    }
}
