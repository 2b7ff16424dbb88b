//! A shard's replica on this node, as the layers above see it.

use std::sync::Arc;
use std::time::Duration;

use breccia_types::{Command, ReplicaId, ShardId};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::change::{self, ChangeError, ReplicaChange};
use super::opening::OpenError;
use super::shared::Shared;
use super::status::{GroupStatus, Leadership, MembersVersion, Role};
use super::supervise::Supervisor;
use crate::consensus::{
    ConsensusStatus, Proposal, ProposeError, ReadBarrier, ReadError, ShardConsensus,
};
use breccia_raft::ReadMode;

/// How long proposals that were taken before the close may take to come about.
const CLOSE_GRACE: Duration = Duration::from_secs(2);
/// How often it is looked whether they have.
const CLOSE_POLL: Duration = Duration::from_millis(5);

/// A shard's replica: proposes and reads as its leader, follows otherwise.
pub struct RaftGroup {
    shared: Arc<Shared>,
    supervisor: Mutex<Option<JoinHandle<()>>>,
}

impl RaftGroup {
    /// Starts the replica's supervisor and waits for the first attempt to open it.
    pub(crate) async fn start(supervisor: Supervisor) -> (Self, Result<(), OpenError>) {
        let shared = Arc::clone(&supervisor.shared);
        let (first, opened) = oneshot::channel();
        let supervisor = Mutex::new(Some(tokio::spawn(supervisor.run(first))));
        let lost = || Err(OpenError::Log { reason: "the replica's task ended".to_owned() });
        let opened = opened.await.unwrap_or_else(|_| lost());
        (Self { shared, supervisor }, opened)
    }

    /// The shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shared.shard
    }

    /// The replica.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.shared.id
    }

    /// How the replica stands.
    #[must_use]
    pub fn group_status(&self) -> GroupStatus {
        self.shared.status()
    }

    /// Whether this replica leads, or else who does. Cheap: for every request.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        let replica = self.shared.replica();
        replica.map_or(Leadership::Stopped, |replica| replica.published.leadership())
    }

    /// The term in which this replica leads, if it does.
    #[must_use]
    pub fn leads_in(&self) -> Option<u64> {
        self.shared.replica()?.leads_in()
    }

    /// How old what this replica has applied may be: a read without a barrier sees all that was
    /// acknowledged longer ago, by whichever leader. `None` if that is not known, as long as
    /// the replica has not caught up since it was started.
    #[must_use]
    pub fn staleness(&self) -> Option<Duration> {
        self.shared.replica()?.staleness()
    }

    /// How long ago this replica last heard from a leader, or from a majority if it leads.
    /// `None` if that never was. It is no bound on what a read may miss.
    #[must_use]
    pub fn since_contact(&self) -> Option<Duration> {
        self.shared.replica()?.published.since_contact()
    }

    /// Whether a read of this replica sees everything that was acknowledged before this call, so
    /// that it need not wait for [`ShardConsensus::read_barrier`].
    #[must_use]
    pub fn may_read(&self) -> bool {
        self.shared.replica().is_some_and(|replica| replica.published.may_read())
    }

    /// Waits until a read of this replica sees everything that was acknowledged before this
    /// call. [`ShardConsensus::read_barrier`] is this with [`ReadMode::Lease`].
    pub fn read_barrier_in(&self, mode: ReadMode) -> ReadBarrier {
        match self.shared.replica() {
            Some(replica) => replica.read_barrier(mode),
            None => ReadBarrier::refused(ReadError::from(self.shared.not_running())),
        }
    }

    /// Changes the group's replicas, if they still are as in `expected`
    /// ([`GroupStatus::members`]). Returns the name of the new state. Not cancel-safe: a
    /// change that is given up may come about.
    ///
    /// # Errors
    /// [`ChangeError`]; only after [`ChangeError::TimedOut`] and [`ChangeError::Unknown`] may
    /// something have been changed.
    pub async fn change_replicas(
        &self,
        change: ReplicaChange,
        expected: MembersVersion,
    ) -> Result<MembersVersion, ChangeError> {
        change::change_replicas(&self.shared, change, expected).await
    }

    /// Hands the leadership to another voter and waits until it leads. Nothing is served
    /// meanwhile.
    ///
    /// # Errors
    /// [`ChangeError::NotLeader`], [`ChangeError::NotA`], [`ChangeError::Behind`],
    /// [`ChangeError::InProgress`]; [`ChangeError::TimedOut`] if some replica still may be
    /// elected.
    pub async fn transfer_leader(&self, to: ReplicaId) -> Result<(), ChangeError> {
        change::transfer_leader(&self.shared, to).await
    }

    /// Refuses new proposals, gives those that wait a moment, and ends the replica. A second
    /// call returns at once.
    pub async fn close(&self) {
        self.shared.queue.close();
        let deadline = Instant::now() + CLOSE_GRACE;
        while self.is_busy() && Instant::now() < deadline {
            tokio::time::sleep(CLOSE_POLL).await;
        }
        self.shared.close();
        self.shared.queue.refuse_all(&ProposeError::Closed);
        let supervisor = self.supervisor.lock().take();
        if let Some(supervisor) = supervisor
            && supervisor.await.is_err()
        {
            tracing::error!(shard = %self.shared.shard, "the replica's supervisor panicked");
        }
    }

    /// Whether proposals are on their way.
    fn is_busy(&self) -> bool {
        let replica = self.shared.replica();
        replica.is_some_and(|replica| self.shared.queue.waiting() > 0 || replica.has_proposed())
    }
}

impl Drop for RaftGroup {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl ShardConsensus for RaftGroup {
    fn propose(&self, commands: Vec<Command>) -> Proposal {
        match self.shared.replica() {
            Some(replica) => replica.propose(commands),
            None => Proposal::refused(self.shared.not_running()),
        }
    }

    fn read_barrier(&self) -> ReadBarrier {
        self.read_barrier_in(ReadMode::Lease)
    }

    fn status(&self) -> ConsensusStatus {
        let status = self.group_status();
        ConsensusStatus {
            is_leader: status.role == Role::Leader,
            replicas: status.members.voters.len() + status.members.learners.len(),
            waiting: status.waiting,
        }
    }
}
