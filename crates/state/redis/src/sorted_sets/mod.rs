//! The commands that add, remove and look up the members of sorted sets.

pub(crate) mod combine;
pub(crate) mod pop;
pub(crate) mod range;

use breccia_store::collection::{Item, Kind, decode_score, encode_score};
use breccia_types::strings::StringRefusal;
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::collection::Collection;
use crate::collection::ties::bound_at;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::hashes::remove_members;
use crate::number::parse_double;
use crate::rows::{Outcome, Rows, reject};
use crate::sampling;
use crate::table::{Spec, commands, execute};

pub(crate) const COMMANDS: &[Spec] = commands! { SortedSet
    "zadd" -4 [WRITE DENY_OOM FAST] FIRST
        execute(|rows, arguments, reply| add(rows, arguments, reply, false)),
        "1.2.0" "O(N)" "Adds members to a sorted set, or changes their scores.";
    "zincrby" 4 [WRITE DENY_OOM FAST] FIRST
        execute(|rows, arguments, reply| add(rows, arguments, reply, true)),
        "1.2.0" "O(1)" "Adds to the score of a member.";
    "zrem" -3 [WRITE FAST BLIND] FIRST execute(zrem),
        "1.2.0" "O(N)" "Removes members from a sorted set.";
    "zcard" 2 [READ FAST] FIRST execute(zcard),
        "1.2.0" "O(1)" "Counts the members of a sorted set.";
    "zscore" 3 [READ FAST] FIRST execute(zscore), "1.2.0" "O(1)" "Returns the score of a member.";
    "zmscore" -3 [READ FAST] FIRST execute(zmscore),
        "6.2.0" "O(N)" "Returns the scores of several members.";
    "zrank" -3 [READ FAST] FIRST execute(|rows, words, reply| rank(rows, words, reply, false)),
        "2.0.0" "O(log(N))" "Returns the rank of a member, from the lowest score.";
    "zrevrank" -3 [READ FAST] FIRST execute(|rows, words, reply| rank(rows, words, reply, true)),
        "2.0.0" "O(log(N))" "Returns the rank of a member, from the highest score.";
    "zrandmember" -2 [READ] FIRST
        execute(|rows, arguments, reply| sampling::random(rows, arguments, reply, Kind::SortedSet)),
        "6.2.0" "O(N)" "Returns random members of a sorted set.";
    "zscan" -3 [READ] FIRST
        execute(|rows, arguments, reply| sampling::scan(rows, arguments, reply, Kind::SortedSet)),
        "2.8.0" "O(1)" "Returns a page of the members of a sorted set and their scores.";
};

/// The definitions without WITHSCORE, for [`find_at`](crate::table::find_at).
pub(crate) const LEGACY: &[Spec] = commands! { SortedSet
    "zrank" 3 [READ FAST] FIRST execute(|rows, words, reply| rank(rows, words, reply, false)),
        "2.0.0" "O(log(N))" "Returns the rank of a member, from the lowest score.";
    "zrevrank" 3 [READ FAST] FIRST execute(|rows, words, reply| rank(rows, words, reply, true)),
        "2.0.0" "O(log(N))" "Returns the rank of a member, from the highest score.";
};

fn open(rows: &Rows<'_, '_>, arguments: Arguments<'_>) -> Outcome<Collection> {
    rows.open(arguments.bytes(1), Kind::SortedSet)
}

pub(crate) fn scored(name: Bytes, score: f64) -> Item {
    Item { name, value: Bytes::copy_from_slice(&encode_score(score)) }
}

/// The options of ZADD.
#[derive(Debug, Default)]
struct AddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    increments: bool,
}

