//! Runs the queries that have a locking clause, such as `for update`.
//!
//! A query finds candidates, and then locks their rows. If one has changed in between, the query
//! runs again and keeps its locks, so it ends up with the newest rows.

mod held;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use breccia_postgres_dialect::Analyzed;
use breccia_postgres_dialect::locking::{LockedTable, LockingQuery, Patience};
use breccia_postgres_dialect::write::{Isolation, outdated};
use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_resources::memory::Reservation;
use breccia_types::kv::Row;
use breccia_types::limits::TRANSACTION_COMMANDS_MAX;
use breccia_types::lock::{RowMode, TableMode};
use breccia_types::{Table, TableId};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::errors::definite;
use crate::load::Batches;
use crate::queries::row_bytes;
use crate::reader::{HeldRow, Locked};
use crate::request::grow;
use crate::transaction::{conflict, outgrown};
use crate::write::{RowDecoder, bytes_of, check_result};
use crate::{Request, Statements, Transaction};

/// The number of candidates that `skip locked` reads at first, and the factor for each further try.
const WINDOW_MIN: usize = 16;
const WINDOW_GROWTH: usize = 4;
/// A window that stands for no limit.
const WINDOW_MAX: usize = 1 << 40;

/// After many skipped rows, a call requests further ones, which it may have to release again.
const SKIPS_PER_SPARE: usize = 16;
const SPARES_MAX: usize = 1_024;

type Rows = Vec<Vec<Value>>;

/// One execution of a [`LockingQuery`].
struct Search<'a> {
    statements: &'a Statements,
    query: &'a LockingQuery,
    /// The stored table for each of the query's locked tables.
    tables: Vec<Arc<Table>>,
    transaction: &'a Transaction,
    request: Request<'a>,
    stamp: u64,
    locked: Locked,
}

/// A statement in which the rows of some locking subqueries have taken their place.
struct Remainder {
    analyzed: Arc<Analyzed>,
    parameters: Arc<[Value]>,
    locked: Locked,
}

/// What has become of a row that was requested.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Locked,
    Skipped,
}

impl Statements {
    /// Returns the rows of a query that has locking clauses. Without a transaction, the locks end
    /// at once.
    ///
    /// # Errors
    /// Any error of the query, 55P03, 40P01, or 40001 above `read committed`.
    pub fn locked_rows<'a>(
        &'a self,
        analyzed: &'a Arc<Analyzed>,
        request: Request<'a>,
    ) -> BoxFuture<'a, Result<Rows>> {
        Box::pin(request.context().scope(async move {
            self.sql.check_available().await?;
            let own = self.within(request);
            let statements = own.as_deref().unwrap_or(self);
            let batches = statements.lock_and_read(Arc::clone(analyzed), request).await?;
            collect(batches, &request.account.reservation()).await
        }))
    }

    pub(crate) fn lock_and_read<'s, 'a: 's>(
        &'s self,
        analyzed: Arc<Analyzed>,
        request: Request<'a>,
    ) -> BoxFuture<'s, Result<Batches<'a>>> {
        Box::pin(async move {
            let own = request
                .transaction
                .is_none()
                .then(|| self.begin(Isolation::ReadCommitted, request.account));
            let locking = Request { transaction: request.transaction.or(own.as_ref()), ..request };
            let parameters = Arc::clone(request.parameters);
            let mut rest = Remainder { analyzed, parameters, locked: Locked::default() };
            let outermost = request.interruptible(self.lock_all(&mut rest, locking)).await;
            if let Some(own) = &own {
                own.locks.release_all(false).done().await;
                rest.locked.rows.clear();
            }
            match outermost? {
                Some(rows) => Ok(stream::iter((!rows.is_empty()).then_some(Ok(rows))).boxed()),
                None => self.read(&rest.analyzed, &rest.parameters, request, &rest.locked).await,
            }
        })
    }

    /// Replaces the subqueries that lock with their rows. Returns those of the whole query, if
    /// that locks too.
    async fn lock_all(&self, rest: &mut Remainder, request: Request<'_>) -> Result<Option<Rows>> {
        while rest.analyzed.locking().is_some() {
            let count = rest.parameters.len();
            let whole = Arc::clone(&rest.analyzed);
            let query = if whole.knows_next_locking() {
                whole.next_locking(count)?
            } else {
                request.compute(move |_, _| whole.next_locking(count)).await?
            };
            let extended = Request { parameters: &rest.parameters, ..request };
            let (rows, mut held) = Search::new(self, &query, extended).await?.run().await?;
            if query.is_outermost {
                return Ok(Some(rows));
            }
            rest.locked.rows.append(&mut held);
            if let [row] = rows.as_slice() {
                rest.parameters = rest.parameters.iter().chain(row).cloned().collect();
            }
            let whole = Arc::clone(&rest.analyzed);
            rest.analyzed = match query.filled(rows.len()) {
                Some(filled) => filled,
                None => {
                    request
                        .compute(move |_, _| Ok(whole.with_locked_rows(&query, &rows, count)))
                        .await?
                }
            };
        }
        Ok(None)
    }
}

