//! A transaction's edits of one table, and the rows that they leave.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use breccia_reader::overlay::{BufferedRow, Overlay};
use breccia_schema::Schema;
use breccia_schema::UniqueValue;
use breccia_types::edit::Edit;
use breccia_types::kv::{Expiry, Row};
use breccia_types::{Table, Timestamp};
use bytes::Bytes;

use super::Size;

/// The memory of an entry without its data, including its places in the maps.
pub(super) const ENTRY_BYTES: usize = size_of::<Entry>() + 256;

pub(super) struct Log {
    pub(super) table: Arc<Table>,
    /// The schema of the first edit, if the stored rows were being rewritten to it.
    pub(super) rewritten: Option<Arc<Schema>>,
    entries: Vec<Entry>,
    /// The latest entry of each row.
    positions: HashMap<Bytes, usize>,
    /// The unique values of the latest rows. A value can have several claims within a statement.
    claims: BTreeSet<Claim>,
}

pub(super) struct Entry {
    pub(super) stamp: u64,
    pub(super) edit: Edit,
    pub(super) row: BufferedRow,
    pub(super) expires_at: Option<Timestamp>,
    /// The row as it is committed, or as the transaction has spilled it.
    pub(super) stored: Option<Row>,
    /// The expiry that the edits have given the row, or [`Expiry::Never`] if none has.
    pub(super) expiry: Expiry,
    /// Whether one of the edits has deleted the row.
    pub(super) was_deleted: bool,
    pub(super) unique_values: Vec<UniqueValue>,
    /// The size of the log up to and including this entry.
    pub(super) total: Size,
    /// The position of the row's previous entry, which the log fills in.
    pub(super) previous: Option<usize>,
}

/// Entries between which there is no savepoint.
pub(super) struct Segment {
    pub(super) positions: Range<usize>,
    /// The stamp of the last entry.
    pub(super) stamp: u64,
    /// The last savepoint before the entries, or zero.
    pub(super) savepoint: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    value: UniqueValue,
    position: usize,
}

impl Log {
    pub(super) fn new(table: Arc<Table>, schema: Option<&Arc<Schema>>) -> Self {
        let rewritten = schema.filter(|schema| !schema.rewrites().is_empty()).cloned();
        Self {
            table,
            rewritten,
            entries: Vec::new(),
            positions: HashMap::new(),
            claims: BTreeSet::new(),
        }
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

    /// The revision of the schema for which the edits were planned.
    pub(super) fn revision(&self) -> Option<u64> {
        self.edits().next()?.action.revision
    }

    pub(super) fn set_revision(&mut self, revision: u64, overlay: &mut Overlay) {
        for Entry { edit, row, .. } in &mut self.entries {
            Arc::make_mut(&mut edit.action).revision = Some(revision);
            row.revision = Some(revision);
            overlay.set(self.table.id, edit.key.clone(), Some(row.clone()));
        }
    }

    pub(super) fn positions(&self) -> Range<usize> {
        0..self.entries.len()
    }

    /// Divides the entries at savepoints, which must ascend.
    pub(super) fn segments<'a>(
        &'a self,
        savepoints: &'a [u64],
    ) -> impl Iterator<Item = Segment> + 'a {
        let before = |entry: &Entry| savepoints.partition_point(|mark| *mark < entry.stamp);
        let mut end = 0;
        self.entries.chunk_by(move |left, right| before(left) == before(right)).filter_map(
            move |entries| {
                let last = entries.last()?;
                let savepoint =
                    savepoints.get(before(last).wrapping_sub(1)).copied().unwrap_or_default();
                end += entries.len();
                Some(Segment { positions: end - entries.len()..end, stamp: last.stamp, savepoint })
            },
        )
    }

    /// Returns the last entry of each row among some positions, with the row as it was before them.
    pub(super) fn changes(&self, positions: Range<usize>) -> Vec<(&Entry, Option<Row>)> {
        let start = positions.start;
        let entries = self.entries.get(positions).unwrap_or_default();
        let replaced =
            HashSet::<usize>::from_iter(entries.iter().filter_map(|entry| entry.previous));
        let latest = entries.iter().zip(start..).filter(|(_, at)| !replaced.contains(at));
        let before = |entry: &Entry| {
            let mut earlier =
                std::iter::successors(entry.previous, |at| self.entries.get(*at)?.previous);
            let earlier = earlier.find(|at| *at < start).and_then(|at| self.entries.get(at));
            earlier.map_or_else(|| entry.stored.clone(), Entry::to_row)
        };
        latest.map(|(entry, _)| (entry, before(entry))).collect()
    }

    pub(super) fn first_stamp(&self) -> u64 {
        self.entries.first().map_or(0, |entry| entry.stamp)
    }

    pub(super) fn last_stamp(&self) -> u64 {
        self.entries.last().map_or(0, |entry| entry.stamp)
    }

    pub(super) fn latest(&self, key: &[u8]) -> Option<&Entry> {
        self.entries.get(*self.positions.get(key)?)
    }

    /// Returns the rows that have a unique value, in the order in which they were written.
    pub(super) fn holders(&self, value: UniqueValue) -> impl Iterator<Item = &Entry> {
        let claims = Claim { value, position: 0 }..=Claim { value, position: usize::MAX };
        self.claims.range(claims).filter_map(|claim| self.entries.get(claim.position))
    }

    /// Appends an entry. Equal adjacent actions are kept once.
    pub(super) fn push(&mut self, mut entry: Entry, overlay: &mut Overlay) {
        if let Some(last) = self.entries.last().filter(|last| last.edit.action == entry.edit.action)
        {
            entry.edit.action = Arc::clone(&last.edit.action);
        } else {
            entry.total.bytes += entry.edit.action.bytes();
        }
        let position = self.entries.len();
        entry.previous = self.positions.get(&entry.edit.key).copied();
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
        self.positions.insert(entry.edit.key.clone(), position);
        self.claims.extend(entry.unique_values.iter().map(|&value| Claim { value, position }));
        overlay.set(self.table.id, entry.edit.key.clone(), Some(entry.row.clone()));
    }
}

impl Entry {
    /// Returns `None` if the row is deleted.
    pub(super) fn to_row(&self) -> Option<Row> {
        let value = self.row.value.clone()?;
        Some(Row { key: self.edit.key.clone(), value, expires_at: self.expires_at, version: None })
    }
}
