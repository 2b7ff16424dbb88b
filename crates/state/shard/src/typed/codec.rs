//! Checks, rewrites, reads and updates the rows of one schema.

use std::borrow::Cow;
use std::sync::Arc;

use breccia_schema::{
    Assignment, Error, Inputs, PackedRow, Program, Result, Rewrite, Schema, UniqueValue, Value,
    violation,
};
use breccia_types::Violation;
use bytes::Bytes;

use super::Checked;
use super::members::{Buffers, Members};
use super::plan::{Plan, Source, check_size};

/// The cost of each byte that a rewrite adds to a written row, which the command holds in memory.
const ADDED_BYTE_COST: usize = 16;

/// Works on the rows of one schema, and reuses its buffers.
///
/// Only the methods whose names say so take the JSON that a client has *sent*. The others take rows
/// in any form that the table may have *stored*, even if the rewrite in progress has not reached them.
#[derive(Debug, Clone)]
pub struct RowCodec {
    plan: Arc<Plan>,
    buffers: Buffers,
    key_buffer: String,
    /// The cost of the rows and programs since [`RowCodec::take_cost`].
    cost: usize,
}

impl RowCodec {
    /// Creates a codec whose violations name no table.
    #[must_use]
    pub fn new(schema: Arc<Schema>) -> Self {
        Self::named("", schema)
    }

    /// Creates a codec whose violations name `table`.
    #[must_use]
    pub fn named(table: &str, schema: Arc<Schema>) -> Self {
        let plan = Arc::new(Plan::new(table, schema));
        Self { plan, buffers: Buffers::default(), key_buffer: String::new(), cost: 0 }
    }

    /// The schema.
    #[must_use]
    pub fn schema(&self) -> &Arc<Schema> {
        &self.plan.schema
    }

    /// Describes an error in the row with `key`.
    #[must_use]
    pub fn violation(&self, error: &Error, key: &[u8]) -> Box<Violation> {
        let mut violation = violation(error, key);
        violation.table.clone_from(&self.plan.table);
        violation
    }

    /// The error `23505`, for a new row whose key exists.
    pub fn duplicate_key(&mut self, key: &[u8], row: &[u8]) -> Error {
        let values = self.decode(key, row).unwrap_or_default();
        self.plan.schema.duplicate_key(&values)
    }

    /// Checks that a row may be stored. Returns the row to store instead, if it needs another form.
    pub fn admit(&mut self, key: &[u8], row: &[u8]) -> Checked<Option<Vec<u8>>> {
        self.admit_from(key, row, Source::Stored)
    }

    /// Like [`RowCodec::admit`], for the value of a put.
    pub fn admit_sent(&mut self, key: &[u8], json: &[u8]) -> Checked<Option<Vec<u8>>> {
        self.admit_from(key, json, Source::Sent)
    }

    fn admit_from(&mut self, key: &[u8], row: &[u8], source: Source) -> Checked<Option<Vec<u8>>> {
        let Self { plan, buffers, key_buffer, .. } = self;
        let mut spent = 0;
        let admitted = plan.admit((key, row, source), buffers, key_buffer, &mut spent);
        if let Ok(Some(rewritten)) = &admitted {
            spent += rewritten.len().saturating_sub(row.len()) * ADDED_BYTE_COST;
        }
        self.cost = self.cost.saturating_add(row.len() + spent);
        admitted.map_err(|error| self.violation(&error, key))
    }

    /// Returns the stored form of a client's value, without testing any constraint. If the value
    /// cannot be packed, the result is equal to no row.
    pub fn pack_sent(&mut self, json: &Bytes) -> Bytes {
        if !self.plan.schema.is_packed {
            return json.clone();
        }
        self.encode(json, Source::Sent).map_or(Bytes::from_static(PackedRow::INVALID), Bytes::from)
    }

    /// Whether two rows are the same to a client.
    pub fn is_same(&mut self, one: &[u8], other: &[u8]) -> bool {
        if one == other || !self.plan.schema.is_packed {
            return one == other;
        }
        match [one, other].map(|row| self.encode(row, Source::Stored)) {
            [Ok(one), Ok(other)] => one == other,
            _ => self.show(&[], one).is_ok_and(|one| self.show(&[], other) == Ok(one)),
        }
    }

    /// Whether a row is the one that a client has sent as the expected value.
    pub fn is_same_as_sent(&mut self, row: &[u8], json: &Bytes) -> bool {
        let expected = self.pack_sent(json);
        // A row that does not fit its table can still be replaced by whoever has read it.
        self.is_same(row, &expected) || self.show(&[], row).is_ok_and(|shown| *shown == **json)
    }

