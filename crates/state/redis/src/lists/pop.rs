//! The commands that pop or move the elements at the ends of lists, with or without blocking.

use breccia_store::collection::Kind;

use super::{encode_elements, open, push_event};
use crate::arguments::Arguments;
use crate::blocking::{Sources, block, first_ready, timeout_ms};
use crate::collection::Collection;
use crate::collection::elements::{Element, End};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::messages::events::EventClass;
use crate::number::{NEGATIVE_COUNT, count};
use crate::rows::{Caller, Outcome, Rows};
use crate::table::{Spec, commands, execute};

pub(crate) const COMMANDS: &[Spec] = commands! { List
    "lpop" -2 [WRITE FAST] FIRST execute(|rows, words, reply| pop(rows, words, reply, End::Left)),
        "1.0.0" "O(N)" "Removes and returns the first elements of a list.";
    "rpop" -2 [WRITE FAST] FIRST execute(|rows, words, reply| pop(rows, words, reply, End::Right)),
        "1.0.0" "O(N)" "Removes and returns the last elements of a list.";
    "blpop" -3 [WRITE NO_SCRIPT BLOCKING] ALL_BUT_LAST
        execute(|rows, arguments, reply| blocking_pop(rows, arguments, reply, End::Left)),
        "2.0.0" "O(N)" "Removes and returns the first element of a list, or waits for one.";
    "brpop" -3 [WRITE NO_SCRIPT BLOCKING] ALL_BUT_LAST
        execute(|rows, arguments, reply| blocking_pop(rows, arguments, reply, End::Right)),
        "2.0.0" "O(N)" "Removes and returns the last element of a list, or waits for one.";
    "lmpop" -4 [WRITE MOVABLE_KEYS] COUNTED_FIRST
        execute(|rows, arguments, reply| pop_many(rows, arguments, reply, false)),
        "7.0.0" "O(N)" "Pops elements from the first of several lists that has any.";
    "blmpop" -5 [WRITE BLOCKING MOVABLE_KEYS] COUNTED
        execute(|rows, arguments, reply| pop_many(rows, arguments, reply, true)),
        "7.0.0" "O(N)" "Pops elements from the first of several lists that has any, or waits.";
    "rpoplpush" 3 [WRITE DENY_OOM] FIRST_TWO execute(move_element),
        "1.2.0" "O(1)" "Moves the last element of a list to the start of another.";
    "brpoplpush" 4 [WRITE DENY_OOM NO_SCRIPT BLOCKING] FIRST_TWO execute(move_element),
        "2.2.0" "O(1)" "Moves the last element of a list to the start of another, or waits.";
    "lmove" 5 [WRITE DENY_OOM] FIRST_TWO execute(move_element),
        "6.2.0" "O(1)" "Moves an element from an end of a list to an end of another.";
    "blmove" 6 [WRITE DENY_OOM NO_SCRIPT BLOCKING] FIRST_TWO execute(move_element),
        "6.2.0" "O(1)" "Moves an element from an end of a list to an end of another, or waits.";
};

/// The arguments of LMPOP, ZMPOP and their blocking forms.
pub(crate) struct PopMany {
    pub(crate) sources: Sources,
    /// Whether the first of the two words for the ends was given.
    pub(crate) is_first_end: bool,
    pub(crate) count: usize,
}

impl PopMany {
    /// Parses `[timeout] numkeys key... end [COUNT count]`, where `end` is one of `ends`.
    pub(crate) fn parse(
        rows: &Rows<'_, '_>,
        arguments: Arguments<'_>,
        blocks: bool,
        ends: [&str; 2],
    ) -> Outcome<Self> {
        let first = 2 + usize::from(blocks);
        let keys = count(arguments.get(first - 1), 1, "ERR numkeys should be greater than 0")?;
        let end_at = first.saturating_add(keys);
        let [is_first_end, is_second_end] = ends.map(|end| arguments.is(end_at, end));
        if !is_first_end && !is_second_end {
            return Err(ReplyError::Syntax.into());
        }
        let wanted = match arguments.len() - end_at {
            1 => 1,
            3.. if arguments.is(end_at + 1, "COUNT") => {
                count(arguments.get(end_at + 2), 1, "ERR count should be greater than 0")?
            }
            _ => return Err(ReplyError::Syntax.into()),
        };
        if arguments.len() > end_at + 3 {
            return Err(ReplyError::Syntax.into());
        }
        let timeout_ms = blocks.then(|| timeout_ms(rows, arguments.get(1))).transpose()?;
        Ok(Self {
            sources: Sources { keys: first..end_at, timeout_ms },
            is_first_end,
            count: wanted,
        })
    }
}

