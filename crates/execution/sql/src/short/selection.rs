//! Decodes, filters and sorts the rows of a short query, one at a time.

use std::cmp::Ordering;

use breccia_shard::cells::{CellReader, Scalar};
use breccia_store::RowRef;
use breccia_types::reduce::KeyRange;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Column, ColumnType};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::condition::{Comparison, Condition, Test};
use super::datum::Datum;
use crate::limits::{SHORT_BYTES_MAX, SHORT_ROWS_MAX};
use crate::relation::Source;

/// One execution of a statement. It refers to columns by their index in `inputs`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Selection {
    pub(super) inputs: Vec<Input>,
    /// The conditions that a row must all meet.
    pub(super) filter: Vec<Condition<Datum>>,
    pub(super) order: Vec<SortKey>,
    pub(super) offset: usize,
    /// The offset plus the limit.
    pub(super) fetch: Option<usize>,
}

/// A column that is read from each row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Input {
    Key,
    Version,
    Value,
    Member(Column),
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct SortKey {
    pub(super) column: usize,
    pub(super) is_descending: bool,
    pub(super) nulls_first: bool,
}

/// A row that has passed the filter.
#[derive(Debug)]
pub(crate) struct Match {
    /// Breaks ties, so that the result does not depend on which shard responds first.
    key: Bytes,
    pub(super) values: Vec<Datum>,
}

/// Collects the matches among some rows.
pub(super) struct Collector<'s> {
    selection: &'s Selection,
    reader: CellReader,
    matches: Vec<Match>,
    bytes: usize,
}

impl Input {
    pub(super) fn of(source: &Source) -> Option<Self> {
        match source {
            Source::Key => Some(Self::Key),
            Source::Version => Some(Self::Version),
            Source::Value => Some(Self::Value),
            Source::Member(column) => Some(Self::Member(column.clone())),
            _ => None,
        }
    }

    pub(super) const fn column_type(&self) -> ColumnType {
        match self {
            Self::Key | Self::Value => ColumnType::Text,
            Self::Version => ColumnType::Timestamp,
            Self::Member(column) => column.column_type,
        }
    }
}

impl Selection {
    /// The keys that can match, in ascending order, if the filter lists them.
    pub(super) fn listed_keys(&self) -> Option<Vec<Bytes>> {
        let listed = self.key_tests().find_map(|test| match test {
            Test::Compare(Comparison::Equal, key) => Some(std::slice::from_ref(key)),
            Test::In(keys) => Some(keys.as_slice()),
            _ => None,
        })?;
        let possible = listed.iter().filter(|key| self.key_tests().all(|test| test.holds(key)));
        possible.map(|key| Some(Bytes::copy_from_slice(key.as_text()?.as_bytes()))).collect()
    }

    /// A range that contains the keys that can match.
    pub(super) fn key_range(&self) -> KeyRange {
        let mut range = KeyRange::default();
        for test in self.key_tests() {
            if let Test::StartsWith(Datum::Text(prefix)) = test
                && prefix.len() > range.prefix.len()
            {
                range.prefix = prefix.clone().into();
            }
            let Test::Compare(comparison, Datum::Text(key)) = test else { continue };
            let KeyRange { from: at, to: after, .. } = KeyRange::only(key.clone().into());
            match comparison {
                Comparison::Greater => range.from = range.from.max(after),
                Comparison::GreaterOrEqual => range.from = range.from.max(at),
                Comparison::Less => range.to = range.to.into_iter().chain(at).min(),
                Comparison::LessOrEqual => range.to = range.to.into_iter().chain(after).min(),
                Comparison::Equal | Comparison::NotEqual => {}
            }
        }
        range
    }

    fn compares(&self, column: usize) -> bool {
        self.order.iter().any(|key| key.column == column)
            || self.filter.iter().any(|part| part.mentions(column))
    }

    fn key_tests(&self) -> impl Iterator<Item = &Test<Datum>> {
        let key = self.inputs.iter().position(|input| *input == Input::Key);
        self.filter.iter().filter_map(move |part| part.test_of(key?))
    }

