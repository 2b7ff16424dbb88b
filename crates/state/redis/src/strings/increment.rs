//! INCR, DECR and related commands.

use breccia_types::strings::{StringReply, StringWrite};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::command::{Now, Parsed, write};
use crate::error::ReplyError;
use crate::number::{self, integer};
use crate::rows::{ApplyResult, Rows};
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { String
    "incr" 2 [WRITE DENY_OOM FAST] FIRST parse(incr), "1.0.0" "O(1)" "Adds one to an integer.";
    "decr" 2 [WRITE DENY_OOM FAST] FIRST parse(decr),
        "1.0.0" "O(1)" "Subtracts one from an integer.";
    "incrby" 3 [WRITE DENY_OOM FAST] FIRST parse(incrby), "1.0.0" "O(1)" "Adds to an integer.";
    "decrby" 3 [WRITE DENY_OOM FAST] FIRST parse(decrby),
        "1.0.0" "O(1)" "Subtracts from an integer.";
    "incrbyfloat" 3 [WRITE DENY_OOM FAST] FIRST parse(incrbyfloat),
        "2.6.0" "O(1)" "Adds to a decimal number.";
};

fn incr(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    increment(arguments.bytes(1), 1)
}

fn decr(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    increment(arguments.bytes(1), -1)
}

fn incrby(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    increment(arguments.bytes(1), integer(arguments.get(2))?)
}

fn decrby(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let by = integer(arguments.get(2))?;
    increment(arguments.bytes(1), by.checked_neg().ok_or(ReplyError::DecrementOverflow)?)
}

fn increment(key: Bytes, by: i64) -> Parsed {
    write(StringWrite::Increment { key, by })
}

pub(crate) fn apply(rows: &mut Rows<'_, '_>, key: &[u8], by: i64) -> ApplyResult {
    let row = rows.get(key)?;
    let sum = number::add_integers(row.as_ref().map(|row| row.value.as_ref()), by)?;
    rows.put_as("incrby", key, sum.to_string().as_bytes(), row.and_then(|row| row.expires_at))?;
    Ok(StringReply::Integer(sum))
}

fn incrbyfloat(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    write(StringWrite::IncrementFloat { key: arguments.bytes(1), by: arguments.bytes(2) })
}

pub(crate) fn apply_float(rows: &mut Rows<'_, '_>, key: &[u8], by: &[u8]) -> ApplyResult {
    let row = rows.get(key)?;
    let sum = number::add_floats(row.as_ref().map(|row| row.value.as_ref()), by)?;
    rows.put_as("incrbyfloat", key, sum.as_bytes(), row.and_then(|row| row.expires_at))?;
    Ok(StringReply::Bulk(sum.into()))
}
