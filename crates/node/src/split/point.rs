//! Chooses the slot at which a shard is split.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A sample that stands for fewer bytes says nothing about how the shard will grow.
const SAMPLED_BYTES_MIN: u64 = 256 << 10;
/// A split is declined if one side would get less than the bytes divided by this.
const SMALLER_SIDE_DIVISOR: u64 = 10;

/// One slot has so much of a shard's data that no split would be worth it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HeavySlot {
    pub(super) slot: u16,
    pub(super) percent: u64,
}

/// The first slot of the upper half of at least two slots.
pub(super) fn middle(slots: &RangeInclusive<u16>) -> u16 {
    (slots.start() + slots.end()).div_ceil(2)
}

/// Returns the first slot of the upper child that divides the bytes most evenly. Among equally good
/// slots, it is the one nearest to the middle. `sample` has the slot and the weight of some rows.
pub(super) fn halve(
    slots: &RangeInclusive<u16>,
    sample: impl Iterator<Item = (u16, u64)>,
) -> Result<u16, HeavySlot> {
    let mut weights = BTreeMap::<u16, u64>::new();
    for (slot, bytes) in sample.filter(|(slot, _)| slots.contains(slot)) {
        *weights.entry(slot).or_default() += bytes;
    }
    let (total, middle) = (weights.values().sum::<u64>(), middle(slots));
    if total < SAMPLED_BYTES_MIN {
        return Ok(middle);
    }
    let candidates = (*slots.start()..*slots.end()).scan(0, |below, last| {
        *below += weights.get(&last).copied().unwrap_or_default();
        Some((last + 1, u64::min(*below, total - *below)))
    });
    match candidates.max_by_key(|(at, smaller)| (*smaller, u16::MAX - at.abs_diff(middle))) {
        Some((at, smaller)) if smaller >= total / SMALLER_SIDE_DIVISOR => Ok(at),
        _ => {
            let (slot, bytes) = weights.into_iter().max_by_key(|it| it.1).unwrap_or_default();
            Err(HeavySlot { slot, percent: bytes.saturating_mul(100) / total })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_halved_unless_they_are_few_or_in_one_slot() {
        const MEBIBYTE: u64 = 1 << 20;
        let table: [(&[(u16, u64)], _); 6] = [
            (&[], Ok(150)),
            (&[(100, 1), (110, 1), (120, 1), (130, 1)], Ok(120)),
            (&[(100, 1), (199, 1)], Ok(150)),
            (&[(190, 5), (199, 5), (7, 100)], Ok(191)),
            (&[(100, 8), (101, 2)], Ok(101)),
            (&[(100, 3), (140, 94), (199, 3)], Err(HeavySlot { slot: 140, percent: 94 })),
        ];
        for (sample, expected) in table {
            let weighted = sample.iter().map(|(slot, weight)| (*slot, weight * MEBIBYTE));
            assert_eq!(halve(&(100..=199), weighted), expected, "{sample:?}");
        }
        assert_eq!(halve(&(100..=199), [(100, 1_000)].into_iter()), Ok(150));
        assert_eq!(middle(&(4..=5)), 5);
    }
}
