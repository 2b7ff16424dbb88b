//! A short query by index or key range, as a reduction that needs no planning on the shards.

use std::ops::ControlFlow;

use breccia_shard::cells::Scalar;
use breccia_shard::reduce::{Misfit, Reduce, ReduceError, Rows};
use breccia_shard::schema_rules::revision_in;
use breccia_store::RowRef;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{ColumnType, Index, ReductionId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::condition::{Comparison, Condition, Test};
use super::datum::Datum;
use super::selection::{Collector, Input, Match, Selection};
use super::statement::Statement;
use crate::limits::{SHORT_ENTRIES_MAX, SHORT_ROWS_MAX};
use crate::lookup::{self, Access, Choice, Sink, Top};
use crate::relation::KEY;
use crate::stage;
use crate::typed::{KeyAccess, KeyLimit, Walked, walk};

/// The request to the shards. A shard that cannot serve it fails the whole reduction.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexedSelection {
    pub(super) selection: Selection,
    /// `None` to read the reduction's key range, which only typed tables do.
    pub(super) lookup: Option<Choice>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_limit: Option<KeyLimit>,
    /// The revision of the schema that the shard of a typed table must have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
}

/// Receives the rows that the index of one shard nominates.
struct Candidates<'s> {
    collector: Collector<'s>,
    passed: usize,
    has_rows: bool,
}

impl Selection {
    /// The filter in the form from which indexes and key ranges are chosen.
    pub(super) fn condition(&self) -> lookup::Condition {
        lookup::Condition::All(widen(&self.filter, &self.inputs))
    }

    /// The order and the limit, if there is a limit.
    pub(super) fn wanted(&self) -> Option<Top> {
        let order = self.order.iter().map(|key| lookup::SortKey {
            column: self.inputs.get(key.column).and_then(name_of).map(str::to_owned),
            is_descending: key.is_descending,
            nulls_first: key.nulls_first,
        });
        self.fetch.map(|rows| Top { order: order.collect(), rows })
    }
}

impl IndexedSelection {
    /// Returns `None` unless an index or one range of the primary key serves the selection.
    pub(super) fn choose(
        selection: Selection,
        statement: &Statement,
        indexes: &[Index],
        by_key: Option<KeyAccess>,
    ) -> Option<Self> {
        let by_key =
            by_key.filter(|it| (it.is_narrow || it.limit.is_some()) && it.keys.ranges().len() == 1);
        let top = selection.wanted();
        let lookup = Choice::new(&statement.table, indexes, &selection.condition(), top.as_ref());
        // The full path reads no shard at all for some contradictions.
        let lookup = lookup.ok().filter(|it| (1..=SHORT_ROWS_MAX).contains(&it.ranges()));
        let lookup =
            lookup.filter(|it| it.is_narrow() || !by_key.as_ref().is_some_and(|key| key.is_narrow));
        let key_limit = if lookup.is_some() { None } else { by_key?.limit };
        let revision = statement.typed.as_ref().map(|typed| typed.schema.revision);
        Some(Self { selection, lookup, key_limit, revision })
    }
}

impl Reduce for IndexedSelection {
    const ID: ReductionId = ReductionId::new(20);
    const NAME: &'static str = "sql-lookup";
    /// The matches in order.
    type Partial = Vec<Match>;

    fn encode(&self) -> Vec<u8> {
        stage::encode(self)
    }

    fn decode(request: Bytes) -> Result<Self, DecodeError> {
        serde_json::from_slice(&request).map_err(|_| DecodeError::OutOfRange { at: 0 })
    }

    fn is_brief(&self) -> bool {
        true
    }

    fn partial(&self, rows: &mut Rows<'_>) -> Result<Vec<Match>, ReduceError> {
        if self.revision.is_some() && self.revision != revision_in(rows.shard().0, rows.table().id)?
        {
            return Err(needs_full_path());
        }
        let mut candidates =
            Candidates { collector: Collector::new(&self.selection), passed: 0, has_rows: false };
        let is_complete = if let Some(lookup) = &self.lookup {
            lookup.visit(rows, SHORT_ENTRIES_MAX, &mut candidates)? == Access::Index
        } else {
            let ranges = [rows.keys()];
            walk(rows, &ranges, self.key_limit, SHORT_ENTRIES_MAX, &mut candidates)?
                != Walked::Abandoned
        };
        is_complete
            .then_some(candidates.collector)
            .and_then(Collector::finish)
            .ok_or_else(needs_full_path)
    }