impl<'a> Search<'a> {
    async fn new(
        statements: &'a Statements,
        query: &'a LockingQuery,
        request: Request<'a>,
    ) -> Result<Self> {
        let transaction = request.transaction.ok_or_else(|| Error::internal("no transaction"))?;
        let mut tables = Vec::new();
        for LockedTable { table: described, .. } in &query.locking.tables {
            let table = statements.node.table(&described.name).await.map_err(definite)?;
            if table.id.get() != described.id {
                return Err(outdated());
            }
            statements.check_lockable(&table)?;
            statements.check_may_write(&table.name)?;
            tables.push(table);
        }
        let skips_locked = query.locking.tables.iter().all(|it| it.patience == Patience::Skip);
        let locked = Locked { skips_locked, ..Locked::default() };
        let stamp = transaction.tick();
        Ok(Self { statements, query, tables, transaction, request, stamp, locked })
    }

    /// Returns the result, and those of its stored rows that the rest of the statement may reuse.
    async fn run(&mut self) -> Result<(Rows, Vec<HeldRow>)> {
        if let Some(row) = self.lock_by_key().await? {
            self.locked.rows.push(row);
            let (rows, held) = self.find_and_lock().await?;
            if !rows.is_empty() {
                return Ok((rows, held));
            }
            // The lock on the table has ended with that on the row.
            self.locked.rows.clear();
        }
        for table in &self.tables {
            let mode = TableMode::RowShare;
            self.statements.lock_for_use(self.transaction, table, mode, self.request).await?;
        }
        self.stamp = self.transaction.tick();
        let skipped = self.only_table().filter(|_| self.locked.skips_locked);
        self.locked.skipper =
            skipped.map(|(table, locked)| self.transaction.locks.skipper(table.id, locked.mode));
        self.find_and_lock().await
    }

    /// Returns the locked table, if there is just one and the query names it once.
    fn only_table(&self) -> Option<(&Arc<Table>, &LockedTable)> {
        let first = self.tables.first().zip(self.query.locking.tables.first());
        first.filter(|_| self.query.names_table_once)
    }