    /// Sorts matches, and drops those beyond the limit. Returns `None` if too much remains.
    pub(super) fn top(&self, mut matches: Vec<Match>) -> Option<Vec<Match>> {
        matches.sort_by(|left, right| {
            let mut orderings = self.order.iter().map(|key| key.compare(left, right));
            orderings.find(|ordering| ordering.is_ne()).unwrap_or_else(|| left.key.cmp(&right.key))
        });
        matches.truncate(self.fetch.unwrap_or(usize::MAX));
        let fits = matches.len() <= SHORT_ROWS_MAX && Match::bytes_of(&matches) <= SHORT_BYTES_MAX;
        fits.then_some(matches)
    }
}

impl SortKey {
    fn compare(self, left: &Match, right: &Match) -> Ordering {
        let left = left.values.get(self.column);
        let right = right.values.get(self.column);
        // Null is the least datum.
        let has_null = [left, right].iter().any(|value| matches!(value, Some(Datum::Null)));
        let is_reversed = if has_null { !self.nulls_first } else { self.is_descending };
        if is_reversed { right.cmp(&left) } else { left.cmp(&right) }
    }
}

impl Match {
    /// The memory that some matches take.
    pub(super) fn bytes_of(matches: &[Self]) -> usize {
        matches.iter().map(Self::bytes).sum()
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.values.iter().map(Datum::bytes).sum::<usize>()
    }

    pub(super) fn encode(&self, to: &mut Writer<'_>) {
        to.put_bytes(&self.key);
        to.put_many(&self.values, |to, value| value.encode(to));
    }

    pub(super) fn decode(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { key: from.take_bytes()?, values: from.take_many(1, Datum::decode)? })
    }
}

impl<'s> Collector<'s> {
    pub(super) fn new(selection: &'s Selection) -> Self {
        let members = selection.inputs.iter().filter_map(|input| match input {
            Input::Member(column) => Some((column.name.as_str(), column.column_type)),
            _ => None,
        });
        Self { selection, reader: CellReader::new(members), matches: Vec::new(), bytes: 0 }
    }

    /// Returns whether the row has passed the filter, or `None` if the query must take the full
    /// path, which alone decides about a row that does not fit its columns.
    pub(super) fn push(&mut self, row: RowRef<'_>) -> Option<bool> {
        let values = self.decode(row)?;
        if !self.selection.filter.iter().all(|part| part.holds(&values)) {
            return Some(false);
        }
        let found = Match { key: Bytes::copy_from_slice(row.key), values };
        self.bytes += found.bytes();
        self.matches.push(found);
        // With a margin, so that a result near the limits is not sorted again for each row.
        if self.matches.len() > 2 * SHORT_ROWS_MAX || self.bytes > 2 * SHORT_BYTES_MAX {
            self.matches = self.selection.top(std::mem::take(&mut self.matches))?;
            self.bytes = Match::bytes_of(&self.matches);
        }
        Some(true)
    }

    fn decode(&mut self, row: RowRef<'_>) -> Option<Vec<Datum>> {
        if row.value.len() > SHORT_BYTES_MAX {
            return None;
        }
        self.reader.read(row.value).ok()?;
        let mut members = (0..).map(|at| self.reader.scalar(at).map(datum));
        let mut values = Vec::with_capacity(self.selection.inputs.len());
        for (column, input) in self.selection.inputs.iter().enumerate() {
            let value = match input {
                Input::Key => text(row.key),
                Input::Value => text(row.value),
                Input::Version => row.version.map(|version| Datum::number(version.as_micros())),
                Input::Member(_) => members.next().flatten(),
            };
            let is_negative_zero =
                input.column_type() == ColumnType::Float && value == Some(Datum::NEGATIVE_ZERO);
            if is_negative_zero && self.selection.compares(column) {
                return None;
            }
            values.push(value?);
        }
        Some(values)
    }

    /// The matches in order, unless there are too many.
    pub(super) fn finish(self) -> Option<Vec<Match>> {
        self.selection.top(self.matches)
    }
}

fn text(bytes: &[u8]) -> Option<Datum> {
    std::str::from_utf8(bytes).ok().map(|text| Datum::Text(text.to_owned()))
}

fn datum(scalar: Scalar<'_>) -> Datum {
    match scalar {
        Scalar::Null => Datum::Null,
        Scalar::Boolean(value) => Datum::number(value),
        Scalar::Integer(value) | Scalar::Instant(value) => Datum::number(value),
        Scalar::Float(value) => Datum::float(value),
        Scalar::Date(days) => Datum::number(days),
        Scalar::Decimal(units) => Datum::Number(units),
        Scalar::Text(text) => Datum::Text(text.into_owned()),
    }
}