    fn combine(&self, mut left: Vec<Match>, right: Vec<Match>) -> Result<Vec<Match>, ReduceError> {
        left.extend(right);
        self.selection.top(left).ok_or_else(needs_full_path)
    }

    fn encode_partial(&self, partial: &Vec<Match>) -> Vec<u8> {
        let mut out = Vec::with_capacity(Match::bytes_of(partial));
        Writer::new(&mut out).put_many(partial, |to, row| row.encode(to));
        out
    }

    fn decode_partial(&self, partial: Bytes) -> Result<Vec<Match>, ReduceError> {
        let mut from = Reader::new(partial);
        let matches = from.take_many(1, Match::decode)?;
        from.finish()?;
        Ok(matches)
    }
}

impl Sink for Candidates<'_> {
    fn push(&mut self, row: RowRef<'_>) -> Result<ControlFlow<()>, Misfit> {
        self.has_rows = true;
        let Some(has_passed) = self.collector.push(row) else { return Ok(ControlFlow::Break(())) };
        self.passed += usize::from(has_passed);
        Ok(ControlFlow::Continue(()))
    }

    fn passed(&mut self) -> Result<usize, ReduceError> {
        Ok(self.passed)
    }

    fn restart(&mut self) -> bool {
        !self.has_rows
    }
}

fn needs_full_path() -> ReduceError {
    ReduceError::Refused { reason: "the query needs the full path".to_owned() }
}

/// Converts conditions to those from which an index is chosen, which may match more rows.
fn widen(parts: &[Condition<Datum>], inputs: &[Input]) -> Vec<lookup::Condition> {
    let convert = |part: &Condition<Datum>| match part {
        Condition::All(parts) => lookup::Condition::All(widen(parts, inputs)),
        Condition::Any(parts) => lookup::Condition::Any(widen(parts, inputs)),
        Condition::Test(column, test) => {
            let known = inputs.get(*column).and_then(|input| convert_test(input, test));
            known.unwrap_or(lookup::Condition::Unknown)
        }
    };
    parts.iter().map(convert).collect()
}

fn convert_test(input: &Input, test: &Test<Datum>) -> Option<lookup::Condition> {
    use lookup::Comparison::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual};
    let column = name_of(input)?;
    let compare = |comparison: lookup::Comparison, value: &Datum| {
        let value = scalar(value, input.column_type())?;
        Some(lookup::Condition::Compare { column: column.to_owned(), comparison, value })
    };
    match test {
        Test::Compare(Comparison::Equal, value) => compare(Equal, value),
        Test::Compare(Comparison::Less, value) => compare(Less, value),
        Test::Compare(Comparison::LessOrEqual, value) => compare(LessOrEqual, value),
        Test::Compare(Comparison::Greater, value) => compare(Greater, value),
        Test::Compare(Comparison::GreaterOrEqual, value) => compare(GreaterOrEqual, value),
        Test::In(values) => {
            let alternatives = values.iter().map(|value| compare(Equal, value));
            alternatives.collect::<Option<_>>().map(lookup::Condition::Any)
        }
        Test::StartsWith(prefix) => Some(lookup::Condition::prefix(column, prefix.as_text()?)),
        Test::IsNull => Some(lookup::Condition::IsNull(column.to_owned())),
        Test::IsNotNull => Some(lookup::Condition::IsNotNull(column.to_owned())),
        Test::Compare(Comparison::NotEqual, _) | Test::NotIn(_) | Test::Like(_) => None,
    }
}

/// The name of a column that the entries of an index can contain.
fn name_of(input: &Input) -> Option<&str> {
    match input {
        Input::Key => Some(KEY),
        Input::Member(column) => Some(&column.name),
        Input::Version | Input::Value => None,
    }
}

fn scalar(value: &Datum, column_type: ColumnType) -> Option<Scalar<'static>> {
    match column_type {
        ColumnType::Boolean => value.as_boolean().map(Scalar::Boolean),
        ColumnType::Integer => value.as_number().map(Scalar::Integer),
        ColumnType::Float => value.as_float().map(Scalar::Float),
        ColumnType::Timestamp => value.as_number().map(Scalar::Instant),
        ColumnType::Date => value.as_number().map(Scalar::Date),
        ColumnType::Decimal(_) => value.as_number().map(Scalar::Decimal),
        ColumnType::Text => value.as_text().map(|text| Scalar::Text(text.to_owned().into())),
        ColumnType::Json => None,
    }
}
