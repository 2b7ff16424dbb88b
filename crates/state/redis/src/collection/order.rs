//! The members of a sorted set in the order of their scores.
//!
//! A member's *order key* is its encoded score followed by its name. In a large set it is the
//! suffix of a row, whose value is the whole name if the key has only part of it. The head holds
//! the start of the first and of the last order key, so that reads skip removed rows at both ends.
//! When a new member becomes an end, the head also keeps the previous end. Removing that member
//! again, as priority queues and top lists do, then skips the removed rows between the two.

use std::cmp::Ordering;

use breccia_store::Bounds;
use breccia_store::collection::{Body, Item, Large, encode_score, malformed};
use breccia_types::Level;
use breccia_types::kv::Direction;
use bytes::Bytes;

use super::layout::{Section, suffix_of};
use super::members::{is_long, name_in_key};
use super::{Collection, continue_if, ranks};
use crate::rows::{Outcome, Rows};

pub(super) const SCORE_BYTES: usize = 8;
/// The number of bytes of an order key that the head holds.
const MARK_BYTES_MAX: usize = SCORE_BYTES + 128;
/// Up to this many members are skipped or counted one by one, even if there is a rank index.
const WALKED_MAX: usize = 256;
/// Skipping or counting more members than this causes the rank index to be built.
const WALKED_WITHOUT_RANKS_MAX: usize = 8_192;
/// A bound above all order keys: no score is encoded as these bytes.
pub(crate) const END: &[u8] = &[0xff; SCORE_BYTES];

/// A half-open range of order keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) lower: Vec<u8>,
    pub(crate) upper: Vec<u8>,
}

impl Span {
    pub(crate) fn all() -> Self {
        Self { lower: Vec::new(), upper: END.to_vec() }
    }
}

/// The members of a span that a command selects.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    pub(crate) direction: Direction,
    /// The number of members to skip, in that direction.
    pub(crate) skip: usize,
    /// The maximum number of members.
    pub(crate) take: usize,
}

/// The bound just below all members with a score, or just above them.
pub(crate) fn score_bound(score: f64, is_above: bool) -> Vec<u8> {
    (u64::from_be_bytes(encode_score(score)) + u64::from(is_above)).to_be_bytes().to_vec()
}

/// The order key of a member with an encoded score.
pub(super) fn order_key(score: &[u8], name: &[u8]) -> Vec<u8> {
    [score, &name_in_key(name)].concat()
}

impl Collection {
    /// Like [`Collection::range`], but with [tied members](super::ties) in the order of their rows.
    pub(super) fn stored_range(
        &self,
        rows: &Rows<'_, '_>,
        span: &Span,
        window: Window,
    ) -> Outcome<Vec<Item>> {
        let Window { direction, mut skip, take } = window;
        let large = match &self.head.body {
            Body::Large(large) if take > 0 && skip < large.count => large,
            Body::Large(_) => return Ok(Vec::new()),
            Body::Small(items) => {
                let within = below(items, &span.lower)..below(items, &span.upper);
                let items = items.get(within).unwrap_or_default().iter().cloned();
                return Ok(match direction {
                    Direction::Forward => items.skip(skip).take(take).collect(),
                    Direction::Reverse => items.rev().skip(skip).take(take).collect(),
                });
            }
        };
        let mut span = span.clone();
        if skip > WALKED_MAX {
            let (bound, rank) = match direction {
                Direction::Forward => {
                    let rank = Some(self.count_rows_below(rows, &span.lower)? + skip);
                    (&mut span.lower, rank.filter(|rank| *rank < large.count))
                }
                Direction::Reverse => {
                    let rank = self.count_rows_below(rows, &span.upper)?.checked_sub(skip);
                    (&mut span.upper, rank)
                }
            };
            let Some(rank) = rank else { return Ok(Vec::new()) };
            (*bound, skip) = (self.key_at(rows, large, rank)?, 0);
        }
        let mut items = Vec::new();
        rows.scan_member_rows(&bounds(rows, large, &span), direction, |raw, value| {
            match skip.checked_sub(1) {
                Some(rest) => skip = rest,
                None => items.push(decode(suffix_of(raw), value)),
            }
            Ok(continue_if(items.len() < take))
        })?;
        Ok(items)
    }

