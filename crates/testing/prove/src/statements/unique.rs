//! Records short histories in which clients race to give a few new rows the same unique values.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use breccia_client::Table;
use futures::TryStreamExt;
use futures::future::try_join_all;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::session::{
    Failure, Interface, SCHEMA_VIOLATION, SERIALIZABLE, Session, UNIQUE_VIOLATION, impatiently,
};
use super::shared::{Check, DEADLINE, Shared, integer, key};
use super::unique_model::{self, Access, Event, Kind, Outcome};

const ACCEPTED: Check = "histories of unique values that Porcupine accepted";
const CLAIMS: Check = "unique values inserted";
const ALONE: Check = "unique values changed by single statements";
const IN_BLOCKS: Check = "unique values changed in SQL transactions";
const DUPLICATES: Check = "duplicate unique values rejected";
const UNKNOWN: Check = "writes of unique values with unknown outcomes";
pub(super) const RECURRING: [Check; 2] = [ACCEPTED, CLAIMS];
pub(super) const OCCASIONAL: [Check; 4] = [ALONE, IN_BLOCKS, DUPLICATES, UNKNOWN];

const CLIENTS: usize = 4;
const WRITES_PER_CLIENT: usize = 5;
/// The number of rows in a history, and of values.
const ROWS: i64 = 3;
const SELECT: &str = "select v from handles where id = $1";
const DELETE: &str = "delete from handles where id = $1";
const REPEATED: &str = "select v from handles group by v having count(*) > 1";

/// The table `handles`.
pub(super) struct Handles {
    shared: Arc<Shared>,
    table: Table,
}

/// One history, while it is recorded.
struct Round<'a> {
    shared: &'a Shared,
    table: &'a Table,
    /// The lowest id, and the lowest value.
    first: i64,
    start: Instant,
    events: Mutex<Vec<Event>>,
}

/// One client in one history.
struct Racer<'a> {
    round: &'a Round<'a>,
    session: Session<'a>,
    /// Whether the client writes only in transactions, and abandons their commits.
    is_impatient: bool,
    random: StdRng,
}

impl Handles {
    pub(super) async fn create(shared: Arc<Shared>) -> Result<Self> {
        let table = shared.create_table("handles", "v bigint unique", 0).await?;
        Ok(Self { shared, table })
    }

    /// Records and checks one history after another, and finally checks the whole table.
    pub(super) async fn run(self, mut random: StdRng) -> Result<()> {
        let mut first = 0;
        while self.shared.continues_after(10, &mut random).await {
            let round = Round {
                shared: &self.shared,
                table: &self.table,
                first,
                start: Instant::now(),
                events: Mutex::default(),
            };
            let history = round.record(&mut random).await?;
            spawn_blocking(move || unique_model::check(&history)).await??;
            self.shared.add(ACCEPTED);
            first += ROWS;
        }
        // A write with an unknown outcome can take effect after its history has ended.
        let repeated = self.shared.persist(ACCEPTED, || self.repeated_values()).await?;
        ensure!(repeated.is_empty(), "a unique column has duplicates: {repeated:?}");
        Ok(())
    }

    async fn repeated_values(&self) -> Result<Vec<Value>> {
        let query = self.shared.client.sql(REPEATED).deadline(DEADLINE);
        Ok(query.rows::<Value>().try_collect().await?)
    }
}

impl Round<'_> {
    async fn record(&self, random: &mut StdRng) -> Result<Vec<Event>> {
        let mut clients = Vec::new();
        for client in 0..CLIENTS {
            let session = Session::new(self.shared, DEADLINE, random.random());
            let random = StdRng::seed_from_u64(random.random());
            clients.push(Racer { round: self, session, is_impatient: client == 0, random }.run());
        }
        try_join_all(clients).await?;
        for id in self.first..self.first + ROWS {
            self.shared.persist(ACCEPTED, || self.get(id)).await?;
        }
        let mut events = self.events.lock().clone();
        events.sort_by_key(|event| event.during.start);
        Ok(events)
    }

    async fn get(&self, id: i64) -> Result<()> {
        let sent = self.start.elapsed();
        let row = self.table.get(key(id)).deadline(DEADLINE).await?;
        // No client writes a negative value, so the model rejects a malformed row.
        let found = row.map(|row| {
            integer(&serde_json::from_slice(&row.value).unwrap_or(Value::Null), "v").unwrap_or(-1)
        });
        self.add(sent, Access::Read { id, found }, Outcome::Unchanged);
        Ok(())
    }

    fn add(&self, sent: Duration, access: Access, outcome: Outcome) {
        self.events.lock().push(Event { during: sent..self.start.elapsed(), access, outcome });
    }
}

