//! Functions that read the states of monoid tables.

use breccia_postgres_values::{Error, Pattern as P, Result, Routine, SqlState, Type};
use breccia_types::monoid::{Frequencies, Monoid};

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("present", &[P::BYTEA], P::TEXT, |call| Ok(present(call.bytes(0)?)?.into())),
    Routine::scalar("frequency", &[P::BYTEA, P::TEXT], P::INT8, |call| {
        let count = frequency(call.bytes(0)?, call.text(1)?)?;
        Ok(i64::try_from(count).map_err(|_| Error::out_of_range(Type::INT8))?.into())
    }),
];

/// Returns the readable form of a state, which is JSON.
pub fn present(state: &[u8]) -> Result<String> {
    let presented = Monoid::of(state).map_err(invalid)?.present(state).map_err(invalid)?;
    Ok(presented.to_json().to_string())
}

/// Estimates the count of an item in a Count-Min sketch.
pub fn frequency(state: &[u8], item: &str) -> Result<u64> {
    let count = Frequencies::estimate_in(state, item.as_bytes()).ok().flatten();
    count.ok_or_else(|| invalid("frequency needs the state of a countmin table"))
}

fn invalid(reason: impl ToString) -> Error {
    Error::new(SqlState::DATA_EXCEPTION, reason.to_string())
}
