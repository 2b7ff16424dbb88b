//! Unions, intersections and differences of sorted sets. A plain set counts as one whose scores
//! are 1.

use std::collections::BTreeMap;

use breccia_store::collection::{Item, Kind, decode_score};

use super::scored;
use crate::arguments::Arguments;
use crate::collection::Collection;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::number::{integer, parse_double};
use crate::rows::{Outcome, Rows, reject};
use crate::sampling::encode_items;
use crate::sets::{difference, intersection_up_to, parse_limit, store_members};
use crate::table::{Spec, commands, execute};

use self::Operation::{Difference, Intersection, Union};

pub(crate) const COMMANDS: &[Spec] = commands! { SortedSet
    "zunion" -3 [READ MOVABLE_KEYS] COUNTED_FIRST
        execute(|rows, arguments, reply| show(rows, arguments, reply, Union)),
        "6.2.0" "O(N*log(N))" "Returns the union of sorted sets.";
    "zinter" -3 [READ MOVABLE_KEYS] COUNTED_FIRST
        execute(|rows, arguments, reply| show(rows, arguments, reply, Intersection)),
        "6.2.0" "O(N*K)" "Returns the intersection of sorted sets.";
    "zdiff" -3 [READ MOVABLE_KEYS] COUNTED_FIRST
        execute(|rows, arguments, reply| show(rows, arguments, reply, Difference)),
        "6.2.0" "O(N*K)" "Returns the members of a sorted set that others do not have.";
    "zunionstore" -4 [WRITE DENY_OOM MOVABLE_KEYS] FIRST_AND_COUNTED
        execute(|rows, arguments, reply| store(rows, arguments, reply, Union)),
        "2.0.0" "O(N*log(N))" "Stores the union of sorted sets.";
    "zinterstore" -4 [WRITE DENY_OOM MOVABLE_KEYS] FIRST_AND_COUNTED
        execute(|rows, arguments, reply| store(rows, arguments, reply, Intersection)),
        "2.0.0" "O(N*K)" "Stores the intersection of sorted sets.";
    "zdiffstore" -4 [WRITE DENY_OOM MOVABLE_KEYS] FIRST_AND_COUNTED
        execute(|rows, arguments, reply| store(rows, arguments, reply, Difference)),
        "6.2.0" "O(N*K)" "Stores the members of a sorted set that others do not have.";
    "zintercard" -3 [READ MOVABLE_KEYS] COUNTED_FIRST execute(zintercard),
        "7.0.0" "O(N*K)" "Counts the members of the intersection of sorted sets.";
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// Combines two scores of a member.
type Aggregate = fn(f64, f64) -> f64;

/// The inputs of an operation, and its options.
struct Inputs {
    sets: Vec<Collection>,
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
}

fn show(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    operation: Operation,
) -> Outcome {
    let inputs = Inputs::parse(rows, arguments, 1, operation)?;
    let with_scores = inputs.with_scores;
    let items = inputs.combine(rows, operation)?;
    encode_items(reply, &items, Kind::SortedSet, with_scores);
    Ok(())
}

fn store(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    operation: Operation,
) -> Outcome {
    let items = Inputs::parse(rows, arguments, 2, operation)?.combine(rows, operation)?;
    let target = Collection::empty(arguments.bytes(1), Kind::SortedSet);
    store_members(rows, target, items, &name_of(arguments)).map(|stored| reply.count(stored))
}

fn zintercard(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let sets = open_inputs(rows, arguments, 1)?;
    let limit = parse_limit(arguments, 2 + sets.len())?;
    intersection_up_to(rows, sets, limit).map(|items| reply.count(items.len()))
}

fn name_of(arguments: Arguments<'_>) -> String {
    String::from_utf8_lossy(arguments.get(0)).to_ascii_lowercase()
}

/// Opens the keys that follow their number.
fn open_inputs(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
    count_at: usize,
) -> Outcome<Vec<Collection>> {
    let count = usize::try_from(integer(arguments.get(count_at))?).unwrap_or(0);
    if count == 0 {
        let text =
            format!("ERR at least 1 input key is needed for '{}' command", name_of(arguments));
        return Err(ReplyError::Message(text).into());
    }
    if count >= arguments.len() - count_at {
        return Err(ReplyError::Syntax.into());
    }
    let open = |key: bytes::Bytes| {
        let is_set = rows.entry(&key)?.is_some_and(|entry| entry.value.kind() == Some(Kind::Set));
        rows.open(key, if is_set { Kind::Set } else { Kind::SortedSet })
    };
    arguments.bytes_from(count_at + 1).take(count).map(open).collect()
}

impl Inputs {
    fn parse(
        rows: &Rows<'_, '_>,
        arguments: Arguments<'_>,
        count_at: usize,
        operation: Operation,
    ) -> Outcome<Self> {
        let sets = open_inputs(rows, arguments, count_at)?;
        let count = sets.len();
        let mut inputs =
            Self { sets, weights: vec![1.0; count], aggregate: sum, with_scores: false };
        let mut at = count_at + 1 + count;
        while at < arguments.len() {
            let has = |word, values| {
                operation != Difference && arguments.is(at, word) && at + values < arguments.len()
            };
            if has("WEIGHTS", count) {
                let weights = arguments.from(at + 1).take(count).map(parse_double).collect();
                let Some(weights) = weights else {
                    return reject("ERR weight value is not a float");
                };
                (inputs.weights, at) = (weights, at + count);
            } else if has("AGGREGATE", 1) {
                at += 1;
                let known: [(_, Aggregate); 3] =
                    [("SUM", sum), ("MIN", f64::min), ("MAX", f64::max)];
                let named = known.into_iter().find(|(word, _)| arguments.is(at, word));
                inputs.aggregate = named.ok_or(ReplyError::Syntax)?.1;
            } else if count_at == 1 && arguments.is(at, "WITHSCORES") {
                inputs.with_scores = true;
            } else {
                return Err(ReplyError::Syntax.into());
            }
            at += 1;
        }
        Ok(inputs)
    }

    /// Returns the members of the result, in order.
    fn combine(self, rows: &Rows<'_, '_>, operation: Operation) -> Outcome<Vec<Item>> {
        let Self { sets, weights, aggregate, .. } = self;
        let mut scores = BTreeMap::new();
        if operation == Difference {
            scores
                .extend(difference(rows, sets)?.into_iter().map(|it| (it.name, score(&it.value))));
        } else {
            // Sums of floats depend on their order, and Redis starts with the smallest set.
            let mut inputs: Vec<_> = sets.iter().zip(weights).collect();
            inputs.sort_by_key(|(set, _)| set.len());
            for (index, (set, weight)) in inputs.into_iter().enumerate() {
                if operation == Union || index == 0 {
                    for Item { name, value } in set.members(rows)? {
                        let weighted = zero_if_nan(score(&value) * weight);
                        let add = |total: &mut f64| *total = aggregate(*total, weighted);
                        scores.entry(name).and_modify(add).or_insert(weighted);
                    }
                    continue;
                }
                for (name, total) in std::mem::take(&mut scores) {
                    let value = set.get(rows, &name)?;
                    scores.extend(value.map(|it| (name, aggregate(total, score(&it) * weight))));
                }
            }
        }
        let mut items: Vec<_> =
            scores.into_iter().map(|(name, score)| scored(name, score)).collect();
        items.sort_by(|first, second| first.value.cmp(&second.value));
        Ok(items)
    }
}

fn score(value: &[u8]) -> f64 {
    if value.is_empty() { 1.0 } else { decode_score(value) }
}

fn sum(first: f64, second: f64) -> f64 {
    zero_if_nan(first + second)
}

const fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
