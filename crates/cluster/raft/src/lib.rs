//! Consensus for one group of replicas: Raft as a state machine (Ongaro and Ousterhout, "In Search
//! of an Understandable Consensus Algorithm", 2014; Ongaro's thesis of the same year for membership
//! changes, leadership transfers and reads).
//!
//! This crate has no disk, network, clock or threads. The caller reports each event with the
//! current [`Moment`], and then performs the resulting actions:
//!
//! 1. [`Raft::take_write`] returns the changes to *write* to the log, as one numbered operation.
//!    Once the operation is durable, the caller passes its number to [`Raft::on_durable`].
//!    Operations become durable in order.
//! 2. [`Raft::take_output`] returns the messages to *send*. A message that depends on a write is
//!    withheld until that write is durable. Messages may be lost, duplicated, delayed and
//!    reordered. The output also lists entries to fetch from disk, and replicas that need a
//!    snapshot.
//!
//! The caller applies the entries up to [`Raft::to_apply`], in order. Because there is no I/O, a
//! seed reproduces a run of a whole cluster in memory, which is how the crate is tested.
//!
//! Differences from the paper:
//!
//! - A term can have several candidates. A [`Ballot`], which is a term and a replica, replaces both
//!   the current term and the recorded vote: a replica promises itself to the highest ballot that
//!   it has seen. Each ballot has one leader by construction, and votes that would have been split
//!   go to the higher replica.
//! - A candidate first asks whether it would be elected (*pre-vote*), and no replica votes against
//!   a leader that it has heard from within the *lease*. A leader to which a majority has responded
//!   recently can therefore serve reads without contacting other replicas.
//! - A leader steps down when a majority stops responding.
//! - Entries are applied only once they are on the replica's own disk, so a shard is never ahead of
//!   its log.
//!
//! This crate is internal to Breccia. See "API stability" in `docs/rust.md`.

mod ballot;
mod log_ids;
mod membership;
mod message;
mod moment;

mod raft;

mod changing;
mod divergence;
mod electing;
mod following;
mod leading;
mod memberships;
mod progress;
mod reading;
mod recovering;
mod replicating;
mod writes;

pub use ballot::{Ballot, LogId};
pub use changing::{ChangeRefused, Leavers};
pub use log_ids::LogIds;
pub use membership::{Membership, StoredMembership};
pub use message::{
    Append, Appended, Content, Envelope, LogEntry, Message, VoteReason, VoteRequest, Voted,
};
pub use moment::{Moment, Pace};
pub use progress::{LONG_MESSAGE_BYTES, PeerProgress};
pub use raft::{Entries, Output, Raft, Restored, Role};
pub use reading::ReadMode;
pub use recovering::ForcedMembership;
pub use writes::{Change, Write, WriteNumber};
