//! Transactions, as one shard takes part in them.
//!
//! A transaction within a shard is one [`Decide`]. Any other uses two-phase commit:
//!
//! 1. [`Prepare`] checks the guards of a participant, and stores its [`Part`]: locks and pending
//!    writes.
//! 2. [`Decide`] applies the steps of the *home*, and stores the [`Decision`] there.
//! 3. [`Finish`] applies or discards a part.
//! 4. [`Request::Settle`] replaces the decision with a marker that expires with its [`Attempt`].
//!
//! The [`ShardMachine`](crate::ShardMachine) applies these commands itself, so no service has to be
//! registered. It keeps the parts and the open decisions in a [`LockTable`], and rejects any other
//! command whose [`Claim`]s conflict with them.

mod apply;
mod claims;
mod codec;
mod edit_codec;
mod evaluation;
mod holders;
mod locks;
mod messages;
mod records;
mod reply_codec;
pub mod spills;
mod working;

use breccia_types::ServiceId;

pub(crate) use apply::Applier;
pub(crate) use claims::claims_of_write;
pub use claims::{Claim, LockMode};
pub(crate) use codec::is_cleanup;
pub use codec::{Identity, is_drain, lock_timeout_of, with_lock_timeout};
pub use locks::{LockTable, Locks, Part};
pub use messages::{
    Attempt, Decide, Decision, Finish, Intent, Participant, PlacedStep, Prepare, Reply, Request,
    Verdict,
};
pub use records::count_markers;
pub(crate) use records::pending_puts;
pub(crate) use working::{LockChanges, WorkingLocks};

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(11);

/// The position of the guard that a command fails if it lacks the locks on its rows.
pub const UNLOCKED: u32 = u32::MAX - 1;

#[cfg(test)]
mod tests;
