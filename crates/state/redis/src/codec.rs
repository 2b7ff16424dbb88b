//! The byte format of the string service's commands and replies in the log.
//!
//! A command is a version byte, an operation byte, and the operation's fields in the order in which
//! `StringWrite` declares them. A reply has the same shape. The numbers of operations, replies and
//! rejections are never reused. Keys and values are decoded as slices of the entry.

mod bits;
mod reply;

use breccia_types::Timestamp;
use breccia_types::kv::Expiry;
use breccia_types::strings::{ExpireCondition, ExpiryChange, SetCondition, StringWrite};
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use crate::batch::{self, Batch, Conditions};
use crate::table;
use crate::table::flags::DENY_OOM;

pub use reply::{decode_reply, encode_reply};

pub(crate) const VERSION: u8 = 1;
/// The approximate size of the numbers and flags in a command or a reply, in bytes.
const FIELDS_BYTES: usize = 32;
/// The typical size of an encoded length, in bytes.
const LENGTH_BYTES: usize = 2;
/// The minimum size of a list item, in bytes: an empty key, or a pair of them.
const KEY_BYTES_MIN: usize = 1;
const PAIR_BYTES_MIN: usize = 2;

const SET: u8 = 1;
const SET_MANY: u8 = 2;
const APPEND: u8 = 3;
const SET_RANGE: u8 = 4;
const SET_BIT: u8 = 5;
const INCREMENT: u8 = 6;
const INCREMENT_FLOAT: u8 = 7;
const GET_DELETE: u8 = 8;
const GET_EXPIRE: u8 = 9;
const DELETE: u8 = 10;
const EXPIRE_AT: u8 = 11;
const PERSIST: u8 = 12;
const RENAME: u8 = 13;
const COPY: u8 = 14;
const SKETCH_ADD: u8 = 15;
const SKETCH_MERGE: u8 = 16;
const FLUSH: u8 = 17;
const EXPIRE_AFTER: u8 = 18;
const COMBINE_BITS: u8 = 19;
const BIT_FIELDS: u8 = 20;
const RUN: u8 = 21;
/// A [command list](crate::batch).
pub(crate) const COMMANDS: u8 = 22;

/// Encodes a command.
#[must_use]
pub fn encode_write(command: &StringWrite) -> Bytes {
    if let StringWrite::Commands(list) = command {
        return batch::encode(list, &Conditions::default(), breccia_types::Level::PREVIOUS_RELEASE);
    }
    let mut out = Vec::with_capacity(bytes_of(command).saturating_add(FIELDS_BYTES));
    let mut to = Writer::new(&mut out);
    to.put_u8(VERSION);
    to.put_u8(operation_of(command));
    put_fields(&mut to, command);
    out.into()
}

/// Whether a command may be executed on a full disk.
#[must_use]
pub fn frees_space(command: &Bytes) -> bool {
    if batch::is_list(command) {
        return Batch::decode(command.clone()).is_ok_and(|batch| batch.frees_space());
    }
    match decode_write(command.clone()) {
        Ok(StringWrite::Delete { .. } | StringWrite::GetDelete { .. } | StringWrite::Flush) => true,
        Ok(StringWrite::Run { command, .. }) => {
            table::find(&command).is_some_and(|(_, spec)| !spec.flags.has(DENY_OOM))
        }
        _ => false,
    }
}

/// Decodes a command.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a command in a version that this build can read.
pub fn decode_write(bytes: Bytes) -> Result<StringWrite, DecodeError> {
    if batch::is_list(&bytes) {
        return Batch::decode(bytes).map(|batch| StringWrite::Commands(batch.list));
    }
    let mut from = Reader::versioned(bytes, VERSION)?;
    let command = match from.take_u8()? {
        operation @ SET..=GET_EXPIRE => take_value_command(&mut from, operation)?,
        operation => take_key_command(&mut from, operation)?,
    };
    from.finish()?;
    Ok(command)
}

