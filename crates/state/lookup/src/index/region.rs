//! Converts a condition into ranges of the entries of one index.
//!
//! The condition is multiplied out into alternatives, each of which allows one interval of values
//! in every column. Values are compared in their encoded form, which has the same order.

use std::cmp::{max, min};

use breccia_shard::cells::Scalar;
use breccia_shard::entries::{put_row_key, put_value};
use bytes::Bytes;

use super::span::Span;
use crate::limits::LOOKUP_RANGES_MAX;
use crate::{Comparison, Condition, KEY};

/// An interval for each column of an index, followed by one for the row's key. None is empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Region(Vec<Interval>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Interval {
    low: Edge,
    high: Edge,
}

/// A position between the values of a column.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    Start,
    At(Bytes, Side),
    /// After all values but null, which sorts last.
    BeforeNull,
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Before,
    After,
}

impl Region {
    /// Returns regions that together contain every row for which a condition holds. `columns` are
    /// those of the index, followed by `_key`.
    pub(super) fn covering(condition: &Condition, columns: &[&str]) -> Vec<Self> {
        let (column, interval) = match condition {
            Condition::Unknown => return vec![Self::whole(columns)],
            Condition::All(parts) => {
                let parts = parts.iter().map(|part| Self::covering(part, columns));
                return parts.reduce(intersection).unwrap_or_else(|| vec![Self::whole(columns)]);
            }
            Condition::Any(parts) => {
                return union(parts.iter().map(|part| Self::covering(part, columns)));
            }
            Condition::Compare { value: Scalar::Null, .. } => return Vec::new(),
            Condition::Compare { column, comparison, value } if column == KEY => {
                (column, Interval::of_key(*comparison, value))
            }
            Condition::Compare { column, comparison, value } => {
                let mut encoded = Vec::new();
                let is_cut = put_value(&mut encoded, value);
                (column, Interval::compared(*comparison, encoded.into(), is_cut, Edge::BeforeNull))
            }
            Condition::IsNull(column) if column == KEY => return Vec::new(),
            Condition::IsNotNull(column) if column == KEY => (column, Interval::whole()),
            Condition::IsNull(column) => {
                (column, Interval { low: Edge::BeforeNull, high: Edge::End })
            }
            Condition::IsNotNull(column) => {
                (column, Interval { low: Edge::Start, high: Edge::BeforeNull })
            }
        };
        let mut region = Self::whole(columns);
        let position = columns.iter().position(|name| *name == column.as_str());
        if let Some(place) = position.and_then(|at| region.0.get_mut(at)) {
            *place = interval;
        }
        vec![region]
    }

    /// The number of leading columns that have a single value.
    pub(super) fn equal_columns(&self) -> usize {
        self.0.iter().take_while(|interval| interval.is_point()).count()
    }

    /// The number of sides on which a column is bounded. Excluding null does not count.
    pub(super) fn bounds_of(&self, position: usize) -> usize {
        match self.0.get(position) {
            Some(interval) if interval.is_point() => 2,
            Some(Interval { low, high }) => {
                [low, high].into_iter().filter(|edge| matches!(edge, Edge::At(..))).count()
            }
            None => 0,
        }
    }

    /// Appends the values of some of the [equal columns](Self::equal_columns) to an index's prefix.
    pub(super) fn prefix(&self, start: &[u8], columns: usize) -> Vec<u8> {
        let mut prefix = start.to_vec();
        self.0.iter().take(columns).for_each(|interval| interval.low.put(&mut prefix));
        prefix
    }

    /// The smallest range of entries that contains the region. A bound that includes its value is
    /// narrowed by the next column, which lets a page start in the middle of equal values.
    pub(super) fn span(&self, start: &[u8]) -> Span {
        let mut lower = start.to_vec();
        for Interval { low, .. } in &self.0 {
            low.put(&mut lower);
            match low {
                Edge::At(_, Side::Before) | Edge::BeforeNull => {}
                Edge::At(_, Side::After) => {
                    lower = Span::of_prefix(lower).upper;
                    break;
                }
                Edge::Start | Edge::End => break,
            }
        }
        let mut upper = start.to_vec();
        for Interval { low, high } in &self.0 {
            high.put(&mut upper);
            match high {
                Edge::At(_, Side::After) => {}
                Edge::At(_, Side::Before) | Edge::BeforeNull => return Span { lower, upper },
                Edge::End if *low == Edge::BeforeNull => low.put(&mut upper),
                Edge::Start | Edge::End => break,
            }
        }
        Span { lower, upper: Span::of_prefix(upper).upper }
    }

