//! The exact key ranges that a stage must read.
//!
//! The bounds of a scan (`keys`) are one range, and are part of the plan that all nodes must agree
//! on. These ranges are derived from the finished plan.

use std::cmp::Ordering;
use std::fmt;
use std::iter::successors;
use std::sync::Arc;

use breccia_types::limits::KEY_BYTES_MAX;
use breccia_types::reduce::KeyRange;
use bytes::Bytes;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::expressions::{BinaryExpr, Column, InListExpr, LikeExpr, Literal};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;

use crate::relation::{Scan, Source};

/// How many ranges `explain` lists.
const RANGES_SHOWN_MAX: usize = 10;

/// Key ranges in ascending order, none empty and none overlapping another. Adjacent ranges stay
/// separate, because different permissions may cover them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeySet(Vec<Span>);

/// From a key, included, to another, excluded.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    from: Bytes,
    to: End,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Unbounded,
}

impl Span {
    /// Unlike a [`KeyRange`] without a lower bound, this also recognizes the empty key.
    fn only_key(&self) -> Option<&Bytes> {
        let End::Before(to) = &self.to else { return None };
        let from = &self.from;
        to.strip_suffix(&[0]).is_some_and(|last| last == from).then_some(from)
    }
}

impl KeySet {
    /// The keys that can pass the filters of a stage. `rows` is its topmost row-by-row operator.
    pub(crate) fn of_stage(rows: &Arc<dyn ExecutionPlan>, scan: &Scan) -> Self {
        let operators: Vec<_> = successors(Some(rows), |plan| plan.children().pop()).collect();
        let mut keys = Self::of(&scan.keys);
        let mut key_at = scan.sources.iter().position(|source| *source == Source::Key);
        for operator in operators.into_iter().rev() {
            let Some(at) = key_at else { break };
            if let Some(filter) = operator.downcast_ref::<FilterExec>() {
                keys = keys.and(&Self::matching(filter.predicate(), at));
                if let Some(columns) = filter.projection() {
                    key_at = columns.iter().position(|column| *column == at);
                }
            } else if let Some(projection) = operator.downcast_ref::<ProjectionExec>() {
                key_at = projection.expr().iter().position(|made| is_column(&made.expr, at));
            }
            // A filter above a limit must not change which rows the limit counts.
            key_at = key_at.filter(|_| operator.fetch().is_none());
        }
        keys
    }

    /// The keys of one range.
    pub(crate) fn of(range: &KeyRange) -> Self {
        Self::between(range.from.clone().unwrap_or_default(), range.to.clone())
            .and(&Self::prefix(&range.prefix))
    }

    /// The keys with `from <= key < to`.
    pub(crate) fn between(from: Bytes, to: Option<Bytes>) -> Self {
        Self::span(from, to.map_or(End::Unbounded, End::Before))
    }

    /// The keys that are in both sets.
    pub(crate) fn and(&self, other: &Self) -> Self {
        let (mut left, mut right) = (self.0.iter().peekable(), other.0.iter().peekable());
        let mut both = Vec::new();
        while let (Some(&a), Some(&b)) = (left.peek(), right.peek()) {
            both.extend(Self::span((&a.from).max(&b.from).clone(), (&a.to).min(&b.to).clone()).0);
            match a.to.cmp(&b.to) {
                Ordering::Less => left.next(),
                Ordering::Equal | Ordering::Greater => right.next(),
            };
        }
        Self(both)
    }

    pub(crate) fn ranges(&self) -> Vec<KeyRange> {
        self.0.iter().map(|span| range(&span.from, &span.to)).collect()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        let has_ended = |span: &Span| matches!(&span.to, End::Before(to) if to.as_ref() <= key);
        self.0.get(self.0.partition_point(has_ended)).is_some_and(|span| span.from.as_ref() <= key)
    }

    /// Whether each range is one key.
    pub(crate) fn are_single_keys(&self) -> bool {
        self.0.iter().all(|span| span.only_key().is_some())
    }

    /// The keys, if each range is one key.
    pub(crate) fn single_keys(&self) -> Option<Vec<Bytes>> {
        self.0.iter().map(|span| span.only_key().cloned()).collect()
    }

    /// A superset of the keys for which a condition is true, where the key is column `at`.
    fn matching(condition: &Arc<dyn PhysicalExpr>, at: usize) -> Self {
        Self::bounded_by(condition, at).unwrap_or_else(|| Self::prefix(b""))
    }

