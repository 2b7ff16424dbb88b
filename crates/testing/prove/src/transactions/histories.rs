//! Records short histories of concurrent transactions and gets, each on new keys in two tables.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use breccia_client::{Code, Table, TableOptions};
use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Shared;
use super::judge::{self, ABSENT, Access, Event, KEYS, Outcome, Values};
use super::ledger::{Tally, wrote_nothing};
use crate::retry::retry;

const CLIENTS: usize = 4;
const REQUESTS_PER_CLIENT: usize = 10;
const DEADLINE: Duration = Duration::from_secs(4);
/// The longest time that the first client waits for a transaction. Its outcomes are therefore often
/// unknown, even without a fault.
const IMPATIENCE: Duration = Duration::from_millis(20);
const CHECK_WITHIN: Duration = Duration::from_secs(60);

/// The tables of the keys with even and with odd numbers.
pub(super) struct Registers {
    even: Table,
    odd: Table,
}

/// One history, while it is recorded.
struct Round<'a> {
    shared: &'a Shared,
    registers: &'a Registers,
    number: usize,
    start: Instant,
    next_value: AtomicU32,
    /// The values that the clients saw last, which their guards expect.
    seen: Mutex<Values>,
    events: Mutex<Vec<Event>>,
}

impl Registers {
    pub(super) async fn create(shared: &Shared) -> Result<Self> {
        let even = shared.create_table("judged_even", TableOptions::default()).await?;
        let odd = shared.create_table("judged_odd", TableOptions::default()).await?;
        Ok(Self { even, odd })
    }

    /// Records and checks one history after another, until the run ends.
    pub(super) async fn run(self, shared: Arc<Shared>, mut random: StdRng) -> Result<()> {
        while shared.continues_after(10, &mut random).await {
            let number = shared.ledger.count(Tally::Histories);
            let round = Round {
                shared: &shared,
                registers: &self,
                number,
                start: Instant::now(),
                next_value: AtomicU32::new(ABSENT + 1),
                seen: Mutex::default(),
                events: Mutex::default(),
            };
            let history = round.record(&mut random).await?;
            let checked = spawn_blocking(move || judge::check(&history, CHECK_WITHIN)).await?;
            checked.with_context(|| format!("Porcupine does not accept the keys {number}-*"))?;
            shared.ledger.add(Tally::Histories, 1);
        }
        Ok(())
    }
}

impl Round<'_> {
    async fn record(self, random: &mut StdRng) -> Result<Vec<Event>> {
        let mut clients = Vec::new();
        for client in 0..CLIENTS {
            clients.push(self.run_client(client == 0, StdRng::seed_from_u64(random.random())));
        }
        join_all(clients).await;
        // The last reads expose a transaction that a fault has torn, so they outlast any fault.
        for key in 0..KEYS {
            loop {
                let is_last_try = self.shared.is_stopping.load(Ordering::SeqCst);
                match retry(self.shared.patience, || self.get(key)).await {
                    Ok(()) => break,
                    Err(error) if is_last_try => return Err(error),
                    Err(_) => {}
                }
            }
        }
        let mut events = self.events.into_inner();
        events.sort_by_key(|event| event.during.start);
        Ok(events)
    }

    async fn run_client(&self, is_impatient: bool, mut random: StdRng) {
        // Each unknown outcome multiplies the orders to search, so a client only reads after one.
        let mut may_write = true;
        for _ in 0..REQUESTS_PER_CLIENT {
            if may_write && random.random_ratio(2, 5) {
                let wait =
                    if is_impatient { IMPATIENCE.mul_f64(random.random()) } else { 2 * DEADLINE };
                may_write = self.transact(wait, &mut random).await != Some(Outcome::Unknown);
            } else {
                // A failed get says nothing about the rows.
                let _ = self.get(random.random_range(0..KEYS)).await;
            }
        }
    }

    async fn get(&self, key: usize) -> Result<()> {
        let sent = self.start.elapsed();
        let row = self.table(key).get(self.name(key)).deadline(DEADLINE).await;
        let row =
            row.inspect_err(|error| self.shared.ledger.note_error(Tally::Histories, error))?;
        // No client writes the greatest number, so the judge rejects a malformed value.
        let found = row
            .map_or(ABSENT, |row| String::from_utf8_lossy(&row.value).parse().unwrap_or(u32::MAX));
        self.seen.lock().insert(key, found);
        self.add(sent, Access::Get { key, found }, Tally::Gets);
        Ok(())
    }

    /// Sends a random transaction. Returns `None` if it was rejected for a reason other than a guard.
    async fn transact(&self, wait: Duration, random: &mut StdRng) -> Option<Outcome> {
        let mut request = self.shared.client.transact().deadline(DEADLINE);
        let mut guards = Values::new();
        let mut writes = Values::new();
        for _ in 0..random.random_range(2..=5) {
            let key = random.random_range(0..KEYS);
            if random.random_ratio(2, 5) {
                let seen = self.seen.lock().get(&key).copied().unwrap_or(ABSENT);
                let expected = *guards.entry(key).or_insert(seen);
                let expected = (expected != ABSENT).then(|| Bytes::from(expected.to_string()));
                request = request.check(self.table(key), self.name(key), expected);
            } else if random.random_ratio(1, 8) {
                writes.insert(key, ABSENT);
                request = request.delete(self.table(key), self.name(key));
            } else {
                let value = self.next_value.fetch_add(1, Ordering::Relaxed);
                writes.insert(key, value);
                request = request.put(self.table(key), self.name(key), value.to_string());
            }
        }
        let sent = self.start.elapsed();
        let outcome = match timeout(wait, request).await {
            Ok(Ok(_)) => Outcome::Committed,
            Ok(Err(error)) if error.code() == Some(Code::GuardFailed) => Outcome::GuardFailed,
            Ok(Err(error)) if wrote_nothing(&error) => {
                self.shared.ledger.note_error(Tally::Commits, &error);
                return None;
            }
            Ok(Err(_)) | Err(_) => Outcome::Unknown,
        };
        let tally = match outcome {
            Outcome::Committed => {
                self.seen.lock().extend(&writes);
                Tally::Commits
            }
            Outcome::GuardFailed => Tally::FailedGuards,
            Outcome::Unknown => Tally::UnknownOutcomes,
        };
        self.add(sent, Access::Transaction { guards, writes, outcome }, tally);
        Some(outcome)
    }

    fn add(&self, sent: Duration, access: Access, tally: Tally) {
        self.events.lock().push(Event { during: sent..self.start.elapsed(), access });
        self.shared.ledger.add(tally, 1);
    }

    const fn table(&self, key: usize) -> &Table {
        if key.is_multiple_of(2) { &self.registers.even } else { &self.registers.odd }
    }

    fn name(&self, key: usize) -> String {
        format!("{}-{key}", self.number)
    }
}
