//! Adds the claims of unique constraints to transactions, and finds the row that has a value.

mod builds;
mod reads;
mod upkeep;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_shard::transactions::PlacedStep;
use breccia_shard::transactions::spills::SpillRef;
use breccia_shard::typed::RowCodec;
use breccia_shard::unique::{
    Conflict, ENTRIES, EntryId, Forecast, Purpose, UNCLAIMED, UniqueTable, UniqueTables,
    append_claims,
};
use breccia_transactions::Transaction;
use breccia_types::edit::{Edited, UniqueValue};
use breccia_types::kv::Row;
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use breccia_types::transaction::Step;
use breccia_types::{RequestError, ShardId, Table, TableId};
use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

pub(crate) use self::builds::claim_page;
pub(super) use self::builds::commit_steps;
pub(super) use self::reads::Reads;
pub(crate) use self::upkeep::Upkeep;
pub(crate) use self::writes::Guarded;
use super::{Coordinators, Sender, Transactions};
use crate::base::context;
use crate::base::view::ClusterView;
use crate::storage::row_locks::UNLOCKED;

/// The size of the rows and programs from which they are evaluated on a thread that may block.
const INLINE_BYTES_MAX: usize = 32 << 10;
/// The most new rows whose entries are assumed to be absent. One that exists costs an attempt.
const UNREAD_ROWS_MAX: usize = 8;
/// The bounds on the pause before a transaction is planned again.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(100);

pub(super) const BUSY: RequestError = RequestError::Busy { shard: ShardId::META };

/// What a plan takes the entries of its claims to be. Guards verify that.
#[derive(Clone, Copy)]
enum Entries<'a> {
    Absent,
    /// They are read, with the spills of the transaction.
    Read(&'a [SpillRef]),
}

/// Spaces out the attempts of a write that has lost a race.
pub(crate) struct Retries {
    deadline: Instant,
    pause: Duration,
}

impl Coordinators {
    /// Commits a transaction together with the entries for its unique values. It needs
    /// `extra_bytes` of memory in addition to its steps.
    pub(super) async fn coordinate(
        &self,
        transaction: Transaction,
        sender: Sender,
        extra_bytes: usize,
        arbiters: &[u32],
    ) -> Result<Edited, RequestError> {
        let forecasts = self.forecasts(&transaction.steps);
        if !forecasts.is_empty() {
            return Box::pin(self.claim(transaction, sender, forecasts, extra_bytes, arbiters))
                .await;
        }
        let first = transaction.steps.first().and_then(|placed| placed.step.table());
        match self.attach(transaction, sender, extra_bytes).await {
            // This node and a shard disagree on the schema.
            Err(RequestError::GuardFailed { index }) if index == UNCLAIMED as usize => {
                Err(first.map_or(BUSY, |table| RequestError::SchemaChanged { id: table.id }))
            }
            result => result,
        }
    }

    /// Appends the claims to the steps of a round, whose transaction has locked their entries.
    pub(super) async fn add_claims(
        &self,
        steps: &mut Vec<PlacedStep>,
        spills: &[SpillRef],
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let forecasts = self.forecasts(steps);
        let purpose = Purpose::Write { arbiters: &[], is_tentative: false };
        self.plan(steps, forecasts, purpose, Entries::Read(spills), deadline).await.map(drop)
    }

    fn forecasts(&self, steps: &[PlacedStep]) -> BTreeMap<TableId, Forecast> {
        let state = self.cluster.view.present();
        state
            .as_ref()
            .map(|state| Forecast::all(|id| state.enforced_rule(id), steps))
            .unwrap_or_default()
    }

