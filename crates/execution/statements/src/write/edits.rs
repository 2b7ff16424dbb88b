//! The edits of one statement, within the limits of a transaction.

use std::sync::{Arc, OnceLock};

use breccia_node::TableStep;
use breccia_postgres_dialect::write::{Operation, TableWrite};
use breccia_postgres_values::{Error, Result, Value};
use breccia_resources::memory::{REQUEST_COPIES, Reservation};
use breccia_shard::edits::Programs;
use breccia_types::Table;
use breccia_types::edit::{Action, Edit, IfAbsent, IfPresent, Report};
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use breccia_types::transaction::Step;
use bytes::Bytes;

use super::results::{RowDecoder, check_result};
use super::{Execution, revision};
use crate::queries::row_bytes;
use crate::request::grow;
use crate::transaction::outgrown;

/// What all executions of a plan share.
pub(super) struct Prepared {
    /// The encoded programs of the short path.
    pub(super) programs: Bytes,
    pub(super) decoder: OnceLock<RowDecoder>,
}

/// A planned statement, of which nothing has been written yet.
pub(super) struct EditList {
    pub(super) edits: Vec<Edit>,
    /// The rows of `returning`, unless they are copied from the shards' reports.
    pub(super) returned: Vec<Vec<Value>>,
    edit_bytes: usize,
    result_bytes: usize,
    memory: Reservation,
}

impl Prepared {
    pub(super) fn of(write: &TableWrite) -> Result<&Self> {
        let cached = write.cache.get_or_init(|| Box::new(Self::new(write)));
        cached.downcast_ref().ok_or_else(|| Error::internal("a plan belongs to another executor"))
    }

    fn new(write: &TableWrite) -> Self {
        let compiled = match &write.operation {
            Operation::Insert(insert) => insert.compiled(),
            Operation::Modify(modify) => modify.short_path.as_ref().map(|it| &it.compiled),
            Operation::Merge(_) => None,
        };
        let programs = compiled
            .map(|it| Programs { filter: it.filter.clone(), assignments: it.assignments.clone() });
        Self { programs: programs.unwrap_or_default().encode(), decoder: OnceLock::new() }
    }
}

impl Execution<'_> {
    pub(super) fn empty_list(&self) -> EditList {
        let memory = self.request.account.reservation();
        EditList { edits: Vec::new(), returned: Vec::new(), edit_bytes: 0, result_bytes: 0, memory }
    }

    /// Returns an action without programs, whose changes count as rows of the statement.
    pub(super) fn action(&self, if_absent: IfAbsent, if_present: IfPresent) -> Action {
        Action {
            revision: revision(self.write),
            if_absent,
            if_present,
            expiry: self.table.default_expiry(),
            report: if self.needs_reported_rows() { Report::Row } else { Report::Position },
            ..Action::default()
        }
    }
}

impl EditList {
    /// Adds edits, and fails as soon as they cannot fit one transaction.
    pub(super) async fn add(&mut self, write: &TableWrite, mut edits: Vec<Edit>) -> Result<()> {
        let bytes: usize = edits.iter().map(Edit::bytes).sum();
        let count = edits.len();
        self.edit_bytes += bytes;
        if self.edits.len() + count > TRANSACTION_COMMANDS_MAX
            || self.edit_bytes > TRANSACTION_BYTES_MAX
        {
            return Err(outgrown());
        }
        if self.edits.is_empty() {
            self.edits = edits;
        } else {
            self.edits.append(&mut edits);
        }
        // After the commit, it would be too late to find no memory for the result.
        let copied = write.outputs.as_ref().filter(|_| write.is_reported());
        let result_bytes = count * size_of::<Value>() * copied.map_or(0, |outputs| outputs.len());
        self.charge(bytes + 2 * count * size_of::<Edit>(), result_bytes).await
    }

    pub(super) async fn add_returned(&mut self, mut rows: Vec<Vec<Value>>) -> Result<()> {
        let bytes = rows.iter().map(|row| row_bytes(row)).sum();
        self.returned.append(&mut rows);
        self.charge(0, bytes).await
    }

    async fn charge(&mut self, edit_bytes: usize, result_bytes: usize) -> Result<()> {
        self.result_bytes += result_bytes;
        check_result(self.result_bytes)?;
        grow(&self.memory, edit_bytes + result_bytes).await
    }

    /// Waits for the memory of a commit. A coordinator charges for steps, but not for their data.
    pub(super) async fn reserve_copies(&self) -> Result<()> {
        let bytes = REQUEST_COPIES * self.edit_bytes + self.result_bytes;
        grow(&self.memory, bytes.saturating_sub(self.memory.bytes())).await
    }

    pub(super) fn release_copies(&self) {
        self.memory.set(self.result_bytes);
    }

    pub(super) fn take_steps(&mut self, table: &Arc<Table>) -> Vec<TableStep> {
        let step = |edit| TableStep { table: Arc::clone(table), step: Step::Edit(edit) };
        std::mem::take(&mut self.edits).into_iter().map(step).collect()
    }
}
