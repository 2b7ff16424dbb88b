//! BITFIELD: numbers in the bits of a value.

use std::ops::Range;

use breccia_types::strings::{
    BitField, BitFieldAction, BitFieldStep, BitOverflow, StringReply, StringWrite,
};

use super::paged::{Edit, Source};
use super::{bit_offset, inside};
use crate::arguments::Arguments;
use crate::command::{Now, Parsed, read_part, write};
use crate::error::ReplyError;
use crate::number::integer;
use crate::rows::{ApplyResult, Rows};
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Bitmap
    "bitfield" -2 [WRITE DENY_OOM] FIRST parse(bitfield),
        "3.2.0" "O(1)" "Reads, sets and increments integer bit fields in a value.";
    "bitfield_ro" -2 [READ FAST] FIRST parse(bitfield_ro),
        "6.0.0" "O(1)" "Reads integer bit fields in a value.";
};

fn bitfield(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let steps = steps(arguments)?;
    if steps.iter().all(|step| step.action == BitFieldAction::Get) {
        return read_fields(arguments, steps);
    }
    write(StringWrite::BitFields { key: arguments.bytes(1), steps })
}

fn bitfield_ro(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let steps = steps(arguments)?;
    if steps.iter().any(|step| step.action != BitFieldAction::Get) {
        return Err(ReplyError::BitFieldReads);
    }
    read_fields(arguments, steps)
}

fn read_fields(arguments: Arguments<'_>, steps: Vec<BitFieldStep>) -> Parsed {
    read_part(arguments.bytes(1), move |string, reply| {
        reply.array(steps.len());
        for step in &steps {
            let (range, field) = locate(step.field);
            let bytes = string.unwrap_or(Source::Whole(&[])).read(&range)?;
            // An unsigned number has 63 bits at most.
            reply.integer(i64::try_from(Number::of(field).read(&bytes)).unwrap_or(i64::MAX));
        }
        Ok(())
    })
}

/// The bytes that contain a field, and the field's place within them.
fn locate(field: BitField) -> (Range<usize>, BitField) {
    let index = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let range = index(field.offset / 8)..index(field.end().div_ceil(8));
    (range, BitField { offset: field.offset % 8, ..field })
}

fn steps(arguments: Arguments<'_>) -> Result<Vec<BitFieldStep>, ReplyError> {
    let mut steps = Vec::new();
    let mut overflow = BitOverflow::default();
    let mut at = 2;
    while at < arguments.len() {
        let has = |name, after| arguments.is(at, name) && at + after < arguments.len();
        if has("OVERFLOW", 1) {
            let named = [
                ("WRAP", BitOverflow::Wrap),
                ("SAT", BitOverflow::Saturate),
                ("FAIL", BitOverflow::Fail),
            ];
            let found = named.into_iter().find(|(name, _)| arguments.is(at + 1, name));
            overflow = found.ok_or(ReplyError::BitOverflow)?.1;
            at += 2;
            continue;
        }
        let (reads, sets) = (has("GET", 2), has("SET", 3));
        if !reads && !sets && !has("INCRBY", 3) {
            return Err(ReplyError::Syntax);
        }
        let field = field(arguments.get(at + 1), arguments.get(at + 2))?;
        let action = if reads {
            BitFieldAction::Get
        } else if sets {
            BitFieldAction::Set(integer(arguments.get(at + 3))?, overflow)
        } else {
            BitFieldAction::Increment(integer(arguments.get(at + 3))?, overflow)
        };
        steps.push(BitFieldStep { field, action });
        at += if reads { 3 } else { 4 };
    }
    Ok(steps)
}

