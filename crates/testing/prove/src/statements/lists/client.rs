//! Sends random transactions on the lists of a round, and records what they return.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;

use super::Level;
use super::history::{Attempt, Ending, Isolation, Item, Key, Seen, Step, Tick};
use crate::statements::session::{Failure, Session, impatiently};
use crate::statements::shared::{Check, DEADLINE, Shared};

/// The number of lists in a round.
pub(super) const KEYS: i64 = 8;
pub(super) const ROLES: [Role; 4] = [Role::Writer, Role::Writer, Role::Impatient, Role::Reader];
const TRANSACTIONS_PER_CLIENT: usize = 4;
const READS_PER_COMMIT: usize = 2;
/// The longest time, in pauses, for which the last reader of a round leaves its transaction open.
const LINGERING_PAUSES: u32 = 20;
const APPEND: &str = "set length = l.length + 1, items = l.items || ' ' ||";

/// One history, while it is recorded.
pub(super) struct Round {
    number: i64,
    clock: AtomicU64,
    history: Mutex<Vec<Attempt>>,
    /// Gains a permit whenever a writer sends a commit.
    commits: Semaphore,
}

pub(super) struct Client<'a> {
    shared: &'a Shared,
    level: Level,
    role: Role,
    session: Session<'a>,
    random: StdRng,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Writer,
    /// A writer that closes its connection during each commit.
    Impatient,
    Reader,
}

/// A statement. With a length, it applies to the round's lists that have at least so many items.
#[derive(Clone, Copy)]
enum Operation {
    Get(Key),
    GetTwo(Key, Key),
    Lookup(u8),
    KeyRange(u8),
    Scan(u8),
    AnalyticalScan(u8),
    Insert(Key),
    Upsert(Key),
    Update(Key),
    UpdateAll(u8),
}

impl Round {
    pub(super) fn new(number: i64) -> Self {
        let commits = Semaphore::new(0);
        Self { number, clock: AtomicU64::new(0), history: Mutex::default(), commits }
    }

    /// Tells the auditor that the other clients have finished.
    pub(super) fn close(&self) {
        self.commits.close();
    }

    pub(super) fn into_history(self) -> Vec<Attempt> {
        self.history.into_inner()
    }

    fn add<T>(&self, began: Tick, steps: Vec<Step>, result: &Result<T, Failure>) {
        let ending = match result {
            Ok(_) => Ending::Acknowledged(self.tick()),
            Err(Failure::Rejected { .. }) => Ending::Aborted,
            Err(Failure::Unknown(_)) => Ending::Unknown,
        };
        self.history.lock().push(Attempt { began, steps, ending });
    }

    const fn keys(&self) -> Range<Key> {
        self.number * KEYS..(self.number + 1) * KEYS
    }

    fn tick(&self) -> Tick {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }
}

impl<'a> Client<'a> {
    pub(super) fn new(shared: &'a Shared, level: Level, role: Role, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let session = Session::new(shared, DEADLINE, random.random());
        Self { shared, level, role, session, random }
    }

    pub(super) async fn run(&mut self, round: &Round) -> Result<()> {
        for remaining in (0..TRANSACTIONS_PER_CLIENT).rev() {
            let mut plan = self.plan(round);
            // A statement without `begin` takes other paths, and has the default level.
            let is_alone = self.level.isolation == Isolation::ReadCommitted
                && self.role != Role::Impatient
                && self.random.random_ratio(1, 4);
            if is_alone {
                let upsert = Operation::Upsert(self.random.random_range(round.keys()));
                let operation = if self.role == Role::Reader { self.read(round) } else { upsert };
                self.alone(round, operation).await?;
                continue;
            }
            let lingers = self.role == Role::Reader && remaining == 0;
            if lingers {
                plan.extend([self.read(round), Operation::Scan(1)]);
            }
            self.transaction(round, &plan, lingers).await?;
        }
        Ok(())
    }

    /// Reads all lists during commits, when a snapshot is hardest to take. A last read reveals the
    /// order of all appends.
    pub(super) async fn audit(&mut self, round: &Round) -> Result<()> {
        let mut reads =
            [Operation::Lookup, Operation::KeyRange, Operation::Scan, Operation::AnalyticalScan]
                .map(|read| read(1));
        while let Ok(permit) = round.commits.acquire().await {
            permit.forget();
            round.commits.forget_permits(usize::MAX);
            reads.shuffle(&mut self.random);
            for read in reads.into_iter().take(READS_PER_COMMIT) {
                if self.level.isolation == Isolation::ReadCommitted {
                    self.alone(round, read).await?;
                } else {
                    self.transaction(round, &[read], false).await?;
                }
            }
        }
        while let Some(failure) = self.alone(round, Operation::KeyRange(1)).await? {
            self.shared.back_off(self.level.accepted, failure.into()).await?;
        }
        Ok(())
    }

