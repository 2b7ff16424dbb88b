//! The interface to a shard's state machine, and the position that records its progress.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use breccia_raft::{Ballot, LogId, Membership, StoredMembership};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Entry, LogIndex, NodeId, Outcome, ReplicaId, ShardId, Timestamp};
use bytes::Bytes;

use super::codec;
use crate::consensus::ApplyError;

const POSITION_VERSION: u8 = 1;

/// The state machine to which a replica applies its log.
///
/// A *position* records how far the log has been applied. The machine treats it as opaque bytes,
/// and must write it in the same batch as the entries that it covers. The state that survives a
/// power failure is then always a prefix of the log, with the matching position.
pub trait ReplicaMachine: Send + 'static {
    /// The position of the visible data, or `None` if nothing was ever applied or installed.
    ///
    /// # Errors
    /// [`ApplyError`] if the position cannot be read.
    fn position(&self) -> Result<Option<Bytes>, ApplyError>;

    /// Applies entries and stores the position; both become visible atomically before this method
    /// returns. `entries` is empty if only the position advances. Returns one list of outcomes per
    /// entry, with one outcome per command.
    ///
    /// # Errors
    /// [`ApplyError::ReadOnly`] after a transient error such as a full disk: nothing is visible,
    /// and the call is retried shortly. After any other error the replica is stopped.
    fn apply(
        &mut self,
        entries: Vec<Entry>,
        position: Bytes,
    ) -> Result<Vec<Vec<Outcome>>, ApplyError>;

    /// Whether no later entry may be applied in the same call as this one. The size of the entries
    /// limits a batch, which does not bound its memory if they write far more than they contain.
    fn ends_batch(&self, _entry: &Entry) -> bool {
        false
    }

    /// The store that the machine writes to.
    fn store(&self) -> Arc<dyn ReplicaStore>;

    /// Replaces all data with files that [`ReplicaStore::export`] wrote on another replica and that
    /// [`ReplicaStore::check`] verified. The new data is durable when this method returns. An
    /// earlier crash leaves either the old data or the new, never a mixture. The implementation may
    /// move the files.
    ///
    /// # Errors
    /// [`ApplyError`], in which case the old data is intact. After [`ApplyError::ReadOnly`], the
    /// files must also be intact, because the call is retried shortly.
    fn install(&mut self, from: &Path, position: &Bytes) -> Result<(), ApplyError>;
}

/// Slow operations on a replica's data. They run concurrently with the state machine, which
/// continues to apply entries.
pub trait ReplicaStore: Send + Sync + 'static {
    /// Makes the visible data durable, and returns its position or a later durable one.
    ///
    /// # Errors
    /// [`ApplyError`], in which case applied entries may be lost.
    fn durable_position(&self) -> Result<Option<Bytes>, ApplyError>;

    /// Like [`ReplicaStore::durable_position`], for a caller that is not in a hurry. If `is_enough`
    /// accepts a position that is already durable, that position may be returned instead.
    ///
    /// # Errors
    /// See [`ReplicaStore::durable_position`].
    fn next_durable_position(
        &self,
        _is_enough: &dyn Fn(Bytes) -> bool,
    ) -> Result<Option<Bytes>, ApplyError> {
        self.durable_position()
    }

    /// Exports the visible data as files, without subdirectories, into `into`, which is an existing
    /// empty directory. The state machine is paused until `on_settled` is called. The
    /// implementation calls it once, with the position of the exported data.
    ///
    /// # Errors
    /// [`ApplyError`], in which case the caller removes the directory. The replica keeps running,
    /// except after [`ApplyError::Quarantined`].
    fn export(&self, into: &Path, on_settled: &mut dyn FnMut(Bytes)) -> Result<(), ApplyError>;

    /// Reads all files that [`ReplicaStore::export`] wrote on another replica, and verifies that
    /// they are intact.
    ///
    /// # Errors
    /// [`ApplyError`] if the files are damaged or cannot be read. The replica keeps running.
    fn check(&self, from: &Path) -> Result<(), ApplyError>;
}

/// Opens the state machines of a node's replicas, at startup and after a replica fails.
pub trait MachineSource: Send + Sync + 'static {
    /// Opens the state machine of a replica. The machine is empty if the replica is new to this
    /// node.
    ///
    /// # Errors
    /// [`ApplyError`] if existing data cannot be opened.
    fn open(
        &self,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<Box<dyn ReplicaMachine>, ApplyError>;
}

