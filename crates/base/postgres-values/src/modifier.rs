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
        Some(self.0 & 0xffff).filter(|digits| *digits <= 6)
    }
}

impl Default for Modifier {
    fn default() -> Self {
        Self::NONE
    }
}
