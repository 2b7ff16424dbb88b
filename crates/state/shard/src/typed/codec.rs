//! Checks, rewrites, reads and updates the JSON rows of one schema.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use breccia_schema::{
    Assignment, Change, Error, Inputs, KeyCodec, Program, Result, Retyping, Rewrite, RowEncoder,
    Schema, SqlState, Unique, UniqueValue, Value, violation,
};
use breccia_types::Violation;
use breccia_types::limits::VALUE_BYTES_MAX;

use super::Checked;
use super::members::{Buffers, Members, Names, names};

/// The room by which a row can grow without a second allocation.
const GROWTH_BYTES: usize = 32;
/// The cost of each byte that a rewrite adds to a written row, which the command holds in memory.
const ADDED_BYTE_COST: usize = 16;

/// Works on the rows of one schema, and reuses its buffers. Every method accepts rows that the
/// rewrite in progress has not reached.
#[derive(Debug, Clone)]
pub struct RowCodec {
    plan: Arc<Plan>,
    buffers: Buffers,
    key_buffer: String,
    /// The places of the members that [`RowCodec::assign`] writes.
    spans: Vec<Range<usize>>,
    /// An empty buffer for the next row that [`RowCodec::assign`] writes.
    spare: String,
    /// The cost of the rows and programs since [`RowCodec::take_cost`].
    cost: usize,
}

/// A schema, prepared for use on many rows.
#[derive(Debug)]
struct Plan {
    table: String,
    schema: Arc<Schema>,
    names: Names,
    keys: KeyCodec,
    encoder: RowEncoder,
    /// The JSON for absent members, by position.
    fills: BTreeMap<usize, String>,
    retypings: BTreeMap<usize, Retyping>,
    /// The schema that rows must also fit while a change is checked.
    target: Option<Box<Self>>,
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
        Self {
            plan,
            buffers: Buffers::default(),
            key_buffer: String::new(),
            spans: Vec::new(),
            spare: String::new(),
            cost: 0,
        }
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

    /// Checks that a row may be stored. Returns the row to store instead, if it needs a rewrite.
    pub fn admit(&mut self, key: &[u8], row: &[u8]) -> Checked<Option<Vec<u8>>> {
        let mut spent = 0;
        let admitted =
            self.plan.admit(key, row, &mut self.buffers, &mut self.key_buffer, &mut spent);
        if let Ok(Some(rewritten)) = &admitted {
            spent += rewritten.len().saturating_sub(row.len()) * ADDED_BYTE_COST;
        }
        self.cost = self.cost.saturating_add(row.len() + spent);
        admitted.map_err(|error| self.violation(&error, key))
    }

    /// Returns the new form of a row that needs a rewrite, without testing any constraint.
    pub fn rewrite(&mut self, key: &[u8], row: &[u8]) -> Checked<Option<Vec<u8>>> {
        self.plan.rewrite(row, &mut self.buffers).map_err(|error| self.violation(&error, key))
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
        let mut updated = std::mem::take(&mut self.spare);
        updated.reserve_exact(row.len() + GROWTH_BYTES);
        let mut spans = std::mem::take(&mut self.spans);
        spans.clear();
        let assigned = |position: usize| assignments.iter().find(|it| it.column == position);
        self.read(key, row, |plan, members, spent| {
            let Some(old) = members.compact_row(&plan.names) else {
                return plan.encoder.encode_with(&mut updated, |position, column, out| {
                    let start = out.len();
                    match assigned(position) {
                        Some(Assignment { program, .. }) => {
                            members.write_assigned(key, column, program, arguments, spent, out)?;
                        }
                        None => out.push_str(members.json(position)),
                    }
                    spans.push(start..out.len());
                    check_size(out.len() + "}".len())
                });
            };
            // One copy suffices for all the text between two assigned values.
            let mut consumed = 0;
            for (position, column) in plan.schema.columns.iter().enumerate() {
                let span = members.span(position);
                let start = updated.len() + span.start - consumed;
                if let Some(Assignment { program, .. }) = assigned(position) {
                    updated.extend(old.get(consumed..span.start));
                    members.write_assigned(key, column, program, arguments, spent, &mut updated)?;
                    consumed = span.end;
                }
                let end = updated.len() + span.end - consumed;
                spans.push(start..end);
                check_size(end + "}".len())?;
            }
            updated.extend(old.get(consumed..));
            Ok(())
        })?;
        self.spans = spans;
        if self.plan.schema.change.is_some() {
            return Ok(self.admit(key, updated.as_bytes())?.unwrap_or(updated.into_bytes()));
        }
        let mut spent = 0;
        let members =
            Members::with_spans(&self.plan.schema, &updated, &self.spans, &mut self.buffers);
        let verified = self.plan.verify(key, members, &mut self.key_buffer, &mut spent);
        self.cost = self.cost.saturating_add(updated.len() + spent);
        verified.map_err(|error| self.violation(&error, key))?;
        Ok(updated.into_bytes())
    }

    /// Takes back a row's memory, which saves the next [`RowCodec::assign`] an allocation.
    pub(crate) fn recycle(&mut self, mut row: Vec<u8>) {
        row.clear();
        self.spare = String::from_utf8(row).unwrap_or_default();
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
        let members = self.plan.scan(row, &mut self.buffers);
        let result = members.and_then(|mut members| read(&self.plan, &mut members, &mut spent));
        self.cost = self.cost.saturating_add(row.len() + spent);
        result.map_err(|error| self.violation(&error, key))
    }
}

