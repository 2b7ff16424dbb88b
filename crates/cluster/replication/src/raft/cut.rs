//! The types shared by holds (`hold.rs`) and pins (`pin.rs`), from which a node builds a cut: one
//! index in the log of each of several shards, such that all of them belong to the same instant.

use std::sync::Arc;

use thiserror::Error;

use super::hold::ActiveHold;
use super::pin::ActivePin;
use super::replica::Replica;
use super::shared::ReplicaShared;

/// Identifies one attempt at a cut, so that a late request cannot affect another attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CutToken(u64);

impl CutToken {
    /// Creates a token from a number that no other attempt uses.
    #[must_use]
    pub const fn new(number: u64) -> Self {
        Self(number)
    }
}

/// The reason why a hold or a pin was refused, or has ended early. The cut may be retried.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CutError {
    /// The replica is not running.
    #[error("the replica is not running")]
    Stopped,
    /// Another cut holds or pins the replica.
    #[error("another backup or check is using the replica")]
    Busy,
    /// The replica has not been the leader throughout the hold, or cannot confirm that it has.
    #[error("the shard's leader has changed, or cannot reach a majority")]
    NotLeader,
    /// The hold ended before it was confirmed.
    #[error("the nodes took longer than writes may be held")]
    HoldExpired,
    /// The replica may already have applied entries after the index.
    #[error("the replica is already past the cut")]
    Passed,
    /// The pin ended before the replica had reached the index and its state was captured.
    #[error("the replica is too far behind, or its disk is too slow")]
    PinExpired,
    /// The pinned replica was elected, and has to apply entries to serve its clients.
    #[error("the replica became the leader")]
    Elected,
    /// The replica's data is being replaced with a snapshot.
    #[error("the replica is installing a snapshot")]
    Installing,
}

/// A running replica's part in cuts.
#[derive(Default)]
pub(crate) struct CutState {
    pub(super) hold: Option<ActiveHold>,
    pub(super) pin: Option<ActivePin>,
    /// Whether a snapshot was accepted and has not replaced the data yet.
    pub(super) is_installing: bool,
}

/// The current run of a replica.
pub(super) fn running(shared: &ReplicaShared) -> Result<Arc<Replica>, CutError> {
    shared.replica().ok_or(CutError::Stopped)
}