    fn plan(&mut self, round: &Round) -> Vec<Operation> {
        let mut plan = Vec::new();
        // At read committed, a transaction that only appends can commit despite other writers.
        let is_blind = self.random.random_ratio(1, 3);
        for _ in 0..self.random.random_range(2..=4) {
            let is_read = self.role == Role::Reader || (!is_blind && self.random.random());
            plan.push(if is_read { self.read(round) } else { self.write(round) });
        }
        plan
    }

    fn read(&mut self, round: &Round) -> Operation {
        let key = self.random.random_range(round.keys());
        let length = if self.random.random() { 1 } else { self.random.random_range(2..=3) };
        match self.random.random_range(0..8) {
            0 | 1 => Operation::Get(key),
            2 => Operation::GetTwo(key, self.random.random_range(round.keys())),
            3 | 4 => Operation::Lookup(length),
            5 => Operation::KeyRange(length),
            6 => Operation::Scan(length),
            _ => Operation::AnalyticalScan(length),
        }
    }

    fn write(&mut self, round: &Round) -> Operation {
        let key = self.random.random_range(round.keys());
        match self.random.random_range(0..10) {
            0 => Operation::Insert(key),
            1 => Operation::Update(key),
            2 => Operation::UpdateAll(self.random.random_range(1..=3)),
            _ => Operation::Upsert(key),
        }
    }

    /// Runs a read or an upsert, whose effect is known without a response. Returns its failure, if
    /// it has one.
    async fn alone(&mut self, round: &Round, operation: Operation) -> Result<Option<Failure>> {
        let sent = round.tick();
        let (sql, parameters) = operation.statement(self.level.table, round, sent.cast_signed());
        let result = self.session.postgres(&sql, &parameters).await;
        if result.is_ok() || matches!(operation, Operation::Upsert(_)) {
            let rows = result.as_ref().map(|it| it.rows.as_slice()).unwrap_or_default();
            let steps = vec![operation.step(round, sent, rows)?];
            round.add(sent, steps, &result);
        }
        Ok(result.err())
    }

    async fn transaction(
        &mut self,
        round: &Round,
        plan: &[Operation],
        lingers: bool,
    ) -> Result<()> {
        let began = round.tick();
        let mut steps = Vec::new();
        let mut result = self.session.begin(self.level.begin).await;
        for (position, operation) in plan.iter().enumerate() {
            if result.is_err() {
                break;
            }
            if lingers && position + 2 == plan.len() {
                // This lets faults begin while a snapshot is open.
                self.shared.continues_after(LINGERING_PAUSES, &mut self.random).await;
            }
            let sent = round.tick();
            let (sql, parameters) =
                operation.statement(self.level.table, round, sent.cast_signed());
            match self.session.in_block(&sql, &parameters).await {
                Ok(completion) => steps.push(operation.step(round, sent, &completion.rows)?),
                Err(failure) => result = Err(failure),
            }
        }
        let has_appends = steps.iter().any(|step| !step.appends.is_empty());
        if result.is_ok() {
            round.commits.add_permits(has_appends.into());
            result = self.end().await;
        }
        self.count(plan, has_appends, &result);
        round.add(began, steps, &result);
        Ok(())
    }

    async fn end(&mut self) -> Result<(), Failure> {
        if self.role == Role::Impatient {
            return impatiently(self.session.commit(), &mut self.random).await;
        }
        if self.role == Role::Writer && self.random.random_ratio(1, 10) {
            self.session.roll_back().await;
            return Err(Failure::new("", "the client has rolled back"));
        }
        self.session.commit().await
    }

    fn count(&self, plan: &[Operation], has_appends: bool, result: &Result<(), Failure>) {
        let level = self.level;
        let reads = plan.iter().filter_map(|operation| operation.check(level));
        match result {
            Ok(()) if has_appends => {
                reads.chain([level.writers]).for_each(|it| self.shared.add(it))
            }
            Ok(()) => self.shared.add(level.readers),
            Err(Failure::Unknown(_)) if has_appends => self.shared.add(level.unknown),
            Err(failure) if self.role == Role::Reader => {
                self.shared.note_error(level.readers, failure);
            }
            Err(failure) => {
                reads.chain([level.writers]).for_each(|it| self.shared.note_error(it, failure));
            }
        }
    }
}

