//! The byte format of the key-value service's commands and replies in the log.
//!
//! A command consists of a version byte, an operation byte, and the operation's fields in the order
//! in which [`KvWrite`] declares them; see `docs/internals/formats.md`. Keys and values are decoded
//! as slices of the entry.

use std::time::Duration;

use breccia_types::Timestamp;
use breccia_types::kv::{Expiry, KvReply, KvWrite};
use breccia_types::table::TableRef;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::condition::{put_condition, take_condition};

mod read;

pub use read::{decode_read, decode_read_reply, encode_read, encode_read_reply};
pub(crate) use read::{put_row, take_row};

const VERSION: u8 = 1;
/// The minimum size of a command within a batch, in bytes: operation, table and kind.
const COMMAND_BYTES_MIN: usize = 3;
/// The size of the reply to a put. A full vector becomes `Bytes` without a second allocation.
const DONE_BYTES: usize = 10;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;
const COMPARE_AND_SET: u8 = 4;
const MERGE: u8 = 5;
const BATCH: u8 = 6;
const DROP_TABLE: u8 = 7;
const CONDITIONAL: u8 = 8;

const DONE: u8 = 1;
const DELETED: u8 = 2;
const SWAPPED: u8 = 3;
const BATCH_DONE: u8 = 4;
const GUARD_FAILED: u8 = 5;
const TABLE_DROPPED: u8 = 6;

/// Encodes a command.
#[must_use]
pub fn encode_write(command: &KvWrite) -> Bytes {
    let mut out = Vec::with_capacity(command.bytes() + 32);
    append_write(&mut out, command);
    out.into()
}

/// Appends the encoding of a command, so that many commands can share one allocation.
pub fn append_write(out: &mut Vec<u8>, command: &KvWrite) {
    let mut to = Writer::new(out);
    to.put_u8(VERSION);
    put_write(&mut to, command);
}

/// Checks that [`decode_write`] would succeed. A put, the usual command, is only skimmed.
pub(super) fn check_write(bytes: &Bytes) -> Result<(), DecodeError> {
    let mut from = Reader::versioned(bytes.clone(), VERSION)?;
    if from.take_u8()? != PUT {
        return decode_write(bytes.clone()).map(drop);
    }
    TableRef::take(&mut from)?;
    from.skip_bytes()?;
    from.skip_bytes()?;
    take_expiry(&mut from)?;
    take_version(&mut from)?;
    from.finish()
}

/// Decodes a command.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a command in a version that this build supports.
pub fn decode_write(bytes: Bytes) -> Result<KvWrite, DecodeError> {
    let mut from = Reader::versioned(bytes, VERSION)?;
    let operation = from.take_u8()?;
    let command = if operation == BATCH {
        KvWrite::Batch(from.take_many(COMMAND_BYTES_MIN, |from| {
            let operation = from.take_u8()?;
            if operation == DROP_TABLE {
                return Err(from.unknown("batch operation", operation));
            }
            take_single(from, operation)
        })?)
    } else if operation == CONDITIONAL {
        let condition = take_condition(&mut from)?;
        let operation = from.take_u8()?;
        if !matches!(operation, PUT | DELETE | COMPARE_AND_SET | MERGE) {
            return Err(from.unknown("conditional operation", operation));
        }
        take_single(&mut from, operation)?.only_if(condition)
    } else {
        take_single(&mut from, operation)?
    };
    from.finish()?;
    Ok(command)
}

/// Encodes a reply.
#[must_use]
pub fn encode_reply(reply: &KvReply) -> Bytes {
    let mut out = Vec::with_capacity(DONE_BYTES);
    let mut to = Writer::new(&mut out);
    to.put_u8(VERSION);
    put_reply(&mut to, reply);
    out.into()
}

/// Decodes a reply.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a reply in a version that this build supports.
pub fn decode_reply(bytes: Bytes) -> Result<KvReply, DecodeError> {
    let mut from = Reader::versioned(bytes, VERSION)?;
    let kind = from.take_u8()?;
    let reply = if kind == BATCH_DONE {
        KvReply::Batch(from.take_many(1, |from| {
            let kind = from.take_u8()?;
            take_single_reply(from, kind)
        })?)
    } else {
        take_single_reply(&mut from, kind)?
    };
    from.finish()?;
    Ok(reply)
}

pub(crate) fn put_write(to: &mut Writer<'_>, command: &KvWrite) {
    match command {
        KvWrite::Put { table, key, value, expiry, version } => {
            put_head(to, PUT, *table);
            to.put_bytes(key);
            to.put_bytes(value);
            put_expiry(to, *expiry);
            put_version(to, *version);
        }
        KvWrite::Delete { table, key, expiry, version } => {
            put_head(to, DELETE, *table);
            to.put_bytes(key);
            put_expiry(to, *expiry);
            put_version(to, *version);
        }
        KvWrite::DeleteRange { table, from, to: end } => {
            put_head(to, DELETE_RANGE, *table);
            to.put_bytes(from);
            to.put_option(end.as_ref(), |to, end| to.put_bytes(end));
        }
        KvWrite::CompareAndSet { table, key, expected, new, expiry } => {
            put_head(to, COMPARE_AND_SET, *table);
            to.put_bytes(key);
            to.put_option(expected.as_ref(), |to, value| to.put_bytes(value));
            to.put_option(new.as_ref(), |to, value| to.put_bytes(value));
            put_expiry(to, *expiry);
        }
        KvWrite::Merge { table, key, operand, expiry } => {
            put_head(to, MERGE, *table);
            to.put_bytes(key);
            to.put_bytes(operand);
            put_expiry(to, *expiry);
        }
        KvWrite::Batch(commands) => {
            to.put_u8(BATCH);
            to.put_many(commands, put_write);
        }
        KvWrite::DropTable { table } => put_head(to, DROP_TABLE, *table),
        KvWrite::Conditional { condition, write } => {
            to.put_u8(CONDITIONAL);
            put_condition(to, condition);
            put_write(to, write);
        }
    }
}

