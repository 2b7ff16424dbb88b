//! The commands on the bits of values. The first bit is the most significant of the first byte.

pub(crate) mod combine;
pub(crate) mod field;
pub(crate) mod paged;
pub(crate) mod transfer;

use std::ops::{ControlFlow, Range};

use breccia_types::limits::RESP_BULK_BYTES_MAX;
use breccia_types::strings::{StringRefusal, StringReply, StringWrite};

use self::paged::{Edit, Source};
use crate::arguments::Arguments;
use crate::command::{Now, Parsed, read_part, write};
use crate::error::ReplyError;
use crate::number::integer;
use crate::rows::{ApplyResult, Outcome, Rows};
use crate::table::{Spec, commands, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Bitmap
    "setbit" 4 [WRITE DENY_OOM] FIRST parse(setbit),
        "2.2.0" "O(1)" "Sets or clears a bit of a value.";
    "getbit" 3 [READ FAST] FIRST parse(getbit), "2.2.0" "O(1)" "Returns a bit of a value.";
    "bitcount" -2 [READ] FIRST parse(bitcount),
        "2.6.0" "O(N)" "Counts the bits that are set in a value, or in a part of it.";
    "bitpos" -3 [READ] FIRST parse(bitpos),
        "2.8.7" "O(N)" "Finds the first set or clear bit in a value.";
};

fn setbit(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let offset = bit_offset(arguments.get(2))?;
    let bit = match integer(arguments.get(3)) {
        Ok(0) => false,
        Ok(1) => true,
        _ => return Err(ReplyError::Bit),
    };
    write(StringWrite::SetBit { key: arguments.bytes(1), offset, bit })
}

pub(crate) fn apply_setbit(
    rows: &mut Rows<'_, '_>,
    key: &[u8],
    offset: u64,
    bit: bool,
) -> ApplyResult {
    let index = usize::try_from(offset / 8).map_err(|_| StringRefusal::TooLong)?;
    let end = index.checked_add(1).ok_or(StringRefusal::TooLong)?;
    let (mut string, mask) = (Edit::open(rows, key, end)?, 0x80u8 >> (offset % 8));
    let before = string.change(rows, &(index..end), |bytes| {
        let before = bytes.iter().any(|byte| byte & mask != 0);
        bytes.iter_mut().for_each(|byte| *byte = if bit { *byte | mask } else { *byte & !mask });
        before
    })?;
    string.save(rows, key, "setbit")?;
    Ok(StringReply::Integer(i64::from(before)))
}

fn getbit(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let offset = bit_offset(arguments.get(2))?;
    read_part(arguments.bytes(1), move |string, reply| {
        let is_set = string.map(|string| bit(string, offset)).transpose()?;
        reply.count((is_set == Some(true)).into());
        Ok(())
    })
}

fn bit(string: Source<'_, '_, '_>, offset: u64) -> Outcome<bool> {
    let index = usize::try_from(offset / 8).map_err(|_| ReplyError::BitOffset)?;
    let bytes = string.read(&(index..index + 1))?;
    Ok(bytes.iter().any(|byte| byte & (0x80 >> (offset % 8)) != 0))
}

pub(crate) fn bit_offset(text: &[u8]) -> Result<u64, ReplyError> {
    inside(integer(text).map_err(|_| ReplyError::BitOffset)?)
}

/// An offset that a value can have.
pub(crate) fn inside(offset: i64) -> Result<u64, ReplyError> {
    let is_inside =
        |offset: &u64| usize::try_from(offset / 8).is_ok_and(|at| at < RESP_BULK_BYTES_MAX);
    u64::try_from(offset).ok().filter(is_inside).ok_or(ReplyError::BitOffset)
}

fn bitcount(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let range = match arguments.len() {
        2 => BitRange::default(),
        4 | 5 => BitRange::parse(arguments, 2)?,
        _ => return Err(ReplyError::Syntax),
    };
    read_part(arguments.bytes(1), move |string, reply| {
        reply.count(string.map_or(Ok(0), |string| count(string, range))?);
        Ok(())
    })
}

/// What BITPOS answers if there is no such bit.
const NO_BIT: i64 = -1;