/// The size of a command's keys and values in bytes, including the lengths of list items.
fn bytes_of(command: &StringWrite) -> usize {
    let others = match command {
        StringWrite::Set { value, .. }
        | StringWrite::Append { value, .. }
        | StringWrite::SetRange { value, .. }
        | StringWrite::IncrementFloat { by: value, .. }
        | StringWrite::Rename { to: value, .. }
        | StringWrite::Copy { to: value, .. } => value.len(),
        StringWrite::SetMany { pairs, .. } => {
            pairs.iter().map(|(key, value)| key.len() + value.len() + 2 * LENGTH_BYTES).sum()
        }
        StringWrite::Delete { keys: many }
        | StringWrite::SketchAdd { elements: many, .. }
        | StringWrite::SketchMerge { sources: many, .. }
        | StringWrite::CombineBits { sources: many, .. }
        | StringWrite::Run { others: many, .. } => {
            many.iter().map(|key| key.len() + LENGTH_BYTES).sum()
        }
        _ => 0,
    };
    others + first_key(command).map_or(0, Bytes::len)
}

const fn operation_of(command: &StringWrite) -> u8 {
    match command {
        StringWrite::Set { .. } => SET,
        StringWrite::SetMany { .. } => SET_MANY,
        StringWrite::Append { .. } => APPEND,
        StringWrite::SetRange { .. } => SET_RANGE,
        StringWrite::SetBit { .. } => SET_BIT,
        StringWrite::Increment { .. } => INCREMENT,
        StringWrite::IncrementFloat { .. } => INCREMENT_FLOAT,
        StringWrite::GetDelete { .. } => GET_DELETE,
        StringWrite::GetExpire { .. } => GET_EXPIRE,
        StringWrite::Delete { .. } => DELETE,
        StringWrite::ExpireAt { .. } => EXPIRE_AT,
        StringWrite::ExpireAfter { .. } => EXPIRE_AFTER,
        StringWrite::Persist { .. } => PERSIST,
        StringWrite::Rename { .. } => RENAME,
        StringWrite::Copy { .. } => COPY,
        StringWrite::SketchAdd { .. } => SKETCH_ADD,
        StringWrite::SketchMerge { .. } => SKETCH_MERGE,
        StringWrite::Flush => FLUSH,
        StringWrite::CombineBits { .. } => COMBINE_BITS,
        StringWrite::BitFields { .. } => BIT_FIELDS,
        StringWrite::Run { .. } => RUN,
        StringWrite::Commands(_) => COMMANDS,
    }
}

/// The key in a command's first field, if the command has such a field.
const fn first_key(command: &StringWrite) -> Option<&Bytes> {
    match command {
        StringWrite::Set { key, .. }
        | StringWrite::Append { key, .. }
        | StringWrite::SetRange { key, .. }
        | StringWrite::SetBit { key, .. }
        | StringWrite::Increment { key, .. }
        | StringWrite::IncrementFloat { key, .. }
        | StringWrite::GetDelete { key }
        | StringWrite::GetExpire { key, .. }
        | StringWrite::ExpireAfter { key, .. }
        | StringWrite::ExpireAt { key, .. }
        | StringWrite::Persist { key }
        | StringWrite::Rename { from: key, .. }
        | StringWrite::Copy { from: key, .. }
        | StringWrite::SketchAdd { key, .. }
        | StringWrite::SketchMerge { destination: key, .. }
        | StringWrite::CombineBits { destination: key, .. }
        | StringWrite::BitFields { key, .. } => Some(key),
        StringWrite::SetMany { .. }
        | StringWrite::Delete { .. }
        | StringWrite::Flush
        | StringWrite::Run { .. }
        | StringWrite::Commands(_) => None,
    }
}

