//! The commands on hashes.

pub(crate) mod expiry;

use breccia_store::collection::{Item, Kind};
use breccia_types::Level;
use breccia_types::strings::StringRefusal;
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::collection::Collection;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::number::{self, integer, parse_double};
use crate::rows::{Outcome, Rows, reject};
use crate::sampling;
use crate::table::{Spec, commands, execute};

pub(crate) const COMMANDS: &[Spec] = commands! { Hash
    "hset" -4 [WRITE DENY_OOM FAST BLIND] FIRST execute(hset),
        "2.0.0" "O(N)" "Sets fields of a hash.";
    "hmset" -4 [WRITE DENY_OOM FAST BLIND] FIRST execute(hmset),
        "2.0.0" "O(N)" "Sets fields of a hash.";
    "hsetnx" 4 [WRITE DENY_OOM FAST BLIND] FIRST execute(hsetnx),
        "2.0.0" "O(1)" "Sets a field of a hash unless the field exists.";
    "hdel" -3 [WRITE FAST BLIND] FIRST execute(hdel), "2.0.0" "O(N)" "Deletes fields of a hash.";
    "hincrby" 4 [WRITE DENY_OOM FAST] FIRST execute(hincrby),
        "2.0.0" "O(1)" "Adds to an integer in a field.";
    "hincrbyfloat" 4 [WRITE DENY_OOM FAST] FIRST execute(hincrbyfloat),
        "2.6.0" "O(1)" "Adds to a decimal number in a field.";
    "hget" 3 [READ FAST] FIRST execute(hget), "2.0.0" "O(1)" "Returns the value of a field.";
    "hmget" -3 [READ FAST] FIRST execute(hmget), "2.0.0" "O(N)" "Returns the values of fields.";
    "hexists" 3 [READ FAST] FIRST execute(hexists),
        "2.0.0" "O(1)" "Returns whether a field exists.";
    "hstrlen" 3 [READ FAST] FIRST execute(hstrlen),
        "3.2.0" "O(1)" "Returns the length of the value of a field.";
    "hlen" 2 [READ FAST] FIRST execute(hlen), "2.0.0" "O(1)" "Counts the fields of a hash.";
    "hgetall" 2 [READ] FIRST execute(hgetall),
        "2.0.0" "O(N)" "Returns all fields of a hash and their values.";
    "hkeys" 2 [READ] FIRST execute(hkeys), "2.0.0" "O(N)" "Returns all fields of a hash.";
    "hvals" 2 [READ] FIRST execute(hvals), "2.0.0" "O(N)" "Returns all values of a hash.";
    "hrandfield" -2 [READ] FIRST execute(hrandfield),
        "6.2.0" "O(N)" "Returns random fields of a hash.";
    "hscan" -3 [READ] FIRST
        execute(|rows, arguments, reply| sampling::scan(rows, arguments, reply, Kind::Hash)),
        "2.8.0" "O(1)" "Returns a page of the fields of a hash and their values.";
};

fn open(rows: &Rows<'_, '_>, arguments: Arguments<'_>) -> Outcome<Collection> {
    rows.open(arguments.bytes(1), Kind::Hash)
}

fn hset(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    set_fields(rows, arguments, "hset").map(|added| reply.count(added))
}

fn hmset(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    set_fields(rows, arguments, "hmset").map(|_| reply.ok())
}

/// Sets fields, and returns how many of them are new.
fn set_fields(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    command: &'static str,
) -> Outcome<usize> {
    if arguments.len() % 2 == 1 {
        return Err(ReplyError::Arity { command }.into());
    }
    let mut hash = open(rows, arguments)?;
    let mut added = 0;
    for at in (2..arguments.len()).step_by(2) {
        let item = Item { name: arguments.bytes(at), value: arguments.bytes(at + 1) };
        match hash.insert(rows, item)? {
            None => added += 1,
            Some(_) => drop(hash.set_field_expiry(rows, arguments.get(at), None)?),
        }
    }
    rows.save(hash, "hset").map(|()| added)
}