fn bitpos(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    let is_set = match integer(arguments.get(2))? {
        0 => false,
        1 => true,
        _ => return Err(ReplyError::SoughtBit),
    };
    let range = match arguments.len() {
        3 => BitRange::default(),
        4..=6 => BitRange::parse(arguments, 3)?,
        _ => return Err(ReplyError::Syntax),
    };
    read_part(arguments.bytes(1), move |string, reply| {
        match string.map(|string| position(string, range, is_set)).transpose()? {
            None => reply.integer(if is_set { NO_BIT } else { 0 }),
            Some(Some(at)) => reply.count(at),
            Some(None) => reply.integer(NO_BIT),
        }
        Ok(())
    })
}

/// A part of a value; negative positions count from the end, and both are included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct BitRange {
    start: i64,
    /// Up to the last one if `None`.
    end: Option<i64>,
    unit: BitUnit,
}

/// What positions in a value count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum BitUnit {
    #[default]
    Byte,
    Bit,
}

impl BitRange {
    fn parse(arguments: Arguments<'_>, first: usize) -> Result<Self, ReplyError> {
        let start = integer(arguments.get(first))?;
        let end = (arguments.len() > first + 1).then(|| integer(arguments.get(first + 1)));
        let unit = match arguments.len() > first + 2 {
            true if arguments.is(first + 2, "BIT") => BitUnit::Bit,
            true if !arguments.is(first + 2, "BYTE") => return Err(ReplyError::Syntax),
            _ => BitUnit::Byte,
        };
        Ok(Self { start, end: end.transpose()?, unit })
    }
}

/// How many bytes are passed over at once where a bit is looked for.
const STRIDE: usize = 4096;

/// How many bits of a range are set.
fn count(string: Source<'_, '_, '_>, range: BitRange) -> Outcome<usize> {
    // Only in BITCOUNT does Redis compare the ends before it clamps them.
    if range.end.is_some_and(|end| range.start < 0 && end < range.start) {
        return Ok(0);
    }
    let (bits, mut set) = (bits(string.len(), range), 0);
    string.visit(&(bits.start / 8..bits.end.div_ceil(8)), |offset, piece| {
        set += piece.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>();
        // The first and the last byte may have bits outside of the range.
        let last = piece.len().checked_sub(1).filter(|last| *last > 0);
        for at in [0].into_iter().chain(last) {
            let outside = piece.get(at).map_or(0, |byte| byte & !within(&bits, offset + at, *byte));
            set -= u64::from(outside.count_ones());
        }
        ControlFlow::Continue(())
    })?;
    Ok(usize::try_from(set).unwrap_or(usize::MAX))
}

