//! The shards in which a lookup finds entries and rows.

use std::ops::ControlFlow;
use std::rc::Rc;

use breccia_shard::reduce::{Misfit, ReduceError, Rows};
use breccia_store::{Reader, RowRef};
use breccia_types::Timestamp;
use breccia_types::reduce::KeyRange;
use breccia_types::table::TableRef;

/// A snapshot of a shard, and the time at which it is read.
pub(crate) type ShardState<'r> = (&'r dyn Reader, Timestamp);

/// Receives one row.
pub(crate) type OnRow<'f> = dyn FnMut(RowRef<'_>) -> Result<ControlFlow<()>, Misfit> + 'f;

/// The rows of one table in one or more shards.
pub trait Source<'r> {
    /// The shards.
    fn shards(&self) -> Rc<[ShardState<'r>]>;

    /// The table.
    fn table_ref(&self) -> TableRef;

    /// The keys for which the caller's permissions were checked.
    fn permitted_keys(&self) -> KeyRange;

    /// The approximate number of rows that a scan would read instead of the lookup.
    fn scanned_rows(&self) -> u64;

    /// Checks whether the lookup may read another range of entries.
    fn before_seek(&mut self) -> Result<(), ReduceError>;

    /// Calls `on_row` with the row of a key in the shard at a position, if there is such a row.
    fn read_row(
        &mut self,
        shard: usize,
        key: &[u8],
        on_row: &mut OnRow<'_>,
    ) -> Result<ControlFlow<()>, ReduceError>;
}

impl<'r> Source<'r> for Rows<'r> {
    fn shards(&self) -> Rc<[ShardState<'r>]> {
        Rc::new([self.shard()])
    }

    fn table_ref(&self) -> TableRef {
        self.table()
    }

    fn permitted_keys(&self) -> KeyRange {
        self.keys()
    }

    fn scanned_rows(&self) -> u64 {
        self.estimated_rows()
    }

    fn before_seek(&mut self) -> Result<(), ReduceError> {
        self.check_stop()
    }

    fn read_row(
        &mut self,
        _: usize,
        key: &[u8],
        on_row: &mut OnRow<'_>,
    ) -> Result<ControlFlow<()>, ReduceError> {
        self.visit_key(key, on_row)
    }
}
