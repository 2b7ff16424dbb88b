//! The effects of write commands on rows, which are the same on every replica.
//!
//! Each command reads and writes the rows that it names. Its reply matches Redis 7.0, down to the
//! last bit of a floating-point sum and the last byte of a sketch.

use breccia_store::{StoreError, Transaction};
use breccia_types::Level;
use breccia_types::strings::{StringRefusal, StringReply, StringWrite};
use bytes::Bytes;

use crate::batch::{Batch, Conditions};
use crate::bits::{self, combine, field};
use crate::encoder::Encoder;
use crate::hyperloglog;
use crate::keys::{self, expire, rename};
use crate::rows::{ApplyError, ApplyResult, Rows};
use crate::strings::{edit, get, increment, set};
use crate::table::{self, Operands};

/// Applies one command. A rejected command writes nothing.
///
/// # Errors
/// Any error from reading the shard.
pub fn apply(
    transaction: &mut Transaction<'_>,
    command: &StringWrite,
) -> Result<StringReply, StoreError> {
    if let StringWrite::Commands(list) = command {
        let (list, conditions) = (list.clone(), Conditions::default());
        let batch = Batch { list, conditions, level: Level::REDIS_COLLECTIONS };
        return batch.apply(transaction).map(|(reply, _)| reply);
    }
    let mut rows = Rows::new(transaction);
    let result = match command {
        StringWrite::Copy { .. } => copy(&mut rows, command),
        _ => run(&mut rows, command),
    };
    match result {
        Ok(reply) => Ok(reply),
        Err(ApplyError::Refused(refusal)) => Ok(StringReply::Refused(refusal)),
        Err(ApplyError::Store(error)) => Err(error),
        // Only a key that is too long gets here, and the node rejects that before the log.
        Err(ApplyError::Reply(_) | ApplyError::Limit(_)) => {
            Ok(StringReply::Refused(StringRefusal::TooLong))
        }
    }
}

/// Applies COPY, the only string command that can reach a limit after it has begun to write.
fn copy(rows: &mut Rows<'_, '_>, command: &StringWrite) -> ApplyResult {
    let start = rows.mark();
    let result = match run(rows, command) {
        Err(ApplyError::Limit(text)) => {
            rows.roll_back(start);
            let mut reply = Encoder::default();
            reply.error(&text);
            Ok(StringReply::Encoded { reply: reply.finish(), signals: Bytes::new() })
        }
        result => result,
    };
    rows.transaction.release_savepoints();
    result
}

/// Applies a string command to a database.
pub(crate) fn run(rows: &mut Rows<'_, '_>, command: &StringWrite) -> ApplyResult {
    match command {
        StringWrite::Set { key, value, condition, expiry, return_previous } => {
            let (condition, expiry, return_previous) = (*condition, *expiry, *return_previous);
            set::apply(rows, key, value, &set::SetMode { condition, expiry, return_previous })
        }
        StringWrite::SetMany { pairs, only_if_none_exists } => {
            set::apply_many(rows, pairs, *only_if_none_exists)
        }
        StringWrite::Append { key, value } => edit::apply_append(rows, key, value),
        StringWrite::SetRange { key, offset, value } => {
            edit::apply_setrange(rows, key, *offset, value)
        }
        StringWrite::SetBit { key, offset, bit } => bits::apply_setbit(rows, key, *offset, *bit),
        StringWrite::Increment { key, by } => increment::apply(rows, key, *by),
        StringWrite::IncrementFloat { key, by } => increment::apply_float(rows, key, by),
        StringWrite::GetDelete { key } => get::apply_getdel(rows, key),
        StringWrite::GetExpire { key, expiry } => get::apply_getex(rows, key, *expiry),
        StringWrite::Delete { keys } => keys::apply_del(rows, keys),
        StringWrite::ExpireAfter { key, after, condition } => {
            let at = rows.now().saturating_add(*after);
            expire::apply(rows, key, at, *condition)
        }
        StringWrite::ExpireAt { key, at, condition } => expire::apply(rows, key, *at, *condition),
        StringWrite::Persist { key } => expire::apply_persist(rows, key),
        StringWrite::Rename { from, to, only_if_absent } => {
            rename::apply(rows, from, to, *only_if_absent)
        }
        StringWrite::Copy { from, to, replace } => rename::apply_copy(rows, from, to, *replace),
        StringWrite::SketchAdd { key, elements } => hyperloglog::apply_pfadd(rows, key, elements),
        StringWrite::SketchMerge { destination, sources } => {
            hyperloglog::apply_pfmerge(rows, destination, sources)
        }
        StringWrite::Flush => {
            rows.delete_all()?;
            Ok(StringReply::Ok)
        }
        StringWrite::CombineBits { operator, destination, sources } => {
            combine::apply(rows, *operator, destination, sources)
        }
        StringWrite::BitFields { key, steps } => field::apply(rows, key, steps),
        StringWrite::Run { command, keys, others } => match table::applied(command) {
            Some((_, apply)) => apply(rows, &Operands { keys, others }),
            // Unreachable in practice, because decoding rejects unknown commands.
            None => Err(StringRefusal::Syntax.into()),
        },
        StringWrite::Commands(_) => Err(StringRefusal::Syntax.into()),
    }
}
