//! Moves buffered rows to the shards, so that a transaction can have any size.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use breccia_node::SpillRound;
use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::committed_revision;
use breccia_shard::unique::{ENTRIES, EntryId};
use breccia_types::{RequestError, Table, TableId};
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

/// A table of which the shards have some writes.
pub(super) struct SpilledTable {
    pub(super) table: Arc<Table>,
    /// The revision of the last round.
    pub(super) revision: Option<u64>,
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
                self.spill_table(table, request.lock_options(0).process_id).await?;
            }
        }
        Ok(())
    }

    /// Spills all buffered rows of a table, so that they are checked against the schema for which they
    /// were written, and a scan finds them.
    pub(crate) async fn spill_before_alter(
        &self,
        table: &Table,
        request: Request<'_>,
    ) -> Result<()> {
        self.follow_rewrites();
        let revision = self.schema_of(table.id).map(|schema| schema.revision);
        self.check_revision(table, revision).map_err(definite)?;
        self.spill_table(table.id, request.lock_options(0).process_id).await
    }

    /// Prepares the writes of a table for their commit. If it has a spill, that gets the buffered
    /// rows, and the revision of the present draft.
    pub(super) async fn complete_spill(&self, table: TableId) -> Result<()> {
        self.install_draft(table).await?;
        if !self.locks.has_spill(table) {
            return Ok(());
        }
        self.spill_table(table, 0).await?;
        let revision = self.schema_of(table).map(|schema| schema.revision);
        let mut outdated = None;
        if let Some(spilled) = self.buffer.lock().spilled.get_mut(&table)
            && spilled.revision != revision
            && is_same_base(spilled.revision, revision)
        {
            spilled.revision = revision;
            outdated = Some(Arc::clone(&spilled.table));
        }
        let Some(table) = outdated else { return Ok(()) };
        let stamp = self.tick();
        let savepoint = self.last_savepoint();
        let round =
            SpillRound { table, revision, steps: Vec::new(), stamp, savepoint, process_id: 0 };
        let spilling = self.node.transactions().spill(&self.locks, round);
        spilling.await.map_err(|it| self.failed_spill(it))?;
        self.note_spills();
        Ok(())
    }

    async fn spill_table(&self, table: TableId, process_id: i32) -> Result<()> {
        if self.buffer.lock().logs.contains_key(&table) {
            self.install_draft(table).await?;
        }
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
            buffer.spilled.insert(table, SpilledTable { table: Arc::clone(&log.table), revision });
        }
        self.reserve_copies(rounds.iter().flat_map(|round| &round.steps)).await?;
        let trusted = self.trusted();
        for round in rounds {
            self.node
                .transactions()
                .trusting(&trusted)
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
        self.buffer
            .lock()
            .spilled
            .iter()
            .any(|(id, it)| !is_same_base(it.revision, revision_of(*id)))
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

/// Whether two revisions are the same, or differ only by the transaction's own drafts.
pub(super) fn is_same_base(one: Option<u64>, other: Option<u64>) -> bool {
    one.map(committed_revision) == other.map(committed_revision)
}
