//! The consensus of one group of replicas, and nothing else: Raft (Ongaro and Ousterhout, "In
//! Search of an Understandable Consensus Algorithm", 2014; Ongaro's thesis of the same year for
//! changes of members, transfers and reads) as a state machine.
//!
//! It has no disk, no network, no clock and no thread. Whoever drives it says what happened, with
//! the present [`Moment`], and then carries out what is to be done:
//!
//! 1. [`Raft::take_write`] says what is to be *written* to the log, as one operation with a number.
//!    When it has survived a loss of power, [`Raft::on_durable`] is told that number. Operations
//!    become durable in order.
//! 2. [`Raft::take_output`] says what is to be *sent*. Whatever must not be said before something
//!    is durable is not in there before it is. Messages may be lost, doubled, delayed and reordered.
//!    It also names entries that are to be fetched from the disk, and replicas that need a snapshot.
//!
//! Entries up to [`Raft::to_apply`] are to be applied, in order. So a seed replays a run of a whole
//! cluster in memory, which is how it is tested.
//!
//! Where it departs from the paper:
//!
//! - A term has no single candidate. A [`Ballot`], which is a term and a replica, takes the place
//!   of the term and of the memory of whom one voted for: a replica promises itself to the highest
//!   ballot that it has heard of. One ballot has one leader by construction, and votes that would
//!   have been split go to the higher replica.
//! - A replica that wants to lead asks first whether it would be elected (*pre-vote*), and nobody
//!   votes against a leader that was heard within the *lease*. So a leader that a majority has
//!   answered of late may answer reads by itself.
//! - A leader that no majority answers any more gives up by itself.
//! - Entries are applied only once they are on the replica's own disk, so a shard is never ahead of
//!   its log.

mod ballot;
mod log_ids;
mod membership;
mod message;
mod moment;

mod raft;

mod changing;
mod electing;
mod following;
mod leading;
mod memberships;
mod progress;
mod reading;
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
pub use writes::{Change, Write, WriteNumber};

mod former;
#[doc(hidden)]
pub use former::{Trust, Why};