    fn whole(columns: &[&str]) -> Self {
        Self(vec![Interval::whole(); columns.len()])
    }

    fn and(&self, other: &Self) -> Option<Self> {
        let mut both = self.clone();
        for (own, other) in both.0.iter_mut().zip(&other.0) {
            own.low = max(&own.low, &other.low).clone();
            own.high = min(&own.high, &other.high).clone();
        }
        both.0.iter().all(|interval| interval.low < interval.high).then_some(both)
    }

    /// The smallest region that contains both regions.
    fn hull(mut self, other: Self) -> Self {
        for (own, other) in self.0.iter_mut().zip(&other.0) {
            own.low = min(&own.low, &other.low).clone();
            own.high = max(&own.high, &other.high).clone();
        }
        self
    }
}

fn union(parts: impl Iterator<Item = Vec<Region>>) -> Vec<Region> {
    let mut regions = Vec::new();
    for region in parts.flatten() {
        if region.0.iter().all(|interval| *interval == Interval::whole()) {
            return vec![region];
        }
        regions.push(region);
        if regions.len() > LOOKUP_RANGES_MAX {
            regions = widened(regions);
        }
    }
    regions
}

fn intersection(mut left: Vec<Region>, mut right: Vec<Region>) -> Vec<Region> {
    if left.len() * right.len() > LOOKUP_RANGES_MAX {
        // The earlier a column is in the index, the more entries its values exclude.
        let first_bounded = |regions: &[Region]| {
            let is_free = |at: &usize| regions.iter().any(|region| region.bounds_of(*at) == 0);
            (0..regions.first().map_or(0, |it| it.0.len())).take_while(is_free).count()
        };
        if first_bounded(&left) <= first_bounded(&right) {
            right = widened(right);
        } else {
            left = widened(left);
        }
    }
    left.iter().flat_map(|one| right.iter().filter_map(move |other| one.and(other))).collect()
}

/// Replaces regions with one that contains them all.
fn widened(regions: Vec<Region>) -> Vec<Region> {
    regions.into_iter().reduce(Region::hull).into_iter().collect()
}

impl Interval {
    const fn whole() -> Self {
        Self { low: Edge::Start, high: Edge::End }
    }

    fn of_key(comparison: Comparison, value: &Scalar<'_>) -> Self {
        let Scalar::Text(key) = value else { return Self::whole() };
        let mut encoded = Vec::new();
        put_row_key(&mut encoded, key.as_bytes());
        Self::compared(comparison, encoded.into(), false, Edge::End)
    }

    /// A text that was cut stands for smaller and larger texts too, so it is always included.
    fn compared(comparison: Comparison, value: Bytes, is_cut: bool, end: Edge) -> Self {
        let before = Edge::At(value.clone(), Side::Before);
        let after = Edge::At(value, Side::After);
        match comparison {
            Comparison::Equal => Self { low: before, high: after },
            Comparison::Less if !is_cut => Self { low: Edge::Start, high: before },
            Comparison::Less | Comparison::LessOrEqual => Self { low: Edge::Start, high: after },
            Comparison::Greater if !is_cut => Self { low: after, high: end },
            Comparison::Greater | Comparison::GreaterOrEqual => Self { low: before, high: end },
        }
    }

    fn is_point(&self) -> bool {
        match (&self.low, &self.high) {
            (Edge::At(low, _), Edge::At(high, _)) => low == high,
            (low, _) => *low == Edge::BeforeNull,
        }
    }
}

impl Edge {
    /// Appends the value beside the edge, if there is one.
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::At(value, _) => out.extend_from_slice(value),
            Self::BeforeNull => {
                put_value(out, &Scalar::Null);
            }
            Self::Start | Self::End => {}
        }
    }
}