    fn bounded_by(condition: &Arc<dyn PhysicalExpr>, at: usize) -> Option<Self> {
        if let Some(binary) = condition.downcast_ref::<BinaryExpr>() {
            let (left, right) = (binary.left(), binary.right());
            return match *binary.op() {
                Operator::And => Some(Self::matching(left, at).and(&Self::matching(right, at))),
                Operator::Or => Some(Self::any([left, right].map(|it| Self::matching(it, at)))),
                operator if is_column(left, at) => Self::compared(operator, text(right)?),
                operator if is_column(right, at) => Self::compared(operator.swap()?, text(left)?),
                _ => None,
            };
        }
        if is_null(condition) {
            return Some(Self(Vec::new()));
        }
        if let Some(list) = condition.downcast_ref::<InListExpr>() {
            (!list.negated() && is_column(list.expr(), at)).then_some(())?;
            let items = list.list().iter().filter(|item| !is_null(item));
            let keys = items.map(|item| Self::compared(Operator::Eq, text(item)?));
            return keys.collect::<Option<Vec<_>>>().map(Self::any);
        }
        if let Some(like) = condition.downcast_ref::<LikeExpr>() {
            let bounds = !like.negated() && !like.case_insensitive() && is_column(like.expr(), at);
            return Self::like(text(like.pattern()).filter(|_| bounds)?);
        }
        let call = condition.downcast_ref::<ScalarFunctionExpr>()?;
        match (call.name(), call.args()) {
            ("starts_with", [key, prefix]) if is_column(key, at) => {
                Some(Self::prefix(text(prefix)?.as_bytes()))
            }
            _ => None,
        }
    }

    fn compared(operator: Operator, key: &str) -> Option<Self> {
        // A bound must be a valid key, so a longer text is bounded by what it starts with.
        let is_exact = key.len() < KEY_BYTES_MAX;
        let Span { from, to } = match is_exact {
            true => {
                let after = [key.as_bytes(), &[0]].concat().into();
                Span { from: key.to_owned().into(), to: End::Before(after) }
            }
            false => Self::prefix(key.as_bytes()).0.pop()?,
        };
        Some(match (operator, to) {
            (Operator::Eq | Operator::IsNotDistinctFrom, to) => Self::span(from, to),
            (Operator::Gt, End::Before(after)) if is_exact => Self::span(after, End::Unbounded),
            (Operator::Gt | Operator::GtEq, _) => Self::span(from, End::Unbounded),
            (Operator::Lt, _) if is_exact => Self::span(Bytes::new(), End::Before(from)),
            (Operator::Lt | Operator::LtEq, to) => Self::span(Bytes::new(), to),
            _ => return None,
        })
    }

    /// A backslash escapes any character, and stands for itself at the end of the pattern.
    fn like(pattern: &str) -> Option<Self> {
        let (mut start, mut characters) = (String::new(), pattern.chars());
        while let Some(character) = characters.next() {
            start.push(match character {
                '%' | '_' => return Some(Self::prefix(start.as_bytes())),
                '\\' => characters.next().unwrap_or('\\'),
                other => other,
            });
        }
        Self::compared(Operator::Eq, &start)
    }

    fn prefix(prefix: &[u8]) -> Self {
        let prefix = prefix.get(..KEY_BYTES_MAX).unwrap_or(prefix);
        Self::span(Bytes::copy_from_slice(prefix), end_of(prefix))
    }

    fn span(from: Bytes, to: End) -> Self {
        let is_empty = matches!(&to, End::Before(to) if *to <= from);
        Self(if is_empty { Vec::new() } else { vec![Span { from, to }] })
    }

    /// The keys that are in any of the sets.
    pub(crate) fn any(sets: impl IntoIterator<Item = Self>) -> Self {
        let mut spans: Vec<_> = sets.into_iter().flat_map(|set| set.0).collect();
        spans.sort();
        spans.dedup_by(|next, last| {
            let overlaps = End::Before(next.from.clone()) < last.to;
            if overlaps && next.to > last.to {
                last.to = next.to.clone();
            }
            overlaps
        });
        Self(spans)
    }
}

impl fmt::Display for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.0.iter().take(RANGES_SHOWN_MAX).map(|Span { from, to }| {
            let first = from.escape_ascii();
            match to {
                _ if range(from, to).only_key().is_some() => format!("{first}"),
                _ if *to == end_of(from) => format!("{first}*"),
                End::Before(to) => format!("{first}..{}", to.escape_ascii()),
                End::Unbounded => format!("{first}.."),
            }
        });
        write!(f, "[{}]", shown.collect::<Vec<_>>().join(", "))?;
        match self.0.len().saturating_sub(RANGES_SHOWN_MAX) {
            0 => Ok(()),
            more => write!(f, " and {more} more"),
        }
    }
}

/// The smallest range that contains these ascending ranges of a [`KeySet`].
pub(crate) fn hull(ranges: &[KeyRange]) -> KeyRange {
    let from = ranges.first().and_then(|first| first.from.clone()).unwrap_or_default();
    let to = ranges.last().and_then(|last| last.to.clone());
    range(&from, &to.map_or(End::Unbounded, End::Before))
}

