//! Converts conditions on the columns of a primary key into key ranges.
//!
//! A condition is multiplied out into alternatives, each of which allows one interval of values in
//! every column. The ranges may contain further rows, so the caller still applies its filter.

use std::cmp::{max, min};
use std::ops::Bound;
use std::sync::Arc;

use breccia_postgres_values::{Date, Timestamp, Type, Value};
use breccia_schema::{Column, KeyCodec, Schema};
use breccia_shard::cells::Scalar;
use breccia_types::limits::KEY_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::limits::KEY_INTERVALS_MAX;
use crate::{Comparison, Condition, KeySet, Top};

const UUID_BYTES: usize = 36;

/// A key that is built from columns.
#[derive(Debug)]
pub struct PrimaryKey {
    codec: KeyCodec,
    columns: Vec<Column>,
}

/// The use that a query can make of a primary key.
#[derive(Debug)]
pub struct KeyAccess {
    /// The keys of all rows that can match.
    pub keys: KeySet,
    /// Whether `keys` are likely to be a small part of the table.
    pub is_narrow: bool,
    /// The limit, if the key has the query's order.
    pub limit: Option<KeyLimit>,
}

/// The first matching rows in the order of their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLimit {
    /// The number of rows.
    pub rows: usize,
    /// Whether the largest key comes first.
    pub is_descending: bool,
}

/// An interval for each column of the key. None is empty.
type Alternative = Vec<Interval>;

#[derive(Clone, PartialEq, Eq)]
struct Interval {
    low: Edge,
    high: Edge,
}

/// A position between the values of a column.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Edge {
    Start,
    At { point: Point, is_after: bool },
    End,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Point {
    Integer(i64),
    Date(Date),
    Timestamp(Timestamp),
    Text(Arc<str>),
}

impl PrimaryKey {
    /// Returns `None` unless the key of every row follows from its columns.
    pub fn of(schema: &Schema) -> Option<Self> {
        let codec = KeyCodec::new(schema);
        let columns = codec.positions().iter().filter_map(|at| schema.columns.get(*at));
        let columns: Vec<_> = columns.cloned().collect();
        (schema.is_enforced() && !columns.is_empty()).then_some(Self { codec, columns })
    }

    /// Returns `None` if a bound is too long for a key, or if all bounds exceed `bytes_max`.
    pub fn access(
        &self,
        condition: &Condition,
        top: Option<&Top>,
        bytes_max: usize,
    ) -> Option<KeyAccess> {
        let alternatives = self.alternatives(condition).unwrap_or_else(|| vec![self.whole()]);
        let mut ranges = Vec::with_capacity(alternatives.len());
        let mut bytes_left = bytes_max;
        let mut is_narrow = true;
        for intervals in &alternatives {
            let equal: Vec<_> =
                intervals.iter().map_while(Interval::point).map(Point::value).collect();
            let next = intervals.get(equal.len());
            let lower = next.map_or(Bound::Unbounded, |next| next.low.bound(false));
            let upper = next.map_or(Bound::Unbounded, |next| next.high.bound(true));
            let is_closed = lower != Bound::Unbounded && upper != Bound::Unbounded;
            is_narrow &= !equal.is_empty() || is_closed && self.is_ordered(0);
            let range = self.codec.range(&equal, lower.as_ref(), upper.as_ref());
            let longest = range.from.len().max(range.to.as_ref().map_or(0, Vec::len));
            bytes_left =
                bytes_left.checked_sub(2 * longest).filter(|_| longest <= KEY_BYTES_MAX)?;
            ranges.push(KeySet::between(range.from.into(), range.to.map(Into::into)));
        }
        let limit = top.and_then(|top| self.limit(top, &alternatives));
        Some(KeyAccess { keys: KeySet::any(ranges), is_narrow, limit })
    }

    /// Returns `None` if the condition may hold for any key.
    fn alternatives(&self, condition: &Condition) -> Option<Vec<Alternative>> {
        let count_max = KEY_INTERVALS_MAX / self.columns.len();
        match condition {
            Condition::All(parts) => {
                let parts = parts.iter().filter_map(|part| self.alternatives(part));
                parts.reduce(|left, right| intersection(left, right, count_max))
            }
            Condition::Any(parts) => parts.iter().try_fold(Vec::new(), |mut all, part| {
                all.extend(self.alternatives(part)?);
                (all.len() <= count_max).then_some(all)
            }),
            Condition::Compare { column, comparison, value } => {
                let at = self.position(column)?;
                if *comparison != Comparison::Equal && !self.is_ordered(at) {
                    return None;
                }
                let point = Point::of(value, self.columns.get(at)?.ty, *comparison)?;
                let mut intervals = self.whole();
                *intervals.get_mut(at)? = Interval::compared(*comparison, point);
                Some(vec![intervals])
            }
            Condition::Unknown | Condition::IsNull(_) | Condition::IsNotNull(_) => None,
        }
    }