impl AddOptions {
    /// Parses the options, and returns the position of the first score.
    fn parse(&mut self, arguments: Arguments<'_>) -> Outcome<usize> {
        let mut at = 2;
        loop {
            let options = [
                ("NX", &mut self.only_new),
                ("XX", &mut self.only_existing),
                ("GT", &mut self.only_greater),
                ("LT", &mut self.only_less),
                ("CH", &mut self.counts_changes),
                ("INCR", &mut self.increments),
            ];
            let Some((_, option)) = options.into_iter().find(|(word, _)| arguments.is(at, word))
            else {
                break;
            };
            *option = true;
            at += 1;
        }
        let words = arguments.len() - at;
        let conditions = [self.only_new, self.only_greater, self.only_less];
        if words == 0 || words % 2 == 1 {
            Err(ReplyError::Syntax.into())
        } else if self.only_new && self.only_existing {
            reject("ERR XX and NX options at the same time are not compatible")
        } else if conditions.into_iter().filter(|is_set| *is_set).count() > 1 {
            reject("ERR GT, LT, and/or NX options at the same time are not compatible")
        } else if self.increments && words > 2 {
            reject("ERR INCR option supports a single increment-element pair")
        } else {
            Ok(at)
        }
    }

    /// The new score of a member, or `None` if the options rule out the change.
    fn new_score(&self, previous: Option<f64>, given: f64) -> Outcome<Option<f64>> {
        let Some(previous) = previous else { return Ok((!self.only_existing).then_some(given)) };
        let score = if self.increments { previous + given } else { given };
        if score.is_nan() && !self.only_new {
            return reject("ERR resulting score is not a number (NaN)");
        }
        let is_ruled_out = self.only_new
            || self.only_greater && score <= previous
            || self.only_less && score >= previous;
        Ok((!is_ruled_out).then_some(score))
    }
}

/// Executes ZADD, or ZINCRBY if `increments` is set.
pub(crate) fn add(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    increments: bool,
) -> Outcome {
    let mut options = AddOptions { increments, ..AddOptions::default() };
    let scores = (options.parse(arguments)?..arguments.len()).step_by(2);
    let given = |at| parse_double(arguments.get(at)).ok_or(StringRefusal::NotAFloat);
    let members: Vec<_> =
        scores.map(|at| given(at).map(|it| (it, at + 1))).collect::<Result<_, _>>()?;
    let mut set = open(rows, arguments)?;
    let (mut counted, mut last) = (0, None);
    for (given, at) in members {
        let stored = set.get(rows, arguments.get(at))?;
        let previous = stored.as_deref().map(decode_score);
        last = options.new_score(previous, given)?;
        if let Some(score) = last {
            counted += usize::from(previous.is_none_or(|it| options.counts_changes && it != score));
            set.replace(rows, scored(arguments.bytes(at), score), stored.as_ref())?;
        }
    }
    match (options.increments, last) {
        (true, Some(score)) => reply.double(score),
        (true, None) => reply.null(),
        (false, _) => reply.count(counted),
    }
    rows.save(set, if options.increments { "zincr" } else { "zadd" })
}

fn zrem(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    remove_members(rows, arguments, Kind::SortedSet, "zrem").map(|removed| reply.count(removed))
}

fn zcard(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    open(rows, arguments).map(|set| reply.count(set.len()))
}

fn zscore(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let set = open(rows, arguments)?;
    for name in arguments.from(2) {
        match set.get(rows, name)? {
            Some(score) => reply.double(decode_score(&score)),
            None => reply.null(),
        }
    }
    Ok(())
}

fn zmscore(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    reply.array(arguments.len() - 2);
    zscore(rows, arguments, reply)
}

fn rank(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    is_reverse: bool,
) -> Outcome {
    let with_score = match arguments.len() {
        3 => false,
        4 if arguments.is(3, "WITHSCORE") => true,
        4 => return Err(ReplyError::Syntax.into()),
        _ => {
            let command = if is_reverse { "zrevrank" } else { "zrank" };
            return Err(ReplyError::Arity { command }.into());
        }
    };
    let (set, name) = (open(rows, arguments)?, arguments.get(2));
    match set.get(rows, name)? {
        Some(score) => {
            let rank = set.count_below(rows, &bound_at(rows, &score, name))?;
            let rank = if is_reverse { set.len().saturating_sub(rank + 1) } else { rank };
            if with_score {
                reply.array(2);
                reply.count(rank);
                reply.double(decode_score(&score));
            } else {
                reply.count(rank);
            }
        }
        None if with_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}
