//! Records short histories of concurrent statements on one new row each, for Porcupine.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use breccia_client::Table;
use futures::future::try_join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::session::{Failure, IMPATIENCE, Interface, Session, UNIQUE_VIOLATION};
use super::shared::{Check, DEADLINE, Shared, integer, key};
use crate::transactions::judge::{self, ABSENT, Access, Event, Outcome, Values};

pub(super) const ACCEPTED: Check = "histories of statements that Porcupine accepted";
const SELECTS: Check = "selects in histories";
const INSERTS: Check = "inserts in histories";
const UPSERTS: Check = "upserts in histories";
const UPDATES: Check = "updates in histories";
const GUARDED: Check = "guarded updates in histories";
const DELETES: Check = "deletes in histories";
const CONFLICTS: Check = "duplicate keys and unmet conditions in histories";
const UNKNOWN: Check = "statements with unknown outcomes in histories";
pub(super) const CHECKS: [Check; 9] =
    [ACCEPTED, SELECTS, INSERTS, UPSERTS, UPDATES, GUARDED, DELETES, CONFLICTS, UNKNOWN];

const CLIENTS: usize = 3;
const REQUESTS_PER_CLIENT: usize = 8;
const CHECK_WITHIN: Duration = Duration::from_secs(60);

/// The table `registers`.
pub(super) struct Registers {
    shared: Arc<Shared>,
    table: Table,
}

/// One history, while it is recorded.
struct Round<'a> {
    shared: &'a Shared,
    table: &'a Table,
    id: i64,
    start: Instant,
    next_value: AtomicU32,
    /// The value that the clients saw last, which their conditions expect.
    seen: AtomicU32,
    events: Mutex<Vec<Event>>,
}

/// A write to the row `$1`, and its meaning.
struct Statement {
    sql: String,
    expected: Option<u32>,
    new: u32,
    check: Check,
}

impl Registers {
    pub(super) async fn create(shared: Arc<Shared>) -> Result<Self> {
        let table = shared.create_table("registers", "v bigint", 0).await?;
        Ok(Self { shared, table })
    }

    /// Records and checks one history after another, until the run ends.
    pub(super) async fn run(self, mut random: StdRng) -> Result<()> {
        let mut id = 0;
        while self.shared.continues_after(10, &mut random).await {
            id += 1;
            let round = Round {
                shared: &self.shared,
                table: &self.table,
                id,
                start: Instant::now(),
                next_value: AtomicU32::new(ABSENT + 1),
                seen: AtomicU32::new(ABSENT),
                events: Mutex::default(),
            };
            let history = round.record(&mut random).await?;
            let checked = spawn_blocking(move || judge::check(&history, CHECK_WITHIN)).await?;
            checked.with_context(|| format!("Porcupine does not accept row {id} of registers"))?;
            self.shared.add(ACCEPTED);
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
        try_join_all(clients).await?;
        self.shared.persist(ACCEPTED, || self.get()).await?;
        let mut events = self.events.into_inner();
        events.sort_by_key(|event| event.during.start);
        Ok(events)
    }

    async fn run_client(&self, is_impatient: bool, mut random: StdRng) -> Result<()> {
        let mut session = Session::new(self.shared, DEADLINE, random.random());
        for _ in 0..REQUESTS_PER_CLIENT {
            if random.random_ratio(1, 3) {
                self.select(&mut session).await;
                continue;
            }
            let wait =
                if is_impatient { IMPATIENCE.mul_f64(random.random()) } else { 2 * DEADLINE };
            // Each unknown outcome multiplies the orders to search, so a client stops after one.
            if self.write(&mut session, wait, &mut random).await? == Some(Outcome::Unknown) {
                break;
            }
        }
        Ok(())
    }

    async fn select(&self, session: &mut Session<'_>) {
        let sent = self.start.elapsed();
        match session.postgres("select v from registers where id = $1", &[self.id]).await {
            Ok(completion) => {
                self.add_read(sent, completion.value().map_or(Some(ABSENT), |it| it.parse().ok()));
                self.shared.add(SELECTS);
            }
            Err(failure) => self.shared.note_error(SELECTS, &failure),
        }
    }

    async fn get(&self) -> Result<()> {
        let sent = self.start.elapsed();
        let row = self.table.get(key(self.id)).deadline(DEADLINE).await?;
        let found = row.map_or(Some(ABSENT), |row| {
            let row: serde_json::Value = serde_json::from_slice(&row.value).ok()?;
            u32::try_from(integer(&row, "v")?).ok()
        });
        self.add_read(sent, found);
        Ok(())
    }

    /// Sends a random write. Returns `None` if it was rejected for a reason other than the row.
    async fn write(
        &self,
        session: &mut Session<'_>,
        wait: Duration,
        random: &mut StdRng,
    ) -> Result<Option<Outcome>> {
        let Statement { sql, expected, new, check } = self.statement(random);
        let parameters = [self.id];
        let sent = self.start.elapsed();
        let result =
            timeout(wait, session.execute(Interface::random(random), &sql, &parameters)).await;
        let outcome = match result {
            Ok(Ok(1)) => Outcome::Committed,
            Ok(Ok(0)) => Outcome::GuardFailed,
            Ok(Ok(count)) => bail!("`{sql}` changed {count} rows"),
            Ok(Err(failure)) if failure.has_state(UNIQUE_VIOLATION) => Outcome::GuardFailed,
            Ok(Err(Failure::Unknown(_))) | Err(_) => Outcome::Unknown,
            Ok(Err(failure)) => {
                self.shared.note_error(check, &failure);
                return Ok(None);
            }
        };
        let guards = Values::from_iter(expected.map(|value| (0, value)));
        self.add(sent, Access::Transaction { guards, writes: Values::from([(0, new)]), outcome });
        match outcome {
            Outcome::Committed => {
                self.seen.store(new, Ordering::Relaxed);
                self.shared.add(check);
            }
            Outcome::GuardFailed => self.shared.add(CONFLICTS),
            Outcome::Unknown => self.shared.add(UNKNOWN),
        }
        Ok(Some(outcome))
    }

    fn statement(&self, random: &mut StdRng) -> Statement {
        let seen = self.seen.load(Ordering::Relaxed);
        let expected = Some(seen);
        let new = self.next_value.fetch_add(1, Ordering::Relaxed);
        let insert = format!("insert into registers values ($1, {new})");
        let condition = format!("where id = $1 and v = {seen}");
        let update = format!("update registers set v = {new} {condition}");
        match random.random_range(0..5) {
            0 => {
                let sql = insert + " on conflict (id) do update set v = excluded.v";
                Statement { sql, expected: None, new, check: UPSERTS }
            }
            _ if seen == ABSENT => Statement { sql: insert, expected, new, check: INSERTS },
            1 => {
                let sql = format!("delete from registers {condition}");
                Statement { sql, expected, new: ABSENT, check: DELETES }
            }
            2 => Statement { sql: update, expected, new, check: UPDATES },
            // A computation in `returning` makes the node read the row, and guard its write.
            _ => Statement { sql: update + " returning v + 1", expected, new, check: GUARDED },
        }
    }

    /// No client writes the greatest number, so the judge rejects a malformed value.
    fn add_read(&self, sent: Duration, found: Option<u32>) {
        let found = found.unwrap_or(u32::MAX);
        self.seen.store(found, Ordering::Relaxed);
        self.add(sent, Access::Get { key: 0, found });
    }

    fn add(&self, sent: Duration, access: Access) {
        self.events.lock().push(Event { during: sent..self.start.elapsed(), access });
    }
}
