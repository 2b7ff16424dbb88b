//! The committed values on which an open transaction depends.

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use breccia_types::redis::Database;
use breccia_types::{Table, TableId, TableKind};
use bytes::Bytes;
use parking_lot::Mutex;

/// The memory of an entry besides its key and value, in a map whose nodes may be half empty.
const ENTRY_BYTES: usize = 2 * (size_of::<Bytes>() + size_of::<Option<Bytes>>());

/// The rows that must be unchanged when a transaction commits. A savepoint does not undo a read.
#[derive(Debug, Default)]
pub struct Reads(Mutex<State>);

/// A row as a transaction has seen it.
#[derive(Debug, Clone, PartialEq)]
pub struct Seen {
    /// The row's table.
    pub table: Arc<Table>,
    /// The row's key.
    pub key: Bytes,
    /// The committed value, or `None` if there was no row.
    pub value: Option<Bytes>,
}

#[derive(Debug, Default)]
struct State {
    tables: BTreeMap<TableId, TableReads>,
    rows: usize,
    /// The size of all keys and values.
    bytes: usize,
}

#[derive(Debug)]
struct TableReads {
    table: Arc<Table>,
    /// Whether a query has returned a row `for update` or `for share`.
    is_locked: bool,
    rows: BTreeMap<Bytes, Option<Bytes>>,
}

impl Reads {
    /// Records a committed value, or the absence of a row.
    ///
    /// # Errors
    /// 40001 if the row was seen with another value, 54000 beyond the limits of a transaction, or
    /// 0A000 if the table's rows cannot be guarded.
    pub fn record(&self, table: &Arc<Table>, key: &Bytes, value: Option<&Bytes>) -> Result<()> {
        check_guardable(table)?;
        self.0.lock().insert(table, key, value.cloned())
    }

    /// Lists the recorded rows, ordered by table and key.
    #[must_use]
    pub fn all(&self) -> Vec<Seen> {
        let state = self.0.lock();
        let mut all = Vec::with_capacity(state.rows);
        for TableReads { table, rows, .. } in state.tables.values() {
            all.extend(rows.iter().map(|(key, value)| Seen {
                table: Arc::clone(table),
                key: key.clone(),
                value: value.clone(),
            }));
        }
        all
    }

    /// Whether no row is recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.lock().rows == 0
    }

    /// Whether a query has returned a row `for update` or `for share`.
    #[must_use]
    pub fn has_locked(&self) -> bool {
        self.0.lock().tables.values().any(|reads| reads.is_locked)
    }

    /// Whether a query has returned a row of this table `for update` or `for share`.
    #[must_use]
    pub fn has_locked_in(&self, table: TableId) -> bool {
        self.0.lock().tables.get(&table).is_some_and(|reads| reads.is_locked)
    }

    /// The memory that the recorded rows take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let state = self.0.lock();
        state.bytes + state.rows * ENTRY_BYTES
    }

    /// Removes the recorded rows of a table.
    pub fn forget(&self, table: TableId) {
        let mut state = self.0.lock();
        let Some(removed) = state.tables.remove(&table) else { return };
        state.rows -= removed.rows.len();
        state.bytes -= removed.rows.iter().map(|(key, row)| bytes_of(key, row)).sum::<usize>();
    }

    /// Notes a table that a query reads, because its results name the table only by its id.
    pub fn register(&self, table: &Arc<Table>) {
        self.0.lock().of(table);
    }

    /// Notes that a row of a registered table is locked, and returns that table.
    pub(super) fn note_locked(&self, id: TableId) -> Option<Arc<Table>> {
        let mut state = self.0.lock();
        let reads = state.tables.get_mut(&id)?;
        reads.is_locked = true;
        Some(Arc::clone(&reads.table))
    }
}

impl State {
    fn of(&mut self, table: &Arc<Table>) -> &mut TableReads {
        let empty =
            || TableReads { table: Arc::clone(table), is_locked: false, rows: BTreeMap::new() };
        self.tables.entry(table.id).or_insert_with(empty)
    }

    fn insert(&mut self, table: &Arc<Table>, key: &Bytes, row: Option<Bytes>) -> Result<()> {
        if let Some(seen) = self.of(table).rows.get(key) {
            return if *seen == row { Ok(()) } else { Err(conflict(table)) };
        }
        let bytes = self.bytes + bytes_of(key, &row);
        if self.rows >= TRANSACTION_COMMANDS_MAX || bytes > TRANSACTION_BYTES_MAX {
            return Err(too_large());
        }
        self.of(table).rows.insert(key.clone(), row);
        self.rows += 1;
        self.bytes = bytes;
        Ok(())
    }
}

fn check_guardable(table: &Table) -> Result<()> {
    if matches!(table.options.kind, TableKind::Plain | TableKind::Versioned)
        && !table.options.partition.has_components()
        && Database::of_table(table.id).is_none()
    {
        return Ok(());
    }
    let what = format!("locking the rows of \"{}\"", table.name);
    Err(Error::unsupported(what)
        .with_detail("Transactions cannot guard the rows of monoid, Redis or service tables."))
}

fn bytes_of(key: &[u8], row: &Option<Bytes>) -> usize {
    key.len() + row.as_ref().map_or(0, Bytes::len)
}

fn conflict(table: &Table) -> Error {
    let message = "could not serialize access due to concurrent update";
    Error::new(SqlState::SERIALIZATION_FAILURE, message)
        .with_detail(format!("A row of \"{}\" has changed since it was read.", table.name))
        .with_hint("Retry the transaction.")
}

fn too_large() -> Error {
    let message = format!(
        "a transaction can guard at most {TRANSACTION_COMMANDS_MAX} rows and \
         {TRANSACTION_BYTES_MAX} bytes"
    );
    Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
}
