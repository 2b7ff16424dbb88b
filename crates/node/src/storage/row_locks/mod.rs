//! The locks of open SQL transactions in the memory of a shard's leader, which
//! `docs/internals/row-locks.md` explains.
//!
//! `table.rs` grants them, `storage/waits` keeps other writes off their rows, and
//! `transactions/row_locks` requests them.

mod holders;
mod messages;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use breccia_shard::transactions::UNLOCKED;
use breccia_types::ServiceId;

pub(crate) use self::messages::{
    Bequest, Call, Granted, LockCall, Owner, Standing, Target, Token, Want, read_with_spills,
};
pub(crate) use self::table::RowLockTable;

/// The service of [`Call`]s, and of commands that have a [`Standing`]. No log entry has it.
pub(crate) const SERVICE_ID: ServiceId = ServiceId::new(16);