impl Plan {
    fn new(table: &str, schema: Arc<Schema>) -> Self {
        let mut fills = BTreeMap::new();
        let mut retypings = BTreeMap::new();
        for rewrite in schema.rewrites() {
            match rewrite {
                Rewrite::Fill { column, json } => {
                    fills.extend(schema.position_of(*column).map(|at| (at, json.clone())));
                }
                Rewrite::Cast { column, from, modifier } => {
                    let new = schema.column_with_id(*column);
                    let retyping = new.map(|new| Retyping::new(new, *from, *modifier));
                    retypings.extend(schema.position_of(*column).zip(retyping));
                }
                Rewrite::Rename { .. } | Rewrite::Drop { .. } => {}
            }
        }
        let target = match &schema.change {
            Some(Change::Check { target }) => {
                Some(Self::new(table, Arc::new(Schema::clone(target))))
            }
            _ => None,
        };
        Self {
            table: table.to_owned(),
            names: names(&schema),
            keys: KeyCodec::new(&schema),
            encoder: RowEncoder::new(&schema),
            schema,
            fills,
            retypings,
            target: target.map(Box::new),
        }
    }

    fn admit(
        &self,
        key: &[u8],
        row: &[u8],
        buffers: &mut Buffers,
        key_buffer: &mut String,
        spent: &mut usize,
    ) -> Result<Option<Vec<u8>>> {
        let rewritten = self.rewrite(row, buffers)?;
        check_size(rewritten.as_ref().map_or(0, Vec::len))?;
        let members = self.scan(rewritten.as_deref().unwrap_or(row), buffers)?;
        self.verify(key, members, key_buffer, spent)?;
        if let Some(target) = &self.target {
            let members = target.scan(row, buffers)?;
            for (position, retyping) in &target.retypings {
                retyping.check(members.json(*position))?;
            }
            let converted = target.admit(key, row, buffers, key_buffer, spent)?;
            *spent += converted.map_or(0, |row| row.len());
        }
        Ok(rewritten)
    }

    /// Tests the types, the constraints and the key.
    fn verify(
        &self,
        key: &[u8],
        mut members: Members<'_>,
        key_buffer: &mut String,
        spent: &mut usize,
    ) -> Result<()> {
        // As in PostgreSQL, a wrong type is reported before a missing value.
        let mut missing = None;
        for (position, column) in self.schema.columns.iter().enumerate() {
            match members.json(position) {
                "null" if column.is_not_null && missing.is_none() => {
                    let is_omitted = members.get(position).is_none();
                    missing =
                        Some(if is_omitted { column.omission() } else { column.null_violation() });
                }
                "null" => {}
                json => column.verify(json)?,
            }
        }
        if let Some(error) = missing {
            return Err(error);
        }
        for check in &self.schema.checks {
            let before = *spent;
            let result = members.evaluate_integers(&check.program, &[], spent);
            if !matches!(result, Some(Value::Bool(true))) {
                *spent = before;
                check.test(key, members.values_for(&check.program)?, spent)?;
            }
        }
        self.keys.verify(key, &|position| members.json(position), key_buffer)
    }

    /// A rewrite cannot be abandoned, so it may take a stored row beyond the limit on values.
    fn rewrite(&self, row: &[u8], buffers: &mut Buffers) -> Result<Option<Vec<u8>>> {
        if self.schema.rewrites().is_empty() {
            return Ok(None);
        }
        let members = self.scan(row, buffers)?;
        let fits = |position: usize| {
            self.schema
                .columns
                .get(position)
                .is_none_or(|it| it.verify(members.json(position)).is_ok())
        };
        if !members.has_old_name
            && self.fills.keys().all(|position| members.get(*position).is_some())
            && self.retypings.keys().copied().all(fits)
        {
            return Ok(None);
        }
        let mut rewritten = String::with_capacity(row.len() + GROWTH_BYTES);
        self.encoder.encode_with(&mut rewritten, |position, _, out| {
            let fill = self.fills.get(&position).map_or("null", String::as_str);
            let json = members.get(position).unwrap_or(fill);
            match self.retypings.get(&position) {
                Some(retyping) => retyping.apply(json, out)?,
                None => out.push_str(json),
            }
            Ok(())
        })?;
        Ok(Some(rewritten.into_bytes()))
    }

    fn unique_values(
        &self,
        uniques: &mut dyn Iterator<Item = &Unique>,
        row: &[u8],
        buffers: &mut Buffers,
    ) -> Vec<UniqueValue> {
        if self.schema.uniques.is_empty() {
            return Vec::new();
        }
        let rewritten = self.rewrite(row, buffers).unwrap_or_default();
        let Ok(members) = self.scan(rewritten.as_deref().unwrap_or(row), buffers) else {
            return Vec::new();
        };
        let value_in = |unique: &Unique| {
            unique
                .value_with(&self.schema, &mut |at, column| column.decode(members.json(at)))
                .ok()?
        };
        uniques.filter_map(value_in).collect()
    }

    fn scan<'r>(&'r self, row: &'r [u8], buffers: &'r mut Buffers) -> Result<Members<'r>> {
        Members::scan(&self.schema, &self.names, row, buffers)
    }
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes <= VALUE_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the row exceeds the limit of {VALUE_BYTES_MAX} bytes");
    Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message))
}