/// A range with the prefix that all its keys share, which may identify their shard.
fn range(from: &Bytes, to: &End) -> KeyRange {
    let End::Before(end) = to else {
        return KeyRange {
            from: Some(from.clone()).filter(|it| !it.is_empty()),
            ..KeyRange::default()
        };
    };
    let common = from.iter().zip(end).take_while(|(a, b)| a == b).count();
    let is_longer = from.get(..=common).is_some_and(|longer| end_of(longer) == *to);
    let prefix = from.slice(..common + usize::from(is_longer));
    KeyRange { prefix, from: Some(from.clone()).filter(|it| !it.is_empty()), to: Some(end.clone()) }
}

/// The first key after all those with this prefix.
fn end_of(prefix: &[u8]) -> End {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return End::Before(end.into());
        }
    }
    End::Unbounded
}

fn is_column(expr: &Arc<dyn PhysicalExpr>, at: usize) -> bool {
    expr.downcast_ref::<Column>().is_some_and(|column| column.index() == at)
}

fn is_null(expr: &Arc<dyn PhysicalExpr>) -> bool {
    expr.downcast_ref::<Literal>().is_some_and(|literal| literal.value().is_null())
}

fn text(expr: &Arc<dyn PhysicalExpr>) -> Option<&str> {
    expr.downcast_ref::<Literal>()?.value().try_as_str().flatten()
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{AsArray, RecordBatch, StringArray};
    use datafusion::physical_plan::expressions::lit;
    use proptest::prelude::*;

    use super::*;

    fn condition() -> impl Strategy<Value = Arc<dyn PhysicalExpr>> {
        let key = || Arc::new(Column::new("_key", 0)) as Arc<dyn PhysicalExpr>;
        let operators = [Operator::Eq, Operator::NotEq, Operator::Lt, Operator::LtEq, Operator::Gt];
        let operator = proptest::sample::select([&operators[..], &[Operator::GtEq]].concat());
        let compared = (operator, "[ab_]{0,2}", any::<bool>()).prop_map(move |(op, text, swap)| {
            let (left, right) = if swap { (lit(text), key()) } else { (key(), lit(text)) };
            Arc::new(BinaryExpr::new(left, op, right)) as Arc<dyn PhysicalExpr>
        });
        let like = (r"[ab_%\\]{0,4}", any::<bool>()).prop_map(move |(pattern, is_negated)| {
            Arc::new(LikeExpr::new(is_negated, false, key(), lit(pattern))) as Arc<dyn PhysicalExpr>
        });
        prop_oneof![compared, like].prop_recursive(3, 8, 2, |inner| {
            (inner.clone(), any::<bool>(), inner).prop_map(|(left, is_and, right)| {
                let operator = if is_and { Operator::And } else { Operator::Or };
                Arc::new(BinaryExpr::new(left, operator, right)) as Arc<dyn PhysicalExpr>
            })
        })
    }

    fn contains(range: &KeyRange, key: &str) -> bool {
        key.as_bytes().starts_with(&range.prefix)
            && range.from.as_ref().is_none_or(|from| from <= key.as_bytes())
            && range.to.as_ref().is_none_or(|to| key.as_bytes() < to.as_ref())
    }

    proptest! {
        #[test]
        fn every_matching_key_is_in_exactly_one_range(
            condition in condition(),
            keys in proptest::collection::vec(r"[ab_%\\\x00]{0,3}", 50),
        ) {
            let column = Arc::new(StringArray::from(keys.clone()));
            let batch = RecordBatch::try_from_iter([("_key", column as _)]).expect("a batch");
            let matches = condition.evaluate(&batch).and_then(|it| it.into_array(keys.len()));
            let matches = matches.expect("evaluates");
            let ranges = KeySet::matching(&condition, 0).ranges();
            for (key, _) in keys.iter().zip(matches.as_boolean()).filter(|it| it.1 == Some(true)) {
                prop_assert_eq!(ranges.iter().filter(|range| contains(range, key)).count(), 1);
                prop_assert!(contains(&hull(&ranges), key));
            }
        }
    }

    #[test]
    fn a_text_that_is_too_long_for_a_key_gives_valid_bounds() {
        let (longest, longer) = ("k".repeat(KEY_BYTES_MAX), "k".repeat(KEY_BYTES_MAX + 1));
        for (operator, text) in
            [(Operator::Eq, &longest), (Operator::GtEq, &longest), (Operator::Lt, &longer)]
        {
            let range = hull(&KeySet::compared(operator, text).expect("bounds").ranges());
            assert!(contains(&range, &longest), "{operator}");
            assert!(range.from.iter().chain(&range.to).all(|key| key.len() <= KEY_BYTES_MAX));
        }
    }
}
