//! Limits on values.

use crate::{Error, Result, SqlState};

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

/// The greatest number whose factorial fits a `numeric`.
pub const FACTORIAL_MAX: i64 = 32_177;

/// Fails with `54000` if `bytes` exceeds [`VALUE_BYTES_MAX`]. Call it before allocating.
pub fn check_size(bytes: usize) -> Result<()> {
    if bytes > VALUE_BYTES_MAX {
        let message = format!("a value exceeds the limit of {VALUE_BYTES_MAX} bytes");
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
    }
    Ok(())
}