/// Where the first bit of a range is that is set, or clear. Behind the last byte all are clear,
/// unless the range has an end.
fn position(string: Source<'_, '_, '_>, range: BitRange, is_set: bool) -> Outcome<Option<usize>> {
    let bits = bits(string.len(), range);
    // The first byte that has not been searched. The bytes between two pieces are zero.
    let (mut next, end, mut found) = (bits.start / 8, bits.end.div_ceil(8), None);
    string.visit(&(next..end), |offset, piece| {
        if !is_set && offset > next {
            return ControlFlow::Break(());
        }
        (found, next) = (position_in(piece, offset, &bits, is_set), offset + piece.len());
        if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(match found {
        None if !is_set && next < end => Some(bits.start.max(next * 8)),
        None if !is_set && range.end.is_none() && !bits.is_empty() => Some(string.len() * 8),
        found => found,
    })
}

/// Searches a piece of a string that starts at the byte `offset`.
fn position_in(piece: &[u8], offset: usize, bits: &Range<usize>, is_set: bool) -> Option<usize> {
    let without = if is_set { 0 } else { 0xff };
    let lacks_it =
        |bytes: &&[u8; STRIDE]| bytes.iter().fold(0, |other, byte| other | (byte ^ without)) == 0;
    let passed = piece.get(1..)?.as_chunks().0.iter().take_while(lacks_it).count() * STRIDE;
    let sought = |at: usize| Some((at, within(bits, offset + at, piece.get(at)? ^ without)));
    let places = [0].into_iter().chain(1 + passed..piece.len());
    let (at, byte) = places.filter_map(sought).find(|(_, byte)| *byte != 0)?;
    Some((offset + at) * 8 + leading_zeros(byte))
}

fn leading_zeros(byte: u8) -> usize {
    usize::try_from(byte.leading_zeros()).unwrap_or(0)
}

/// The bits of a range in a value of so many bytes, cut as Redis cuts it.
fn bits(bytes: usize, range: BitRange) -> Range<usize> {
    let unit = match range.unit {
        BitUnit::Byte => 8,
        BitUnit::Bit => 1,
    };
    let length = i64::try_from(bytes * 8 / unit).unwrap_or(i64::MAX);
    let from_start = |position: i64| {
        let position = if position < 0 { position.saturating_add(length) } else { position };
        position.max(0)
    };
    let start = from_start(range.start);
    let end = from_start(range.end.unwrap_or(-1)).saturating_add(1).min(length);
    if start >= end {
        return 0..0;
    }
    let in_bits = |position: i64| usize::try_from(position).unwrap_or(0) * unit;
    in_bits(start)..in_bits(end)
}

/// A byte of a value without the bits outside of a range that begins or ends in it, or is around
/// it.
const fn within(bits: &Range<usize>, at: usize, byte: u8) -> u8 {
    let before = bits.start.saturating_sub(at * 8);
    let behind = (at * 8 + 8).saturating_sub(bits.end);
    byte & (0xff >> before) & (0xff << behind)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn range(start: i64, end: Option<i64>, unit: BitUnit) -> BitRange {
        BitRange { start, end, unit }
    }

    fn count(value: &[u8], range: BitRange) -> usize {
        super::count(Source::Whole(value), range).unwrap()
    }

    fn position(value: &[u8], range: BitRange, is_set: bool) -> Option<usize> {
        super::position(Source::Whole(value), range, is_set).unwrap()
    }

    /// Counts and finds bits one by one.
    fn naive(value: &[u8], range: BitRange) -> (usize, [Option<usize>; 2]) {
        let is_set = |at: usize| value[at / 8] & (0x80 >> (at % 8)) != 0;
        let bits = bits(value.len(), range);
        let is_backwards = range.end.is_some_and(|end| range.start < 0 && end < range.start);
        let find = |wanted: bool| bits.clone().find(|at| is_set(*at) == wanted);
        let behind = (range.end.is_none() && !bits.is_empty()).then_some(value.len() * 8);
        let count = if is_backwards { 0 } else { bits.clone().filter(|at| is_set(*at)).count() };
        (count, [find(false).or(behind), find(true)])
    }

    #[test]
    fn bits_count_from_the_most_significant() {
        for (offset, is_set) in [(0, true), (1, false), (7, false), (15, true), (16, false)] {
            assert_eq!(bit(Source::Whole(&[0x80, 0x01]), offset).unwrap(), is_set, "{offset}");
        }
    }

    #[test]
    fn every_range_of_bits_is_counted_and_searched_as_bit_by_bit() {
        let long = |byte| [&[byte; 2 * STRIDE][..], b"\x0f"].concat();
        let (zeros, ones) = (long(0), long(0xff));
        for value in [
            &b""[..],
            b"\x00",
            b"\xff\xf0\x00",
            b"foobar",
            b"\xff\xff",
            b"\x00\x00\x10",
            &zeros,
            &ones,
        ] {
            for unit in [BitUnit::Byte, BitUnit::Bit] {
                for start in -26..26 {
                    for end in (-26..26).map(Some).chain([None]) {
                        let range = range(start, end, unit);
                        let found = [false, true].map(|is_set| position(value, range, is_set));
                        assert_eq!((count(value, range), found), naive(value, range), "{range:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn ranges_are_cut_as_redis_cuts_them() {
        use BitUnit::{Bit, Byte};
        for (start, end, unit, bits_set) in [
            (0, None, Byte, 26),
            (0, Some(0), Byte, 4),
            (1, Some(1), Byte, 6),
            (5, Some(30), Bit, 17),
            (-2, Some(-1), Byte, 7),
            (-1, Some(-5), Byte, 0),
            (i64::MIN, Some(i64::MAX), Byte, 26),
            (9, None, Byte, 0),
        ] {
            assert_eq!(count(b"foobar", range(start, end, unit)), bits_set, "{start} {end:?}");
        }
        for (value, start, end, is_set, at) in [
            (&b"\xff\xf0\x00"[..], 0, None, false, Some(12)),
            (b"\x00\xff\xf0", 2, None, true, Some(16)),
            (b"\x00\x00", 0, None, true, None),
            (b"\xff\xff", 0, None, false, Some(16)),
            (b"\xff\xff", 0, Some(-1), false, None),
            (b"\xff\xff", 5, None, false, None),
            (b"", 0, None, false, None),
            (b"\x7f\x00", -10, Some(-20), false, Some(0)),
        ] {
            assert_eq!(position(value, range(start, end, Byte), is_set), at, "{value:?} {start}");
        }
    }
}