    /// Returns a row as clients see it.
    pub fn show<'r>(&self, key: &[u8], row: &'r [u8]) -> Checked<Cow<'r, [u8]>> {
        let Some(presenter) = &self.plan.presenter else { return Ok(Cow::Borrowed(row)) };
        presenter.show(row).map_err(|error| self.violation(&error, key))
    }

    /// Returns the new form of a row whose values need a rewrite, without testing any constraint.
    pub fn rewrite(&mut self, key: &[u8], row: &[u8]) -> Checked<Option<Vec<u8>>> {
        self.plan.rewrite(row, &mut self.buffers).map_err(|error| self.violation(&error, key))
    }

    /// Returns what the pass of the rewrite in progress stores for a row, if anything.
    pub(crate) fn rewrite_in_pass(&mut self, row: &[u8]) -> Result<Option<Vec<u8>>> {
        if self.plan.schema.rewrites().contains(&Rewrite::Pack) {
            return self.encode(row, Source::Stored).map(Some);
        }
        self.plan.rewrite(row, &mut self.buffers)
    }

    fn encode(&mut self, row: &[u8], source: Source) -> Result<Vec<u8>> {
        self.plan.encode(&self.plan.scan(row, source, &mut self.buffers)?)
    }

    /// Returns the value of each column.
    pub fn decode(&mut self, key: &[u8], row: &[u8]) -> Checked<Vec<Value>> {
        self.read(key, row, |plan, members, _| {
            let mut values = Vec::with_capacity(plan.schema.columns.len());
            for (position, column) in plan.schema.columns.iter().enumerate() {
                values.push(column.decode(members.json(position))?);
            }
            Ok(values)
        })
    }

    /// Whether `filter` is true for a row.
    pub fn matches(
        &mut self,
        key: &[u8],
        row: &[u8],
        filter: &Program,
        arguments: &[Value],
    ) -> Checked<bool> {
        self.read(key, row, |_, members, spent| {
            let inputs = Inputs { key, row: members.values_for(filter)?, arguments };
            Ok(matches!(filter.evaluate_counting(&inputs, spent)?, Value::Bool(true)))
        })
    }

    /// Returns the updated row, which is already admitted. Other members keep their spelling.
    pub fn assign(
        &mut self,
        key: &[u8],
        row: &[u8],
        assignments: &[Assignment],
        arguments: &[Value],
    ) -> Checked<Vec<u8>> {
        let updated = self.read(key, row, |plan, members, spent| {
            plan.encoder.encode_with(|position, column, out| {
                match assignments.iter().find(|it| it.column == position) {
                    Some(Assignment { program, .. }) => {
                        members.write_assigned(key, column, program, arguments, spent, out)?;
                    }
                    None => out.push_str(members.json(position)),
                }
                check_size(out.len() + "}".len())
            })
        })?;
        Ok(self.admit(key, &updated)?.unwrap_or(updated))
    }

    /// Returns what a row has in each enforced unique constraint, unless that is null or invalid.
    pub fn unique_values(&mut self, row: &[u8]) -> Vec<UniqueValue> {
        let Self { plan, buffers, cost, .. } = self;
        let mut values = plan.unique_values(&mut plan.schema.uniques.iter(), row, buffers);
        if let Some(target) = &plan.target {
            values.extend(target.unique_values(&mut plan.schema.pending_uniques(), row, buffers));
        }
        *cost = cost.saturating_add(row.len() * values.len().max(1));
        values
    }

    /// Returns the unique values that a row has after a write, and did not have before.
    pub fn gained_values(&mut self, old: Option<&[u8]>, new: &[u8]) -> Vec<UniqueValue> {
        let had = old.map(|old| self.unique_values(old)).unwrap_or_default();
        let mut values = self.unique_values(new);
        values.retain(|value| !had.contains(value));
        values
    }

    /// Returns the cost of the work since the last call, which is the same on every replica.
    pub(crate) fn take_cost(&mut self) -> usize {
        std::mem::take(&mut self.cost)
    }

    fn read<T>(
        &mut self,
        key: &[u8],
        row: &[u8],
        read: impl FnOnce(&Plan, &mut Members<'_>, &mut usize) -> Result<T>,
    ) -> Checked<T> {
        let is_rewriting = !self.plan.schema.rewrites().is_empty();
        let rewritten = if is_rewriting { self.rewrite(key, row)? } else { None };
        let row = rewritten.as_deref().unwrap_or(row);
        let mut spent = 0;
        let members = self.plan.scan(row, Source::Stored, &mut self.buffers);
        let result = members.and_then(|mut members| read(&self.plan, &mut members, &mut spent));
        self.cost = self.cost.saturating_add(row.len() + spent);
        result.map_err(|error| self.violation(&error, key))
    }
}
