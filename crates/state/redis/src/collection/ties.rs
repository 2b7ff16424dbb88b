//! The order of the members of a large sorted set whose names are too long for their order keys.
//!
//! Long members with the same score and the same first 1,024 bytes are *tied*. Their rows are
//! adjacent, but in the order of their hash values, so a command that needs the place of one reads
//! all of them. Command lists below level 28 see the order of the rows.

use breccia_store::collection::{Body, Item};
use breccia_types::Level;
use breccia_types::kv::Direction;

use super::Collection;
use super::members::{NAME_IN_KEY_BYTES_MAX, is_long};
use super::order::{SCORE_BYTES, Span, Window, order_key};
use crate::rows::{Outcome, Rows};

/// The number of bytes that the order keys of tied members share.
const SHARED_BYTES: usize = SCORE_BYTES + NAME_IN_KEY_BYTES_MAX;
/// A suffix above all hash values.
const ABOVE_HASHES: &[u8] = &[0xff; 33];

/// The bound of a span just below the member with this encoded score and this name.
pub(crate) fn bound_at(rows: &Rows<'_, '_>, score: &[u8], name: &[u8]) -> Vec<u8> {
    if breaks_ties(rows) { [score, name].concat() } else { order_key(score, name) }
}

impl Collection {
    /// The members of a span within a window, in its direction.
    pub(crate) fn range(
        &self,
        rows: &Rows<'_, '_>,
        span: &Span,
        window: Window,
    ) -> Outcome<Vec<Item>> {
        let mut items = if self.may_divide_ties(rows, span) {
            let ranks =
                self.count_below(rows, &span.lower)?..self.count_below(rows, &span.upper)?;
            let outside = match window.direction {
                Direction::Forward => ranks.start,
                Direction::Reverse => self.len().saturating_sub(ranks.end),
            };
            let skip = outside.saturating_add(window.skip);
            let take = ranks.len().saturating_sub(window.skip).min(window.take);
            self.stored_range(rows, &Span::all(), Window { skip, take, ..window })?
        } else {
            self.stored_range(rows, span, window)?
        };
        if self.may_have_ties(rows) {
            self.sort_ties(rows, &mut items, window.direction)?;
        }
        Ok(items)
    }

    /// The number of members below a bound.
    pub(crate) fn count_below(&self, rows: &Rows<'_, '_>, bound: &[u8]) -> Outcome<usize> {
        if bound.len() <= SHARED_BYTES || !self.may_have_ties(rows) {
            return self.count_rows_below(rows, bound);
        }
        let ties = span_of_ties(bound);
        let name = bound.get(SCORE_BYTES..).unwrap_or_default();
        let tied = self.stored_range(rows, &ties, whole(Direction::Forward))?;
        let lower = tied.iter().filter(|item| item.name.as_ref() < name).count();
        Ok(self.count_rows_below(rows, &ties.lower)? + lower)
    }

    /// Whether a bound of a span may lie between tied members.
    pub(super) fn may_divide_ties(&self, rows: &Rows<'_, '_>, span: &Span) -> bool {
        span.lower.len().max(span.upper.len()) > SHARED_BYTES && self.may_have_ties(rows)
    }

    fn may_have_ties(&self, rows: &Rows<'_, '_>) -> bool {
        matches!(self.head.body, Body::Large(_)) && breaks_ties(rows)
    }

    /// Replaces the members of consecutive rows with the members that have their ranks.
    fn sort_ties(&self, rows: &Rows<'_, '_>, items: &mut [Item], direction: Direction) -> Outcome {
        let mut runs = items.chunk_by_mut(are_tied).enumerate().peekable();
        while let Some((position, run)) = runs.next() {
            let Some(first) = run.first().filter(|item| is_long(&item.name)) else { continue };
            // The runs at both ends may be only a part of their tied members.
            let mut tied = if position == 0 || runs.peek().is_none() {
                let ties = span_of_ties(&bound_at(rows, &first.value, &first.name));
                self.stored_range(rows, &ties, whole(direction))?
            } else {
                run.to_vec()
            };
            let skipped = tied.iter().take_while(|item| item.name != first.name).count();
            tied.sort_unstable_by(|left, right| match direction {
                Direction::Forward => left.name.cmp(&right.name),
                Direction::Reverse => right.name.cmp(&left.name),
            });
            for (item, sorted) in run.iter_mut().zip(tied.into_iter().skip(skipped)) {
                *item = sorted;
            }
        }
        Ok(())
    }
}