    /// Whether the head of a large set shows that all its members are in a span.
    pub(crate) fn is_within(&self, span: &Span) -> bool {
        matches!(&self.head.body, Body::Large(large)
            if span.lower.as_slice() <= large.low.as_ref() && mark(&span.upper) > large.high.as_ref())
    }

    /// The number of members in a span.
    pub(crate) fn count_within(&self, rows: &Rows<'_, '_>, span: &Span) -> Outcome<usize> {
        if let Body::Large(large) = &self.head.body
            && !self.may_divide_ties(rows, span)
            && let Some(count) = count_up_to(rows, large, span, WALKED_MAX)?
        {
            return Ok(count);
        }
        let above = self.count_below(rows, &span.upper)?;
        Ok(above.saturating_sub(self.count_below(rows, &span.lower)?))
    }

    /// The number of members whose order keys are below `key`.
    pub(super) fn count_rows_below(&self, rows: &Rows<'_, '_>, key: &[u8]) -> Outcome<usize> {
        let large = match &self.head.body {
            Body::Small(items) => return Ok(below(items, key)),
            Body::Large(large) if key <= large.low.as_ref() => return Ok(0),
            Body::Large(large) if mark(key) > large.high.as_ref() => return Ok(large.count),
            Body::Large(large) => large,
        };
        let bucket = ranks::bucket_of(rows, large, ranks::Target::Key(key))?;
        let before = Span { lower: bucket.start.to_vec(), upper: key.to_vec() };
        // Without a complete index, the last bucket is long, and its end may be nearer.
        let after = Span { lower: key.to_vec(), upper: END.to_vec() };
        let is_last = bucket.rank + bucket.count >= large.count;
        let mut most = WALKED_WITHOUT_RANKS_MAX / 8;
        loop {
            if let Some(count) = count_up_to(rows, large, &before, most)? {
                return Ok(bucket.rank + count);
            }
            if is_last && let Some(count) = count_up_to(rows, large, &after, most)? {
                return Ok(large.count.saturating_sub(count));
            }
            if most >= WALKED_WITHOUT_RANKS_MAX {
                rows.request_ranks(&self.key);
            }
            most = if most < WALKED_WITHOUT_RANKS_MAX { most * 8 } else { usize::MAX };
        }
    }

    /// The order key of the member with a rank below the number of members.
    fn key_at(&self, rows: &Rows<'_, '_>, large: &Large, rank: usize) -> Outcome<Vec<u8>> {
        let bucket = ranks::bucket_of(rows, large, ranks::Target::Rank(rank))?;
        let (ahead, behind) = (rank - bucket.rank, large.count.saturating_sub(rank + 1));
        let (lower, direction, mut skip) = match ahead <= behind {
            true => (bucket.start.to_vec(), Direction::Forward, ahead),
            false => (Vec::new(), Direction::Reverse, behind),
        };
        if skip > WALKED_WITHOUT_RANKS_MAX {
            rows.request_ranks(&self.key);
        }
        let mut found = None;
        let within = bounds(rows, large, &Span { lower, upper: END.to_vec() });
        rows.walk_member_rows(&within, direction, |raw| {
            match skip.checked_sub(1) {
                Some(rest) => skip = rest,
                None => found = Some(suffix_of(raw).to_vec()),
            }
            continue_if(found.is_none())
        })?;
        Ok(found.ok_or_else(malformed)?)
    }
}

/// Writes the row of a member that a large set has gained, or whose score has changed.
pub(super) fn add(
    rows: &mut Rows<'_, '_>,
    large: &mut Large,
    name: &[u8],
    score: &[u8],
) -> Outcome {
    let key = order_key(score, name);
    let raw = rows.place(large).key(Section::Order, &[&key]);
    rows.put_member_row(raw, if is_long(name) { name } else { &[] })?;
    // A mark that is cut short may belong to several members, so it cannot be passed over.
    let keeps_previous = rows.scope.level >= Level::REDIS_FUNCTIONS && key.len() < MARK_BYTES_MAX;
    let Large { low, high, inner: [above_low, below_high], .. } = large;
    for (end, inner, outward) in
        [(low, above_low, Ordering::Less), (high, below_high, Ordering::Greater)]
    {
        let is_beyond = |other: &Bytes| mark(&key).cmp(other) == outward;
        if end.is_empty() || is_beyond(end) {
            let previous = std::mem::replace(end, Bytes::copy_from_slice(mark(&key)));
            *inner = if keeps_previous { previous } else { Bytes::new() };
        } else if !inner.is_empty() && is_beyond(inner) {
            *inner = Bytes::copy_from_slice(mark(&key));
        }
    }
    ranks::update(rows, large, &[key], ranks::Change::Added)
}

