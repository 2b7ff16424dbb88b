//! Finds rows through an index.
//!
//! The node that receives a query describes its filter as a [`Condition`], and offers the shards a
//! [`Choice`] of lookups. A [`Lookup`] is an index and ranges of its entries (`region`). Each shard
//! reads the entries of one (`walk`), or decides to scan. An index only nominates rows, and the caller
//! still filters and sorts them, so a lookup may find too many rows but never too few.

mod access;
mod choice;
mod merge;
mod region;
mod source;
mod span;
mod walk;
mod wire;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use breccia_shard::entries::Prefix;
use breccia_types::{Index, Table};
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::access::{Access, Accesses};
pub use self::choice::Choice;
use self::region::Region;
pub use self::source::Source;
pub(crate) use self::source::{OnRow, ShardState};
use self::span::Span;
pub use self::walk::{Nominees, Sink};
use crate::condition::{Condition, SortKey, Top};
use crate::limits::LOOKUP_BOUNDS_BYTES_MAX;
use crate::{KEY, VALUE, VERSION};

/// The entries of an index that a query needs.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Lookup {
    index: Index,
    /// Whether all rows are known to fit the columns, so that no entry is a misfit.
    is_typed: bool,
    runs: Vec<Run>,
    /// `None` if all entries of the runs are needed.
    limit: Option<Limit>,
    merit: Merit,
}

/// Entries that agree in all columns before the first sorted one. A limit applies to each run.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Run {
    #[serde(with = "span::as_base64")]
    prefix: Vec<u8>,
    /// In ascending order, and not overlapping.
    spans: Vec<Span>,
}

/// A [`Top`] in terms of an index, whose last column is the row's key.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Limit {
    rows: usize,
    /// The leading sort keys, which are consecutive columns of the index.
    order: Vec<Sorted>,
    /// Whether further sort keys decide among the rows that tie on `order`.
    needs_ties: bool,
}

/// A sort key that is a column of the index.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Sorted {
    position: usize,
    is_descending: bool,
    nulls_first: bool,
}

/// How well an index serves a query, with the most important property first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Merit {
    /// The number of leading columns that equal constants.
    equal_columns: usize,
    /// Whether the next column has both a lower and an upper bound.
    has_closed_range: bool,
    /// The number of sort keys that the index serves.
    sorted_columns: usize,
    /// Whether the next column has any bound.
    has_range: bool,
}

/// The reason why a query uses no index.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NoIndex {
    /// The table has no index.
    #[error("the table has none; see `breccia index create`")]
    Missing,
    /// The index that would serve the query cannot be used.
    #[error("the index {name} is disabled or has other column types; see `breccia index list`")]
    Disabled {
        /// The name of the index.
        name: String,
    },
    /// The query does not restrict the first column of any index.
    #[error(
        "the query must compare the first column of an index ({columns}) with constants of its \
         type, or sort by that column with a limit; the same index must serve every branch of an `or`"
    )]
    Unrestricted {
        /// The first columns of the indexes.
        columns: String,
    },
    /// The bounds are too long.
    #[error("the values to look up exceed {} KiB", LOOKUP_BOUNDS_BYTES_MAX >> 10)]
    TooLarge,
    /// The query lists its keys.
    #[error("the rows are read by their keys")]
    ByKey,
    /// The query reads earlier versions, or the members of collections.
    #[error("indexes cover only the current rows of a table")]
    View,
}

impl Lookup {
    /// Returns a lookup for each index that serves a query, with the most promising first.
    fn ranked(
        table: &Table,
        indexes: &[Index],
        condition: &Condition,
        top: Option<&Top>,
    ) -> Result<Vec<Self>, NoIndex> {
        // In a query, these names never refer to declared columns.
        let is_hidden = |name: &str| [KEY, VERSION, VALUE].contains(&name);
        let is_usable = |index: &Index| {
            index.matches(&table.options.columns)
                && !index.columns.iter().any(|column| is_hidden(&column.name))
        };
        let candidates = indexes.iter().filter(|index| is_usable(index));
        let candidates = candidates.filter_map(|index| Candidate::of(index, condition, top));
        let mut candidates: Vec<_> = candidates.collect();
        if !candidates.is_empty() {
            candidates.sort_by_key(|it| (it.merit, Reverse(it.index.columns.len())));
            let mut bytes_left = LOOKUP_BOUNDS_BYTES_MAX;
            let mut lookups = Vec::<Self>::new();
            for candidate in candidates.into_iter().rev() {
                if !lookups.iter().any(|better| better.supersedes(&candidate)) {
                    lookups.extend(candidate.into_lookup(&mut bytes_left));
                }
            }
            return if lookups.is_empty() { Err(NoIndex::TooLarge) } else { Ok(lookups) };
        }
        let mut columns = Vec::new();
        for index in indexes {
            let Some(first) = index.columns.first().map(|it| it.name.as_str()) else { continue };
            if !is_usable(index) && Candidate::of(index, condition, top).is_some() {
                return Err(NoIndex::Disabled { name: index.name.clone() });
            }
            if !columns.contains(&first) {
                columns.push(first);
            }
        }
        if columns.is_empty() {
            return Err(NoIndex::Missing);
        }
        Err(NoIndex::Unrestricted { columns: columns.join(" or ") })
    }

