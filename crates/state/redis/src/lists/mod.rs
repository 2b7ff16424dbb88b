//! The commands on lists, other than those that [pop](pop) elements.

pub(crate) mod pop;

use breccia_store::collection::Kind;
use breccia_types::strings::StringRefusal;
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::collection::elements::{Element, End};
use crate::collection::{Collection, continue_if};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::number::{count, index_range, integer};
use crate::rows::{Outcome, Rows, reject};
use crate::table::{Spec, commands, execute};

pub(crate) const COMMANDS: &[Spec] = commands! { List
    "lpush" -3 [WRITE DENY_OOM FAST BLIND] FIRST
        execute(|rows, arguments, reply| push(rows, arguments, reply, End::Left, true)),
        "1.0.0" "O(N)" "Prepends elements to a list.";
    "rpush" -3 [WRITE DENY_OOM FAST BLIND] FIRST
        execute(|rows, arguments, reply| push(rows, arguments, reply, End::Right, true)),
        "1.0.0" "O(N)" "Appends elements to a list.";
    "lpushx" -3 [WRITE DENY_OOM FAST BLIND] FIRST
        execute(|rows, arguments, reply| push(rows, arguments, reply, End::Left, false)),
        "2.2.0" "O(N)" "Prepends elements to a list that exists.";
    "rpushx" -3 [WRITE DENY_OOM FAST BLIND] FIRST
        execute(|rows, arguments, reply| push(rows, arguments, reply, End::Right, false)),
        "2.2.0" "O(N)" "Appends elements to a list that exists.";
    "linsert" 5 [WRITE DENY_OOM] FIRST execute(linsert),
        "2.2.0" "O(N)" "Inserts an element before or after another one.";
    "lset" 4 [WRITE DENY_OOM BLIND] FIRST execute(lset),
        "1.0.0" "O(N)" "Replaces the element at an index.";
    "lrem" 4 [WRITE] FIRST execute(lrem), "1.0.0" "O(N)" "Removes elements that equal a value.";
    "ltrim" 4 [WRITE BLIND] FIRST execute(ltrim),
        "1.0.0" "O(N)" "Removes the elements outside a range of indexes.";
    "llen" 2 [READ FAST] FIRST execute(llen), "1.0.0" "O(1)" "Counts the elements of a list.";
    "lindex" 3 [READ] FIRST execute(lindex), "1.0.0" "O(N)" "Returns the element at an index.";
    "lrange" 4 [READ] FIRST execute(lrange),
        "1.0.0" "O(N)" "Returns the elements in a range of indexes.";
    "lpos" -3 [READ] FIRST execute(lpos),
        "6.0.6" "O(N)" "Returns the indexes of elements that equal a value.";
};

fn open(rows: &Rows<'_, '_>, arguments: Arguments<'_>) -> Outcome<Collection> {
    rows.open(arguments.bytes(1), Kind::List)
}

/// The name of the notification for a push at this end.
const fn push_event(end: End) -> &'static str {
    if matches!(end, End::Left) { "lpush" } else { "rpush" }
}

fn push(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
    end: End,
    creates: bool,
) -> Outcome {
    let mut list = open(rows, arguments)?;
    if creates || list.exists {
        arguments.bytes_from(2).try_for_each(|value| list.push(rows, end, value))?;
    }
    reply.count(list.len());
    rows.save(list, push_event(end))
}

fn linsert(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let is_after = arguments.is(2, "AFTER");
    if !is_after && !arguments.is(2, "BEFORE") {
        return Err(ReplyError::Syntax.into());
    }
    let mut list = open(rows, arguments)?;
    let (mut index, mut is_found) = (0, false);
    list.visit(rows, End::Left, 0, |_, value| {
        is_found = value == arguments.get(3);
        index += usize::from(!is_found || is_after);
        continue_if(!is_found)
    })?;
    if is_found {
        list.insert_element(rows, index, arguments.bytes(4))?;
    }
    if is_found || !list.exists {
        reply.count(list.len())
    } else {
        reply.integer(-1)
    }
    rows.save(list, "linsert")
}

/// The element at an index, which counts from the end if it is negative.
fn element_at(rows: &Rows<'_, '_>, list: &Collection, index: i64) -> Outcome<Option<Element>> {
    let (from, skip) = if index < 0 { (End::Right, !index) } else { (End::Left, index) };
    Ok(list.elements(rows, from, usize::try_from(skip).unwrap_or(usize::MAX), 1)?.pop())
}

