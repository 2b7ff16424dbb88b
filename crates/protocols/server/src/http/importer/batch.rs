//! Writes one batch of an import, and retries the rows that fail temporarily.

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use breccia_node::route::slot_of;
use breccia_node::{Node, RequestContext};
use breccia_redis::transfer::Continuity;
use breccia_toolkit::{ImportedRow, ServiceImport};
use breccia_types::condition::Condition;
use breccia_types::kv::KvWrite;
use breccia_types::table::{RowKind, live_name};
use breccia_types::{Actor, RequestError, Right, Slot, Table};
use bytes::Bytes;
use tokio::time::Instant;

use super::absent::IfAbsent;
use super::{ImportOutcome, RowOrigin, redis, typed};
use crate::http::command::RowCommand;
use crate::http::limits::{IMPORT_BUSY_RETRIES_MAX, IMPORT_BUSY_WAIT_MAX};

/// The pauses between the attempts to write a batch.
const PAUSES: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(20))
    .with_max_delay(Duration::from_millis(2_560))
    .without_max_times();

/// The table that an import writes to.
pub(super) struct Destination {
    pub(super) node: Node,
    pub(super) table: Arc<Table>,
    /// Writes the rows if the table belongs to a service.
    pub(super) service: Option<ServiceImport>,
    pub(super) is_redis: bool,
    /// Set for a direct import, which returns rows to its client instead of retrying them.
    pub(super) lease: Option<Instant>,
    /// Set if only absent rows are written.
    pub(super) if_absent: Option<IfAbsent>,
    pub(super) continuity: Continuity,
}

/// A row that has not been written yet.
pub(super) struct PendingRow {
    pub(super) origin: RowOrigin,
    pub(super) write: KvWrite,
    /// The call that performs `write`, if the table belongs to a service.
    call: Option<Box<ImportedRow>>,
    /// Whether the key contains a generated identity, so that the row must not replace another.
    has_new_key: bool,
}

impl PendingRow {
    fn key(&self) -> Bytes {
        self.write.key().cloned().unwrap_or_default()
    }
}

impl Destination {
    /// Checks a row, and builds its write and its call.
    pub(super) fn prepare(
        &self,
        origin: RowOrigin,
        command: RowCommand,
        has_new_key: bool,
    ) -> Result<PendingRow, RequestError> {
        let mut write = command.into_write(&self.table)?;
        if self.if_absent.is_some() {
            write = IfAbsent::guard(&self.table, write)?;
        } else if has_new_key {
            write = write.only_if(Condition::ABSENT);
        }
        let call = self.service.as_ref().map(|service| service.prepare(write.clone()));
        Ok(PendingRow { origin, write, call: call.transpose()?.map(Box::new), has_new_key })
    }

    /// The slot by which a row is queued. The rows of a Redis database have none, because the
    /// checks of collections rely on seeing consecutive parts consecutively.
    pub(super) fn slot_of(&self, row: &PendingRow) -> Option<Slot> {
        match &row.call {
            Some(call) => Some(call.slot()),
            None if self.is_redis => None,
            None => Some(slot_of(self.table.options.partition, row.write.key()?)),
        }
    }

    /// Counts a row that was not written because its key exists.
    fn skip(&self, row: PendingRow, outcome: &mut ImportOutcome) {
        match self.if_absent.as_ref().map_or(Ok(()), |it| it.check_skipped(&row.key())) {
            Ok(()) if row.has_new_key => {
                outcome.reject(
                    row.origin,
                    row.key(),
                    typed::duplicate_key(&self.table, &row.key()),
                );
            }
            Ok(()) => outcome.rows_skipped += 1,
            Err(error) => outcome.reject(row.origin, row.key(), error),
        }
    }

    /// Writes rows. A row is retried if its shard is busy or loses its leader.
    ///
    /// # Errors
    /// [`RequestError::ReadOnly`], [`RequestError::ShuttingDown`] or an error that says that the
    /// table is gone, because no later row could be written either.
    pub(super) async fn write(
        self: Arc<Self>,
        mut rows: Vec<PendingRow>,
    ) -> Result<ImportOutcome, RequestError> {
        let name = &self.table.name;
        let started = Instant::now();
        let mut outcome = ImportOutcome::default();
        let mut retries = 0;
        for pause in PAUSES.build() {
            // A load that still runs when its copy is published must not write to the live table.
            if live_name(name).is_some() && self.node.table(name).await?.id != self.table.id {
                return Err(RequestError::TableDropped { id: self.table.id });
            }
            // After the deadline, the client may have sent the rows through another node.
            if RequestContext::current().deadline().is_some_and(|at| at <= Instant::now()) {
                return Err(RequestError::DeadlineExceeded);
            }
            let may_retry = retries < IMPORT_BUSY_RETRIES_MAX;
            // Several imports can fill the queue of a slow shard, and must then wait their turn.
            let may_wait = may_retry && started.elapsed() < IMPORT_BUSY_WAIT_MAX;
            let mut uses_retry = false;
            let results = self.attempt(&rows).await?;
            for (row, result) in std::mem::take(&mut rows).into_iter().zip(results) {
                match result {
                    Ok(()) => outcome.count(&row.write),
                    Err(RequestError::GuardFailed { .. }) => self.skip(row, &mut outcome),
                    Err(error) if is_fatal(&error) => return Err(error),
                    Err(RequestError::Busy { .. }) if may_wait => rows.push(row),
                    Err(error) if may_retry && may_repeat(&row, &error) => {
                        uses_retry = true;
                        rows.push(row);
                    }
                    Err(error) => outcome.reject(row.origin, row.key(), error),
                }
            }
            if self.lease.is_some() {
                outcome.returned.extend(rows.drain(..).map(|row| row.origin.position));
            }
            if rows.is_empty() {
                break;
            }
            tokio::time::sleep(pause).await;
            retries += u32::from(uses_retry);
        }
        Ok(outcome)
    }

    async fn attempt(
        &self,
        rows: &[PendingRow],
    ) -> Result<Vec<Result<(), RequestError>>, RequestError> {
        Ok(match &self.service {
            Some(service) => {
                // The permission may have been revoked since the import started.
                self.node.access().check_right(Right::Admin)?;
                let calls = rows.iter().filter_map(|row| row.call.as_deref().cloned()).collect();
                service.write(calls).await
            }
            None if self.is_redis => {
                let writes = rows.iter().map(|row| row.write.clone()).collect();
                redis::write(self, writes).await
            }
            None => {
                let writes = rows.iter().map(|row| &row.write).collect();
                self.node.write_imported(&self.table, writes, self.lease).await
            }
        })
    }
}

/// Whether a failed write may be retried. A write with an unknown outcome is retried only if it is
/// idempotent.
fn may_repeat(row: &PendingRow, error: &RequestError) -> bool {
    match error {
        RequestError::OutcomeUnknown { .. } | RequestError::DeadlineExceeded => match &row.write {
            // A second attempt would take the row of the first one for a duplicate.
            _ if row.has_new_key => false,
            KvWrite::Put { table, version, .. } | KvWrite::Delete { table, version, .. } => {
                version.is_some() || table.kind != RowKind::Versioned
            }
            // If the first attempt has written the row, the second one counts it as skipped.
            KvWrite::Conditional { .. } => true,
            _ => false,
        },
        error => error.actor() == Actor::Retry,
    }
}

const fn is_fatal(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::ReadOnly { .. }
            | RequestError::ShuttingDown
            | RequestError::TableDropped { .. }
    )
}
