//! APPEND and SETRANGE.

use breccia_types::strings::{StringRefusal, StringWrite};

use crate::arguments::Arguments;
use crate::bits::paged::Edit;
use crate::command::{Now, Parsed, write};
use crate::error::ReplyError;
use crate::number::integer;
use crate::rows::{ApplyResult, Rows, StoredString, checked_length, length_reply, widened};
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
    let (value, expires_at) = match rows.string(key)? {
        StoredString::Paged(large) => return patch_pages(rows, key, large.count, tail, "append"),
        StoredString::Whole(value, expires_at) => (value, expires_at),
    };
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
    let offset = usize::try_from(offset).unwrap_or(usize::MAX);
    let (value, expires_at) = match rows.string(key)? {
        StoredString::Paged(large) if patch.is_empty() => return Ok(length_reply(large.count)),
        StoredString::Paged(_) => return patch_pages(rows, key, offset, patch, "setrange"),
        StoredString::Whole(value, expires_at) => (value, expires_at),
    };
    if patch.is_empty() {
        return Ok(length_reply(value.len()));
    }
    let end = checked_length(offset.checked_add(patch.len()))?;
    let mut bytes = widened(&value, end);
    if let Some(place) = bytes.get_mut(offset..end) {
        place.copy_from_slice(patch);
    }
    rows.put_as("setrange", key, &bytes, expires_at)?;
    Ok(length_reply(bytes.len()))
}

/// Overwrites part of a string that is stored in pages.
fn patch_pages(
    rows: &mut Rows<'_, '_>,
    key: &[u8],
    offset: usize,
    patch: &[u8],
    event: &str,
) -> ApplyResult {
    let end = offset.checked_add(patch.len()).ok_or(StringRefusal::TooLong)?;
    let mut string = Edit::open(rows, key, end)?;
    string.change(rows, &(offset..end), |bytes| bytes.copy_from_slice(patch))?;
    let length = string.len();
    string.save(rows, key, event).map(|()| length_reply(length))
}