    /// Whether this lookup already uses every column and any limit that `other` would use.
    fn supersedes(&self, other: &Candidate<'_>) -> bool {
        let own = used_columns(&self.index, self.merit, self.limit.as_ref());
        let others = used_columns(other.index, other.merit, other.limit.as_ref());
        (self.limit.is_some() || other.limit.is_none()) && others.iter().all(|it| own.contains(it))
    }

    /// The name of the index.
    fn name(&self) -> &str {
        &self.index.name
    }

    /// The number of ranges of entries, each of which costs a seek in every shard.
    fn ranges(&self) -> usize {
        self.runs.iter().map(|run| run.spans.len()).sum()
    }

    /// Whether the lookup is likely to find a small part of its table.
    const fn is_narrow(&self) -> bool {
        self.merit.equal_columns > 0 || self.merit.has_closed_range
    }
}

impl fmt::Display for Lookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = self.ranges();
        let noun = if ranges == 1 { "range" } else { "ranges" };
        write!(f, "{}: {ranges} {noun}", self.name())?;
        let Some(Limit { rows, order, .. }) = &self.limit else { return Ok(()) };
        let manner = if order.is_empty() { "" } else { "in order " };
        let matching = if *rows == 1 { "row matches" } else { "rows match" };
        write!(f, ", {manner}until {rows} {matching}")
    }
}

/// The leading columns of an index, which decide where a lookup starts and ends.
fn used_columns<'a>(index: &'a Index, merit: Merit, limit: Option<&Limit>) -> Vec<&'a str> {
    let bounded = merit.equal_columns + usize::from(merit.has_range);
    let sorted = limit.and_then(|it| it.order.first()).map_or(0, |it| it.position + 1);
    index.columns.iter().take(bounded.max(sorted)).map(|it| it.name.as_str()).collect()
}

/// An index that can serve a query.
struct Candidate<'a> {
    index: &'a Index,
    regions: Vec<Region>,
    limit: Option<Limit>,
    merit: Merit,
}

impl<'a> Candidate<'a> {
    fn of(index: &'a Index, condition: &Condition, top: Option<&Top>) -> Option<Self> {
        let columns: Vec<_> =
            index.columns.iter().map(|it| it.name.as_str()).chain([KEY]).collect();
        let regions = Region::covering(condition, &columns);
        let equal_columns =
            regions.iter().map(Region::equal_columns).fold(index.columns.len(), usize::min);
        let limit = top.and_then(|top| Limit::of(top, &columns, equal_columns));
        let bounds = regions.iter().map(|region| region.bounds_of(equal_columns)).min();
        let merit = Merit {
            equal_columns,
            has_closed_range: bounds == Some(2),
            sorted_columns: limit.as_ref().map_or(0, |limit| limit.order.len()),
            has_range: bounds != Some(0),
        };
        (merit != Merit::default()).then_some(Self { index, regions, limit, merit })
    }

    /// Deducts the bounds from `bytes_left`, or returns `None` if they exceed it.
    fn into_lookup(self, bytes_left: &mut usize) -> Option<Lookup> {
        let Self { index, regions, limit, merit } = self;
        let start = Prefix::new(index.id);
        let fitting = Span::from(start.all());
        let first_sorted = limit.as_ref().and_then(|limit| limit.order.first());
        let shared_columns = first_sorted.map_or(0, |sorted| sorted.position);
        let mut runs = BTreeMap::<Vec<u8>, Vec<Span>>::new();
        let mut bytes = 0;
        for region in &regions {
            let span = region.span(start.as_bytes());
            bytes += span.lower.len() + span.upper.len();
            if bytes > *bytes_left {
                return None;
            }
            let prefix = region.prefix(start.as_bytes(), shared_columns);
            runs.entry(prefix).or_default().extend(span.and(&fitting));
        }
        let runs = runs.into_iter().map(|(prefix, all)| Run { prefix, spans: span::merged(all) });
        *bytes_left -= bytes;
        Some(Lookup { index: index.clone(), is_typed: false, runs: runs.collect(), limit, merit })
    }
}

impl Limit {
    /// Returns `None` if the entries are not sorted by the first sort key.
    fn of(top: &Top, columns: &[&str], equal_columns: usize) -> Option<Self> {
        let mut order = Vec::<Sorted>::new();
        for SortKey { column, is_descending, nulls_first } in &top.order {
            let position = columns.iter().position(|name| column.as_deref() == Some(*name));
            let is_served = |position: &usize| match order.last() {
                Some(previous) => *position == previous.position + 1,
                None => *position <= equal_columns,
            };
            let Some(position) = position.filter(is_served) else { break };
            // A key is never null, so it gets the placement that needs no extra work.
            let is_key = position + 1 == columns.len();
            let nulls_first = if is_key { *is_descending } else { *nulls_first };
            order.push(Sorted { position, is_descending: *is_descending, nulls_first });
        }
        let needs_ties = order.len() < top.order.len();
        (!order.is_empty() || !needs_ties).then_some(Self { rows: top.rows, order, needs_ties })
    }
}

#[cfg(test)]
mod tests;
