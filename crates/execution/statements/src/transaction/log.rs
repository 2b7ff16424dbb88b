//! The buffered edits of one table, and the rows that they are expected to leave.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use breccia_postgres_values::Result;
use breccia_reader::overlay::{BufferedRow, Overlay};
use breccia_schema::UniqueValue;
use breccia_types::edit::{Action, Edit, Guard, IfPresent, Report};
use breccia_types::kv::Row;
use breccia_types::{Table, Timestamp};
use bytes::Bytes;

use super::Size;

/// The memory of an entry without its data, including its places in the maps.
pub(super) const ENTRY_BYTES: usize = size_of::<Entry>() + 256;

pub(super) struct Log {
    pub(super) table: Arc<Table>,
    entries: Vec<Entry>,
    positions: HashMap<Bytes, Positions>,
    /// The unique values of the latest rows. A value can have several claims within a statement.
    claims: BTreeSet<Claim>,
}

pub(super) struct Entry {
    pub(super) stamp: u64,
    pub(super) edit: Edit,
    pub(super) row: BufferedRow,
    pub(super) expires_at: Option<Timestamp>,
    /// Whether the guards of the edits leave the row no other value at the commit.
    pub(super) is_exact: bool,
    pub(super) unique_values: Vec<UniqueValue>,
    /// The size of the log up to and including this entry.
    pub(super) total: Size,
    /// The position of the row's previous entry, which the log fills in.
    pub(super) previous: Option<usize>,
}

/// The entries of one row.
struct Positions {
    first: usize,
    latest: usize,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    value: UniqueValue,
    position: usize,
}

impl Log {
    pub(super) fn new(table: Arc<Table>) -> Self {
        Self { table, entries: Vec::new(), positions: HashMap::new(), claims: BTreeSet::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn size(&self) -> Size {
        self.entries.last().map(|entry| entry.total).unwrap_or_default()
    }

    pub(super) fn edits(&self) -> impl Iterator<Item = &Edit> {
        self.entries.iter().map(|entry| &entry.edit)
    }

    pub(super) fn last_stamp(&self) -> u64 {
        self.entries.last().map_or(0, |entry| entry.stamp)
    }

    pub(super) fn has_deleted(&self) -> bool {
        self.rows().any(|entry| entry.row.stored.is_some() && entry.row.value.is_none())
    }

    /// Whether a statement has only deleted rows, unlike an update that changes their keys.
    pub(super) fn has_run_delete(&self) -> bool {
        let mut statements = self.entries.chunk_by(|left, right| left.stamp == right.stamp);
        statements.any(|entries| entries.iter().all(|entry| entry.row.value.is_none()))
    }

    /// Returns the latest entry of each row.
    pub(super) fn rows(&self) -> impl Iterator<Item = &Entry> {
        self.positions.values().filter_map(|it| self.entries.get(it.latest))
    }

    pub(super) fn latest(&self, key: &[u8]) -> Option<&Entry> {
        self.entries.get(self.positions.get(key)?.latest)
    }

    /// Returns the rows that have a unique value, in the order in which they were written.
    pub(super) fn holders(&self, value: UniqueValue) -> impl Iterator<Item = &Entry> {
        let claims = Claim { value, position: 0 }..=Claim { value, position: usize::MAX };
        self.claims.range(claims).filter_map(|claim| self.entries.get(claim.position))
    }

    /// Whether a row's first edit fails unless the row has this committed value.
    pub(super) fn guards(&self, key: &[u8], value: Option<&Bytes>) -> bool {
        let first = self.positions.get(key).and_then(|it| self.entries.get(it.first));
        first.is_some_and(|Entry { edit, .. }| match &edit.guard {
            Guard::Value(expected) => expected.as_ref() == value,
            _ => edit.action.if_present == IfPresent::Fail && value.is_none(),
        })
    }

    /// Appends an entry. The commit needs no reports, and sends equal adjacent actions once.
    pub(super) fn push(&mut self, mut entry: Entry, overlay: &mut Overlay) {
        let action = Action { report: Report::Nothing, ..Action::clone(&entry.edit.action) };
        if let Some(last) = self.entries.last().filter(|last| *last.edit.action == action) {
            entry.edit.action = Arc::clone(&last.edit.action);
        } else {
            entry.total.bytes += action.bytes();
            entry.edit.action = Arc::new(action);
        }
        let position = self.entries.len();
        entry.previous = self.positions.get(&entry.edit.key).map(|it| it.latest);
        if let Some(previous) = entry.previous {
            self.withdraw_claims(previous);
        }
        self.entries.push(entry);
        self.make_latest(position, overlay);
    }

    /// Removes the entries whose stamps follow `mark`.
    pub(super) fn truncate(&mut self, mark: u64, overlay: &mut Overlay) {
        while self.entries.last().is_some_and(|entry| entry.stamp > mark) {
            self.withdraw_claims(self.entries.len() - 1);
            let Some(entry) = self.entries.pop() else { break };
            if let Some(previous) = entry.previous {
                self.make_latest(previous, overlay);
            } else {
                self.positions.remove(&entry.edit.key);
                overlay.set(self.table.id, entry.edit.key, None);
            }
        }
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to_fit();
            self.positions.shrink_to_fit();
        }
    }

    fn withdraw_claims(&mut self, position: usize) {
        for &value in self.entries.get(position).into_iter().flat_map(|it| &it.unique_values) {
            self.claims.remove(&Claim { value, position });
        }
    }

    fn make_latest(&mut self, position: usize, overlay: &mut Overlay) {
        let Some(entry) = self.entries.get(position) else { return };
        let only = Positions { first: position, latest: position };
        self.positions.entry(entry.edit.key.clone()).or_insert(only).latest = position;
        self.claims.extend(entry.unique_values.iter().map(|&value| Claim { value, position }));
        overlay.set(self.table.id, entry.edit.key.clone(), Some(entry.row.clone()));
    }
}

impl Entry {
    /// Returns the row, which the commit must then reproduce.
    pub(super) fn read_back(&self, table: &Arc<Table>, overlay: &Overlay) -> Result<Option<Row>> {
        if !self.is_exact {
            overlay.reads().record(table, &self.edit.key, self.row.stored.as_ref())?;
        }
        Ok(self.to_row())
    }

    /// Returns `None` if the row is deleted.
    pub(super) fn to_row(&self) -> Option<Row> {
        let value = self.row.value.clone()?;
        Some(Row { key: self.edit.key.clone(), value, expires_at: self.expires_at, version: None })
    }
}