fn breaks_ties(rows: &Rows<'_, '_>) -> bool {
    rows.scope.level >= Level::SAFE_DEFAULTS
}

fn are_tied(left: &Item, right: &Item) -> bool {
    is_long(&left.name)
        && is_long(&right.name)
        && left.value == right.value
        && left.name.get(..NAME_IN_KEY_BYTES_MAX) == right.name.get(..NAME_IN_KEY_BYTES_MAX)
}

/// The order keys of the long members that start like a bound.
fn span_of_ties(bound: &[u8]) -> Span {
    let shared = bound.get(..SHARED_BYTES).unwrap_or(bound);
    Span { lower: [shared, &[0]].concat(), upper: [shared, ABOVE_HASHES].concat() }
}

const fn whole(direction: Direction) -> Window {
    Window { direction, skip: 0, take: usize::MAX }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list_tests::{Shard, numbered};

    /// The members of the set `z` in their order. They were stored by an earlier release.
    fn stored_set() -> (Shard, Vec<String>) {
        let long = |start: &str, end| format!("{}{end}", start.repeat(NAME_IN_KEY_BYTES_MAX));
        let mut names: Vec<_> = (0..300).map(|at| long("m", format!("{at:03}"))).collect();
        names.extend(["", "a", "b", "c"].map(|end| long("p", end.to_owned())));
        names.extend(["a", "n", "z"].map(str::to_owned));
        names.sort();
        let mut shard = Shard::new();
        shard.level = Level::GUARDED_LOADS;
        shard.say(&format!("ZADD z {}", numbered(names.len(), |at| format!("0 {}", names[at]))));
        assert!(shard.texts("ZRANGE z 0 -1") != names, "a replay sees the order of the rows");
        shard.level = Level::SAFE_DEFAULTS;
        (shard, names)
    }

    #[test]
    fn long_members_with_equal_scores_are_ordered_by_their_whole_names() {
        let (mut shard, names) = stored_set();
        let reversed: Vec<_> = names.iter().rev().cloned().collect();
        for (first, last) in [(0, 306), (3, 3), (5, 9), (290, 304), (1, 302), (304, 306)] {
            assert!(shard.texts(&format!("ZRANGE z {first} {last}")) == names[first..=last]);
            assert!(shard.texts(&format!("ZREVRANGE z {first} {last}")) == reversed[first..=last]);
            assert_eq!(shard.say(&format!("ZRANK z {}", names[first])), format!(":{first}"));
            let [low, high] = [&names[first], &names[last]];
            let within = &names[first + 1..=last];
            assert!(shard.texts(&format!("ZRANGEBYLEX z ({low} [{high}")) == within);
            let count = shard.say(&format!("ZLEXCOUNT z ({low} [{high}"));
            assert_eq!(count, format!(":{}", within.len()));
            let page = shard.texts(&format!("ZREVRANGEBYLEX z [{high} ({low} LIMIT 1 2"));
            assert!(page.iter().eq(within.iter().rev().skip(1).take(2)), "{first} {last}");
        }
        assert_eq!(shard.say(&format!("ZLEXCOUNT z - [{}x", names[7])), ":8");
    }

    #[test]
    fn long_members_with_equal_scores_are_removed_in_the_order_of_their_whole_names() {
        let (mut shard, names) = stored_set();
        assert!(shard.texts("ZPOPMIN z 3").iter().step_by(2).eq(&names[..3]));
        assert!(shard.texts("ZPOPMAX z 2").iter().step_by(2).eq(names.iter().rev().take(2)));
        assert_eq!(shard.say(&format!("ZREMRANGEBYLEX z - ({}", names[100])), ":97");
        assert_eq!(shard.say("ZREMRANGEBYRANK z 0 9"), ":10");
        assert!(shard.texts("ZRANGE z 0 -1") == names[110..305]);
    }
}