impl Racer<'_> {
    async fn run(mut self) -> Result<()> {
        for _ in 0..WRITES_PER_CLIENT {
            let id = self.round.first + self.random.random_range(0..ROWS);
            let access = self.choose(id);
            let outcome = self.write(access).await.with_context(|| format!("{access:?}"))?;
            // The next write could hide an effect of this one.
            if let Err(error) = self.round.get(id).await {
                self.round.shared.note_error(ACCEPTED, &error);
            }
            // Each unknown outcome multiplies the orders to search, so a client stops after one.
            if outcome == Some(Outcome::Unknown) {
                break;
            }
        }
        Ok(())
    }

    fn choose(&mut self, id: i64) -> Access {
        let other = self.round.first + (id + self.random.random_range(1..ROWS)) % ROWS;
        let kind = match self.random.random_range(0..10) {
            0 | 1 => Kind::Insert,
            2 => Kind::InsertOrSkip,
            3 => Kind::Update,
            4 | 5 => Kind::Upsert,
            6 => Kind::AfterDelete { other },
            7 => Kind::AfterRead { other, found: None },
            _ => return Access::Delete { id },
        };
        Access::Write { id, value: self.round.first + self.random.random_range(0..ROWS), kind }
    }

    /// Sends a write. Returns `None` if it was rejected for a reason other than a duplicate.
    async fn write(&mut self, mut access: Access) -> Result<Option<Outcome>> {
        let shared = self.round.shared;
        let kind = if let Access::Write { kind, .. } = access { Some(kind) } else { None };
        let is_insert = matches!(kind, Some(Kind::Insert | Kind::InsertOrSkip));
        let is_block = matches!(kind, Some(Kind::AfterDelete { .. } | Kind::AfterRead { .. }))
            || self.is_impatient
            || self.random.random_ratio(1, 3);
        let check = if is_block { IN_BLOCKS } else { ALONE };
        let sent = self.round.start.elapsed();
        let result =
            if is_block { self.in_block(&mut access).await } else { self.alone(access).await };
        let outcome = match result {
            Ok(0) => Outcome::Unchanged,
            Ok(1) => Outcome::Changed,
            Ok(count) => bail!("a write to one row changed {count}"),
            Err(Failure::Unknown(_)) => Outcome::Unknown,
            Err(it) if it.has_state(UNIQUE_VIOLATION) || it.has_state(SCHEMA_VIOLATION) => {
                Outcome::Duplicate
            }
            Err(failure) => {
                shared.note_error(check, &failure);
                shared.note_error(CLAIMS, &failure);
                return Ok(None);
            }
        };
        self.round.add(sent, access, outcome);
        if outcome == Outcome::Changed && is_insert {
            shared.add(CLAIMS);
        }
        match outcome {
            Outcome::Changed if kind.is_some() => shared.add(check),
            // An insert can also collide with the primary key.
            Outcome::Duplicate if !is_insert => shared.add(DUPLICATES),
            Outcome::Unknown => shared.add(UNKNOWN),
            _ => {}
        }
        Ok(Some(outcome))
    }

    async fn alone(&mut self, access: Access) -> Result<i64, Failure> {
        if let Access::Write { id, value, kind: Kind::Upsert } = access
            && self.random.random_ratio(1, 2)
        {
            let row = json!({ "id": id, "v": value }).to_string();
            self.round.table.put(key(id), row).deadline(DEADLINE).await?;
            return Ok(1);
        }
        self.session.execute(Interface::Postgres, statement(access), &parameters(access)).await
    }

    /// Runs a write between `begin` and `commit`, and stores what it has read in `access`.
    async fn in_block(&mut self, access: &mut Access) -> Result<i64, Failure> {
        let session = &mut self.session;
        if let Access::Write { kind: Kind::AfterRead { other, found }, .. } = &mut *access {
            session.begin(SERIALIZABLE).await?;
            let value = session.in_block(SELECT, &[*other]).await?.value();
            *found = value.map(|text| text.parse::<i64>().unwrap_or(-1));
        } else {
            session.begin("begin").await?;
        }
        let mut count = 1;
        if let Access::Write { kind: Kind::AfterDelete { other }, .. } = *access {
            count = session.in_block(DELETE, &[other]).await?.count;
        }
        if count == 1 {
            count = session.in_block(statement(*access), &parameters(*access)).await?.count;
        }
        if self.is_impatient {
            impatiently(session.commit(), &mut self.random).await?;
        } else {
            session.commit().await?;
        }
        Ok(count)
    }
}

const fn statement(access: Access) -> &'static str {
    match access {
        Access::Read { .. } => SELECT,
        Access::Delete { .. } => DELETE,
        Access::Write { kind, .. } => match kind {
            Kind::Insert => "insert into handles values ($1, $2)",
            Kind::InsertOrSkip => "insert into handles values ($1, $2) on conflict do nothing",
            Kind::Update => "update handles set v = $2 where id = $1",
            Kind::Upsert | Kind::AfterDelete { .. } | Kind::AfterRead { .. } => {
                "insert into handles values ($1, $2) on conflict (id) do update set v = excluded.v"
            }
        },
    }
}

fn parameters(access: Access) -> Vec<i64> {
    match access {
        Access::Read { id, .. } | Access::Delete { id } => vec![id],
        Access::Write { id, value, .. } => vec![id, value],
    }
}