    /// Plans and commits until no guard of a claim fails, which leaves the request id unused.
    async fn claim(
        &self,
        transaction: Transaction,
        sender: Sender,
        mut forecasts: BTreeMap<TableId, Forecast>,
        extra_bytes: usize,
        arbiters: &[u32],
    ) -> Result<Edited, RequestError> {
        let deadline = Instant::now() + transaction.timeout;
        let mut retries = Retries::until(deadline);
        let given = &transaction.steps;
        // Entries are not read at one instant, so a row that has just committed may show up in
        // another constraint before it does in an arbiter.
        let mut is_tentative = !arbiters.is_empty();
        // The values of a few new rows rarely have entries, so the first attempt does not read them.
        let is_new = arbiters.is_empty()
            && given.len() <= UNREAD_ROWS_MAX
            && given
                .iter()
                .all(|it| matches!(&it.step, Step::Edit(edit) if edit.action.only_inserts()));
        let mut entries = if is_new { Entries::Absent } else { Entries::Read(&[]) };
        loop {
            let mut attempt = transaction.clone();
            let purpose = Purpose::Write { arbiters, is_tentative };
            let conflicts =
                self.plan(&mut attempt.steps, forecasts, purpose, entries, deadline).await?;
            attempt.timeout = deadline.saturating_duration_since(Instant::now());
            attempt.lock_timeout = attempt.lock_timeout.filter(|limit| *limit < attempt.timeout);
            let extra_bytes = extra_bytes + size_of_val(given.as_slice());
            match self.attach(attempt, sender.clone(), extra_bytes).await {
                Err(RequestError::GuardFailed { index })
                    if index >= given.len() && index != UNLOCKED as usize =>
                {
                    is_tentative &= !conflicts.contains_key(&index);
                    if let Some(Conflict { claim, .. }) = conflicts.get(&index)
                        && arbiters.contains(&claim.entry.value.constraint)
                    {
                        let own = given.iter().position(|it| it.step.key() == Some(&claim.key));
                        return Err(RequestError::GuardFailed { index: own.unwrap_or(0) });
                    }
                }
                Err(RequestError::SchemaChanged { .. })
                    if !given.iter().any(PlacedStep::is_edit) => {}
                result => return result,
            }
            if matches!(std::mem::replace(&mut entries, Entries::Read(&[])), Entries::Read(_)) {
                retries.pause().await?;
            }
            forecasts = self.forecasts(given);
        }
    }

    /// Appends the claims, and returns the conflicts that the caller handles, by position.
    async fn plan(
        &self,
        steps: &mut Vec<PlacedStep>,
        forecasts: BTreeMap<TableId, Forecast>,
        purpose: Purpose<'_>,
        entries: Entries<'_>,
        deadline: Instant,
    ) -> Result<BTreeMap<usize, Conflict>, RequestError> {
        let memory = self.charge(0);
        let spills = if let Entries::Read(spills) = entries { spills } else { &[] };
        let reads = Reads { cluster: &self.cluster, deadline, memory: Some(&memory), spills };
        let mut tables = UniqueTables::new();
        let mut claims = Vec::new();
        for (id, forecast) in forecasts {
            tables.insert(id, forecast.table.clone());
            let stored = reads.values(forecast.table.rows, &forecast.unread).await?;
            let read_bytes: usize = stored.iter().flatten().map(Bytes::len).sum();
            // The forecast also holds the new form of each row.
            memory.set(memory.bytes() + read_bytes);
            let bytes = forecast.bytes() + read_bytes;
            let found = compute(bytes, move || forecast.claims(stored)).await??;
            if !found.is_empty() {
                check_entries(&self.cluster.view, id)?;
            }
            claims.extend(found);
            check_size(steps, 2 * claims.len())?;
        }
        let named = match entries {
            Entries::Absent => vec![None; claims.len()],
            Entries::Read(_) => reads.named(&claims).await?,
        };
        let conflicts = append_claims(steps, &tables, &claims, &named, purpose);
        check_size(steps, 0).map(|()| conflicts)
    }
}

