//! Restricts the rows that a service function can access, and records failures that the function
//! might ignore.

use std::cell::RefCell;

use breccia_ring::key::{First, first_component, shown};
use breccia_shard::DroppedTables;
use breccia_store::StoreError;
use breccia_types::{Table, TableId};
use tonic::Status;

use crate::Result;
use crate::isolation::check_stack;

/// Read access to rows: either a [`Transaction`](crate::Transaction), which includes the call's own
/// writes, or a [`Snapshot`](crate::Snapshot).
pub trait View: sealed::Look {}

pub(crate) mod sealed {
    use breccia_types::Table;
    use bytes::Bytes;

    use crate::Result;
    use crate::table::UnknownFields;

    /// A row: its key and its value.
    pub(crate) type Row = (Bytes, Bytes);

    /// The operations that every view supports.
    pub trait Look {
        /// Returns the value of a row; in a versioned table, that of its newest version.
        ///
        /// # Errors
        /// If the key belongs to another partition, or the shard cannot be read.
        fn find(&self, table: &Table, key: &[u8]) -> Result<Option<Bytes>>;

        /// Returns up to `rows` rows whose keys start with `prefix` and sort after `after`.
        ///
        /// # Errors
        /// As [`Look::find`].
        fn page(
            &self,
            table: &Table,
            prefix: &[u8],
            after: Option<&[u8]>,
            rows: usize,
        ) -> Result<Vec<Row>>;

        /// The state with which writes preserve unknown fields, if the view can write.
        fn unknown_fields(&self) -> Option<&UnknownFields> {
            None
        }
    }
}

/// The rows that a view can access.
#[derive(Debug)]
pub(crate) enum Scope {
    /// The rows with this partition key.
    Partition(Vec<u8>),
    /// The rows with the partition key that is accessed first.
    First,
    /// All rows of the shard.
    Shard,
}

/// A failure that overrides the function's result, because the function may have ignored the error.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The shard cannot be read.
    Store(StoreError),
    /// A table has been dropped.
    Dropped(TableId),
    /// The function broke a rule or exceeded a limit.
    Misuse(String),
    /// The call was abandoned, or its deadline has passed.
    GivenUp,
}

/// Confines a function to its rows, and records the first failure.
#[derive(Debug)]
pub(crate) struct Guard {
    scope: RefCell<Scope>,
    failure: RefCell<Option<Failure>>,
    dropped: DroppedTables,
}

impl Guard {
    /// Creates a guard. Every table is assumed to exist unless it is in `dropped`.
    pub(crate) const fn new(scope: Scope, dropped: DroppedTables) -> Self {
        Self { scope: RefCell::new(scope), failure: RefCell::new(None), dropped }
    }

    /// The number of the call's bucket, or 0 if the call has no bucket.
    pub(crate) fn bucket(&self) -> u64 {
        match &*self.scope.borrow() {
            Scope::Partition(own) => u64::take_first(own).unwrap_or_default(),
            Scope::First | Scope::Shard => 0,
        }
    }

    /// The partition key of the call, once it is known.
    pub(crate) fn partition(&self) -> Option<Vec<u8>> {
        match &*self.scope.borrow() {
            Scope::Partition(own) => Some(own.clone()),
            Scope::First | Scope::Shard => None,
        }
    }

    /// The first failure, if there was one.
    pub(crate) fn into_failure(self) -> Option<Failure> {
        self.failure.into_inner()
    }

    pub(crate) fn is_whole(&self) -> bool {
        self.failure.borrow().is_none()
    }

    /// Records a failure unless there was an earlier one, and returns the error for the function.
    pub(crate) fn fail(&self, failure: Failure) -> Status {
        let status = match &failure {
            Failure::Store(error) => Status::internal(error.to_string()),
            Failure::Dropped(table) => Status::not_found(format!("table {table} was dropped")),
            Failure::Misuse(reason) => Status::internal(reason.clone()),
            Failure::GivenUp => Status::cancelled("the call was abandoned"),
        };
        self.failure.borrow_mut().get_or_insert(failure);
        status
    }

    /// Rejects a key whose partition key differs from the call's.
    pub(crate) fn check_key(&self, table: &Table, key: &[u8]) -> Result<()> {
        check_stack();
        let found = first_component(key);
        let mut scope = self.scope.borrow_mut();
        let own = match &*scope {
            Scope::Shard => return Ok(()),
            Scope::First => {
                *scope = Scope::Partition(found.to_vec());
                return Ok(());
            }
            Scope::Partition(own) if own == found => return Ok(()),
            Scope::Partition(own) => own.clone(),
        };
        drop(scope);
        Err(self.fail(Failure::Misuse(format!(
            "the call has the key {}, but accessed {} in {:?}: a call can access only rows whose \
             first key component is its own key",
            shown(&own),
            shown(key),
            table.name
        ))))
    }

    /// Rejects a scan over more than one partition.
    pub(crate) fn check_prefix(&self, table: &Table, prefix: &[u8]) -> Result<()> {
        if prefix.contains(&0) || matches!(&*self.scope.borrow(), Scope::Shard) {
            return if prefix.is_empty() { Ok(()) } else { self.check_key(table, prefix) };
        }
        Err(self.fail(Failure::Misuse(format!(
            "cannot scan all of {:?}: only a reduce method can scan all rows; give the first key \
             component, as in `scan(view, (&key,))`",
            table.name
        ))))
    }

    /// Rejects reads of a dropped table, because finding no rows would be misleading.
    pub(crate) fn check_table(&self, table: &Table) -> Result<()> {
        check_stack();
        match self.dropped.contains(table.id) {
            true => Err(self.fail(Failure::Dropped(table.id))),
            false => Ok(()),
        }
    }
}