const fn pop_event(end: End) -> &'static str {
    if matches!(end, End::Left) { "lpop" } else { "rpop" }
}

/// Removes up to `most` elements from one end, and saves the list.
fn take(
    rows: &mut Rows<'_, '_>,
    mut list: Collection,
    end: End,
    most: usize,
) -> Outcome<Vec<Element>> {
    let elements = list.elements(rows, end, 0, most)?;
    list.remove_elements(rows, &elements)?;
    rows.save(list, pop_event(end)).map(|()| elements)
}

fn pop(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    end: End,
) -> Outcome {
    let wanted = match arguments.len() {
        2 => None,
        3 => Some(count(arguments.get(2), 0, NEGATIVE_COUNT)?),
        _ => return Err(ReplyError::Arity { command: pop_event(end) }.into()),
    };
    let list = open(rows, arguments)?;
    let exists = list.exists;
    let elements = take(rows, list, end, wanted.unwrap_or(1))?;
    match wanted {
        Some(_) if exists => encode_elements(reply, &elements),
        Some(_) => reply.null_array(),
        None => reply.optional(elements.first().map(|element| element.value.as_ref())),
    }
    Ok(())
}

fn blocking_pop(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    end: End,
) -> Outcome {
    let sources = Sources::before_timeout(rows, arguments)?;
    let Some(list) = sources.open_or_block(rows, arguments, Kind::List)? else {
        reply.null_array();
        return Ok(());
    };
    reply.array(2);
    reply.bulk(&list.key);
    take(rows, list, end, 1)?.iter().for_each(|element| reply.bulk(&element.value));
    Ok(())
}

fn pop_many(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    blocks: bool,
) -> Outcome {
    let asked = PopMany::parse(rows, arguments, blocks, ["LEFT", "RIGHT"])?;
    let Some(list) = asked.sources.open_or_block(rows, arguments, Kind::List)? else {
        reply.null_array();
        return Ok(());
    };
    reply.array(2);
    reply.bulk(&list.key);
    let end = if asked.is_first_end { End::Left } else { End::Right };
    take(rows, list, end, asked.count).map(|elements| encode_elements(reply, &elements))
}

/// RPOPLPUSH, BRPOPLPUSH, LMOVE and BLMOVE, which differ in their number of arguments.
fn move_element(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let end_at = |at| match (arguments.is(at, "LEFT"), arguments.is(at, "RIGHT")) {
        (true, _) => Ok(End::Left),
        (_, true) => Ok(End::Right),
        _ => Err(ReplyError::Syntax),
    };
    let (from, to) =
        if arguments.len() > 4 { (end_at(3)?, end_at(4)?) } else { (End::Right, End::Left) };
    let timeout = arguments.len().is_multiple_of(2).then(|| arguments.get(arguments.len() - 1));
    let timeout_ms = timeout.map(|text| timeout_ms(rows, text)).transpose()?;
    let Some(mut source) = first_ready(rows, arguments, 1..2, Kind::List)? else {
        match timeout_ms {
            Some(timeout_ms) if rows.scope.caller != Caller::Transaction => {
                block(rows, timeout_ms, Vec::new());
                reply.null_array();
            }
            _ => reply.null(),
        }
        return Ok(());
    };
    let mut target = rows.open(arguments.bytes(2), Kind::List)?;
    let elements = source.elements(rows, from, 0, 1)?;
    source.remove_elements(rows, &elements)?;
    let is_rotation = source.key == target.key;
    for Element { value, .. } in elements {
        reply.bulk(&value);
        if is_rotation { &mut source } else { &mut target }.push(rows, to, value)?;
    }
    if is_rotation {
        rows.notify(EventClass::List, push_event(to), &source.key);
    }
    rows.save(target, push_event(to))?;
    rows.save(source, pop_event(from))
}