#[doc(hidden)]
impl<'a> Transactions<'a> {
    /// Returns the row that has each value now. A row that the caller may not read has an empty
    /// value, and its key must not be shown. A constraint that is being added may miss older rows.
    ///
    /// # Errors
    /// [`RequestError::NotPermitted`] unless the caller may write some keys of the table,
    /// [`RequestError::SchemaChanged`] if a constraint no longer exists,
    /// [`RequestError::TransactionTooLarge`] if the rows are too large, or any error of a read.
    pub fn holders(
        self,
        table: &'a Table,
        values: &'a [UniqueValue],
    ) -> BoxFuture<'a, Result<Vec<Option<Row>>, RequestError>> {
        Box::pin(async move {
            if values.is_empty() {
                return Ok(Vec::new());
            }
            self.caller.check_writer(&table.name)?;
            let unique = self.unique_table(table)?;
            if !values.iter().all(|value| unique.enforces(*value)) {
                return Err(RequestError::SchemaChanged { id: table.id });
            }
            let cluster = self.handle.cluster.as_ref();
            check_entries(&cluster.view, table.id)?;
            let memory = self.handle.coordinators.charge(0);
            let spills = &self.sender.to_shared().spills();
            let reads =
                Reads { cluster, deadline: context::deadline(), memory: Some(&memory), spills };
            let entries: Vec<_> =
                values.iter().map(|&value| EntryId { table: table.id, value }.key()).collect();
            let named = reads.values(ENTRIES, &entries).await?;
            let keys: Vec<_> = named.iter().flatten().cloned().collect();
            if keys.is_empty() {
                return Ok(vec![None; values.len()]);
            }
            let mut found = reads.rows(unique.rows, &keys).await?.into_iter();
            let rows: Vec<_> =
                named.iter().map(|key| key.as_ref().and_then(|_| found.next()?)).collect();
            let bytes = rows.iter().flatten().map(|row| row.value.len()).sum();
            let values = values.to_vec();
            let mut rows = compute(bytes, move || without_stale(&unique, &values, rows)).await?;
            for row in rows.iter_mut().flatten() {
                let key = row.key.clone();
                let read = Step::Check { table: table.to_ref(), key, expected: None };
                if self.caller.check_permission(table, &read).is_err() {
                    row.value = Bytes::new();
                }
            }
            Ok(rows)
        })
    }

    fn unique_table(self, table: &Table) -> Result<UniqueTable, RequestError> {
        let state = self.handle.cluster.view.known_state()?;
        // Only the transaction that has drafted a table can hold locks on it.
        let is_holder = matches!(self.sender, Sender::Holder { .. });
        let rule =
            if is_holder { state.enforced_rule(table.id) } else { state.typed.get(&table.id) };
        rule.map(|rule| UniqueTable::new(table.id, rule))
            .ok_or(RequestError::SchemaChanged { id: table.id })
    }
}

impl Retries {
    pub(crate) const fn until(deadline: Instant) -> Self {
        Self { deadline, pause: PAUSE_MIN }
    }

    /// Fails while there is still time to tell the client that nothing was written.
    pub(crate) async fn pause(&mut self) -> Result<(), RequestError> {
        if Instant::now() + 4 * self.pause >= self.deadline {
            return Err(BUSY);
        }
        sleep(self.pause.mul_f64(rand::random())).await;
        self.pause = PAUSE_MAX.min(2 * self.pause);
        Ok(())
    }
}

fn without_stale(
    table: &UniqueTable,
    values: &[UniqueValue],
    mut rows: Vec<Option<Row>>,
) -> Vec<Option<Row>> {
    let mut codec = RowCodec::new(Arc::clone(&table.schema));
    for (row, value) in rows.iter_mut().zip(values) {
        row.take_if(|row| !codec.unique_values(&row.value).contains(value));
    }
    rows
}

async fn compute<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RequestError> {
    if bytes <= INLINE_BYTES_MAX {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(RequestError::internal)
}

fn check_size(steps: &[PlacedStep], more: usize) -> Result<(), RequestError> {
    let commands = steps.len() + more;
    let bytes: usize = steps.iter().map(|placed| placed.step.bytes()).sum();
    if commands > TRANSACTION_COMMANDS_MAX || bytes > TRANSACTION_BYTES_MAX {
        return Err(RequestError::TransactionTooLarge { commands, bytes });
    }
    Ok(())
}

/// Whether a missing entry proves that no row of a table has a value.
pub(crate) fn has_all_entries(view: &ClusterView, table: TableId) -> bool {
    !view.is_recovering()
        && view.present().as_ref().is_some_and(|state| !state.rules.typed.lacks_entries(table))
}

/// Fails while a missing entry would not prove that a value is free.
fn check_entries(view: &ClusterView, table: TableId) -> Result<(), RequestError> {
    if has_all_entries(view, table) {
        return Ok(());
    }
    let state = view.known_state()?;
    let known = state.kept_tables().find(|known| known.id == table);
    let name = known.map_or_else(|| table.to_string(), |known| format!("{:?}", known.name));
    let reason = format!(
        "table {name} accepts no new unique values until its constraints are verified after a \
         restore or a recovery; see `breccia sql --passes`"
    );
    Err(RequestError::ShardUnavailable { shard: ShardId::META, reason })
}
