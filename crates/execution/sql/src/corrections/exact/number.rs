//! A sum of floats or integers that is never rounded.
//!
//! The accumulator of the `sum:f64` monoid takes 272 bytes, which is too much for each of a million
//! groups. This one is a 128-bit integer times a power of two, which suffices for numbers of
//! similar magnitude, and falls back to a big integer for whatever does not fit.

use num_bigint::{BigInt, Sign};

/// The number `digits * 2^exponent + rest`.
#[derive(Debug, Clone, Default)]
pub(super) struct Number {
    digits: i128,
    exponent: i32,
    rest: Option<Box<Rest>>,
}

#[derive(Debug, Clone, Default)]
struct Rest {
    finite: Big,
    /// How many times positive infinity, negative infinity and NaN were added.
    others: [i64; 3],
}

/// The number `digits * 2^exponent`.
#[derive(Debug, Clone, Default)]
struct Big {
    digits: BigInt,
    exponent: i32,
}

/// Returns the odd integer and the power of two whose product is a finite float other than zero.
#[inline]
fn decompose(number: f64) -> Option<(i64, i32)> {
    let bits = number.to_bits().cast_signed();
    let (fraction, exponent) = (bits & ((1 << 52) - 1), i32::try_from((bits >> 52) & 0x7ff).ok()?);
    let (digits, exponent) = match exponent {
        0x7ff => return None,
        0 if fraction == 0 => return None,
        0 => (fraction, -1_074),
        _ => (fraction | (1 << 52), exponent - 1_075),
    };
    let zeros = digits.trailing_zeros();
    let digits = digits >> zeros;
    Some((if bits < 0 { -digits } else { digits }, exponent + zeros.cast_signed()))
}

impl Number {
    /// Adds a float if `sign` is 1, or takes it back if `sign` is -1.
    #[inline]
    pub(super) fn add_float(&mut self, number: f64, sign: i64) {
        match decompose(number) {
            Some((digits, exponent)) => self.add_short(digits * sign, exponent),
            None if number == 0.0 => {}
            None => self.count_other(number, sign),
        }
    }

    #[cold]
    fn count_other(&mut self, number: f64, sign: i64) {
        let [positive, negative, nans] = &mut self.rest.get_or_insert_default().others;
        match number {
            f64::INFINITY => *positive += sign,
            f64::NEG_INFINITY => *negative += sign,
            _ => *nans += sign,
        }
    }

    #[inline]
    fn add_short(&mut self, digits: i64, exponent: i32) {
        let shift = (exponent - self.exponent).cast_unsigned();
        match (shift < 64).then(|| self.digits.checked_add(i128::from(digits) << shift)) {
            Some(Some(sum)) => self.digits = sum,
            _ => self.add_aligning(digits.into(), exponent),
        }
    }

    /// Adds `digits * 2^exponent`.
    #[inline]
    pub(super) fn add(&mut self, digits: i128, exponent: i32) {
        match self.digits.checked_add(digits).filter(|_| exponent == self.exponent) {
            Some(sum) => self.digits = sum,
            None => self.add_aligning(digits, exponent),
        }
    }

    fn add_aligning(&mut self, digits: i128, exponent: i32) {
        if digits == 0 {
            return;
        }
        let lower = if self.digits == 0 { exponent } else { exponent.min(self.exponent) };
        let aligned = |digits: i128, exponent: i32| match (exponent - lower).cast_unsigned() {
            _ if digits == 0 => Some(0),
            shift => (shift < digits.unsigned_abs().leading_zeros()).then(|| digits << shift),
        };
        let both = aligned(self.digits, self.exponent).zip(aligned(digits, exponent));
        (self.digits, self.exponent) = match both.and_then(|(own, other)| own.checked_add(other)) {
            Some(sum) => (sum, lower),
            None => {
                let own = Big { digits: self.digits.into(), exponent: self.exponent };
                self.rest.get_or_insert_default().finite.add(own);
                (digits, exponent)
            }
        };
    }

    /// Returns the bytes that the number holds on the heap.
    pub(super) fn heap_bytes(&self) -> usize {
        let digits = |rest: &Rest| usize::try_from(rest.finite.digits.bits() / 8).unwrap_or(0);
        self.rest.as_deref().map_or(0, |rest| size_of::<Rest>() + digits(rest))
    }

