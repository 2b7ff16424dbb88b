//! The values for which a transaction still has to check foreign keys, or to run their actions.

use std::collections::HashSet;
use std::sync::Arc;

use breccia_node::{Identity, LockOptions};
use breccia_postgres_dialect::write::SetConstraints;
use breccia_postgres_values::{Result, Value};
use breccia_schema::{ForeignKey, Timing};
use breccia_types::kv::Row;
use breccia_types::limits::TRANSACTION_BYTES_MAX;
use breccia_types::lock::{RowMode, TableMode};
use breccia_types::{RequestError, Table, TableId};
use bytes::Bytes;

use super::locks::failed_selection;
use super::{Transaction, conflict, outgrown};
use crate::errors::definite;
use crate::queries::row_bytes;

/// The size from which suspects are examined before their time, to free their memory.
const UNTRIED_BYTES_MAX: usize = 4 << 20;

/// A value of a foreign key that a write has added to the child, or taken from the parent.
pub(crate) struct Suspect {
    /// The id of the foreign key.
    pub(crate) key: u64,
    /// The table that was written, whose types the values have.
    pub(crate) table: TableId,
    stamp: u64,
    pub(crate) event: Event,
    pub(crate) values: Box<[Value]>,
    /// Whether an early examination could not clear the value.
    pub(crate) is_tried: bool,
}

pub(crate) enum Event {
    Referenced,
    Deleted,
    /// The parent has these values now.
    Changed(Box<[Value]>),
}

#[derive(Default)]
pub(super) struct Suspects {
    /// Those of the running statement.
    current: List,
    deferred: List,
    /// The deferred ones that were cleared at a stamp. A rollback to an earlier mark releases their
    /// locks, so they are suspects again.
    cleared: Vec<(u64, List)>,
    /// The effects of `set constraints`, oldest first.
    modes: Vec<Mode>,
    /// The number of rows that checks have locked.
    locked_rows: usize,
}

#[derive(Default)]
struct List {
    items: Vec<Suspect>,
    bytes: usize,
    untried_bytes: usize,
}

struct Mode {
    stamp: u64,
    keys: Option<Vec<u64>>,
    is_deferred: bool,
}

impl Suspect {
    pub(super) const fn new(
        key: u64,
        table: TableId,
        stamp: u64,
        event: Event,
        values: Box<[Value]>,
    ) -> Self {
        Self { key, table, stamp, event, values, is_tried: false }
    }

    fn bytes(&self) -> usize {
        let new = if let Event::Changed(new) = &self.event { row_bytes(new) } else { 0 };
        size_of::<Self>() + row_bytes(&self.values) + new
    }
}

impl List {
    fn extend(&mut self, suspects: impl IntoIterator<Item = Suspect>) {
        for suspect in suspects {
            let bytes = suspect.bytes();
            self.bytes += bytes;
            self.untried_bytes += if suspect.is_tried { 0 } else { bytes };
            self.items.push(suspect);
        }
    }

    fn take(&mut self, is_wanted: impl Fn(&Suspect) -> bool) -> Vec<Suspect> {
        let taken = Vec::from_iter(self.items.extract_if(.., |suspect| is_wanted(suspect)));
        for suspect in &taken {
            let bytes = suspect.bytes();
            self.bytes -= bytes;
            self.untried_bytes -= if suspect.is_tried { 0 } else { bytes };
        }
        taken
    }
}

impl Suspects {
    pub(super) fn add(&mut self, suspects: Vec<Suspect>) {
        self.current.extend(suspects);
    }

    pub(super) fn bytes(&self) -> usize {
        let cleared: usize = self.cleared.iter().map(|(_, list)| list.bytes).sum();
        self.current.bytes + self.deferred.bytes + cleared
    }

    pub(super) fn undo(&mut self, mark: u64) {
        while let Some((_, list)) = self.cleared.pop_if(|(stamp, _)| *stamp > mark) {
            self.deferred.extend(list.items);
        }
        self.current.take(|suspect| suspect.stamp > mark);
        self.deferred.take(|suspect| suspect.stamp > mark);
        self.modes.retain(|mode| mode.stamp <= mark);
    }
}

impl Transaction {
    /// Whether a write to a table awaits a deferred check, whose values a definition could outdate.
    #[must_use]
    pub fn has_pending_checks(&self, table: TableId) -> bool {
        self.buffer.lock().suspects.deferred.items.iter().any(|suspect| suspect.table == table)
    }

    pub(crate) fn has_current_suspects(&self) -> bool {
        !self.buffer.lock().suspects.current.items.is_empty()
    }

    pub(crate) fn has_deferred_suspects(&self) -> bool {
        !self.buffer.lock().suspects.deferred.items.is_empty()
    }

    pub(crate) fn has_many_suspects(&self) -> bool {
        let Suspects { current, deferred, .. } = &self.buffer.lock().suspects;
        current.untried_bytes + deferred.untried_bytes >= UNTRIED_BYTES_MAX
    }

    pub(crate) fn take_current(&self, is_wanted: impl Fn(&Suspect) -> bool) -> Vec<Suspect> {
        self.buffer.lock().suspects.current.take(is_wanted)
    }

    pub(crate) fn take_deferred(&self, is_wanted: impl Fn(&Suspect) -> bool) -> Vec<Suspect> {
        self.buffer.lock().suspects.deferred.take(is_wanted)
    }

    /// Returns suspects to the running statement.
    pub(crate) fn keep_current(&self, suspects: Vec<Suspect>) {
        self.buffer.lock().suspects.current.extend(suspects);
    }

