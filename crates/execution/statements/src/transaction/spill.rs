//! Moves buffered rows to the shards, so that a transaction can have any size.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use breccia_node::SpillRound;
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_shard::unique::{ENTRIES, EntryId};
use breccia_types::{RequestError, TableId};
use bytes::Bytes;

use super::commit::conflict;
use super::{Size, Transaction};
use crate::Request;
use crate::errors::definite;

/// The size of the buffer from which its largest tables are spilled, and what may then remain.
const SPILL_SIZE: Size = Size { steps: 32_768, bytes: 4 << 20 };
const KEPT_SIZE: Size = Size { steps: SPILL_SIZE.steps / 4, bytes: SPILL_SIZE.bytes / 4 };
/// Each savepoint costs a round, so a buffer with more than this may grow to twice the size.
const SAVEPOINTS_FEW: usize = 64;

/// What the statements that define tables need to know about spilled writes.
pub(super) struct SpilledTable {
    pub(super) name: String,
    pub(super) revision: Option<u64>,
    pub(super) only_fills: bool,
    pub(super) has_deleted: bool,
    pub(super) has_run_delete: bool,
}

impl Transaction {
    /// Returns the present mark, and keeps the rows as of it until it is released.
    pub(crate) fn hold_mark(&self) -> u64 {
        let buffer = &mut *self.buffer.lock();
        if buffer.savepoints.last() != Some(&buffer.clock) {
            buffer.savepoints.push(buffer.clock);
        }
        buffer.clock
    }

    /// Returns the last mark that is held, or zero.
    pub(crate) fn last_savepoint(&self) -> u64 {
        self.buffer.lock().savepoints.last().copied().unwrap_or_default()
    }

    /// Notes that the transaction will not roll back to any mark after this one.
    pub fn release_savepoints(&self, mark: u64) {
        let savepoints = &mut self.buffer.lock().savepoints;
        savepoints.truncate(savepoints.partition_point(|it| *it <= mark));
    }

    /// Spills rows if the buffer is large. The future must not be dropped.
    pub(crate) async fn make_room(&self, request: Request<'_>) -> Result<()> {
        self.check_spills()?;
        let is_full = {
            let buffer = self.buffer.lock();
            let size = buffer.size();
            let first = buffer.logs.values().map(|log| log.first_stamp()).min().unwrap_or_default();
            let savepoints =
                buffer.savepoints.len() - buffer.savepoints.partition_point(|it| *it < first);
            size.reaches(if savepoints > SAVEPOINTS_FEW {
                SPILL_SIZE.plus(SPILL_SIZE)
            } else {
                SPILL_SIZE
            })
        };
        if is_full { Box::pin(self.spill(request)).await } else { Ok(()) }
    }

    /// Spills the largest tables, until little remains.
    pub(crate) async fn spill(&self, request: Request<'_>) -> Result<()> {
        let mut sizes =
            Vec::from_iter(self.buffer.lock().logs.iter().map(|(id, log)| (*id, log.size())));
        sizes.sort_by_key(|(_, size)| {
            Reverse(size.bytes + size.steps * (KEPT_SIZE.bytes / KEPT_SIZE.steps))
        });
        for (table, _) in sizes {
            if self.size().reaches(KEPT_SIZE) {
                let only_fills = self.only_fills(table, request).await?;
                self.spill_table(table, only_fills, request.lock_options(0).process_id).await?;
            }
        }
        Ok(())
    }

    /// Spills the buffered rows of a table that already has a spill, ahead of their commit.
    pub(super) async fn complete_spill(&self, table: TableId) -> Result<()> {
        if self.locks.has_spill(table) { self.spill_table(table, false, 0).await } else { Ok(()) }
    }

    async fn spill_table(&self, table: TableId, only_fills: bool, process_id: i32) -> Result<()> {
        let mut rounds = Vec::new();
        // An older lock than a row's first savepoint must outlast a rollback to that.
        let mut first_savepoints = HashMap::<Bytes, u64>::new();
        {
            let buffer = &mut *self.buffer.lock();
            let Some(log) = buffer.logs.get(&table) else { return Ok(()) };
            let revision = log.revision();
            for segment in log.segments(&buffer.savepoints) {
                let steps = self.steps_of(log, segment.positions.clone(), log.size());
                for key in steps.iter().filter_map(|it| it.step.key()) {
                    first_savepoints.entry(key.clone()).or_insert(segment.savepoint);
                }
                let table = Arc::clone(&log.table);
                let stamp = segment.stamp;
                let savepoint = segment.savepoint;
                rounds.push(SpillRound { table, revision, steps, stamp, savepoint, process_id });
            }
            let earlier = buffer.spilled.remove(&table);
            let has_deleted =
                earlier.as_ref().is_some_and(|it| it.has_deleted) || log.has_deleted();
            let has_run_delete =
                earlier.is_some_and(|it| it.has_run_delete) || log.has_run_delete();
            let name = log.table.name.clone();
            let spilled = SpilledTable { name, revision, only_fills, has_deleted, has_run_delete };
            buffer.spilled.insert(table, spilled);
        }
        self.reserve_copies(rounds.iter().flat_map(|round| &round.steps)).await?;
        for round in rounds {
            self.node
                .transactions()
                .spill(&self.locks, round)
                .await
                .map_err(|it| self.failed_spill(it))?;
        }
        self.clear_log(table);
        let is_spilled = |of, key: &Bytes, stamp| {
            if of == ENTRIES.table.id {
                return EntryId::parse(key).is_some_and(|entry| entry.table == table);
            }
            of == table && first_savepoints.get(key).is_some_and(|savepoint| stamp > *savepoint)
        };
        self.locks.release_rows(is_spilled).done().await;
        Ok(())
    }

    /// Makes later queries see the present state of the spills.
    pub(super) fn note_spills(&self) {
        let spills = self.locks.spills();
        let buffer = &mut *self.buffer.lock();
        if **buffer.overlay.spills() != *spills {
            buffer.overlay.set_spills(spills.into());
        }
        buffer.spilled.retain(|table, _| buffer.overlay.has_spilled(*table));
    }

    pub(super) fn check_spills(&self) -> Result<()> {
        self.locks.check_spills().map_err(|error| self.failed_spill(error))
    }

    /// Whether a spilled table has another schema now. Such a change discards the spill.
    pub(super) fn has_outdated_spill(&self) -> bool {
        let revision_of = |id| self.node.catalog().schema_of(id).map(|it| it.revision);
        self.buffer.lock().spilled.iter().any(|(id, it)| it.revision != revision_of(*id))
    }

    fn failed_spill(&self, error: RequestError) -> Error {
        match error {
            RequestError::GuardFailed { .. } if !self.has_outdated_spill() => {
                conflict("a failover or the expiry of a row")
            }
            RequestError::GuardFailed { .. }
            | RequestError::TableDropped { .. }
            | RequestError::SchemaChanged { .. } => conflict("a concurrent change to a table"),
            RequestError::TransactionTooLarge { .. } => {
                let message = "a row has changed under too many savepoints";
                Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
                    .with_hint("Release the savepoints that are no longer needed.")
            }
            error => definite(error),
        }
    }
}