/// A number's type, such as `i16`, and its place: in bits, or behind `#` in numbers of its width.
fn field(of_type: &[u8], offset: &[u8]) -> Result<BitField, ReplyError> {
    let (is_signed, width) = match of_type {
        [b'i', width @ ..] => (true, width),
        [b'u', width @ ..] => (false, width),
        _ => return Err(ReplyError::BitFieldType),
    };
    let widest = if is_signed { 64 } else { 63 };
    let width = integer(width).ok().filter(|width| (1..=widest).contains(width));
    let width = width.and_then(|width| u8::try_from(width).ok()).ok_or(ReplyError::BitFieldType)?;
    let offset = match offset {
        [b'#', count @ ..] => {
            let count = integer(count).map_err(|_| ReplyError::BitOffset)?;
            let offset = count.checked_mul(i64::from(width)).ok_or(ReplyError::BitOffset)?;
            inside(offset)?
        }
        offset => bit_offset(offset)?,
    };
    Ok(BitField { is_signed, width, offset })
}

pub(crate) fn apply(rows: &mut Rows<'_, '_>, key: &[u8], steps: &[BitFieldStep]) -> ApplyResult {
    let written = steps.iter().filter(|step| step.action != BitFieldAction::Get);
    let length = written.map(|step| locate(step.field).0.end).max().unwrap_or(0);
    let (mut string, mut replies) = (Edit::open(rows, key, length)?, Vec::new());
    for step in steps {
        let (range, field) = locate(step.field);
        let step = BitFieldStep { field, action: step.action };
        replies.push(string.change(rows, &range, |bytes| run_step(bytes, &step))?);
    }
    if length > 0 {
        string.save(rows, key, "setbit")?;
    }
    Ok(StringReply::Numbers(replies))
}

fn run_step(bytes: &mut [u8], BitFieldStep { field, action }: &BitFieldStep) -> Option<i64> {
    let number = Number::of(*field);
    let before = number.read(bytes);
    let (wanted, overflow) = match *action {
        BitFieldAction::Get => return i64::try_from(before).ok(),
        // Redis treats the new value as a 64-bit number, which is unsigned if the field is.
        BitFieldAction::Set(to, overflow) if field.is_signed => (i128::from(to), overflow),
        BitFieldAction::Set(to, overflow) => (i128::from(to.cast_unsigned()), overflow),
        BitFieldAction::Increment(by, overflow) => (before + i128::from(by), overflow),
    };
    let after = number.fit(wanted, overflow)?;
    number.write(bytes, after);
    let reply = if matches!(action, BitFieldAction::Set(..)) { before } else { after };
    i64::try_from(reply).ok()
}

/// A field and the numbers that it can have.
struct Number {
    field: BitField,
    least: i128,
    greatest: i128,
}

impl Number {
    fn of(field: BitField) -> Self {
        let values = 1 << field.width;
        let least = if field.is_signed { -(values / 2) } else { 0 };
        Self { field, least, greatest: least + values - 1 }
    }

    /// Fits a number into the field according to the overflow mode; `None` if the mode is FAIL.
    fn fit(&self, number: i128, overflow: BitOverflow) -> Option<i128> {
        if (self.least..=self.greatest).contains(&number) {
            return Some(number);
        }
        match overflow {
            BitOverflow::Wrap => Some(self.lowest_bits(number)),
            BitOverflow::Saturate => Some(number.clamp(self.least, self.greatest)),
            BitOverflow::Fail => None,
        }
    }

    /// The number that the lowest bits of another are.
    fn lowest_bits(&self, bits: i128) -> i128 {
        let number = bits & ((1 << self.field.width) - 1);
        if number > self.greatest { number - (1 << self.field.width) } else { number }
    }

    fn places(&self) -> impl Iterator<Item = (usize, u8)> + use<> {
        let place = |at: u64| (usize::try_from(at / 8).unwrap_or(usize::MAX), 0x80 >> (at % 8));
        (self.field.offset..self.field.end()).map(place)
    }

    fn read(&self, value: &[u8]) -> i128 {
        let is_set = |(at, mask): (usize, u8)| value.get(at).is_some_and(|byte| byte & mask != 0);
        self.lowest_bits(self.places().fold(0, |bits, at| bits << 1 | i128::from(is_set(at))))
    }

    fn write(&self, value: &mut [u8], number: i128) {
        for ((at, mask), shift) in self.places().zip((0..self.field.width).rev()) {
            if let Some(byte) = value.get_mut(at) {
                *byte = if number >> shift & 1 == 1 { *byte | mask } else { *byte & !mask };
            }
        }
    }
}
