//! APPEND and SETRANGE.

use breccia_types::strings::{StringRefusal, StringWrite};

use crate::arguments::Arguments;
use crate::command::{Now, Parsed, write};
use crate::error::ReplyError;
use crate::number::integer;
use crate::rows::{ApplyResult, Rows, checked_length, length_reply, widened};
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { String
    "append" 3 [WRITE DENY_OOM FAST] FIRST parse(append),
        "2.0.0" "O(1)" "Appends to the value of a key.";
    "setrange" 4 [WRITE DENY_OOM] FIRST parse(setrange),
        "2.2.0" "O(1)" "Overwrites part of a value.";
};

fn append(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    write(StringWrite::Append { key: arguments.bytes(1), value: arguments.bytes(2) })
}

pub(crate) fn apply_append(rows: &mut Rows<'_, '_>, key: &[u8], tail: &[u8]) -> ApplyResult {
    let (value, expires_at) = rows.get_or_empty(key)?;
    let length = checked_length(value.len().checked_add(tail.len()))?;
    let mut joined = Vec::with_capacity(length);
    joined.extend_from_slice(&value);
    joined.extend_from_slice(tail);
    rows.put_as("append", key, &joined, expires_at)?;
    Ok(length_reply(length))
}

fn setrange(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let offset = u64::try_from(integer(arguments.get(2))?);
    let offset = offset.map_err(|_| ReplyError::OffsetOutOfRange)?;
    write(StringWrite::SetRange { key: arguments.bytes(1), offset, value: arguments.bytes(3) })
}

pub(crate) fn apply_setrange(
    rows: &mut Rows<'_, '_>,
    key: &[u8],
    offset: u64,
    patch: &[u8],
) -> ApplyResult {
    let (value, expires_at) = rows.get_or_empty(key)?;
    if patch.is_empty() {
        return Ok(length_reply(value.len()));
    }
    let offset = usize::try_from(offset).map_err(|_| StringRefusal::TooLong)?;
    let end = checked_length(offset.checked_add(patch.len()))?;
    let mut bytes = widened(&value, end);
    if let Some(place) = bytes.get_mut(offset..end) {
        place.copy_from_slice(patch);
    }
    rows.put_as("setrange", key, &bytes, expires_at)?;
    Ok(length_reply(bytes.len()))
}
