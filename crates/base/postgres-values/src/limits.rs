//! Limits on values.

use crate::{Error, Result, SqlState, meter};

/// The size of a computed value.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// The length of a `name`. Longer names are truncated, as in PostgreSQL.
pub const NAME_BYTES_MAX: usize = 63;

/// The digits of a `numeric` before its decimal point, as in PostgreSQL.
pub const NUMERIC_INTEGER_DIGITS_MAX: i64 = 131_072;

/// The digits of a `numeric` after its decimal point, as in PostgreSQL.
pub const NUMERIC_SCALE_MAX: i64 = 16_383;

/// The digits to which a logarithm or an inexact power is computed, which bounds its time.
pub const SERIES_DIGITS_MAX: i64 = 4_000;

/// The digits of an argument of `gcd` or `lcm`, whose time is quadratic.
pub const GCD_DIGITS_MAX: i64 = 4_000;

/// The greatest number whose factorial fits a `numeric`.
pub const FACTORIAL_MAX: i64 = 32_177;

/// Fails with `54000` if `bytes` exceeds [`VALUE_BYTES_MAX`]. Call it before allocating. A large
/// size is also reported to the [`meter`], which may wait for memory or stop the computation.
pub fn check_size(bytes: usize) -> Result<()> {
    if bytes > VALUE_BYTES_MAX {
        let message = format!("a value exceeds the limit of {VALUE_BYTES_MAX} bytes");
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
    }
    // A finished value is copied out of its buffer.
    if bytes > meter::LARGE_BYTES { meter::need(2 * bytes) } else { Ok(()) }
}

/// The nesting of arrays and objects in a `jsonb`.
pub const JSONB_DEPTH_MAX: usize = 256;

/// The length of a regular expression.
pub const REGEXP_BYTES_MAX: usize = 32 << 10;

/// The nesting of parentheses in a regular expression.
pub const REGEXP_DEPTH_MAX: usize = 16;

/// The size of a compiled regular expression.
pub const REGEXP_COMPILED_BYTES_MAX: usize = 4 << 20;

/// The length of a text times that of a regular expression with its bounds written out. The worst
/// case of one search is proportional to this product.
pub const REGEXP_STEPS_MAX: usize = 1 << 28;

/// The time for finding all matches in one text. Each search may read the rest of the text, but the
/// `regex` crate does not report how much it has read.
pub const REGEXP_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(10);

/// The number of compiled regular expressions that the process caches.
pub const REGEXP_CACHE_ENTRIES_MAX: usize = 32;

/// Bounds a search whose worst case is quadratic, because a routine cannot be canceled.
pub(crate) struct Effort {
    subject: &'static str,
    steps_left: usize,
}

impl Effort {
    const STEPS_MIN: usize = 1 << 25;
    const STEPS_PER_BYTE: usize = 8;

    pub(crate) fn new(subject: &'static str, input_bytes: usize) -> Self {
        Self { subject, steps_left: Self::STEPS_MIN + input_bytes * Self::STEPS_PER_BYTE }
    }

    pub(crate) fn spend(&mut self, steps: usize) -> Result<()> {
        if steps > self.steps_left {
            let message = format!("{} needs too many comparisons", self.subject);
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        self.steps_left -= steps;
        Ok(())
    }
}
