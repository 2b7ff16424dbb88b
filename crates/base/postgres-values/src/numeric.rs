//! Decimal numbers of arbitrary precision.

mod arithmetic;
mod forms;
mod powers;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{Pow, Signed, ToPrimitive};

use crate::limits::{NUMERIC_INTEGER_DIGITS_MAX, NUMERIC_SCALE_MAX};
use crate::{Error, Result, SqlState};

/// A `numeric`: a decimal number that remembers its scale, an infinity, or NaN.
///
/// Comparisons ignore the scale. NaN equals itself and is greater than all other numbers.
#[derive(Clone, Debug)]
pub struct Numeric(Form);

/// A finite number is its mantissa divided by ten to the power of its scale.
#[derive(Clone, Debug)]
enum Form {
    Small {
        mantissa: i128,
        scale: u16,
    },
    /// The mantissa does not fit an `i128`.
    Large {
        mantissa: Arc<BigInt>,
        scale: u16,
    },
    Infinite {
        is_negative: bool,
    },
    NaN,
}

impl Numeric {
    /// 0.
    pub const ZERO: Self = Self::new(0, 0);
    /// 1.
    pub const ONE: Self = Self::new(1, 0);
    /// `NaN`.
    pub const NAN: Self = Self(Form::NaN);
    /// `Infinity`.
    pub const INFINITY: Self = Self::infinite(false);
    /// `-Infinity`.
    pub const NEG_INFINITY: Self = Self::infinite(true);

    /// The number whose digits are `mantissa`, with `scale` of them after the decimal point.
    pub const fn new(mantissa: i128, scale: u16) -> Self {
        Self(Form::Small { mantissa, scale })
    }

    const fn infinite(is_negative: bool) -> Self {
        Self(Form::Infinite { is_negative })
    }

    /// Checks the limits. A negative scale appends zeros.
    fn from_big(mantissa: BigInt, scale: i64) -> Result<Self> {
        if scale < 0 && mantissa.bits() == 0 {
            return Ok(Self::ZERO);
        }
        if !(-NUMERIC_INTEGER_DIGITS_MAX..=NUMERIC_SCALE_MAX).contains(&scale) {
            return Err(overflow());
        }
        let Ok(scale) = u16::try_from(scale) else {
            return Self::from_big(mantissa * big_power(-scale), 0);
        };
        // A digit takes more than three bits, so most numbers need no exact count.
        let may_overflow = mantissa.bits() / 3 > NUMERIC_INTEGER_DIGITS_MAX.unsigned_abs();
        let number = Self::from_valid(mantissa, scale);
        if may_overflow && number.exponent() >= NUMERIC_INTEGER_DIGITS_MAX {
            return Err(overflow());
        }
        Ok(number)
    }

    fn from_valid(mantissa: BigInt, scale: u16) -> Self {
        match mantissa.to_i128() {
            Some(mantissa) => Self::new(mantissa, scale),
            None => Self(Form::Large { mantissa: Arc::new(mantissa), scale }),
        }
    }

    /// The number of digits after the decimal point, or 0 if the number is not finite.
    pub fn scale(&self) -> i64 {
        match self.0 {
            Form::Small { scale, .. } | Form::Large { scale, .. } => scale.into(),
            _ => 0,
        }
    }

    /// The smallest scale at which no digit is lost.
    pub fn min_scale(&self) -> i64 {
        if self.is_zero() || self.scale() == 0 {
            return 0;
        }
        let mut buffer = itoa::Buffer::new();
        let zeros = self.digits(&mut buffer).bytes().rev().take_while(|d| *d == b'0').count();
        (self.scale() - signed(zeros)).max(0)
    }

    /// Whether the number is neither infinite nor NaN.
    pub fn is_finite(&self) -> bool {
        matches!(self.0, Form::Small { .. } | Form::Large { .. })
    }

    /// Whether the number is NaN.
    pub fn is_nan(&self) -> bool {
        matches!(self.0, Form::NaN)
    }

    /// Whether the number is zero, at any scale.
    pub fn is_zero(&self) -> bool {
        matches!(self.0, Form::Small { mantissa: 0, .. })
    }

    /// Whether the number is less than zero.
    pub fn is_negative(&self) -> bool {
        match &self.0 {
            Form::Small { mantissa, .. } => *mantissa < 0,
            Form::Large { mantissa, .. } => mantissa.is_negative(),
            Form::Infinite { is_negative } => *is_negative,
            Form::NaN => false,
        }
    }

    /// The size of the number's allocation, if it has one.
    pub fn size_bytes(&self) -> usize {
        match &self.0 {
            Form::Large { mantissa, .. } => {
                size_of::<BigInt>() + 8 * mantissa.iter_u64_digits().len()
            }
            _ => 0,
        }
    }