/// The initial position for a new shard, or for a shard that another kind of log maintained up to
/// `index`. With this position, the shard starts as a group whose only voter is `replica` on
/// `node`, and whose log begins after `index`.
#[must_use]
pub fn bootstrap_position(replica: ReplicaId, node: NodeId, index: LogIndex) -> Bytes {
    restored_position(replica, node, index, Timestamp::MIN)
}

/// Like [`bootstrap_position`], for data whose latest command has this timestamp. A node that opens
/// or installs the data advances its clock past the timestamp.
#[must_use]
pub fn restored_position(
    replica: ReplicaId,
    node: NodeId,
    index: LogIndex,
    timestamp: Timestamp,
) -> Bytes {
    founding_position(
        BTreeSet::from([replica]),
        BTreeMap::from([(replica, node)]),
        index,
        timestamp,
    )
}

/// Like [`restored_position`], for a group that begins with several replicas: these voters, and the
/// other replicas in `nodes` as learners. All of them that begin with data must have the same data.
#[must_use]
pub fn founding_position(
    voters: BTreeSet<ReplicaId>,
    nodes: BTreeMap<ReplicaId, NodeId>,
    index: LogIndex,
    timestamp: Timestamp,
) -> Bytes {
    let log_id = LogId::new(Ballot::new(0, voters.first().copied().unwrap_or_default()), index);
    let membership = Membership::new(vec![voters], nodes).unwrap_or_default();
    let membership = StoredMembership { log_id: Some(log_id), membership };
    Position { log_id, membership, timestamp }.encode()
}

/// The index of the last entry that a position covers.
///
/// # Errors
/// [`DecodeError`] if the bytes are not a valid position.
pub fn position_index(position: &Bytes) -> Result<LogIndex, DecodeError> {
    Position::decode(position.clone()).map(|position| position.log_id.index)
}

/// The point up to which a replica has applied its log.
///
/// ```text
/// version u8 = 1 | timestamp zigzag | log id | stored membership
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Position {
    /// The last entry applied.
    pub(crate) log_id: LogId,
    /// The last membership applied.
    pub(crate) membership: StoredMembership,
    /// The latest timestamp of any applied command.
    pub(crate) timestamp: Timestamp,
}

impl Position {
    pub(crate) fn encode(&self) -> Bytes {
        let mut encoded = Vec::with_capacity(96);
        let mut to = Writer::new(&mut encoded);
        to.put_u8(POSITION_VERSION);
        to.put_zigzag(self.timestamp.as_micros());
        codec::put_log_id(&mut to, &self.log_id);
        codec::put_stored_membership(&mut to, &self.membership);
        Bytes::from(encoded)
    }

    pub(crate) fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(encoded, POSITION_VERSION)?;
        let timestamp = Timestamp::from_micros(from.take_zigzag()?);
        let log_id = codec::take_log_id(&mut from)?;
        let membership = codec::take_stored_membership(&mut from)?;
        from.finish()?;
        Ok(Self { log_id, membership, timestamp })
    }
}

/// Converts a failure to decode a state machine's position into an [`ApplyError`].
pub(crate) fn unreadable(error: DecodeError) -> ApplyError {
    ApplyError::Quarantined { reason: format!("cannot read the applied position: {error}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bootstrapped_position_is_a_group_of_one_voter_after_its_index() {
        let (replica, node) = (ReplicaId::new(7), NodeId::new(9));
        let encoded = bootstrap_position(replica, node, LogIndex::new(400));
        assert_eq!(position_index(&encoded), Ok(LogIndex::new(400)));
        let position = Position::decode(encoded.clone()).expect("a position");
        let membership = &position.membership.membership;
        assert!(membership.is_alone(replica));
        assert_eq!(membership.nodes().get(&replica), Some(&node));
        assert_eq!(position.encode(), encoded);
    }

    #[test]
    fn the_position_of_a_replica_that_knows_no_membership_yet_comes_back() {
        let log_id = LogId::new(Ballot::new(2, ReplicaId::new(1)), LogIndex::new(9));
        let membership = StoredMembership::default();
        let position = Position { log_id, membership, timestamp: Timestamp::from_micros(-1) };
        assert_eq!(Position::decode(position.encode()), Ok(position));
    }

    #[test]
    fn a_position_of_another_version_is_refused() {
        let mut encoded =
            bootstrap_position(ReplicaId::new(1), NodeId::new(1), LogIndex::new(0)).to_vec();
        encoded[0] = 9;
        let refused = Position::decode(Bytes::from(encoded));
        assert_eq!(refused, Err(DecodeError::UnknownVersion { version: 9 }));
    }
}
