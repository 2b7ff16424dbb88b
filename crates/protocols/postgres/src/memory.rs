//! Charges the memory that a connection retains.

use breccia_postgres_values::{Error, Result, SqlState, Value, meter};
use breccia_resources::memory::{MemoryExhausted, Reservation};

use crate::limits::{CONNECTION_BYTES_MAX, CONNECTION_BYTES_MIN};

/// Reserves `bytes` more, waiting for them if necessary. The pool lets one account exceed it, so a
/// connection needs a limit of its own.
pub(crate) async fn grow(memory: &Reservation, bytes: usize) -> Result<()> {
    let account = memory.account();
    let total = account.bytes().saturating_add(bytes);
    let limit =
        || account.pool().usage().capacity_bytes.clamp(CONNECTION_BYTES_MIN, CONNECTION_BYTES_MAX);
    // The first test keeps ordinary statements from locking the pool.
    if total > CONNECTION_BYTES_MIN && total > limit() {
        let message = format!("a connection may use {} MiB of memory", limit() >> 20);
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
            .with_hint("Select fewer rows, or close unused cursors and prepared statements."));
    }
    memory.grow(bytes).await.map_err(exhausted)
}

pub(crate) fn exhausted(error: MemoryExhausted) -> Error {
    Error::new(SqlState::OUT_OF_MEMORY, error.to_string()).with_cause(error)
}

/// Charges one of a computation's results, before the next one is computed.
pub(crate) fn retained(value: Result<Value>) -> Result<Value> {
    value.and_then(|value| meter::retain(value.size_bytes()).map(|()| value))
}

pub(crate) fn row_bytes(row: &[Value]) -> usize {
    size_of::<Vec<Value>>() + row.iter().map(Value::size_bytes).sum::<usize>()
}
