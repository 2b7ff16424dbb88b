//! Charges the memory that a connection retains.

use breccia_postgres_values::{Error, Result, SqlState, Value};
use breccia_resources::memory::{MemoryExhausted, Reservation};

use crate::limits::CONNECTION_BYTES_MAX;

/// Reserves `bytes` more, waiting for them if necessary. The pool lets one account exceed it, so a
/// connection needs a limit of its own.
pub(crate) async fn grow(memory: &Reservation, bytes: usize) -> Result<()> {
    if memory.account().bytes().saturating_add(bytes) > CONNECTION_BYTES_MAX {
        let message = format!("a connection may use {} MiB of memory", CONNECTION_BYTES_MAX >> 20);
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
            .with_hint("Select fewer rows, or close unused cursors and prepared statements."));
    }
    memory.grow(bytes).await.map_err(exhausted)
}

pub(crate) fn exhausted(error: MemoryExhausted) -> Error {
    Error::new(SqlState::OUT_OF_MEMORY, error.to_string())
}

pub(crate) fn row_bytes(row: &[Value]) -> usize {
    size_of::<Vec<Value>>() + row.iter().map(Value::size_bytes).sum::<usize>()
}
