//! The byte format of replies.

use breccia_types::strings::{StringRefusal, StringReply};
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::{FIELDS_BYTES, VERSION};

const OK: u8 = 1;
const NIL: u8 = 2;
const INTEGER: u8 = 3;
const BULK: u8 = 4;
pub(super) const REFUSED: u8 = 5;
pub(super) const NUMBERS: u8 = 6;
const ENCODED: u8 = 7;

/// Encodes a reply.
#[must_use]
pub fn encode_reply(reply: &StringReply) -> Bytes {
    if *reply == StringReply::Ok {
        return Bytes::from_static(&[VERSION, OK]);
    }
    let value_bytes = match reply {
        StringReply::Bulk(value) | StringReply::Encoded { reply: value, .. } => value.len(),
        _ => 0,
    };
    let mut out = Vec::with_capacity(value_bytes.saturating_add(FIELDS_BYTES));
    let mut to = Writer::new(&mut out);
    to.put_u8(VERSION);
    match reply {
        StringReply::Ok => to.put_u8(OK),
        StringReply::Nil => to.put_u8(NIL),
        StringReply::Integer(number) => {
            to.put_u8(INTEGER);
            to.put_zigzag(*number);
        }
        StringReply::Bulk(value) => {
            to.put_u8(BULK);
            to.put_bytes(value);
        }
        StringReply::Numbers(numbers) => {
            to.put_u8(NUMBERS);
            to.put_many(numbers, |to, number| {
                to.put_bool(number.is_some());
                to.put_zigzag(number.unwrap_or_default());
            });
        }
        StringReply::Encoded { reply, signals } => {
            to.put_u8(ENCODED);
            to.put_bytes(reply);
            to.put_bytes(signals);
        }
        StringReply::Refused(refusal) => {
            to.put_u8(REFUSED);
            put_refusal(&mut to, *refusal);
        }
    }
    out.into()
}

/// Decodes a reply.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a reply in a version that this build can read.
pub fn decode_reply(bytes: Bytes) -> Result<StringReply, DecodeError> {
    let mut from = Reader::versioned(bytes, VERSION)?;
    let reply = match from.take_u8()? {
        OK => StringReply::Ok,
        NIL => StringReply::Nil,
        INTEGER => StringReply::Integer(from.take_zigzag()?),
        BULK => StringReply::Bulk(from.take_bytes()?),
        NUMBERS => StringReply::Numbers(from.take_many(2, |from| {
            let is_some = from.take_bool()?;
            let at = from.position();
            match from.take_zigzag()? {
                number if is_some => Ok(Some(number)),
                0 => Ok(None),
                _ => Err(DecodeError::OutOfRange { at }),
            }
        })?),
        ENCODED => StringReply::Encoded { reply: from.take_bytes()?, signals: from.take_bytes()? },
        REFUSED => StringReply::Refused(take_refusal(&mut from)?),
        reply => return Err(from.unknown("reply", reply)),
    };
    from.finish()?;
    Ok(reply)
}

fn put_refusal(to: &mut Writer<'_>, refusal: StringRefusal) {
    to.put_u8(match refusal {
        StringRefusal::NotAnInteger => 1,
        StringRefusal::NotAFloat => 2,
        StringRefusal::Overflow => 3,
        StringRefusal::NotFinite => 4,
        StringRefusal::NoSuchKey => 5,
        StringRefusal::TooLong => 6,
        StringRefusal::NotASketch => 7,
        StringRefusal::CorruptSketch => 8,
        StringRefusal::Syntax => 9,
        StringRefusal::WrongType => 10,
    });
}

fn take_refusal(from: &mut Reader) -> Result<StringRefusal, DecodeError> {
    match from.take_u8()? {
        1 => Ok(StringRefusal::NotAnInteger),
        2 => Ok(StringRefusal::NotAFloat),
        3 => Ok(StringRefusal::Overflow),
        4 => Ok(StringRefusal::NotFinite),
        5 => Ok(StringRefusal::NoSuchKey),
        6 => Ok(StringRefusal::TooLong),
        7 => Ok(StringRefusal::NotASketch),
        8 => Ok(StringRefusal::CorruptSketch),
        9 => Ok(StringRefusal::Syntax),
        10 => Ok(StringRefusal::WrongType),
        refusal => Err(from.unknown("refusal", refusal)),
    }
}
