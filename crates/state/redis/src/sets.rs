//! The commands on sets.

use std::collections::HashSet;
use std::ops::Range;

use breccia_store::collection::{Item, Kind};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::collection::Collection;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::hashes::remove_members;
use crate::number::{NEGATIVE_COUNT, count};
use crate::rows::{Outcome, Rows, reject};
use crate::sampling;
use crate::table::{Spec, commands, execute};

pub(crate) const COMMANDS: &[Spec] = commands! { Set
    "sadd" -3 [WRITE DENY_OOM FAST BLIND] FIRST execute(sadd),
        "1.0.0" "O(N)" "Adds members to a set.";
    "srem" -3 [WRITE FAST BLIND] FIRST execute(srem), "1.0.0" "O(N)" "Removes members from a set.";
    "smove" 4 [WRITE FAST] FIRST_TWO execute(smove),
        "1.0.0" "O(1)" "Moves a member from one set to another.";
    "spop" -2 [WRITE FAST] FIRST execute(spop),
        "1.0.0" "O(N)" "Removes random members from a set and returns them.";
    "scard" 2 [READ FAST] FIRST execute(scard), "1.0.0" "O(1)" "Counts the members of a set.";
    "sismember" 3 [READ FAST] FIRST execute(sismember),
        "1.0.0" "O(1)" "Returns whether a set has a member.";
    "smismember" -3 [READ FAST] FIRST execute(smismember),
        "6.2.0" "O(N)" "Returns whether a set has each of several members.";
    "smembers" 2 [READ] FIRST execute(smembers), "1.0.0" "O(N)" "Returns all members of a set.";
    "srandmember" -2 [READ] FIRST
        execute(|rows, arguments, reply| sampling::random(rows, arguments, reply, Kind::Set)),
        "1.0.0" "O(N)" "Returns random members of a set.";
    "sscan" -3 [READ] FIRST
        execute(|rows, arguments, reply| sampling::scan(rows, arguments, reply, Kind::Set)),
        "2.8.0" "O(1)" "Returns a page of the members of a set.";
    "sinter" -2 [READ] ALL
        execute(|rows, arguments, reply| show(rows, arguments, reply, intersection)),
        "1.0.0" "O(N*M)" "Returns the intersection of sets.";
    "sunion" -2 [READ] ALL execute(|rows, arguments, reply| show(rows, arguments, reply, union)),
        "1.0.0" "O(N)" "Returns the union of sets.";
    "sdiff" -2 [READ] ALL
        execute(|rows, arguments, reply| show(rows, arguments, reply, difference)),
        "1.0.0" "O(N)" "Returns the members of a set that other sets do not have.";
    "sinterstore" -3 [WRITE DENY_OOM] ALL
        execute(|rows, words, reply| store(rows, words, reply, intersection, "sinterstore")),
        "1.0.0" "O(N*M)" "Stores the intersection of sets.";
    "sunionstore" -3 [WRITE DENY_OOM] ALL
        execute(|rows, words, reply| store(rows, words, reply, union, "sunionstore")),
        "1.0.0" "O(N)" "Stores the union of sets.";
    "sdiffstore" -3 [WRITE DENY_OOM] ALL
        execute(|rows, words, reply| store(rows, words, reply, difference, "sdiffstore")),
        "1.0.0" "O(N)" "Stores the members of a set that other sets do not have.";
    "sintercard" -3 [READ MOVABLE_KEYS] COUNTED_FIRST execute(sintercard),
        "7.0.0" "O(N*M)" "Counts the members of the intersection of sets.";
};

/// The number of members that an intersection reads from its smallest set at a time.
const PAGE_MEMBERS: usize = 1_024;

/// Computes the members of a new set from sets.
type Combine = fn(&Rows<'_, '_>, Vec<Collection>) -> Outcome<Vec<Item>>;

fn open(rows: &Rows<'_, '_>, arguments: Arguments<'_>, at: usize) -> Outcome<Collection> {
    rows.open(arguments.bytes(at), Kind::Set)
}

const fn member(name: Bytes) -> Item {
    Item { name, value: Bytes::new() }
}

fn sadd(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let mut set = open(rows, arguments, 1)?;
    let before = set.len();
    for name in arguments.bytes_from(2) {
        set.insert(rows, member(name))?;
    }
    reply.count(set.len() - before);
    rows.save(set, "sadd")
}

fn srem(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    remove_members(rows, arguments, Kind::Set, "srem").map(|removed| reply.count(removed))
}

fn smove(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (mut source, name) = (open(rows, arguments, 1)?, arguments.bytes(3));
    let target = source.exists.then(|| open(rows, arguments, 2)).transpose()?;
    let is_member = source.get(rows, &name)?.is_some();
    reply.count(is_member.into());
    match target {
        Some(mut target) if is_member && target.key != source.key => {
            source.remove(rows, &name)?;
            rows.save(source, "srem")?;
            target.insert(rows, member(name))?;
            rows.save(target, "sadd")
        }
        _ => Ok(()),
    }
}