    async fn find_and_lock(&self) -> Result<(Rows, Vec<HeldRow>)> {
        let mut window = WINDOW_MIN;
        let (mut rows, offset) = loop {
            let memory = self.request.account.reservation();
            let parameters = self.parameters(window)?;
            let candidates = match collect(self.candidates(&parameters).await?, &memory).await {
                Err(error)
                    if error.state() == SqlState::PROGRAM_LIMIT_EXCEEDED
                        && self.locked.skips_locked =>
                {
                    drop(memory);
                    break Box::pin(self.skip_many()).await?;
                }
                result => result?,
            };
            let is_cut = self.query.leaves_limit && candidates.len() >= window;
            let (limit, offset) = self.counts(candidates.first())?;
            let wanted = limit.saturating_add(offset);
            if !(is_cut && wanted > window) {
                match self.lock(candidates, wanted).await? {
                    Some(rows) if rows.len() >= wanted || !is_cut => break (rows, offset),
                    Some(_) => {}
                    None => continue,
                }
            }
            window = window.max(wanted).saturating_mul(WINDOW_GROWTH);
            window = window.min(TRANSACTION_COMMANDS_MAX + 1);
        };
        let mut kept = HashSet::<(TableId, Bytes)>::new();
        for row in &rows {
            for (at, table) in self.tables.iter().enumerate() {
                kept.insert((table.id, self.key_of(row, at)?));
            }
        }
        let keeps = |table, key: &Bytes| kept.contains(&(table, key.clone()));
        self.transaction.locks.release_from(self.stamp, keeps).done().await;
        rows.drain(..offset.min(rows.len()));
        let held = if self.query.is_outermost { Vec::new() } else { self.held_rows(&rows)? };
        rows.iter_mut().for_each(|row| row.truncate(self.query.width));
        Ok((rows, held))
    }

    /// Works through more candidates than fit in memory. Returns the locked ones, and the offset.
    async fn skip_many(&self) -> Result<(Rows, usize)> {
        let memory = self.request.account.reservation();
        let parameters = self.parameters(WINDOW_MAX)?;
        let mut batches = self.candidates(&parameters).await?;
        let mut rows = Vec::new();
        let mut offset = 0;
        let mut wanted = usize::MAX;
        while rows.len() < wanted
            && let Some(batch) = batches.try_next().await?
        {
            if let Some(first) = batch.first() {
                let (limit, skipped) = self.counts(Some(first))?;
                offset = skipped;
                wanted = limit.saturating_add(offset);
            }
            let locked = self.lock(batch, wanted - rows.len()).await?.unwrap_or_default();
            append(&mut rows, locked, &memory).await?;
        }
        Ok((rows, offset))
    }

    /// Returns the parameters of the query for candidates.
    fn parameters(&self, window: usize) -> Result<Arc<[Value]>> {
        let given = self.request.parameters;
        if !self.query.leaves_limit {
            return Ok(Arc::clone(given));
        }
        let window = Value::Int(window.try_into().map_err(Error::internal)?);
        Ok(given.iter().cloned().chain([window]).collect())
    }

    async fn candidates<'p>(&'p self, parameters: &'p Arc<[Value]>) -> Result<Batches<'p>> {
        self.statements.read(&self.query.candidates, parameters, self.request, &self.locked).await
    }

    /// Returns the limit and the offset that are left to apply.
    fn counts(&self, candidate: Option<&Vec<Value>>) -> Result<(usize, usize)> {
        let counts = candidate.filter(|_| self.query.leaves_limit).and_then(|it| it.last_chunk());
        let Some([limit, offset]) = counts else { return Ok((usize::MAX, 0)) };
        let count = |value: &Value, absent, clause, state| match value {
            Value::Null => Ok(absent),
            value => usize::try_from(value.int()?)
                .map_err(|_| Error::new(state, format!("{clause} must not be negative"))),
        };
        Ok((
            count(limit, usize::MAX, "LIMIT", SqlState::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE)?,
            count(offset, 0, "OFFSET", SqlState::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE)?,
        ))
    }

    /// Locks candidates in their order until it has enough. Returns `None` if one has changed.
    async fn lock(&self, candidates: Rows, wanted: usize) -> Result<Option<Rows>> {
        let mut candidates = candidates.into_iter();
        let mut verdicts = Vec::from_iter(self.tables.iter().map(|_| BTreeMap::new()));
        let mut locked = Vec::new();
        let count = candidates.len();
        while locked.len() < wanted && candidates.len() > 0 {
            let spare =
                ((count - candidates.len() - locked.len()) / SKIPS_PER_SPARE).min(SPARES_MAX);
            let size = (wanted - locked.len()).saturating_add(spare);
            let mut batch = Vec::from_iter(candidates.by_ref().take(size));
            for (at, verdicts) in verdicts.iter_mut().enumerate() {
                if !self.lock_in_table(at, &batch, verdicts).await? {
                    return Ok(None);
                }
                batch.retain(|row| {
                    self.key_of(row, at).is_ok_and(|it| verdicts.get(&it) == Some(&Verdict::Locked))
                });
            }
            locked.append(&mut batch);
        }
        locked.truncate(wanted);
        Ok(Some(locked))
    }