fn put_fields(to: &mut Writer<'_>, command: &StringWrite) {
    if let Some(key) = first_key(command) {
        to.put_bytes(key);
    }
    match command {
        StringWrite::Set { value, condition, expiry, return_previous, .. } => {
            to.put_bytes(value);
            put_condition(to, *condition);
            put_expiry(to, *expiry);
            to.put_bool(*return_previous);
        }
        StringWrite::SetMany { pairs, only_if_none_exists } => {
            to.put_many(pairs, |to, (key, value)| {
                to.put_bytes(key);
                to.put_bytes(value);
            });
            to.put_bool(*only_if_none_exists);
        }
        StringWrite::Append { value, .. } | StringWrite::IncrementFloat { by: value, .. } => {
            to.put_bytes(value);
        }
        StringWrite::SetRange { offset, value, .. } => {
            to.put_varint(*offset);
            to.put_bytes(value);
        }
        StringWrite::SetBit { offset, bit, .. } => {
            to.put_varint(*offset);
            to.put_bool(*bit);
        }
        StringWrite::Increment { by, .. } => to.put_zigzag(*by),
        StringWrite::GetExpire { expiry, .. } => put_expiry(to, *expiry),
        StringWrite::ExpireAfter { after, condition, .. } => {
            to.put_duration(*after);
            put_expire_condition(to, *condition);
        }
        StringWrite::ExpireAt { at, condition, .. } => {
            to.put_zigzag(at.as_micros());
            put_expire_condition(to, *condition);
        }
        StringWrite::Rename { to: target, only_if_absent: flag, .. }
        | StringWrite::Copy { to: target, replace: flag, .. } => {
            to.put_bytes(target);
            to.put_bool(*flag);
        }
        StringWrite::Delete { keys }
        | StringWrite::SketchAdd { elements: keys, .. }
        | StringWrite::SketchMerge { sources: keys, .. } => put_keys(to, keys),
        StringWrite::CombineBits { operator, sources, .. } => {
            bits::put_operator(to, *operator);
            put_keys(to, sources);
        }
        StringWrite::BitFields { steps, .. } => to.put_many(steps, bits::put_step),
        StringWrite::Run { command, keys, others } => {
            to.put_bytes(command);
            put_keys(to, keys);
            put_keys(to, others);
        }
        StringWrite::GetDelete { .. }
        | StringWrite::Persist { .. }
        | StringWrite::Flush
        | StringWrite::Commands(_) => {}
    }
}

/// Decodes the commands on values.
fn take_value_command(from: &mut Reader, operation: u8) -> Result<StringWrite, DecodeError> {
    Ok(match operation {
        SET => StringWrite::Set {
            key: from.take_bytes()?,
            value: from.take_bytes()?,
            condition: take_condition(from)?,
            expiry: take_expiry(from)?,
            return_previous: from.take_bool()?,
        },
        SET_MANY => StringWrite::SetMany {
            pairs: from
                .take_many(PAIR_BYTES_MIN, |from| Ok((from.take_bytes()?, from.take_bytes()?)))?,
            only_if_none_exists: from.take_bool()?,
        },
        APPEND => StringWrite::Append { key: from.take_bytes()?, value: from.take_bytes()? },
        SET_RANGE => StringWrite::SetRange {
            key: from.take_bytes()?,
            offset: from.take_varint()?,
            value: from.take_bytes()?,
        },
        SET_BIT => StringWrite::SetBit {
            key: from.take_bytes()?,
            offset: from.take_varint()?,
            bit: from.take_bool()?,
        },
        INCREMENT => StringWrite::Increment { key: from.take_bytes()?, by: from.take_zigzag()? },
        INCREMENT_FLOAT => {
            StringWrite::IncrementFloat { key: from.take_bytes()?, by: from.take_bytes()? }
        }
        GET_DELETE => StringWrite::GetDelete { key: from.take_bytes()? },
        GET_EXPIRE => {
            StringWrite::GetExpire { key: from.take_bytes()?, expiry: take_expiry(from)? }
        }
        operation => return Err(from.unknown("operation", operation)),
    })
}