/// Decodes an unconditional write of one row, which is the only kind that a service may commit.
pub(crate) fn take_row_write(from: &mut Reader) -> Result<KvWrite, DecodeError> {
    match from.take_u8()? {
        operation @ (PUT | DELETE | MERGE) => take_single(from, operation),
        operation => Err(from.unknown("commit operation", operation)),
    }
}

/// Decodes a write that can be a step of a transaction.
pub(crate) fn take_step_write(from: &mut Reader) -> Result<KvWrite, DecodeError> {
    match from.take_u8()? {
        operation @ (PUT | DELETE | COMPARE_AND_SET | MERGE) => take_single(from, operation),
        operation => Err(from.unknown("transaction operation", operation)),
    }
}

fn take_single(from: &mut Reader, operation: u8) -> Result<KvWrite, DecodeError> {
    if !(PUT..=DROP_TABLE).contains(&operation) || operation == BATCH {
        return Err(from.unknown("operation", operation));
    }
    let table = TableRef::take(from)?;
    Ok(match operation {
        PUT => KvWrite::Put {
            table,
            key: from.take_bytes()?,
            value: from.take_bytes()?,
            expiry: take_expiry(from)?,
            version: take_version(from)?,
        },
        DELETE => KvWrite::Delete {
            table,
            key: from.take_bytes()?,
            expiry: take_expiry(from)?,
            version: take_version(from)?,
        },
        DELETE_RANGE => KvWrite::DeleteRange {
            table,
            from: from.take_bytes()?,
            to: from.take_option(Reader::take_bytes)?,
        },
        COMPARE_AND_SET => KvWrite::CompareAndSet {
            table,
            key: from.take_bytes()?,
            expected: from.take_option(Reader::take_bytes)?,
            new: from.take_option(Reader::take_bytes)?,
            expiry: take_expiry(from)?,
        },
        MERGE => KvWrite::Merge {
            table,
            key: from.take_bytes()?,
            operand: from.take_bytes()?,
            expiry: take_expiry(from)?,
        },
        _ => KvWrite::DropTable { table },
    })
}

fn put_head(to: &mut Writer<'_>, operation: u8, table: TableRef) {
    to.put_u8(operation);
    table.put(to);
}

pub(crate) fn put_expiry(to: &mut Writer<'_>, expiry: Expiry) {
    match expiry {
        Expiry::Never => to.put_u8(0),
        Expiry::After(duration) => {
            to.put_u8(1);
            to.put_varint(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
        }
        Expiry::At(at) => {
            to.put_u8(2);
            to.put_zigzag(at.as_micros());
        }
    }
}

pub(crate) fn take_expiry(from: &mut Reader) -> Result<Expiry, DecodeError> {
    match from.take_u8()? {
        0 => Ok(Expiry::Never),
        1 => Ok(Expiry::After(Duration::from_micros(from.take_varint()?))),
        2 => Ok(Expiry::At(Timestamp::from_micros(from.take_zigzag()?))),
        kind => Err(from.unknown("expiry", kind)),
    }
}

fn put_version(to: &mut Writer<'_>, version: Option<Timestamp>) {
    to.put_option(version, |to, version| to.put_zigzag(version.as_micros()));
}

fn take_version(from: &mut Reader) -> Result<Option<Timestamp>, DecodeError> {
    from.take_option(|from| from.take_zigzag().map(Timestamp::from_micros))
}

fn put_reply(to: &mut Writer<'_>, reply: &KvReply) {
    match reply {
        KvReply::Done { version } => {
            to.put_u8(DONE);
            to.put_zigzag(version.as_micros());
        }
        KvReply::Deleted { existed } => {
            to.put_u8(DELETED);
            to.put_bool(*existed);
        }
        KvReply::Swapped { swapped, actual } => {
            to.put_u8(SWAPPED);
            to.put_bool(*swapped);
            to.put_option(actual.as_ref(), |to, actual| to.put_bytes(actual));
        }
        KvReply::Batch(replies) => {
            to.put_u8(BATCH_DONE);
            to.put_many(replies, put_reply);
        }
        KvReply::GuardFailed { index } => {
            to.put_u8(GUARD_FAILED);
            to.put_varint(u64::from(*index));
        }
        KvReply::TableDropped => to.put_u8(TABLE_DROPPED),
    }
}

fn take_single_reply(from: &mut Reader, kind: u8) -> Result<KvReply, DecodeError> {
    match kind {
        DONE => Ok(KvReply::Done { version: Timestamp::from_micros(from.take_zigzag()?) }),
        DELETED => Ok(KvReply::Deleted { existed: from.take_bool()? }),
        SWAPPED => Ok(KvReply::Swapped {
            swapped: from.take_bool()?,
            actual: from.take_option(Reader::take_bytes)?,
        }),
        GUARD_FAILED => Ok(KvReply::GuardFailed { index: from.take_number()? }),
        TABLE_DROPPED => Ok(KvReply::TableDropped),
        kind => Err(from.unknown("reply", kind)),
    }
}

#[cfg(test)]
mod tests;
