//! The length, precision or scale that follows a type's name.

use serde::{Deserialize, Serialize};

use crate::{Error, Result, Scalar, SqlState, Type};

/// A type modifier in the encoding that clients expect (`atttypmod`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Modifier(pub i32);

/// The modifiers of strings and of `numeric` are stored with this offset.
const OFFSET: i32 = 4;
const LENGTH_MAX: i32 = 10 << 20;
const ALL_INTERVAL_FIELDS: i32 = 0x7fff << 16;
const ANY_PRECISION: i32 = 0xffff;

/// The fields to which an interval can be restricted, with their bits in the modifier's upper half.
const INTERVAL_FIELDS: [(&str, i32); 13] = [
    ("year", 0x4),
    ("month", 0x2),
    ("day", 0x8),
    ("hour", 0x400),
    ("minute", 0x800),
    ("second", 0x1000),
    ("year to month", 0x6),
    ("day to hour", 0x408),
    ("day to minute", 0xc08),
    ("day to second", 0x1c08),
    ("hour to minute", 0xc00),
    ("hour to second", 0x1c00),
    ("minute to second", 0x1800),
];

impl Modifier {
    /// The absence of a modifier.
    pub const NONE: Self = Self(-1);

    /// Encodes the arguments of a type, such as `[10, 2]` for `numeric(10, 2)`.
    pub fn new(ty: Type, arguments: &[i32]) -> Result<Self> {
        use Scalar::{Bpchar, Interval, Numeric, Time, Timestamp, Timestamptz, Varchar};
        match (ty.scalar, arguments) {
            (_, []) => Ok(Self::NONE),
            (Numeric, &[precision]) => Self::new(ty, &[precision, 0]),
            (Numeric, &[precision @ 1..=1000, scale @ -1000..=1000]) => {
                Ok(Self(((precision << 16) | (scale & 0x7ff)) + OFFSET))
            }
            (Varchar | Bpchar, &[length @ 1..=LENGTH_MAX]) => Ok(Self(length + OFFSET)),
            (Time | Timestamp | Timestamptz, &[digits @ 0..=i32::MAX]) => Ok(Self(digits.min(6))),
            (Interval, &[digits @ 0..=i32::MAX]) => Ok(Self(ALL_INTERVAL_FIELDS | digits.min(6))),
            (Numeric | Varchar | Bpchar | Time | Timestamp | Timestamptz | Interval, _) => {
                Err(Error::invalid_parameter(format!("invalid length or precision for type {ty}")))
            }
            _ => Err(Error::new(SqlState::SYNTAX_ERROR, format!("type {ty} takes no modifier"))),
        }
    }

    /// Restricts an interval's modifier to fields such as `day to second`.
    pub fn with_interval_fields(self, fields: &str) -> Result<Self> {
        let (_, bits) = INTERVAL_FIELDS
            .iter()
            .find(|(name, _)| *name == fields)
            .ok_or_else(|| Error::new(SqlState::SYNTAX_ERROR, "invalid fields for an interval"))?;
        Ok(Self((bits << 16) | (self.0 & ANY_PRECISION)))
    }

    /// The fields to which an interval is restricted, such as `day to second`.
    pub fn interval_fields(self) -> Option<&'static str> {
        INTERVAL_FIELDS.iter().find(|(_, bits)| *bits == self.0 >> 16).map(|(name, _)| *name)
    }

    /// The precision of a `numeric`.
    pub fn numeric_precision(self) -> Option<i32> {
        self.length().map(|bits| bits >> 16)
    }

    /// The scale of a `numeric`, which may be negative.
    pub fn numeric_scale(self) -> Option<i32> {
        self.length().map(|bits| (bits << 21) >> 21)
    }

    /// The length of a `varchar` or a `character`, in characters.
    pub fn length(self) -> Option<i32> {
        (self.0 >= OFFSET).then(|| self.0 - OFFSET)
    }

    /// The fractional digits of the seconds in a time, a timestamp or an interval.
    pub fn time_precision(self) -> Option<i32> {
        Some(self.0 & ANY_PRECISION).filter(|digits| *digits <= 6)
    }
}

impl Default for Modifier {
    fn default() -> Self {
        Self::NONE
    }
}
