//! The encoding of the fields of BITOP and BITFIELD.

use breccia_types::strings::{BitField, BitFieldAction, BitFieldStep, BitOperator, BitOverflow};
use breccia_types::wire::{DecodeError, Reader, Writer};

/// The minimum size of a BITFIELD step, in bytes. A read has this size.
pub(super) const STEP_BYTES_MIN: usize = 4;

pub(super) fn put_operator(to: &mut Writer<'_>, operator: BitOperator) {
    to.put_u8(match operator {
        BitOperator::And => 0,
        BitOperator::Or => 1,
        BitOperator::Xor => 2,
        BitOperator::Not => 3,
    });
}

pub(super) fn take_operator(from: &mut Reader) -> Result<BitOperator, DecodeError> {
    match from.take_u8()? {
        0 => Ok(BitOperator::And),
        1 => Ok(BitOperator::Or),
        2 => Ok(BitOperator::Xor),
        3 => Ok(BitOperator::Not),
        operator => Err(from.unknown("operator", operator)),
    }
}

pub(super) fn put_step(to: &mut Writer<'_>, step: &BitFieldStep) {
    let BitFieldStep { field, action } = step;
    to.put_bool(field.is_signed);
    to.put_u8(field.width);
    to.put_varint(field.offset);
    let (kind, number, overflow) = match *action {
        BitFieldAction::Get => return to.put_u8(0),
        BitFieldAction::Set(number, overflow) => (1, number, overflow),
        BitFieldAction::Increment(number, overflow) => (2, number, overflow),
    };
    to.put_u8(kind);
    to.put_zigzag(number);
    to.put_u8(match overflow {
        BitOverflow::Wrap => 0,
        BitOverflow::Saturate => 1,
        BitOverflow::Fail => 2,
    });
}

pub(super) fn take_step(from: &mut Reader) -> Result<BitFieldStep, DecodeError> {
    let is_signed = from.take_bool()?;
    let at = from.position();
    let width = from.take_u8()?;
    if !(1..=64).contains(&width) {
        return Err(DecodeError::OutOfRange { at });
    }
    let field = BitField { is_signed, width, offset: from.take_varint()? };
    let kind = from.take_u8()?;
    if kind == 0 {
        return Ok(BitFieldStep { field, action: BitFieldAction::Get });
    }
    let number = from.take_zigzag()?;
    let overflow = match from.take_u8()? {
        0 => BitOverflow::Wrap,
        1 => BitOverflow::Saturate,
        2 => BitOverflow::Fail,
        overflow => return Err(from.unknown("overflow", overflow)),
    };
    let action = match kind {
        1 => BitFieldAction::Set(number, overflow),
        2 => BitFieldAction::Increment(number, overflow),
        kind => return Err(from.unknown("action", kind)),
    };
    Ok(BitFieldStep { field, action })
}