    /// Returns `None` unless the matching rows have the wanted order when they are read by key.
    fn limit(&self, top: &Top, alternatives: &[Alternative]) -> Option<KeyLimit> {
        let first = alternatives.first()?;
        let is_constant = |at: usize| {
            first.get(at).and_then(Interval::point).is_some()
                && alternatives.iter().all(|other| other.get(at) == first.get(at))
        };
        let varying: Vec<_> = (0..self.columns.len()).filter(|at| !is_constant(*at)).collect();
        let mut unsorted = varying.as_slice();
        let mut direction = None;
        for key in &top.order {
            // The whole key leaves no ties for further sort keys.
            let Some((&next, rest)) = unsorted.split_first() else { break };
            let at = self.position(key.column.as_deref()?)?;
            if unsorted.contains(&at) {
                let is_alike = *direction.get_or_insert(key.is_descending) == key.is_descending;
                unsorted = (at == next && is_alike && self.is_ordered(at)).then_some(rest)?;
            }
        }
        Some(KeyLimit { rows: top.rows, is_descending: direction == Some(true) })
    }

    fn is_ordered(&self, at: usize) -> bool {
        self.codec.is_ordered(at) && self.columns.get(at).is_some_and(Column::is_mirror_exact)
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }

    fn whole(&self) -> Alternative {
        vec![Interval { low: Edge::Start, high: Edge::End }; self.columns.len()]
    }
}

/// Beyond `count_max` combinations, keeps the side that bounds the earlier column.
fn intersection(
    left: Vec<Alternative>,
    right: Vec<Alternative>,
    count_max: usize,
) -> Vec<Alternative> {
    if left.len().saturating_mul(right.len()) > count_max {
        let is_free = |it: &&Interval| it.low == Edge::Start && it.high == Edge::End;
        let free = |side: &[Alternative]| {
            side.iter().map(|it| it.iter().take_while(is_free).count()).max()
        };
        return if free(&left) <= free(&right) { left } else { right };
    }
    let mut both = Vec::new();
    for one in &left {
        for other in &right {
            both.extend(
                one.iter().zip(other).map(|(a, b)| a.and(b)).collect::<Option<Alternative>>(),
            );
        }
    }
    both
}

impl Interval {
    fn compared(comparison: Comparison, point: Point) -> Self {
        let before = Edge::At { point: point.clone(), is_after: false };
        let after = Edge::At { point, is_after: true };
        match comparison {
            Comparison::Equal => Self { low: before, high: after },
            Comparison::Less => Self { low: Edge::Start, high: before },
            Comparison::LessOrEqual => Self { low: Edge::Start, high: after },
            Comparison::Greater => Self { low: after, high: Edge::End },
            Comparison::GreaterOrEqual => Self { low: before, high: Edge::End },
        }
    }

    fn and(&self, other: &Self) -> Option<Self> {
        let low = max(&self.low, &other.low);
        let high = min(&self.high, &other.high);
        (low < high).then(|| Self { low: low.clone(), high: high.clone() })
    }

    fn point(&self) -> Option<&Point> {
        match (&self.low, &self.high) {
            (Edge::At { point: low, .. }, Edge::At { point: high, .. }) if low == high => Some(low),
            _ => None,
        }
    }
}

impl Edge {
    fn bound(&self, is_upper: bool) -> Bound<Value> {
        match self {
            Self::At { point, is_after } if *is_after == is_upper => Bound::Included(point.value()),
            Self::At { point, .. } => Bound::Excluded(point.value()),
            Self::Start | Self::End => Bound::Unbounded,
        }
    }
}

impl Point {
    /// Returns `None` for a constant whose spelling in a key would sort elsewhere.
    fn of(constant: &Scalar<'_>, ty: Type, comparison: Comparison) -> Option<Self> {
        match constant {
            Scalar::Integer(number) => Some(Self::Integer(*number)),
            Scalar::Date(days) => Date::from_unix(*days).ok().map(Self::Date),
            Scalar::Instant(micros) => Timestamp::from_unix(*micros).ok().map(Self::Timestamp),
            Scalar::Text(text) => {
                let keeps_order = match ty {
                    Type::UUID => text.len() == UUID_BYTES && !text.contains(['%', '/']),
                    Type::BPCHAR => !text.ends_with(' '),
                    _ => true,
                };
                (keeps_order || comparison == Comparison::Equal)
                    .then(|| Self::Text(Arc::from(&**text)))
            }
            _ => None,
        }
    }

    fn value(&self) -> Value {
        match self {
            Self::Integer(number) => Value::Int(*number),
            Self::Date(date) => Value::Date(*date),
            Self::Timestamp(timestamp) => Value::Timestamp(*timestamp),
            Self::Text(text) => Value::Text(Arc::clone(text)),
        }
    }
}
