//! Chance from a seed, so that a failure can be repeated.

/// Numbers of a linear congruential generator, of which only the upper half is used.
pub(crate) struct Dice(u64);

impl Dice {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A number below `sides`.
    pub(crate) const fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 32) % sides
    }

    /// A number of a range.
    pub(crate) const fn between(&mut self, first: u64, last: u64) -> u64 {
        first + self.roll(last - first + 1)
    }
}