    pub(crate) fn defer(&self, suspects: Vec<Suspect>) {
        self.buffer.lock().suspects.deferred.extend(suspects);
    }

    /// Forgets deferred suspects that are cleared, unless a rollback can bring them back.
    pub(crate) fn clear(&self, suspects: Vec<Suspect>) {
        let savepoint = self.last_savepoint();
        let mut list = List::default();
        list.extend(suspects.into_iter().filter(|suspect| suspect.stamp <= savepoint));
        if !list.items.is_empty() {
            let stamp = self.tick();
            self.buffer.lock().suspects.cleared.push((stamp, list));
        }
    }

    pub(crate) fn set_mode(&self, SetConstraints { keys, is_deferred }: &SetConstraints) {
        let mode = Mode { stamp: self.tick(), keys: keys.clone(), is_deferred: *is_deferred };
        let savepoint = self.last_savepoint();
        let modes = &mut self.buffer.lock().suspects.modes;
        modes
            .retain(|old| old.stamp <= savepoint || (mode.keys.is_some() && old.keys != mode.keys));
        modes.push(mode);
    }

    /// Whether the checks of a foreign key wait for the commit.
    pub(crate) fn defers(&self, key: &ForeignKey) -> bool {
        let modes = &self.buffer.lock().suspects.modes;
        let applies = |mode: &&Mode| mode.keys.as_ref().is_none_or(|it| it.contains(&key.id));
        let set = modes.iter().rfind(applies).map(|mode| mode.is_deferred);
        key.timing != Timing::NotDeferrable && set.unwrap_or(key.timing == Timing::Deferred)
    }

    /// The number of rows that checks have locked so far.
    pub(crate) fn referenced_rows(&self) -> usize {
        self.buffer.lock().suspects.locked_rows
    }

    /// Whether an earlier check has found and locked a row, which is then still there.
    pub(crate) fn has_referenced(&self, table: TableId, key: &Bytes) -> bool {
        self.locks.holds(table, key, RowMode::KeyShare)
            && !self.locks.holds(table, key, RowMode::Share)
            && !self.has_written(table)
    }

    pub(super) fn trusted(&self) -> Vec<TableId> {
        self.buffer.lock().trusted.clone()
    }

    /// Locks the rows that exist, and returns them with the transaction's changes, regardless of
    /// its snapshot and its user's permissions. `options` must have a new stamp.
    pub(crate) async fn lock_latest(
        &self,
        table: &Arc<Table>,
        keys: &[Bytes],
        mode: RowMode,
        options: LockOptions,
    ) -> Result<Vec<Option<Row>>> {
        let is_open = Vec::from_iter(keys.iter().map(|key| !self.has_row(table.id, key)));
        let open = keys.iter().zip(&is_open).filter(|(_, is_open)| **is_open);
        let open = Vec::from_iter(open.map(|(key, _)| key.clone()));
        {
            let trusted = &mut self.buffer.lock().trusted;
            trusted.extend(Some(table.id).filter(|id| !trusted.contains(id)));
        }
        let is_frozen = self.is_private(table.id)
            || (mode == RowMode::KeyShare && self.locks.holds_table(table.id, TableMode::Share));
        let found = if open.is_empty() {
            Vec::new()
        } else if is_frozen {
            let node = self.with_spills(&self.node.asked_by(Identity::Internal));
            let found = node.scans().get_latest(table, &open, TRANSACTION_BYTES_MAX).await;
            found.map_err(|error| match error {
                RequestError::InvalidArgument { argument: "keys", .. } => outgrown(),
                error => failed_selection(error),
            })?
        } else {
            self.lock_existing(table, &open, mode, options).await?
        };
        if self.has_snapshot() {
            let gone = open.iter().zip(&found).filter(|(_, row)| row.is_none());
            let gone = Vec::from_iter(gone.map(|(key, _)| key.clone()));
            if !gone.is_empty()
                && self.fetch(table, &gone).await.map_err(definite)?.iter().any(Option::is_some)
            {
                return Err(conflict("a concurrent delete"));
            }
        }
        let mut found = found.into_iter();
        let next = |is_open: &bool| if *is_open { found.next().flatten() } else { None };
        let mut rows = Vec::from_iter(is_open.iter().map(next));
        self.substitute(table, keys, &mut rows);
        Ok(rows)
    }

    async fn lock_existing(
        &self,
        table: &Arc<Table>,
        keys: &[Bytes],
        mode: RowMode,
        options: LockOptions,
    ) -> Result<Vec<Option<Row>>> {
        let wanted = Vec::from_iter(keys.iter().map(|key| (key.clone(), mode)));
        let options = LockOptions { reads: true, ..options };
        let locked = self.lock_rows(table, &wanted, options, &mut |_, _| true).await;
        // A spill locks its rows by itself.
        let needless = match &locked {
            Ok(locked) => {
                let pairs = keys.iter().zip(locked);
                let needless = pairs.filter(|(_, it)| it.row.is_none() || it.spilled_at.is_some());
                HashSet::<&Bytes>::from_iter(needless.map(|(key, _)| key))
            }
            Err(_) => keys.iter().collect(),
        };
        if !needless.is_empty() {
            let keeps = |of, key: &Bytes| of != table.id || !needless.contains(key);
            self.locks.release_from(options.stamp, keeps).done().await;
        }
        if mode == RowMode::KeyShare {
            self.buffer.lock().suspects.locked_rows += keys.len().saturating_sub(needless.len());
        }
        let locked = locked.map_err(failed_selection)?;
        self.reserve(0).await?;
        Ok(locked.into_iter().map(|it| it.row).collect())
    }
}