impl Operation {
    const fn check(self, level: Level) -> Option<Check> {
        match self {
            Self::Get(_) | Self::GetTwo(..) => Some(level.by_key),
            Self::Lookup(_) => Some(level.by_index),
            Self::KeyRange(_) | Self::Scan(_) | Self::AnalyticalScan(_) => Some(level.by_scan),
            _ => None,
        }
    }

    fn statement(self, table: &str, round: &Round, item: Item) -> (String, Vec<i64>) {
        let select = |condition| format!("select id, items from {table} where {condition}");
        let insert = format!("insert into {table} as l values ($1, $2, 1, $3)");
        let update =
            |condition| format!("update {table} l {APPEND} $1 where {condition} returning id");
        let number = round.number;
        match self {
            Self::Get(key) => (select("id = $1"), vec![key]),
            Self::GetTwo(first, second) => (select("id in ($1, $2)"), vec![first, second]),
            Self::Lookup(length) => {
                (select("round = $1 and length >= $2"), vec![number, length.into()])
            }
            Self::KeyRange(length) => (
                select("id >= $1 and id < $2 and length >= $3"),
                vec![round.keys().start, round.keys().end, length.into()],
            ),
            Self::Scan(length) => {
                (select("round + 0 = $1 and length >= $2"), vec![number, length.into()])
            }
            // The row executor leaves a volatile condition to the analytical engine.
            Self::AnalyticalScan(length) => (
                select("round + 0 = $1 and length >= $2 and random() < 2"),
                vec![number, length.into()],
            ),
            Self::Insert(key) => (insert, vec![key, number, item]),
            Self::Upsert(key) => (
                format!("{insert} on conflict (id) do update {APPEND} excluded.items"),
                vec![key, number, item],
            ),
            Self::Update(key) => (update("id = $2"), vec![item, key]),
            Self::UpdateAll(length) => {
                (update("round = $2 and length >= $3"), vec![item, number, length.into()])
            }
        }
    }

    /// Interprets the rows of a response. A write appends the tick at which it was sent.
    fn step(self, round: &Round, sent: Tick, rows: &[Vec<String>]) -> Result<Step> {
        let all = || round.keys().collect();
        let (name, keys, length): (_, Vec<Key>, _) = match self {
            Self::Get(key) => ("select by key", vec![key], 1),
            Self::GetTwo(first, second) => ("select by keys", vec![first, second], 1),
            Self::Lookup(length) => ("select by index", all(), length),
            Self::KeyRange(length) => ("select by key range", all(), length),
            Self::Scan(length) => ("select by scan", all(), length),
            Self::AnalyticalScan(length) => ("select by analytical scan", all(), length),
            Self::Insert(_) => ("insert", Vec::new(), 1),
            Self::Upsert(_) => ("upsert", Vec::new(), 1),
            Self::Update(key) => ("update by key", vec![key], 1),
            Self::UpdateAll(length) => ("update by index", all(), length),
        };
        let length = usize::from(length);
        let reads = keys.into_iter().map(|key| (key, Seen::ShorterThan(length))).collect();
        let mut step = Step { name, sent, reads, ..Step::default() };
        if let Self::Insert(key) | Self::Upsert(key) = self {
            step.appends.insert(key, sent.cast_signed());
        }
        for row in rows {
            add_row(&mut step, row).with_context(|| format!("{name} has returned {rows:?}"))?;
        }
        Ok(step)
    }
}

/// Replaces the absence of a row with its list, or with the append to it.
fn add_row(step: &mut Step, row: &[String]) -> Result<()> {
    let key = row.first().context("a row has no column")?.parse()?;
    let Some(Seen::ShorterThan(length)) = step.reads.remove(&key) else {
        bail!("row {key} is repeated, or was not requested");
    };
    if let Some(text) = row.get(1) {
        let items = text.split(' ').map(str::parse).collect::<Result<Vec<Item>, _>>()?;
        ensure!(items.len() >= length, "row {key} has fewer than {length} items");
        step.reads.insert(key, Seen::List(items));
    } else {
        step.appends.insert(key, step.sent.cast_signed());
    }
    Ok(())
}
