//! RENAME, COPY and MOVE.

use breccia_types::Level;
use breccia_types::redis::Database;
use breccia_types::strings::{StringRefusal, StringReply, StringWrite};

use crate::arguments::Arguments;
use crate::collection;
use crate::command::{Command, Now, Parsed, WriteReply, write};
use crate::error::ReplyError;
use crate::messages::events::EventClass;
use crate::number::integer;
use crate::rows::{ApplyResult, Entry, Outcome, Rows, Value};
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "rename" 3 [WRITE KEYSPACE] FIRST_TWO parse(rename),
        "1.0.0" "O(1)" "Renames a key within its slot.";
    "renamenx" 3 [WRITE FAST KEYSPACE] FIRST_TWO parse(renamenx),
        "1.0.0" "O(1)" "Renames a key within its slot unless the new name is taken.";
    "copy" -3 [WRITE DENY_OOM KEYSPACE] FIRST_TWO parse(copy),
        "6.2.0" "O(N)" "Copies a value to another key in the same slot.";
    "move" 3 [WRITE FAST KEYSPACE] FIRST parse(move_key),
        "1.0.0" "O(1)" "Not supported: databases are in different shards.";
    "swapdb" 3 [WRITE FAST KEYSPACE DANGEROUS] NO_KEYS
        parse(|_, _| Err(ReplyError::NotInClusterMode { what: "SWAPDB" })),
        "4.0.0" "O(1)" "Not supported: databases are in different shards.";
};

fn rename(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    write(to_write(arguments, false)?)
}

fn renamenx(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    Ok(Command::Write(to_write(arguments, true)?, WriteReply::OneOrZero))
}

fn to_write(arguments: Arguments<'_>, only_if_absent: bool) -> Result<StringWrite, ReplyError> {
    Ok(StringWrite::Rename { from: arguments.bytes(1), to: arguments.bytes(2), only_if_absent })
}

pub(crate) fn apply(
    rows: &mut Rows<'_, '_>,
    from: &[u8],
    to: &[u8],
    only_if_absent: bool,
) -> ApplyResult {
    let entry = rows.entry(from)?.ok_or(StringRefusal::NoSuchKey)?;
    if only_if_absent && rows.exists(to)? {
        return Ok(StringReply::Integer(0));
    }
    if from != to {
        rows.unlink(from, &entry)?;
        overwrite(rows, to, entry, false)?;
        rows.notify(EventClass::Generic, "rename_from", from);
        rows.notify(EventClass::Generic, "rename_to", to);
    }
    Ok(if only_if_absent { StringReply::Integer(1) } else { StringReply::Ok })
}

fn copy(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let mut replace = false;
    let mut at = 3;
    while at < arguments.len() {
        if arguments.is(at, "REPLACE") {
            replace = true;
        } else if arguments.is(at, "DB") && at + 1 < arguments.len() {
            at += 1;
            integer(arguments.get(at))?;
        } else {
            return Err(ReplyError::Syntax);
        }
        at += 1;
    }
    let (from, to) = (arguments.bytes(1), arguments.bytes(2));
    if from == to {
        return Err(ReplyError::SameObject);
    }
    write(StringWrite::Copy { from, to, replace })
}

/// Rejects MOVE, SWAPDB, and a COPY whose option DB names a database other than the selected one.
pub(crate) fn check_database(
    command: &str,
    arguments: Arguments<'_>,
    selected: Database,
    level: Level,
) -> Result<(), ReplyError> {
    let is_other =
        |at: usize| integer(arguments.get(at)).is_ok_and(|it| it != i64::from(selected.number()));
    let what = match command {
        "move" => "MOVE",
        "swapdb" => "SWAPDB",
        _ if (3..arguments.len()).any(|at| arguments.is(at, "DB") && is_other(at + 1)) => {
            "Copying to another database"
        }
        _ => return Ok(()),
    };
    // Only database 0 of the cluster endpoint presents itself as a Redis Cluster.
    if selected == Database::SPREAD || level < Level::GUARDED_LOADS {
        return Err(ReplyError::NotInClusterMode { what });
    }
    Err(ReplyError::BetweenDatabases { what })
}

pub(crate) fn apply_copy(
    rows: &mut Rows<'_, '_>,
    from: &[u8],
    to: &[u8],
    replace: bool,
) -> ApplyResult {
    let Some(entry) = rows.entry(from)? else {
        return Ok(StringReply::Integer(0));
    };
    if !replace && rows.exists(to)? {
        return Ok(StringReply::Integer(0));
    }
    overwrite(rows, to, entry, true)?;
    rows.notify(EventClass::Generic, "copy_to", to);
    Ok(StringReply::Integer(1))
}

/// Gives a key the entry of another key, which keeps it only if `is_copy`.
fn overwrite(rows: &mut Rows<'_, '_>, key: &[u8], mut entry: Entry, is_copy: bool) -> Outcome {
    if let Value::Collection(head) = &mut entry.value {
        rows.delete(key)?;
        collection::adopt(rows, key, head, is_copy)?;
    }
    rows.put_entry(key, &entry)
}

fn move_key(_: Arguments<'_>, _: &dyn Now) -> Parsed {
    Err(ReplyError::NotInClusterMode { what: "MOVE" })
}
