//! One call of a read or write function.

use std::ops::ControlFlow;

use breccia_types::{FunctionKind, FunctionLimits};
use bytes::Bytes;

use super::engine::Ticking;
use super::host::State;
use super::instance::Running;
use super::module::{Module, READ, WRITE};
use super::{abi, host};
use crate::FunctionError;

/// The callback of a scan, which receives the key and value of each row.
pub type Visit<'v> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'v;

/// The rows of one table that a call can access.
pub trait Shard {
    /// The value of a row.
    ///
    /// # Errors
    /// [`FunctionError::Storage`].
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, FunctionError>;

    /// Visits the rows whose key starts with `prefix` and is greater than `after`, in key order,
    /// until `visit` breaks.
    ///
    /// # Errors
    /// [`FunctionError::Storage`].
    fn scan(
        &mut self,
        prefix: &[u8],
        after: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), FunctionError>;

    /// The value that a function reads back after it has put `value`.
    ///
    /// # Errors
    /// [`FunctionError::Storage`].
    fn after_put(&self, value: &Bytes) -> Result<Bytes, FunctionError> {
        Ok(value.clone())
    }

    /// Checks that the call may access the row with this key.
    ///
    /// # Errors
    /// [`FunctionError::Forbidden`].
    fn check_key(&self, key: &[u8]) -> Result<(), FunctionError>;

    /// Checks that the call may access all rows with this prefix.
    ///
    /// # Errors
    /// [`FunctionError::Forbidden`].
    fn check_prefix(&self, prefix: &[u8]) -> Result<(), FunctionError>;
}

/// The input of a call.
#[derive(Debug, Clone, Copy)]
pub struct Call<'c> {
    /// The keys of the call.
    pub keys: &'c [Bytes],
    /// The other arguments.
    pub args: &'c [Bytes],
    /// The timestamp of the call, in microseconds since 1970.
    pub now: i64,
}

/// A change that a write function makes to a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Puts a value.
    Put {
        /// The row's key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
    /// Removes the row.
    Delete {
        /// The row's key.
        key: Bytes,
    },
    /// Merges an operand into the row.
    Merge {
        /// The row's key.
        key: Bytes,
        /// The operand, in its text form.
        operand: Bytes,
    },
}

/// The result of a write function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    /// The function's return value.
    pub reply: Bytes,
    /// The function's changes, in the order in which it made them.
    pub changes: Vec<Change>,
    /// The fuel used, which is the same on any node for the same rows.
    pub fuel: u64,
}

impl Module {
    /// Calls a read function. May block for as long as the limits allow.
    ///
    /// # Errors
    /// [`FunctionError`].
    pub fn read(
        &self,
        limits: &FunctionLimits,
        shard: &mut dyn Shard,
        call: &Call<'_>,
    ) -> Result<Bytes, FunctionError> {
        self.check_kind(FunctionKind::Read)?;
        let _ticking = Ticking::start()?;
        host::with_shard(shard, || {
            let state = State::new(FunctionKind::Read, *limits, call.now);
            let mut running = Running::start(self, state)?;
            running.call(READ, &[&abi::input(call.keys, call.args)])
        })
    }

    /// Calls a write function. Its result, changes and fuel use depend only on the module, the
    /// limits, the rows and the call.
    ///
    /// # Errors
    /// [`FunctionError`]. [`FunctionError::Host`] and [`FunctionError::Storage`] are local to this
    /// process, so another replica may get a different result.
    pub fn write(
        &self,
        limits: &FunctionLimits,
        shard: &mut dyn Shard,
        call: &Call<'_>,
    ) -> Result<Written, FunctionError> {
        self.check_kind(FunctionKind::Write)?;
        host::with_shard(shard, || {
            let state = State::new(FunctionKind::Write, *limits, call.now);
            let mut running = Running::start(self, state)?;
            let reply = running.call(WRITE, &[&abi::input(call.keys, call.args)])?;
            let (fuel, changes) = running.into_changes();
            Ok(Written { reply, changes, fuel })
        })
    }
}
