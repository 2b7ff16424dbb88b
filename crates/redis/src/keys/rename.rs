//! RENAME, COPY and MOVE.

use breccia_types::NodeClock;
use breccia_types::strings::{StringRefusal, StringReply, StringWrite};

use crate::arguments::Arguments;
use crate::command::{Command, Parsed, WriteReply, write};
use crate::error::ReplyError;
use crate::number::integer;
use crate::rows::{ApplyResult, Rows};
use crate::slots;
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "rename" 3 [WRITE KEYSPACE] FIRST_TWO parse(rename),
        "1.0.0" "O(1)" "Renames a key within its slot.";
    "renamenx" 3 [WRITE FAST KEYSPACE] FIRST_TWO parse(renamenx),
        "1.0.0" "O(1)" "Renames a key within its slot unless the new name is taken.";
    "copy" -3 [WRITE DENY_OOM KEYSPACE] FIRST_TWO parse(copy),
        "6.2.0" "O(N)" "Copies a value to another key in the same slot.";
    "move" 3 [WRITE FAST KEYSPACE] FIRST parse(move_key),
        "1.0.0" "O(1)" "Not supported: there is only one database.";
};

fn rename(arguments: Arguments<'_>, _: &NodeClock) -> Parsed {
    write(to_write(arguments, false)?)
}

fn renamenx(arguments: Arguments<'_>, _: &NodeClock) -> Parsed {
    Ok(Command::Write(to_write(arguments, true)?, WriteReply::OneOrZero))
}

fn to_write(arguments: Arguments<'_>, only_if_absent: bool) -> Result<StringWrite, ReplyError> {
    slots::check_one([arguments.get(1), arguments.get(2)].into_iter())?;
    Ok(StringWrite::Rename { from: arguments.bytes(1), to: arguments.bytes(2), only_if_absent })
}

pub(crate) fn apply(
    rows: &mut Rows<'_, '_>,
    from: &[u8],
    to: &[u8],
    only_if_absent: bool,
) -> ApplyResult {
    let row = rows.get(from)?.ok_or(StringRefusal::NoSuchKey)?;
    if only_if_absent && rows.exists(to)? {
        return Ok(StringReply::Integer(0));
    }
    if from != to {
        rows.delete(from)?;
        rows.put(to, &row.value, row.expires_at)?;
    }
    Ok(if only_if_absent { StringReply::Integer(1) } else { StringReply::Ok })
}

fn copy(arguments: Arguments<'_>, _: &NodeClock) -> Parsed {
    slots::check_one([arguments.get(1), arguments.get(2)].into_iter())?;
    let (mut replace, mut database) = (false, 0);
    let mut at = 3;
    while at < arguments.len() {
        if arguments.is(at, "REPLACE") {
            replace = true;
        } else if arguments.is(at, "DB") && at + 1 < arguments.len() {
            at += 1;
            database = integer(arguments.get(at))?;
        } else {
            return Err(ReplyError::Syntax);
        }
        at += 1;
    }
    if database != 0 {
        return Err(ReplyError::NotInClusterMode { what: "Copying to another database" });
    }
    let (from, to) = (arguments.bytes(1), arguments.bytes(2));
    if from == to {
        return Err(ReplyError::SameObject);
    }
    write(StringWrite::Copy { from, to, replace })
}

pub(crate) fn apply_copy(
    rows: &mut Rows<'_, '_>,
    from: &[u8],
    to: &[u8],
    replace: bool,
) -> ApplyResult {
    let Some(row) = rows.get(from)? else {
        return Ok(StringReply::Integer(0));
    };
    if !replace && rows.exists(to)? {
        return Ok(StringReply::Integer(0));
    }
    rows.put(to, &row.value, row.expires_at)?;
    Ok(StringReply::Integer(1))
}

fn move_key(_: Arguments<'_>, _: &NodeClock) -> Parsed {
    Err(ReplyError::NotInClusterMode { what: "MOVE" })
}
