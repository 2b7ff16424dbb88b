//! Sets of key ranges.

use std::cmp::Ordering;
use std::fmt;

use breccia_shard::cells::Scalar;
use breccia_types::limits::KEY_BYTES_MAX;
use breccia_types::reduce::KeyRange;
use bytes::Bytes;

use crate::{Comparison, Condition, KEY};

/// How many ranges `explain` lists.
const RANGES_SHOWN_MAX: usize = 10;

/// Key ranges in ascending order, none empty and none overlapping another. Adjacent ranges stay
/// separate, because different permissions may cover them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySet(Vec<Span>);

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
    /// All keys.
    pub fn all() -> Self {
        Self::prefix(b"")
    }

    /// A superset of the keys that the tests of `_key` in a condition allow, or `None` for all keys.
    pub fn of_condition(condition: &Condition) -> Option<Self> {
        match condition {
            Condition::All(parts) => {
                parts.iter().filter_map(Self::of_condition).reduce(|left, right| left.and(&right))
            }
            Condition::Any(parts) => {
                parts.iter().map(Self::of_condition).collect::<Option<Vec<_>>>().map(Self::any)
            }
            Condition::Compare { column, comparison, value: Scalar::Text(key) }
                if column == KEY =>
            {
                Self::compared(*comparison, key)
            }
            _ => None,
        }
    }

    /// The keys of one range.
    pub fn of(range: &KeyRange) -> Self {
        Self::between(range.from.clone().unwrap_or_default(), range.to.clone())
            .and(&Self::prefix(&range.prefix))
    }

    /// The keys with `from <= key < to`.
    pub fn between(from: Bytes, to: Option<Bytes>) -> Self {
        Self::span(from, to.map_or(End::Unbounded, End::Before))
    }

    /// The keys that are in both sets.
    pub fn and(&self, other: &Self) -> Self {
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

    /// The ranges, in ascending order.
    pub fn ranges(&self) -> Vec<KeyRange> {
        self.0.iter().map(|span| range(&span.from, &span.to)).collect()
    }

    /// Whether the set has this key.
    pub fn contains(&self, key: &[u8]) -> bool {
        let has_ended = |span: &Span| matches!(&span.to, End::Before(to) if to.as_ref() <= key);
        self.0.get(self.0.partition_point(has_ended)).is_some_and(|span| span.from.as_ref() <= key)
    }

    /// Whether each range is one key.
    pub fn are_single_keys(&self) -> bool {
        self.0.iter().all(|span| span.only_key().is_some())
    }

    /// The keys, if each range is one key.
    pub fn single_keys(&self) -> Option<Vec<Bytes>> {
        self.0.iter().map(|span| span.only_key().cloned()).collect()
    }

    /// A superset of the keys that compare with a text in this way.
    pub fn compared(comparison: Comparison, key: &str) -> Option<Self> {
        // A bound must be a valid key, so a longer text is bounded by what it starts with.
        let is_exact = key.len() < KEY_BYTES_MAX;
        let Span { from, to } = match is_exact {
            true => {
                let after = [key.as_bytes(), &[0]].concat().into();
                Span { from: key.to_owned().into(), to: End::Before(after) }
            }
            false => Self::prefix(key.as_bytes()).0.pop()?,
        };
        Some(match (comparison, to) {
            (Comparison::Equal, to) => Self::span(from, to),
            (Comparison::Greater, End::Before(after)) if is_exact => {
                Self::span(after, End::Unbounded)
            }
            (Comparison::Greater | Comparison::GreaterOrEqual, _) => {
                Self::span(from, End::Unbounded)
            }
            (Comparison::Less, _) if is_exact => Self::span(Bytes::new(), End::Before(from)),
            (Comparison::Less | Comparison::LessOrEqual, to) => Self::span(Bytes::new(), to),
        })
    }

    /// The keys that can match a pattern.
    ///
    /// A backslash escapes any character, and stands for itself at the end of the pattern.
    pub fn like(pattern: &str) -> Option<Self> {
        let (mut start, mut characters) = (String::new(), pattern.chars());
        while let Some(character) = characters.next() {
            start.push(match character {
                '%' | '_' => return Some(Self::prefix(start.as_bytes())),
                '\\' => characters.next().unwrap_or('\\'),
                other => other,
            });
        }
        Self::compared(Comparison::Equal, &start)
    }

    /// The keys that start with a prefix.
    pub fn prefix(prefix: &[u8]) -> Self {
        let prefix = prefix.get(..KEY_BYTES_MAX).unwrap_or(prefix);
        Self::span(Bytes::copy_from_slice(prefix), end_of(prefix))
    }

    fn span(from: Bytes, to: End) -> Self {
        let is_empty = matches!(&to, End::Before(to) if *to <= from);
        Self(if is_empty { Vec::new() } else { vec![Span { from, to }] })
    }

    /// The keys that are in any of the sets.
    pub fn any(sets: impl IntoIterator<Item = Self>) -> Self {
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
pub fn hull(ranges: &[KeyRange]) -> KeyRange {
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
