//! Commands beyond the table `redis`: function calls, and access to other tables, which Redis does
//! not have.

use breccia_types::RequestId;
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::command::{Command, Now, Parsed};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::front::read::in_time;
use crate::front::{Backend, Call, Merge};
use crate::functions::{self, FunctionCommand};
use crate::number::integer;
use crate::table::{Spec, commands, parse};

/// These commands report no key positions to clients, because other tables have their own partition
/// rules. Any node forwards them.
pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "breccia.merge" -4 [WRITE DENY_OOM FAST] NO_KEYS parse(merge),
        "" "O(1)" "Merges an operand into a row of a monoid table, once per request id.";
    "breccia.get" 3 [READ FAST] NO_KEYS parse(get),
        "" "O(1)" "Returns a row of any table, or the merged value of a row of a monoid table.";
};

pub(crate) const FUNCTIONS: &[Spec] = commands! { Scripting
    "fcall" -3 [WRITE DENY_OOM MOVABLE_KEYS] COUNTED parse(|words, _| call(words, false)),
        "7.0.0" "Depends on the function that is called." "Calls a function on keys in one slot.";
    "fcall_ro" -3 [READ MOVABLE_KEYS] COUNTED parse(|words, _| call(words, true)),
        "7.0.0" "Depends on the function that is called."
        "Calls a read function on keys in one slot.";
};

/// A command that is not about the rows of the table `redis` alone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TableCommand {
    Call(Call),
    Functions(FunctionCommand),
    Merge(Merge),
    /// Reads a row of any table.
    Get {
        table: String,
        key: Bytes,
    },
}

/// `FCALL function numkeys [key ...] [arg ...]`.
fn call(arguments: Arguments<'_>, reads: bool) -> Parsed {
    let count = integer(arguments.get(2)).map_err(|_| ReplyError::BadKeyCount)?;
    let count = usize::try_from(count).map_err(|_| ReplyError::NegativeKeyCount)?;
    if count > arguments.len() - 3 {
        return Err(ReplyError::TooManyCallKeys);
    }
    let function = String::from_utf8_lossy(arguments.get(1)).into_owned();
    let keys: Vec<_> = arguments.bytes_from(3).take(count).collect();
    let args = arguments.bytes_from(3 + count).collect();
    Ok(Command::Tables(TableCommand::Call(Call { function, reads, keys, args })))
}

/// The keyword before a request id.
const REQUEST: &str = "REQUEST";

/// `BRECCIA.MERGE table key operand [REQUEST id]`.
fn merge(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let request_id = match arguments.len() {
        4 => None,
        6 if arguments.is(4, REQUEST) => Some(RequestId::named(arguments.get(5))),
        _ => return Err(ReplyError::Syntax),
    };
    Ok(Command::Tables(TableCommand::Merge(Merge {
        table: String::from_utf8_lossy(arguments.get(1)).into_owned(),
        key: arguments.bytes(2),
        operand: arguments.bytes(3),
        request_id,
    })))
}

/// `BRECCIA.GET table key`.
fn get(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let table = String::from_utf8_lossy(arguments.get(1)).into_owned();
    Ok(Command::Tables(TableCommand::Get { table, key: arguments.bytes(2) }))
}

/// Executes a command, with the read consistency of the given node handle.
///
/// # Errors
/// Any error from the node. Nothing is encoded in that case.
pub(crate) async fn execute(
    node: &dyn Backend,
    command: TableCommand,
    encoder: &mut Encoder,
) -> Result<(), ReplyError> {
    match command {
        TableCommand::Call(call) => {
            let calling = node.call(call).ok_or(ReplyError::FunctionsMissing)?;
            encoder.bulk(&in_time(calling).await?);
        }
        TableCommand::Functions(command) => functions::execute(node, command, encoder).await?,
        TableCommand::Merge(merge) => {
            in_time(node.merge(merge)).await?;
            encoder.ok();
        }
        TableCommand::Get { table, key } => match in_time(node.value_of(table, key)).await? {
            Some(value) => encoder.bulk(&value),
            None => encoder.null(),
        },
    }
    Ok(())
}