fn lset(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let mut list = open(rows, arguments)?;
    if !list.exists {
        return Err(StringRefusal::NoSuchKey.into());
    }
    let Some(element) = element_at(rows, &list, integer(arguments.get(2))?)? else {
        return reject("ERR index out of range");
    };
    list.set_element(rows, element.position, arguments.bytes(3))?;
    reply.ok();
    rows.save(list, "lset")
}

fn lindex(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let list = open(rows, arguments)?;
    let index = if list.exists { integer(arguments.get(2))? } else { 0 };
    reply.optional(element_at(rows, &list, index)?.map(|element| element.value).as_deref());
    Ok(())
}

fn lrem(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (most, wanted) = (integer(arguments.get(2))?, arguments.bytes(3));
    let mut list = open(rows, arguments)?;
    let mut found = Vec::new();
    list.visit(rows, if most < 0 { End::Right } else { End::Left }, 0, |position, value| {
        found.extend((value == wanted).then(|| Element { position, value: wanted.clone() }));
        continue_if(most == 0 || (found.len() as u64) < most.unsigned_abs())
    })?;
    list.remove_elements(rows, &found)?;
    reply.count(found.len());
    rows.save(list, "lrem")
}

fn ltrim(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (start, stop) = (integer(arguments.get(2))?, integer(arguments.get(3))?);
    let mut list = open(rows, arguments)?;
    let kept = index_range(start, stop, list.len());
    if kept.len() < list.len() / 4 {
        // Building a new list from the rest is less work than removing the others.
        let elements = list.elements(rows, End::Left, kept.start, kept.len())?;
        list.clear(rows)?;
        elements.into_iter().try_for_each(|element| list.push(rows, End::Right, element.value))?;
    } else {
        let mut removed = list.elements(rows, End::Left, 0, kept.start)?;
        removed.extend(list.elements(rows, End::Right, 0, list.len() - kept.end)?);
        list.remove_elements(rows, &removed)?;
    }
    list.is_changed = list.exists;
    reply.ok();
    rows.save(list, "ltrim")
}

fn llen(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    open(rows, arguments).map(|list| reply.count(list.len()))
}

fn lrange(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (start, stop) = (integer(arguments.get(2))?, integer(arguments.get(3))?);
    let list = open(rows, arguments)?;
    let range = index_range(start, stop, list.len());
    let elements = list.elements(rows, End::Left, range.start, range.len())?;
    encode_elements(reply, &elements);
    Ok(())
}

fn encode_elements(reply: &mut Encoder, elements: &[Element]) {
    reply.bulks(elements.iter().map(|element| -> &Bytes { &element.value }));
}

fn lpos(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let (mut rank, mut wanted, mut visited_max) = (1, None, 0);
    for at in (3..arguments.len()).step_by(2) {
        let is = |option| arguments.is(at, option) && at + 1 < arguments.len();
        let value = arguments.get(at + 1);
        if is("RANK") {
            rank = integer(value)?;
            if rank == 0 {
                return reject(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                     second ... or use negative to start from the end of the list",
                );
            }
        } else if is("COUNT") {
            wanted = Some(count(value, 0, "ERR COUNT can't be negative")?);
        } else if is("MAXLEN") {
            visited_max = count(value, 0, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(ReplyError::Syntax.into());
        }
    }
    let list = open(rows, arguments)?;
    let (mut found, mut visited, mut matches) = (Vec::new(), 0, 0);
    list.visit(rows, if rank < 0 { End::Right } else { End::Left }, 0, |_, value| {
        visited += 1;
        if value == arguments.get(2) {
            matches += 1;
            let index = if rank < 0 { list.len() - visited } else { visited - 1 };
            found.extend((matches >= rank.unsigned_abs()).then_some(index));
        }
        let is_enough = !found.is_empty() && found.len() == wanted.unwrap_or(1);
        continue_if(!is_enough && visited != visited_max)
    })?;
    match wanted {
        Some(_) => reply.array(found.len()),
        None if found.is_empty() => reply.null(),
        None => {}
    }
    found.into_iter().for_each(|index| reply.count(index));
    Ok(())
}
