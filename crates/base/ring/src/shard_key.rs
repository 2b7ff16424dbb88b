//! The partition rules that hash the leading columns of a typed table's key.
//!
//! Both rules are defined for arbitrary bytes, because a table may have them without a schema.

use std::borrow::Cow;

use breccia_types::Slot;

use crate::slot::crc16;

/// The length of an integer in a key.
const DIGITS: usize = 19;
/// The leading bits of an integer that select its block, unless that would become too large.
const KEPT_BITS: u32 = 10;
/// The size of the largest blocks, as a power of two.
const DROPPED_BITS_MAX: u32 = 7;

/// Consecutive integers that share a slot. The value is the first of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Block(u64);

impl Block {
    /// Returns the block of a key that starts with a digit. A greater key never has an earlier
    /// block, even if it has too few digits, so the bounds of a range limit the blocks of its keys.
    pub(crate) fn of(key: &[u8]) -> Option<Self> {
        Self::padded(key, 0)
    }

    /// Returns the last block of the keys with this prefix, if it starts with a digit.
    pub(crate) fn last_of(prefix: &[u8]) -> Option<Self> {
        Self::padded(prefix, u8::MAX)
    }

    /// `end` stands for the byte after the key.
    fn padded(key: &[u8], end: u8) -> Option<Self> {
        let length = key.iter().take(DIGITS).take_while(|byte| byte.is_ascii_digit()).count();
        let (digits, rest) = key.split_at_checked(length).filter(|_| length > 0)?;
        let filler = if *rest.first().unwrap_or(&end) > b'9' { 9 } else { 0 };
        let number = digits.iter().fold(0, |number, digit| 10 * number + u64::from(digit - b'0'));
        let number = (length..DIGITS).fold(number, |number, _| 10 * number + filler);
        Some(Self(number - number % size_at(number)))
    }

    /// Returns the blocks from this one to `last`, or only this one if `last` precedes it.
    pub(crate) fn through(self, last: Self) -> impl Iterator<Item = Self> + Clone {
        let next = move |block: &Self| (*block < last).then(|| Self(block.0 + size_at(block.0)));
        std::iter::successors(Some(self), next)
    }

    /// Hashes the first integer as a key spells it.
    pub(crate) fn slot(self) -> Slot {
        let mut digits = [b'0'; DIGITS];
        let mut rest = self.0;
        for digit in digits.iter_mut().rev() {
            *digit += u8::try_from(rest % 10).unwrap_or_default();
            rest /= 10;
        }
        Slot::from_crc(crc16(&digits))
    }
}

/// The number of integers in the block of `number`.
fn size_at(number: u64) -> u64 {
    let bits = u64::BITS - number.leading_zeros();
    1 << bits.saturating_sub(KEPT_BITS).min(DROPPED_BITS_MAX)
}

/// Returns the first columns of a key, or `None` if no `/` ends them. They are spelled as in a key
/// that has no further columns, whose last column has no escapes, so that both get the same slot.
pub(crate) fn leading_columns(key: &[u8], count: u8) -> Option<Cow<'_, [u8]>> {
    let mut ends = key.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let (end, _) = ends.nth(usize::from(count).checked_sub(1)?)?;
    let columns = key.get(..end)?;
    if !columns.contains(&b'%') {
        return Some(Cow::Borrowed(columns));
    }
    let last_start = columns.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
    let (earlier, mut rest) = columns.split_at(last_start);
    let mut plain = earlier.to_vec();
    loop {
        let (byte, later) = match rest {
            [b'%', b'2', b'F', later @ ..] => (b'/', later),
            [b'%', b'2', b'5', later @ ..] => (b'%', later),
            [byte, later @ ..] => (*byte, later),
            [] => return Some(Cow::Owned(plain)),
        };
        plain.push(byte);
        rest = later;
    }
}
