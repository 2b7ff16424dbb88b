//! The trait through which a connection reaches sequences, sizes and its temporary tables.

use breccia_postgres_dialect::UserTable;
use breccia_postgres_dialect::catalog::{Counter, SequenceState, TableSize};
use breccia_postgres_values::{Error, Result};
use futures::future::BoxFuture;

/// The part of a [`Database`](crate::Database) that no transaction buffers.
pub trait Objects: Send + Sync {
    /// Checks the user's permissions, and returns the next `count` values of a sequence.
    fn next_values<'a>(&'a self, _: Counter<'a>, _count: usize) -> BoxFuture<'a, Result<Vec<i64>>> {
        Box::pin(async { Err(Error::unsupported("nextval")) })
    }

    /// Checks the user's permissions, and makes a sequence continue after a state.
    fn set_sequence<'a>(&'a self, _: Counter<'a>, _: SequenceState) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Err(Error::unsupported("setval")) })
    }

    /// Checks the user's permissions, and returns the state of a sequence.
    fn sequence_state<'a>(&'a self, _: Counter<'a>) -> BoxFuture<'a, Result<SequenceState>> {
        Box::pin(async { Err(Error::unsupported("reading a sequence")) })
    }

    /// Estimates the size of a table that the user may see.
    fn size<'a>(&'a self, _: &'a UserTable) -> BoxFuture<'a, Option<TableSize>> {
        Box::pin(async { None })
    }

    /// The connection's temporary schema, whose contents the node drops after the connection ends.
    fn temporary_schema(&self) -> Option<&str> {
        None
    }

    /// Drops the contents of the temporary schema.
    fn discard_temporary(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the process ids of all users' connections to a database.
    fn connected_to<'a>(&'a self, _database: &'a str) -> BoxFuture<'a, Result<Vec<i32>>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}
