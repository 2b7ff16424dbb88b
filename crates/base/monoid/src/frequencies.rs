//! `countmin`: a Count-Min sketch, which estimates how often each item has occurred.
//!
//! The sketch has five rows of counters, and an item increments one counter in each. Its column in
//! row `r` is the `r`-th little-endian `u32` of its SHA-256, modulo the width. Counters that are zero
//! are not stored, so an operand takes about 20 bytes.
//!
//! ```text
//! body    total varint | (distance from the previous counter varint | count varint) per counter
//! ```

use std::collections::BTreeMap;
use std::fmt;

use sha2::{Digest, Sha256};

use crate::cursor::{Cursor, put_varint};
use crate::limits::{LG_WIDTH_MAX, LG_WIDTH_MIN};
use crate::monoid::Monoid;
use crate::operand::OperandError;
use crate::presented::Presented;
use crate::state::{State, StateError};
use crate::tag;

/// With five rows, an estimate is within its error bound with a probability of 99.3 %.
const ROWS: u32 = 5;

/// The base-2 logarithm of the number of counters in each row of a `countmin`: [`LG_WIDTH_MIN`] to
/// [`LG_WIDTH_MAX`], 11 by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LgWidth(u8);

impl LgWidth {
    /// Returns `None` outside [`LG_WIDTH_MIN`] to [`LG_WIDTH_MAX`].
    #[must_use]
    pub const fn new(lg_width: u8) -> Option<Self> {
        match lg_width >= LG_WIDTH_MIN && lg_width <= LG_WIDTH_MAX {
            true => Some(Self(lg_width)),
            false => None,
        }
    }

    /// Returns the logarithm.
    #[must_use]
    pub const fn get(self) -> u8 {
        self.0
    }

    const fn counters(self) -> u32 {
        1 << self.0
    }
}

impl Default for LgWidth {
    fn default() -> Self {
        Self(11)
    }
}

impl fmt::Display for LgWidth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The approximate number of occurrences of each item. All counts saturate at 2^64 - 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frequencies {
    width: LgWidth,
    total: u64,
    /// The counters that are not zero, numbered row by row.
    counters: BTreeMap<u32, u64>,
}

impl Frequencies {
    pub(crate) const fn new(width: LgWidth) -> Self {
        Self { width, total: 0, counters: BTreeMap::new() }
    }

    /// Returns the exact number of occurrences of all items together.
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.total
    }

    /// Estimates how often an item has occurred. The estimate is never too low.
    #[must_use]
    pub fn estimate(&self, item: &[u8]) -> u64 {
        let counts = self.counters_of(item).map(|at| self.counters.get(&at).copied().unwrap_or(0));
        counts.min().unwrap_or(0)
    }

    /// Like [`Frequencies::estimate`], but reads only the item's counters from an encoded state.
    /// Returns `None` for the state of another monoid.
    ///
    /// # Errors
    /// [`StateError`].
    pub fn estimate_in(encoded: &[u8], item: &[u8]) -> Result<Option<u64>, StateError> {
        let (Monoid::CountMin(width), body) = tag::decode(encoded)? else { return Ok(None) };
        let mut sketch = Self::new(width);
        let wanted = Vec::from_iter(sketch.counters_of(item));
        sketch.absorb_some(body, |at| wanted.contains(&at))?;
        Ok(Some(sketch.estimate(item)))
    }

    /// Returns the amount by which 99 % of the estimates are too high at most: the total times
    /// e, divided by the width.
    #[must_use]
    pub fn error_bound(&self) -> u64 {
        let bound = (u128::from(self.total) * 2_719 / 1_000) >> self.width.0;
        u64::try_from(bound).unwrap_or(u64::MAX)
    }

    fn counters_of(&self, item: &[u8]) -> impl Iterator<Item = u32> + use<> {
        let (digest, width): ([u8; 32], _) = (Sha256::digest(item).into(), self.width.counters());
        (0..ROWS).zip(0..).map(move |(row, word): (_, usize)| {
            let bytes = digest.as_chunks().0.get(word).copied().unwrap_or_default();
            row * width + u32::from_le_bytes(bytes) % width
        })
    }

    fn absorb_some(&mut self, body: &[u8], keeps: impl Fn(u32) -> bool) -> Result<(), StateError> {
        let mut cursor = Cursor::new(body);
        self.total = self.total.saturating_add(cursor.varint()?);
        let mut next = 0_u32;
        while !cursor.is_empty() {
            let at = u32::try_from(cursor.varint()?).ok().and_then(|gap| next.checked_add(gap));
            let count = cursor.varint()?;
            let at = at.filter(|at| *at < ROWS * self.width.counters() && count > 0);
            let at = at.ok_or(StateError::Invalid { part: "counter" })?;
            if keeps(at) {
                self.increase(at, count);
            }
            next = at + 1;
        }
        Ok(())
    }

    fn increase(&mut self, at: u32, count: u64) {
        let counter = self.counters.entry(at).or_default();
        *counter = counter.saturating_add(count);
    }
}

impl State for Frequencies {
    fn add(&mut self, text: &[u8]) -> Result<(), OperandError> {
        self.total = self.total.saturating_add(1);
        self.counters_of(text).for_each(|at| self.increase(at, 1));
        Ok(())
    }

    fn absorb(&mut self, body: &[u8]) -> Result<(), StateError> {
        self.absorb_some(body, |_| true)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.total);
        let mut next = 0;
        for (&at, &count) in &self.counters {
            put_varint(out, u64::from(at - next));
            put_varint(out, count);
            next = at + 1;
        }
    }

    fn present(&self) -> Presented {
        Presented::Frequencies(self.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_of_a_skewed_stream_are_never_low_and_rarely_beyond_the_bound() {
        let mut sketch = Frequencies::new(LgWidth::default());
        let counts = (1..=20_000_u64).map(|rank| (format!("item-{rank}"), 1 + 5_000 / rank));
        for (item, count) in counts.clone() {
            (0..count).for_each(|_| sketch.add(item.as_bytes()).unwrap());
        }
        assert_eq!(sketch.total(), counts.clone().map(|(_, count)| count).sum::<u64>());
        let excess = |(item, count): (String, u64)| {
            sketch.estimate(item.as_bytes()).checked_sub(count).expect("an estimate is too low")
        };
        let beyond = counts.map(excess).filter(|excess| *excess > sketch.error_bound()).count();
        let state = Monoid::CountMin(LgWidth::default()).encode(&sketch);
        for item in [b"item-1", b"item-9", b"absent"] {
            let estimate = Frequencies::estimate_in(&state, item).unwrap();
            assert_eq!(estimate, Some(sketch.estimate(item)));
        }
        assert!(beyond <= 200, "{beyond} estimates exceed {}", sketch.error_bound());
        assert_eq!(sketch.error_bound(), sketch.total() * 2_719 / 1_000 / 2_048);
    }
}