    /// The length of the mantissa in 64-bit words, or 0 if it fits 128 bits.
    pub fn long_words(&self) -> usize {
        match &self.0 {
            Form::Large { mantissa, .. } => mantissa.iter_u64_digits().len(),
            _ => 0,
        }
    }

    /// The mantissa at `scale`, if that represents the number exactly.
    pub fn to_mantissa(&self, scale: u16) -> Option<i128> {
        let scale = i64::from(scale);
        self.small_at(scale)
            .or_else(|| self.truncate(scale).ok().filter(|cut| cut == self)?.small_at(scale))
    }

    /// The nearest integer, if it fits. Halves are rounded away from zero.
    pub fn to_i64(&self) -> Option<i64> {
        self.round(0).ok()?.small_at(0)?.try_into().ok()
    }

    fn small(&self) -> Option<i128> {
        match self.0 {
            Form::Small { mantissa, .. } => Some(mantissa),
            _ => None,
        }
    }

    /// The mantissa at `scale`, unless it is large or the number's own scale is greater.
    fn small_at(&self, scale: i64) -> Option<i128> {
        match scale - self.scale() {
            0 => self.small(),
            shift => self.small()?.checked_mul(small_power(shift)?),
        }
    }

    /// The mantissa of a finite number.
    fn big(&self) -> BigInt {
        match &self.0 {
            Form::Large { mantissa, .. } => BigInt::clone(mantissa),
            _ => self.small().unwrap_or(0).into(),
        }
    }

    /// The mantissa of a finite number at `scale`, without the digits beyond it.
    fn big_at(&self, scale: i64) -> BigInt {
        match scale - self.scale() {
            0 => self.big(),
            shift @ 1.. => self.big() * big_power(shift),
            shift => self.big() / big_power(-shift),
        }
    }

    /// The digits of the mantissa, without a sign.
    fn digits<'a>(&self, buffer: &'a mut itoa::Buffer) -> Cow<'a, str> {
        match &self.0 {
            Form::Large { mantissa, .. } => mantissa.magnitude().to_string().into(),
            _ => buffer.format(self.small().unwrap_or(0).unsigned_abs()).into(),
        }
    }

    /// The exponent in scientific notation, which is 0 for zero.
    fn exponent(&self) -> i64 {
        let Form::Large { mantissa, .. } = &self.0 else {
            let logarithm = self.small().and_then(|small| small.unsigned_abs().checked_ilog10());
            return logarithm.map_or(0, |logarithm| i64::from(logarithm) - self.scale());
        };
        // The factor is slightly above log10(2), so the estimate is exact or one too high.
        let estimate = mantissa.bits().cast_signed() * 30_103 / 100_000;
        estimate - i64::from(mantissa.magnitude() < big_power(estimate).magnitude()) - self.scale()
    }

    /// The exponent in base 10,000, from which PostgreSQL derives the scales of results.
    fn weight(&self) -> i64 {
        self.exponent().div_euclid(4)
    }

    /// Orders the classes of numbers.
    fn rank(&self) -> u8 {
        match self.0 {
            Form::Infinite { is_negative: true } => 0,
            Form::Infinite { is_negative: false } => 4,
            Form::NaN => 5,
            _ if self.is_negative() => 1,
            _ if self.is_zero() => 2,
            _ => 3,
        }
    }
}

fn small_power(exponent: i64) -> Option<i128> {
    10_i128.checked_pow(exponent.try_into().ok()?)
}

/// Ten to the power of `exponent`, or 1 if `exponent` is negative.
fn big_power(exponent: i64) -> BigInt {
    match small_power(exponent.max(0)) {
        Some(power) => power.into(),
        None => Pow::pow(BigInt::from(10), exponent.unsigned_abs()),
    }
}

fn signed(length: usize) -> i64 {
    length.try_into().unwrap_or(i64::MAX)
}

fn overflow() -> Error {
    Error::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, "value overflows numeric format")
}

impl From<i64> for Numeric {
    fn from(number: i64) -> Self {
        Self::new(number.into(), 0)
    }
}

impl Ord for Numeric {
    fn cmp(&self, other: &Self) -> Ordering {
        let scale = self.scale().max(other.scale());
        if let (Some(left), Some(right)) = (self.small_at(scale), other.small_at(scale)) {
            return left.cmp(&right);
        }
        self.rank().cmp(&other.rank()).then_with(|| self.big_at(scale).cmp(&other.big_at(scale)))
    }
}

impl PartialOrd for Numeric {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Numeric {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Numeric {}
