//! The commands that pop the members with the lowest or highest scores, with or without blocking.

use breccia_store::collection::{Item, Kind, decode_score};
use breccia_types::kv::Direction::{self, Forward, Reverse};

use super::open;
use crate::arguments::Arguments;
use crate::blocking::Sources;
use crate::collection::Collection;
use crate::collection::order::{Span, Window};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::lists::pop::PopMany;
use crate::number::{NEGATIVE_COUNT, count};
use crate::rows::{Outcome, Rows};
use crate::sampling::encode_items;
use crate::table::{Spec, commands, execute};

pub(crate) const COMMANDS: &[Spec] = commands! { SortedSet
    "zpopmin" -2 [WRITE FAST] FIRST execute(|rows, words, reply| pop(rows, words, reply, Forward)),
        "5.0.0" "O(M)" "Removes and returns the members with the lowest scores.";
    "zpopmax" -2 [WRITE FAST] FIRST execute(|rows, words, reply| pop(rows, words, reply, Reverse)),
        "5.0.0" "O(M)" "Removes and returns the members with the highest scores.";
    "bzpopmin" -3 [WRITE NO_SCRIPT BLOCKING FAST] ALL_BUT_LAST
        execute(|rows, arguments, reply| blocking_pop(rows, arguments, reply, Forward)),
        "5.0.0" "O(1)" "Removes and returns the member with the lowest score, or waits for one.";
    "bzpopmax" -3 [WRITE NO_SCRIPT BLOCKING FAST] ALL_BUT_LAST
        execute(|rows, arguments, reply| blocking_pop(rows, arguments, reply, Reverse)),
        "5.0.0" "O(1)" "Removes and returns the member with the highest score, or waits for one.";
    "zmpop" -4 [WRITE MOVABLE_KEYS] COUNTED_FIRST
        execute(|rows, arguments, reply| pop_many(rows, arguments, reply, false)),
        "7.0.0" "O(K+M)" "Pops members from the first of several sorted sets that has any.";
    "bzmpop" -5 [WRITE BLOCKING MOVABLE_KEYS] COUNTED
        execute(|rows, arguments, reply| pop_many(rows, arguments, reply, true)),
        "7.0.0" "O(K+M)" "Pops members from the first of several sorted sets that has any, or waits.";
};

/// Removes up to `take` members from one end, and saves the set.
fn take(
    rows: &mut Rows<'_, '_>,
    mut set: Collection,
    direction: Direction,
    take: usize,
) -> Outcome<Vec<Item>> {
    let items = set.range(rows, &Span::all(), Window { direction, skip: 0, take })?;
    set.remove_all(rows, &items)?;
    rows.save(set, if direction == Forward { "zpopmin" } else { "zpopmax" }).map(|()| items)
}

fn encode_item(reply: &mut Encoder, item: &Item) {
    reply.bulk(&item.name);
    reply.double(decode_score(&item.value));
}

fn pop(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    from: Direction,
) -> Outcome {
    let wanted = match arguments.len() {
        2 => None,
        3 => Some(count(arguments.get(2), 0, NEGATIVE_COUNT)?),
        _ => return Err(ReplyError::Syntax.into()),
    };
    let set = open(rows, arguments)?;
    let items = take(rows, set, from, wanted.unwrap_or(1))?;
    if wanted.is_some() {
        encode_items(reply, &items, Kind::SortedSet, true);
    } else {
        reply.array(2 * items.len());
        items.iter().for_each(|item| encode_item(reply, item));
    }
    Ok(())
}

fn blocking_pop(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    from: Direction,
) -> Outcome {
    let sources = Sources::before_timeout(rows, arguments)?;
    let Some(set) = sources.open_or_block(rows, arguments, Kind::SortedSet)? else {
        reply.null_array();
        return Ok(());
    };
    reply.array(3);
    reply.bulk(&set.key);
    take(rows, set, from, 1)?.iter().for_each(|item| encode_item(reply, item));
    Ok(())
}

fn pop_many(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    blocks: bool,
) -> Outcome {
    let asked = PopMany::parse(rows, arguments, blocks, ["MIN", "MAX"])?;
    let Some(set) = asked.sources.open_or_block(rows, arguments, Kind::SortedSet)? else {
        reply.null_array();
        return Ok(());
    };
    reply.array(2);
    reply.bulk(&set.key);
    let items = take(rows, set, if asked.is_first_end { Forward } else { Reverse }, asked.count)?;
    reply.array(items.len());
    for item in &items {
        reply.array(2);
        encode_item(reply, item);
    }
    Ok(())
}