    /// Adds the verdicts on the rows that some candidates have in the locked table at a position.
    /// Returns `false` if a row is no longer the one from which its candidate was computed.
    async fn lock_in_table(
        &self,
        at: usize,
        batch: &[Vec<Value>],
        verdicts: &mut BTreeMap<Bytes, Verdict>,
    ) -> Result<bool> {
        let Some((table, locked)) = self.tables.get(at).zip(self.query.locking.tables.get(at))
        else {
            return Ok(true);
        };
        let mut decoder = RowDecoder::new(&locked.table);
        let mut wishes = Vec::new();
        let mut shown = Vec::new();
        for row in batch {
            let key = self.key_of(row, at)?;
            if verdicts.contains_key(&key) {
                continue;
            }
            verdicts.insert(key.clone(), Verdict::Locked);
            if self.transaction.needs_lock(table.id, &key, locked.mode) {
                wishes.push((key, locked.mode));
                shown.push(decoder.stored_form(bytes_of(row.get(self.query.width + 2 * at + 1))?));
            }
        }
        let options = self.request.lock_options(self.stamp);
        let has_snapshot = self.transaction.has_snapshot();
        // This mode allows updates, which are no reason to fail or to skip a row.
        let ignores_updates =
            locked.mode == RowMode::KeyShare && (has_snapshot || locked.patience == Patience::Skip);
        let mut is_current = |at: usize, row: Option<&Row>| {
            wishes.get(at).zip(shown.get(at)).is_some_and(|((key, _), shown)| {
                self.transaction.has_row(table.id, key)
                    || row
                        .is_some_and(|row| ignores_updates || decoder.has_value(table, row, shown))
            })
        };
        // No holder can undo a change since the snapshot.
        let mut waits = |at, row: Option<&Row>| {
            locked.patience == Patience::Wait && (!has_snapshot || is_current(at, row))
        };
        let results = self.transaction.lock_selected(table, &wishes, options, &mut waits).await?;
        for (at, ((key, _), result)) in wishes.iter().zip(results).enumerate() {
            let is_current = is_current(at, result.row.as_ref());
            let verdict = match locked.patience {
                Patience::NoWait if !result.is_granted => {
                    let message = format!(
                        "could not obtain lock on row in relation \"{}\"",
                        locked.table.sql_name().name
                    );
                    return Err(Error::new(SqlState::LOCK_NOT_AVAILABLE, message));
                }
                _ if has_snapshot && !is_current => return Err(conflict("a concurrent update")),
                _ if result.is_granted && is_current => Verdict::Locked,
                // Another transaction holds it, or did while this query ran.
                Patience::Skip => Verdict::Skipped,
                Patience::Wait | Patience::NoWait => return Ok(false),
            };
            verdicts.insert(key.clone(), verdict);
        }
        Ok(true)
    }

    fn key_of(&self, candidate: &[Value], at: usize) -> Result<Bytes> {
        bytes_of(candidate.get(self.query.width + 2 * at))
    }
}

async fn collect(mut batches: Batches<'_>, memory: &Reservation) -> Result<Rows> {
    let mut rows = Vec::new();
    while let Some(batch) = batches.try_next().await? {
        append(&mut rows, batch, memory).await?;
    }
    Ok(rows)
}

async fn append(rows: &mut Rows, mut more: Rows, memory: &Reservation) -> Result<()> {
    grow(memory, more.iter().map(|row| row_bytes(row)).sum()).await?;
    check_result(memory.bytes())?;
    rows.append(&mut more);
    if rows.len() > TRANSACTION_COMMANDS_MAX { Err(outgrown()) } else { Ok(()) }
}