/// Deletes the rows of the members with these names and scores. The count in the head must already
/// exclude them.
pub(super) fn remove<'m>(
    rows: &mut Rows<'_, '_>,
    large: &mut Large,
    removed: impl IntoIterator<Item = (&'m Bytes, &'m Bytes)>,
) -> Outcome {
    let mut keys = Vec::new();
    for (name, score) in removed {
        let key = order_key(score, name);
        let raw = rows.place(large).key(Section::Order, &[&key]);
        rows.delete_member_row(raw, if is_long(name) { name.len() } else { 0 })?;
        keys.push(key);
    }
    keys.sort_unstable();
    ranks::update(rows, large, &keys, ranks::Change::Removed)?;
    tighten(rows, large, &keys)
}

/// Moves the marks of the head inward if any of these sorted order keys was at an end.
fn tighten(rows: &Rows<'_, '_>, large: &mut Large, removed: &[Vec<u8>]) -> Outcome {
    let was_first = removed.first().is_some_and(|key| mark(key) == large.low);
    let was_last = removed.last().is_some_and(|key| mark(key) == large.high);
    for (is_moved, direction) in [(was_first, Direction::Forward), (was_last, Direction::Reverse)] {
        if is_moved && large.count > 0 {
            let Large { low, high, inner: [above_low, below_high], .. } = &mut *large;
            let (end, inner) =
                if direction == Direction::Forward { (low, above_low) } else { (high, below_high) };
            if !inner.is_empty() {
                *end = std::mem::take(inner);
            }
            let within = bounds(rows, large, &Span::all());
            let end =
                if direction == Direction::Forward { &mut large.low } else { &mut large.high };
            rows.walk_member_rows(&within, direction, |raw| {
                *end = Bytes::copy_from_slice(mark(suffix_of(raw)));
                continue_if(false)
            })?;
        }
    }
    Ok(())
}

/// The raw keys of the part of a span that can have members.
pub(super) fn bounds(rows: &Rows<'_, '_>, large: &Large, span: &Span) -> Bounds {
    let place = rows.place(large);
    let lower = place.key(Section::Order, &[span.lower.as_slice().max(&large.low)]);
    let upper = place.key(Section::Order, &[&span.upper]);
    Bounds { lower, upper: upper.min(place.prefixed(Section::Order, &large.high).upper) }
}

/// The number of members in a span, or `None` if there are more than `most`.
fn count_up_to(
    rows: &Rows<'_, '_>,
    large: &Large,
    span: &Span,
    most: usize,
) -> Outcome<Option<usize>> {
    let mut count = 0;
    rows.walk_member_rows(&bounds(rows, large, span), Direction::Forward, |_| {
        count += 1;
        continue_if(count <= most)
    })?;
    Ok((count <= most).then_some(count))
}

fn mark(key: &[u8]) -> &[u8] {
    key.get(..MARK_BYTES_MAX).unwrap_or(key)
}

/// The number of members of a small set whose order keys are below `key`.
fn below(items: &[Item], key: &[u8]) -> usize {
    // A long name is abbreviated in `key`, which only equality can make sense of.
    let is_it = |item: &Item| is_long(&item.name) && order_key(&item.value, &item.name) == key;
    let is_below = |item: &Item| item.value.iter().chain(&item.name).lt(key);
    items.iter().position(is_it).unwrap_or_else(|| items.partition_point(is_below))
}

fn decode(key: &[u8], value: &[u8]) -> Item {
    let mut name = Bytes::copy_from_slice(key);
    let score = name.split_to(SCORE_BYTES.min(key.len()));
    Item { name: if is_long(&name) { Bytes::copy_from_slice(value) } else { name }, value: score }
}
