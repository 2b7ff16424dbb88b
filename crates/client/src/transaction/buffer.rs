//! The reads and writes of one run of a transaction. This module performs no I/O.

use std::collections::BTreeMap;

use breccia_types::kv::Expiry;
use bytes::Bytes;

use crate::batch::Command;
use crate::table::Table;
use crate::transact::Transact;

/// The rows that a run has used, by table name. Two handles with one name refer to the same rows,
/// even if the table was replaced between their openings.
#[derive(Debug, Default)]
pub(super) struct Buffer(BTreeMap<String, UsedTable>);

#[derive(Debug)]
struct UsedTable {
    table: Table,
    rows: BTreeMap<Bytes, UsedRow>,
}

#[derive(Debug, Default)]
struct UsedRow {
    /// The result of the first read from the cluster, if there was one.
    read: Option<Option<Bytes>>,
    /// The last put or deletion.
    write: Option<Write>,
    /// The operands that were merged after `write`.
    operands: Vec<Bytes>,
}

/// A put or, without a value, a deletion.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) value: Option<Bytes>,
    pub(super) expiry: Option<Expiry>,
}

impl Buffer {
    /// Whether a row has been read, put or deleted.
    pub(super) fn knows(&self, table: &Table, key: &[u8]) -> bool {
        self.row(table, key).is_some_and(|row| row.read.is_some() || row.write.is_some())
    }

    /// The value of a known row, as the run sees it.
    pub(super) fn value(&self, table: &Table, key: &[u8]) -> Option<Bytes> {
        let row = self.row(table, key)?;
        row.write.as_ref().map(|write| &write.value).or(row.read.as_ref())?.clone()
    }

    /// Records a read, unless a concurrent read of the same row has finished first.
    pub(super) fn record_read(&mut self, table: &Table, key: Bytes, value: Option<Bytes>) {
        self.row_mut(table, key).read.get_or_insert(value);
    }

    pub(super) fn write(&mut self, table: &Table, key: Bytes, write: Write) {
        let row = self.row_mut(table, key);
        row.write = Some(write);
        row.operands.clear();
    }

    pub(super) fn merge(&mut self, table: &Table, key: Bytes, operand: Bytes) {
        self.row_mut(table, key).operands.push(operand);
    }

    /// Returns the writes and the checks. The writes come first, because the shard of the first
    /// command usually applies them without locks, for which readers would have to wait.
    pub(super) fn into_commit(mut self) -> Transact {
        let mut commit = Transact::default();
        for UsedTable { table, rows } in self.0.values_mut() {
            for (key, row) in rows {
                if let Some(write) = row.write.take() {
                    commit.write(table, write.into_command(key, row.read.take()));
                }
                for operand in row.operands.drain(..) {
                    commit.write(table, Command::merge(key, operand));
                }
            }
        }
        self.append_checks(commit)
    }

    /// Returns a check for each read, and discards the writes.
    pub(super) fn into_checks(self) -> Transact {
        self.append_checks(Transact::default())
    }

    fn append_checks(self, mut commit: Transact) -> Transact {
        for UsedTable { table, rows } in self.0.into_values() {
            for (key, row) in rows {
                if let Some(expected) = row.read {
                    commit.check(&table, key, expected);
                }
            }
        }
        commit
    }

    fn row(&self, table: &Table, key: &[u8]) -> Option<&UsedRow> {
        self.0.get(&table.description().name)?.rows.get(key)
    }

    fn row_mut(&mut self, table: &Table, key: Bytes) -> &mut UsedRow {
        let unused = || UsedTable { table: table.clone(), rows: BTreeMap::new() };
        self.0.entry(table.name()).or_insert_with(unused).rows.entry(key).or_default()
    }
}

impl Write {
    /// A row that was also read needs only one command, a compare-and-set.
    fn into_command(self, key: &[u8], read: Option<Option<Bytes>>) -> Command {
        let command = match (read, self.value) {
            (Some(expected), new) => Command::compare_and_set(key, expected, new),
            (None, Some(value)) => Command::put(key, value),
            (None, None) => Command::delete(key),
        };
        match self.expiry {
            Some(expiry) => command.expiry(expiry),
            None => command,
        }
    }
}
