//! The leader's part of a page: choosing where it ends, and computing what programs cannot.

use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_schema::{Error, Schema, SqlState, Value, put_values, violation};
use breccia_store::{StoreError, Transaction};
use breccia_types::Table;
use breccia_types::limits::VALUE_BYTES_MAX;
use breccia_types::wire::Writer;
use bytes::Bytes;

use super::page::Computed;
use super::{BulkEdit, Definition, PAGE_BYTES_MAX, Page, PhaseId, Position, Work};
use crate::schema_rules;
use crate::typed::RowCodec;
use crate::walk::walk;

/// Returns the new values of a row's assigned columns, or `None` if the row is not selected.
type Compute<'c> = dyn FnMut(PassRow<'_>) -> Result<Option<Vec<Value>>, Error> + 'c;

/// Evaluates the statements of [`BulkEdit::Computed`] on a shard's leader. Only its results are
/// replicated, so it need not be deterministic.
pub trait RowEvaluator: Send + Sync {
    /// Prepares a statement, and calls [`RowPage::for_each`] once. The thread may block.
    ///
    /// # Errors
    /// The reason why this node cannot prepare the statement. The pass pauses, and tries again.
    fn evaluate(
        &self,
        table: &Table,
        schema: Option<&Arc<Schema>>,
        source: &[u8],
        page: &mut dyn RowPage,
    ) -> Result<(), Error>;
}

/// The rows of one page.
pub trait RowPage: Send {
    /// Passes rows to `compute` until the page is full. For a selected row, `compute` returns one
    /// value for each assigned column. An error fails the pass at that row.
    fn for_each(&mut self, compute: &mut Compute<'_>);
}

/// A row as a [`RowEvaluator`] sees it.
#[derive(Debug, Clone, Copy)]
pub struct PassRow<'r> {
    /// The row's key.
    pub key: &'r [u8],
    /// The value as clients see it.
    pub value: &'r [u8],
    /// The values of all columns of the schema, or none in an untyped table.
    pub values: &'r [Value],
}

/// A page whose results are being computed.
struct Computation<'p> {
    page: &'p mut Page,
    inputs: &'p [usize],
    codec: Option<RowCodec>,
    rows: Vec<CopiedRow>,
}

struct CopiedRow {
    key: Bytes,
    stored: Vec<u8>,
}

impl Page {
    /// Returns the page that begins at `from`. Deleted and expired rows count toward `rows_max`,
    /// because a replica takes time to skip them.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn plan(
        snapshot: &Transaction<'_>,
        phase: PhaseId,
        definition: &Definition,
        from: Position,
        rows_max: usize,
    ) -> Result<Self, StoreError> {
        let mut to = definition.range.to.clone();
        let mut rows = 0;
        let mut bytes = 0;
        walk(snapshot, definition, &from, definition.range.to.as_deref(), &mut |row| {
            rows += 1;
            bytes += row.key.len() + row.value.map_or(0, <[u8]>::len);
            if rows < rows_max && bytes < PAGE_BYTES_MAX {
                return ControlFlow::Continue(());
            }
            to = Some(successor(row.key));
            ControlFlow::Break(())
        })?;
        let needs_space = rows > 0 && definition.needs_space();
        Ok(Self { phase, table: definition.table.id, needs_space, from, to, computed: Vec::new() })
    }

    /// Adds the evaluator's results, if the phase needs them, which may shorten the page. The
    /// snapshot must contain every transaction that was prepared before the phase started.
    ///
    /// # Errors
    /// Any error from reading the shard. The inner error is that of the evaluator.
    pub fn compute(
        &mut self,
        snapshot: &Transaction<'_>,
        definition: &Definition,
        table: &Table,
        evaluator: Option<&dyn RowEvaluator>,
    ) -> Result<Result<(), Error>, StoreError> {
        let Work::Edit(BulkEdit::Computed { source, inputs, .. }) = &definition.work else {
            return Ok(Ok(()));
        };
        let mut rows = Vec::new();
        walk(snapshot, definition, &self.from, self.to.as_deref(), &mut |row| {
            if let Some(value) = row.value {
                rows.push(CopiedRow {
                    key: Bytes::copy_from_slice(row.key),
                    stored: value.to_vec(),
                });
            }
            ControlFlow::Continue(())
        })?;
        let schema = schema_rules::installed(snapshot, self.table)?.map(|rule| rule.schema);
        // With another schema, applying the page ends the phase.
        if rows.is_empty() || schema.as_ref().map(|it| it.revision) != definition.revision {
            return Ok(Ok(()));
        }
        let Some(evaluator) = evaluator else {
            return Ok(Err(Error::internal("the shard's leader runs without SQL")));
        };
        let codec = schema.clone().map(RowCodec::new);
        let mut computation = Computation { page: self, inputs, codec, rows };
        Ok(evaluator.evaluate(table, schema.as_ref(), source, &mut computation))
    }
}

impl RowPage for Computation<'_> {
    fn for_each(&mut self, compute: &mut Compute<'_>) {
        let mut bytes = 0;
        for row in std::mem::take(&mut self.rows) {
            let Some(computed) = self.compute_row(row, compute) else { continue };
            bytes += computed.result.as_ref().map_or(0, Bytes::len);
            let is_last = computed.result.is_err() || bytes >= PAGE_BYTES_MAX;
            let end = is_last.then(|| successor(&computed.key));
            self.page.computed.push(computed);
            if is_last {
                self.page.to = end;
                return;
            }
        }
    }
}

impl Computation<'_> {
    fn compute_row(&mut self, row: CopiedRow, compute: &mut Compute<'_>) -> Option<Computed> {
        let CopiedRow { key, stored } = row;
        let decoded = match self.codec.as_mut().map(|it| it.decode(&key, &stored)).transpose() {
            Ok(decoded) => decoded,
            Err(failure) => return Some(Computed { key, guard: [0; 16], result: Err(failure) }),
        };
        let values = decoded.as_deref().unwrap_or_default();
        let shown = self.codec.as_ref().and_then(|codec| codec.show(&key, &stored).ok());
        let value = shown.as_deref().unwrap_or(&stored);
        let new = compute(PassRow { key: &key, value, values }).transpose()?;
        let result = new.and_then(|new| encode(&new)).map_err(|error| violation(&error, &key));
        let guard = Computed::guard_of(&stored, decoded.as_deref(), self.inputs);
        Some(Computed { key, guard, result })
    }
}

fn encode(values: &[Value]) -> Result<Bytes, Error> {
    let mut encoded = Vec::new();
    put_values(&mut Writer::new(&mut encoded), values);
    if encoded.len() > VALUE_BYTES_MAX {
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, "the new row is too large"));
    }
    Ok(encoded.into())
}

/// Returns the smallest key that is greater than `key`.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