    /// Appends the encoding: the digits and the exponent, and then the rest if there is one.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.digits.to_le_bytes());
        out.extend(self.exponent.to_le_bytes());
        if let Some(rest) = &self.rest {
            out.extend(rest.others.iter().flat_map(|count| count.to_le_bytes()));
            out.extend(rest.finite.exponent.to_le_bytes());
            out.extend(rest.finite.digits.to_signed_bytes_le());
        }
    }

    /// Adds an encoded number. Returns `None` if the encoding is invalid.
    pub(super) fn add_encoded(&mut self, mut bytes: &[u8]) -> Option<()> {
        fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
            let (first, rest) = bytes.split_first_chunk()?;
            *bytes = rest;
            Some(*first)
        }
        // The exponents of floats and of their products are far smaller.
        let exponent = |bytes| i16::try_from(i32::from_le_bytes(bytes)).ok().map(i32::from);
        self.add(i128::from_le_bytes(take(&mut bytes)?), exponent(take(&mut bytes)?)?);
        if !bytes.is_empty() {
            let rest = self.rest.get_or_insert_default();
            for count in &mut rest.others {
                *count = count.checked_add(i64::from_le_bytes(take(&mut bytes)?))?;
            }
            let exponent = exponent(take(&mut bytes)?)?;
            rest.finite.add(Big { digits: BigInt::from_signed_bytes_le(bytes), exponent });
        }
        Some(())
    }

    /// Returns the sum of the infinities and NaNs that were added, if there are any.
    fn not_finite(&self) -> Option<f64> {
        match self.rest.as_ref()?.others {
            [0, 0, 0] => None,
            [_, 0, 0] => Some(f64::INFINITY),
            [0, _, 0] => Some(f64::NEG_INFINITY),
            _ => Some(f64::NAN),
        }
    }

    /// Returns whether only finite numbers were added, and their sum is too large for a float.
    pub(super) fn overflows(&self) -> bool {
        self.not_finite().is_none() && self.divided_by(1.0).is_infinite()
    }

    /// Returns the sum of the finite numbers that were added.
    fn big(&self) -> Big {
        let mut sum = Big { digits: self.digits.into(), exponent: self.exponent };
        self.rest.iter().for_each(|rest| sum.add(rest.finite.clone()));
        sum
    }

    /// Rounds the number to the nearest float, and divides that.
    pub(super) fn divided_by(&self, divisor: f64) -> f64 {
        match &self.rest {
            None => libm::ldexp(self.digits as f64 / divisor, self.exponent),
            Some(_) => self.not_finite().unwrap_or_else(|| self.big().divided_by(divisor)),
        }
    }

    /// Returns a sum of integers, unless it overflows.
    pub(super) fn integer(&self) -> Option<i128> {
        match &self.rest {
            None => Some(self.digits),
            Some(_) => self.big().digits.try_into().ok(),
        }
    }
}

impl Big {
    fn add(&mut self, other: Self) {
        let lower = self.exponent.min(other.exponent);
        self.digits <<= self.exponent - lower;
        self.digits += other.digits << (other.exponent - lower);
        self.exponent = lower;
    }

    /// Rounds the number to the precision of a float, and divides that.
    fn divided_by(&self, divisor: f64) -> f64 {
        let dropped = self.digits.bits().saturating_sub(100);
        let head = u128::try_from(self.digits.magnitude() >> dropped).unwrap_or_default();
        // The lowest bit stands for all that were dropped, and decides what would be a tie.
        let has_tail = self.digits.trailing_zeros().is_some_and(|zeros| zeros < dropped);
        let head = (head | u128::from(has_tail)) as f64;
        let signed = if self.digits.sign() == Sign::Minus { -head } else { head };
        libm::ldexp(signed / divisor, self.exponent + i32::try_from(dropped).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use breccia_monoid::Monoid;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Adds the numbers in parts, which are then merged as on their way from the shards.
    fn sum(numbers: &[f64], part: usize) -> f64 {
        let mut whole = Number::default();
        for numbers in numbers.chunks(part) {
            let (mut sum, mut encoded) = (Number::default(), Vec::new());
            numbers.iter().for_each(|number| sum.add_float(*number, 1));
            sum.encode(&mut encoded);
            whole.add_encoded(&encoded).expect("valid");
        }
        whole.divided_by(1.0)
    }

    #[test]
    fn a_sum_equals_that_of_the_monoid_in_any_order_and_grouping() {
        let monoid: Monoid = "sum:f64".parse().expect("a monoid");
        let mut dice = StdRng::seed_from_u64(1);
        for spread in [1, 10, 40, 200, 1_000].repeat(20) {
            let mut any = |_| {
                libm::ldexp(dice.random_range(-1.0..1.0), dice.random_range(-spread - 70..spread))
            };
            let mut numbers: Vec<f64> = (0..50).map(&mut any).collect();
            // The largest numbers cancel each other, so that the small ones matter.
            numbers.extend(numbers.clone().iter().filter(|it| it.abs() > 1.0).map(|it| -it));
            let state = |number| monoid.parse_operand(format!("{number:e}").as_bytes());
            let states: Vec<_> = numbers.iter().map(|it| state(it).expect("finite")).collect();
            let merged = monoid.merge_all(states.iter().map(Vec::as_slice)).expect("merges");
            let expected = monoid.present(&merged).expect("valid").to_string();
            for part in [1, 7, 100] {
                numbers.shuffle(&mut dice);
                assert_eq!(Ok(sum(&numbers, part)), expected.parse(), "{numbers:?}");
            }
        }
    }

    #[test]
    fn infinities_and_nans_behave_as_in_floating_point_and_can_be_taken_back() {
        assert_eq!(sum(&[1.0, f64::INFINITY], 1), f64::INFINITY);
        assert_eq!(sum(&[f64::MAX, f64::MAX, -f64::MAX], 2), f64::MAX);
        assert!(sum(&[f64::NEG_INFINITY, f64::INFINITY], 1).is_nan());
        let mut number = Number::default();
        for (float, sign) in [(f64::NAN, 1), (0.1, 1), (1e300, 1), (f64::NAN, -1), (1e300, -1)] {
            number.add_float(float, sign);
        }
        assert_eq!(number.divided_by(1.0), 0.1);
    }
}