fn spop(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let wanted = match arguments.len() {
        2 => None,
        3 => Some(count(arguments.get(2), 0, NEGATIVE_COUNT)?),
        _ => return Err(ReplyError::Syntax.into()),
    };
    let mut set = open(rows, arguments, 1)?;
    let items = set.sample(rows, wanted.unwrap_or(1))?;
    set.remove_all(rows, &items)?;
    match wanted {
        Some(_) => encode_set(reply, &items),
        None => reply.optional(items.first().map(|item| item.name.as_ref())),
    }
    rows.save(set, "spop")
}

fn scard(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    open(rows, arguments, 1).map(|set| reply.count(set.len()))
}

fn sismember(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let set = open(rows, arguments, 1)?;
    for name in arguments.from(2) {
        reply.count(set.get(rows, name)?.is_some().into());
    }
    Ok(())
}

fn smismember(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    reply.array(arguments.len() - 2);
    sismember(rows, arguments, reply)
}

fn smembers(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    open(rows, arguments, 1)?.members(rows).map(|items| encode_set(reply, &items))
}

fn show(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    combine: Combine,
) -> Outcome {
    let sets = open_all(rows, arguments, 1..arguments.len())?;
    combine(rows, sets).map(|items| encode_set(reply, &items))
}

fn store(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    combine: Combine,
    event: &str,
) -> Outcome {
    let items = combine(rows, open_all(rows, arguments, 2..arguments.len())?)?;
    let target = Collection::empty(arguments.bytes(1), Kind::Set);
    store_members(rows, target, items, event).map(|stored| reply.count(stored))
}

/// Replaces the value of a key with a collection of these distinct members.
pub(crate) fn store_members(
    rows: &mut Rows<'_, '_>,
    target: Collection,
    items: Vec<Item>,
    event: &str,
) -> Outcome<usize> {
    rows.store(target, event, |rows, target| {
        items.into_iter().try_for_each(|item| target.replace(rows, item, None))
    })
}

fn sintercard(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let keys = count(arguments.get(1), 1, "ERR numkeys should be greater than 0")?;
    if keys > arguments.len() - 2 {
        return reject("ERR Number of keys can't be greater than number of args");
    }
    let limit = parse_limit(arguments, 2 + keys)?;
    let sets = open_all(rows, arguments, 2..2 + keys)?;
    intersection_up_to(rows, sets, limit).map(|items| reply.count(items.len()))
}

/// Parses the options of SINTERCARD and ZINTERCARD, and returns the maximum count.
pub(crate) fn parse_limit(arguments: Arguments<'_>, first: usize) -> Outcome<usize> {
    let mut limit = 0;
    for at in (first..arguments.len()).step_by(2) {
        if !arguments.is(at, "LIMIT") || at + 1 == arguments.len() {
            return Err(ReplyError::Syntax.into());
        }
        limit = count(arguments.get(at + 1), 0, "ERR LIMIT can't be negative")?;
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}

fn open_all(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
    keys: Range<usize>,
) -> Outcome<Vec<Collection>> {
    keys.map(|at| open(rows, arguments, at)).collect()
}

fn intersection(rows: &Rows<'_, '_>, sets: Vec<Collection>) -> Outcome<Vec<Item>> {
    intersection_up_to(rows, sets, usize::MAX)
}

/// Up to `limit` members that all of the collections have.
pub(crate) fn intersection_up_to(
    rows: &Rows<'_, '_>,
    mut sets: Vec<Collection>,
    limit: usize,
) -> Outcome<Vec<Item>> {
    sets.sort_by_key(Collection::len);
    let Some((smallest, others)) = sets.split_first() else { return Ok(Vec::new()) };
    let (mut found, mut cursor) = (Vec::new(), 0);
    loop {
        let (items, next) = smallest.page(rows, cursor, PAGE_MEMBERS)?;
        found.extend(filter(rows, items, others, true)?);
        if next == 0 || found.len() >= limit {
            found.truncate(limit);
            return Ok(found);
        }
        cursor = next;
    }
}

fn union(rows: &Rows<'_, '_>, sets: Vec<Collection>) -> Outcome<Vec<Item>> {
    let (mut found, mut names) = (Vec::new(), HashSet::new());
    for set in sets {
        found.extend(set.members(rows)?.into_iter().filter(|item| names.insert(item.name.clone())));
    }
    Ok(found)
}

/// The members of the first collection that none of the others has.
pub(crate) fn difference(rows: &Rows<'_, '_>, sets: Vec<Collection>) -> Outcome<Vec<Item>> {
    let Some((first, others)) = sets.split_first() else { return Ok(Vec::new()) };
    filter(rows, first.members(rows)?, others, false)
}

/// Keeps the items that all of the collections have, or those that none of them has.
fn filter(
    rows: &Rows<'_, '_>,
    mut items: Vec<Item>,
    sets: &[Collection],
    is_member: bool,
) -> Outcome<Vec<Item>> {
    for set in sets {
        let mut kept = Vec::new();
        for item in items {
            kept.extend((set.get(rows, &item.name)?.is_some() == is_member).then_some(item));
        }
        items = kept;
    }
    Ok(items)
}

fn encode_set(reply: &mut Encoder, items: &[Item]) {
    reply.set(items.len());
    items.iter().for_each(|item| reply.bulk(&item.name));
}
