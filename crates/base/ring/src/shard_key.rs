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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use breccia_types::Partition;
    use breccia_types::reduce::KeyRange;
    use proptest::prelude::*;

    use crate::{slot_of, slots_of_range};

    fn slot(number: u64) -> u16 {
        slot_of(Partition::Integer, format!("{number:019}").as_bytes()).get()
    }

    /// Stored rows depend on these slots.
    #[test]
    fn the_slots_of_shard_keys_never_change() {
        for (number, expected) in [
            (0, 14_903),
            (1, 10_774),
            (1_023, 6_786),
            (1_024, 10_853),
            (1_025, 10_853),
            (1_026, 2_599),
            (65_535, 12_002),
            (65_536, 5_522),
            (65_663, 5_522),
            (65_664, 4_981),
            (1_000_000, 730),
            (9_223_372_036_854_775_807, 5_922),
        ] {
            assert_eq!(slot(number), expected, "{number}");
        }
        for (rule, key, expected) in [
            (Partition::Integer, "0000000000001000000/child", 730),
            (Partition::Integer, "-9223372036854775807/child", 15_629),
            (Partition::Integer, "berlin/1", 4_894),
            (Partition::Columns(1), "berlin/1", 4_894),
            (Partition::Columns(1), "berlin", 4_894),
            (Partition::Columns(1), "a%2Fb%25/1", 7_198),
            (Partition::WholeKey, "a/b%", 7_198),
            (Partition::Columns(2), "a%2Fb/c%2Fd/1", 14_449),
            (Partition::WholeKey, "a%2Fb/c/d", 14_449),
        ] {
            assert_eq!(slot_of(rule, key.as_bytes()).get(), expected, "{rule} of {key}");
        }
    }

    #[test]
    fn small_and_large_integers_spread_over_the_slots() {
        assert_eq!(BTreeSet::from_iter((1..=100).map(slot)).len(), 100);
        let mut eighths = [0; 8];
        for number in (0..1_000_000).step_by(100) {
            eighths[usize::from(slot(number) / 2_048)] += 1;
        }
        assert!(eighths.iter().all(|count| (1_000..1_500).contains(count)), "{eighths:?}");
    }

    /// Has keys with too few digits and other endings, around the sizes at which blocks grow.
    fn key() -> impl Strategy<Value = String> {
        prop_oneof!["0{14}(0102|0204|6553|6566)[0-9/:]{0,3}", "[-0a/%]{0,5}"]
    }

    proptest! {
        #[test]
        fn a_hundred_large_integers_have_at_most_two_slots(first in 65_536..1_u64 << 62) {
            let bound = |number: u64| Some(format!("{number:019}").into());
            let keys = KeyRange { from: bound(first), to: bound(first + 100), ..KeyRange::default() };
            prop_assert!(slots_of_range(Partition::Integer, &keys).is_some_and(|it| it.len() <= 2));
        }

        #[test]
        fn the_slots_of_a_range_include_those_of_all_its_keys(
            mut keys in prop::collection::vec(key(), 12),
            length in 0..22_usize,
        ) {
            keys.sort();
            for rule in [Partition::Integer, Partition::Columns(1), Partition::Columns(2), Partition::Before(b'/')] {
                for near in keys.windows(3) {
                    let prefix = near[1][..length.min(near[1].len())].to_owned().into();
                    let from = Some(near[0].clone().into());
                    let to = Some(&near[2]).filter(|to| **to > near[1]).map(|to| to.clone().into());
                    let range = KeyRange { prefix, from, to };
                    let slots = slots_of_range(rule, &range);
                    let slot = slot_of(rule, near[1].as_bytes());
                    prop_assert!(slots.is_none_or(|it| it.contains(&slot)), "{} {:?}", rule, range);
                }
            }
        }
    }
}