fn hsetnx(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let mut hash = open(rows, arguments)?;
    hash.remove_if_expired(rows, &arguments.bytes(2))?;
    let is_new = hash.get(rows, arguments.get(2))?.is_none();
    if is_new {
        hash.replace(rows, Item { name: arguments.bytes(2), value: arguments.bytes(3) }, None)?;
    }
    reply.count(is_new.into());
    rows.save(hash, "hset")
}

fn hdel(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    remove_members(rows, arguments, Kind::Hash, "hdel").map(|removed| reply.count(removed))
}

/// Removes the members that follow the key, and returns how many the collection had.
pub(crate) fn remove_members(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    kind: Kind,
    event: &str,
) -> Outcome<usize> {
    let mut collection = rows.open(arguments.bytes(1), kind)?;
    let mut removed = 0;
    for name in arguments.bytes_from(2) {
        removed += usize::from(collection.remove(rows, &name)?);
    }
    rows.save(collection, event).map(|()| removed)
}

fn hincrby(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let by = integer(arguments.get(3))?;
    update(rows, arguments, "hincrby", |value| match number::add_integers(value, by) {
        Err(StringRefusal::NotAnInteger) => reject("ERR hash value is not an integer"),
        sum => {
            reply.integer(sum?);
            Ok(sum?.to_string().into())
        }
    })
}

fn hincrbyfloat(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let by = arguments.get(3);
    number::check_float(by)?;
    if parse_double(by).is_some_and(f64::is_infinite) {
        return reject("ERR value is NaN or Infinity");
    }
    update(rows, arguments, "hincrbyfloat", |value| match number::add_floats(value, by) {
        Err(StringRefusal::NotAFloat) => reject("ERR hash value is not a float"),
        sum => {
            let sum = Bytes::from(sum?);
            reply.bulk(&sum);
            Ok(sum)
        }
    })
}

/// Replaces the value of the field that follows the key with a function of that value.
fn update(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    event: &str,
    change: impl FnOnce(Option<&[u8]>) -> Outcome<Bytes>,
) -> Outcome {
    let mut hash = open(rows, arguments)?;
    hash.remove_if_expired(rows, &arguments.bytes(2))?;
    let previous = hash.get(rows, arguments.get(2))?;
    let item = Item { name: arguments.bytes(2), value: change(previous.as_deref())? };
    hash.replace(rows, item, previous.as_ref())?;
    rows.save(hash, event)
}

fn field(rows: &Rows<'_, '_>, arguments: Arguments<'_>) -> Outcome<Option<Bytes>> {
    open(rows, arguments)?.get(rows, arguments.get(2))
}

fn hget(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    field(rows, arguments).map(|value| reply.optional(value.as_deref()))
}

fn hexists(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    field(rows, arguments).map(|value| reply.count(value.is_some().into()))
}

fn hstrlen(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    field(rows, arguments).map(|value| reply.count(value.map_or(0, |value| value.len())))
}

fn hmget(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let hash = open(rows, arguments)?;
    reply.array(arguments.len() - 2);
    for name in arguments.from(2) {
        reply.optional(hash.get(rows, name)?.as_deref());
    }
    Ok(())
}

fn hlen(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    open(rows, arguments)?.live_len(rows).map(|count| reply.count(count))
}

fn hrandfield(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    // Earlier levels are not charged for opening the hash twice.
    if rows.scope.level < Level::REDIS_FUNCTIONS {
        return sampling::random(rows, arguments, reply, Kind::Hash);
    }
    // Sampling needs the number of fields, so the expired ones are removed for its duration.
    let start = rows.mark();
    if let Ok(mut hash) = open(rows, arguments) {
        hash.remove_expired(rows, usize::MAX)?;
        rows.save(hash, "")?;
    }
    let sampled = sampling::random(rows, arguments, reply, Kind::Hash);
    rows.roll_back(start);
    sampled
}

fn hgetall(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let items = open(rows, arguments)?.members(rows)?;
    reply.map(items.len());
    for Item { name, value } in items {
        reply.bulk(&name);
        reply.bulk(&value);
    }
    Ok(())
}

fn hkeys(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    reply.bulks(open(rows, arguments)?.members(rows)?.iter().map(|item| &item.name));
    Ok(())
}

fn hvals(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    reply.bulks(open(rows, arguments)?.members(rows)?.iter().map(|item| &item.value));
    Ok(())
}
