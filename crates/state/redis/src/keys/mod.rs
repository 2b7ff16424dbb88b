//! The commands on keys, whatever their values.

pub(crate) mod cursors;
pub(crate) mod dump;
pub(crate) mod expire;
pub(crate) mod keyspace;
pub(crate) mod object;
pub(crate) mod rename;
pub(crate) mod sort;

use breccia_types::Level;
use breccia_types::strings::{StringRefusal, StringReply, StringWrite};
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed, ReadMany, read_any, type_name, write};
use crate::rows::{ApplyResult, Rows};
use crate::slots;
use crate::table::{Operands, Spec, commands, logged, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "del" -2 [WRITE KEYSPACE] ALL parse(del), "1.0.0" "O(N)" "Deletes keys.";
    "unlink" -2 [WRITE FAST KEYSPACE] ALL parse(del), "4.0.0" "O(1)" "Deletes keys.";
    "delifeq" 3 [WRITE FAST KEYSPACE] FIRST logged(Level::ACCESS_CONTROL, apply_delifeq),
        "" "O(1)" "Deletes a key if it has the given value, for example to release a lock.";
    "exists" -2 [READ FAST KEYSPACE] ALL parse(exists),
        "1.0.0" "O(N)" "Counts the keys that exist.";
    "touch" -2 [READ FAST KEYSPACE] ALL parse(exists),
        "3.2.1" "O(N)" "Counts the keys that exist.";
    "type" 2 [READ FAST KEYSPACE] FIRST parse(type_of),
        "1.0.0" "O(1)" "Returns the type of a value.";
};

fn del(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let mut writes: Vec<_> = slots::grouped(arguments.bytes_from(1))
        .into_values()
        .map(|keys| StringWrite::Delete { keys })
        .collect();
    match (writes.len(), writes.pop()) {
        (1, Some(only)) => write(only),
        (_, last) => {
            writes.extend(last);
            Ok(Command::WriteScattered(writes))
        }
    }
}

pub(crate) fn apply_del(rows: &mut Rows<'_, '_>, keys: &[Bytes]) -> ApplyResult {
    let mut existed = 0;
    // A key given twice is gone the second time, and so counts once.
    for key in keys {
        existed += i64::from(rows.remove(key)?);
    }
    Ok(StringReply::Integer(existed))
}

/// The lock of another owner is left alone.
fn apply_delifeq(rows: &mut Rows<'_, '_>, operands: &Operands<'_>) -> ApplyResult {
    let ([key], [value]) = (operands.keys, operands.others) else {
        return Err(StringRefusal::Syntax.into());
    };
    let is_equal = rows.get(key)?.is_some_and(|row| row.value == value);
    if is_equal {
        rows.remove(key)?;
    }
    Ok(StringReply::Integer(i64::from(is_equal)))
}

fn exists(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    Ok(Command::ReadMany(ReadMany::Existing { keys: arguments.bytes_from(1).collect() }))
}

fn type_of(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    read_any(arguments.bytes(1), |row, _, reply| reply.simple(row.map_or("none", type_name)))
}