/// Decodes the commands on keys, expiry and sketches.
fn take_key_command(from: &mut Reader, operation: u8) -> Result<StringWrite, DecodeError> {
    Ok(match operation {
        DELETE => StringWrite::Delete { keys: take_keys(from)? },
        EXPIRE_AT => StringWrite::ExpireAt {
            key: from.take_bytes()?,
            at: Timestamp::from_micros(from.take_zigzag()?),
            condition: take_expire_condition(from)?,
        },
        EXPIRE_AFTER => StringWrite::ExpireAfter {
            key: from.take_bytes()?,
            after: from.take_duration()?,
            condition: take_expire_condition(from)?,
        },
        PERSIST => StringWrite::Persist { key: from.take_bytes()? },
        RENAME => StringWrite::Rename {
            from: from.take_bytes()?,
            to: from.take_bytes()?,
            only_if_absent: from.take_bool()?,
        },
        COPY => StringWrite::Copy {
            from: from.take_bytes()?,
            to: from.take_bytes()?,
            replace: from.take_bool()?,
        },
        SKETCH_ADD => {
            StringWrite::SketchAdd { key: from.take_bytes()?, elements: take_keys(from)? }
        }
        SKETCH_MERGE => {
            StringWrite::SketchMerge { destination: from.take_bytes()?, sources: take_keys(from)? }
        }
        FLUSH => StringWrite::Flush,
        COMBINE_BITS => StringWrite::CombineBits {
            destination: from.take_bytes()?,
            operator: bits::take_operator(from)?,
            sources: take_keys(from)?,
        },
        BIT_FIELDS => StringWrite::BitFields {
            key: from.take_bytes()?,
            steps: from.take_many(bits::STEP_BYTES_MIN, bits::take_step)?,
        },
        RUN => {
            let at = from.position();
            let command = from.take_bytes()?;
            if table::applied(&command).is_none() {
                return Err(DecodeError::OutOfRange { at });
            }
            StringWrite::Run { command, keys: take_keys(from)?, others: take_keys(from)? }
        }
        operation => return Err(from.unknown("operation", operation)),
    })
}

fn put_keys(to: &mut Writer<'_>, keys: &[Bytes]) {
    to.put_many(keys, |to, key| to.put_bytes(key));
}

fn take_keys(from: &mut Reader) -> Result<Vec<Bytes>, DecodeError> {
    from.take_many(KEY_BYTES_MIN, Reader::take_bytes)
}

fn put_condition(to: &mut Writer<'_>, condition: SetCondition) {
    to.put_u8(match condition {
        SetCondition::Always => 0,
        SetCondition::IfAbsent => 1,
        SetCondition::IfPresent => 2,
    });
}

fn take_condition(from: &mut Reader) -> Result<SetCondition, DecodeError> {
    match from.take_u8()? {
        0 => Ok(SetCondition::Always),
        1 => Ok(SetCondition::IfAbsent),
        2 => Ok(SetCondition::IfPresent),
        condition => Err(from.unknown("condition", condition)),
    }
}

fn put_expiry(to: &mut Writer<'_>, expiry: ExpiryChange) {
    match expiry {
        ExpiryChange::To(Expiry::Never) => to.put_u8(0),
        ExpiryChange::Keep => to.put_u8(1),
        ExpiryChange::To(Expiry::At(at)) => {
            to.put_u8(2);
            to.put_zigzag(at.as_micros());
        }
        ExpiryChange::To(Expiry::After(wait)) => {
            to.put_u8(3);
            to.put_duration(wait);
        }
    }
}

fn take_expiry(from: &mut Reader) -> Result<ExpiryChange, DecodeError> {
    match from.take_u8()? {
        0 => Ok(ExpiryChange::To(Expiry::Never)),
        1 => Ok(ExpiryChange::Keep),
        2 => Ok(ExpiryChange::To(Expiry::At(Timestamp::from_micros(from.take_zigzag()?)))),
        3 => Ok(ExpiryChange::To(Expiry::After(from.take_duration()?))),
        expiry => Err(from.unknown("expiry", expiry)),
    }
}

fn put_expire_condition(to: &mut Writer<'_>, condition: ExpireCondition) {
    let ExpireCondition { if_none, if_some, if_later, if_earlier } = condition;
    for flag in [if_none, if_some, if_later, if_earlier] {
        to.put_bool(flag);
    }
}

fn take_expire_condition(from: &mut Reader) -> Result<ExpireCondition, DecodeError> {
    Ok(ExpireCondition {
        if_none: from.take_bool()?,
        if_some: from.take_bool()?,
        if_later: from.take_bool()?,
        if_earlier: from.take_bool()?,
    })
}

#[cfg(test)]
mod tests;
