//! The handle through which higher layers use a shard's replica on this node.

use std::sync::Arc;
use std::time::Duration;

use breccia_resources::tasks::TaskMonitor;
use breccia_types::{Command, LogIndex, ReplicaId, ShardId};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::change::{self, ChangeError, ReplicaChange};
use super::cut::{CutError, CutToken, running};
use super::hold::Held;
use super::opening::OpenError;
use super::pin::Pin;
use super::recovery::{self, LogSummary};
use super::shared::ReplicaShared;
use super::status::{GroupStatus, Leadership, MembersVersion, Role};
use super::supervise::Supervisor;
use crate::consensus::{
    ConsensusStatus, Proposal, ProposeError, ReadBarrier, ReadError, ShardConsensus,
};
use breccia_raft::{ChangeRefused, ForcedMembership, ReadMode};

/// Time that closing allows for proposals that were already accepted to finish.
const CLOSE_GRACE: Duration = Duration::from_secs(2);
/// Interval at which closing checks whether those proposals have finished.
const CLOSE_POLL: Duration = Duration::from_millis(5);
/// Interval at which the first candidate of a new group asks for votes.
const FIRST_CAMPAIGN_INTERVAL: Duration = Duration::from_millis(10);

/// A shard's replica. It serves proposals and reads while it is the leader, and follows the leader
/// otherwise.
pub struct RaftGroup {
    pub(super) shared: Arc<ReplicaShared>,
    supervisor: Mutex<Option<JoinHandle<()>>>,
}

impl RaftGroup {
    /// Starts the replica's supervisor and waits for the first attempt to open it.
    pub(crate) async fn start(
        supervisor: Supervisor,
        monitor: &TaskMonitor,
    ) -> (Self, Result<(), OpenError>) {
        let shared = Arc::clone(&supervisor.shared);
        let (first, opened) = oneshot::channel();
        let running = monitor.watch("raft-replica", supervisor.run(first));
        let supervisor = Mutex::new(Some(tokio::spawn(running)));
        let lost = || Err(OpenError::Log { reason: "the replica's task exited".to_owned() });
        let opened = opened.await.unwrap_or_else(|_| lost());
        (Self { shared, supervisor }, opened)
    }

    /// The id of the shard.
    #[must_use]
    pub fn shard(&self) -> ShardId {
        self.shared.shard
    }

    /// The id of this replica.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.shared.id
    }

    /// The current status of the replica.
    #[must_use]
    pub fn group_status(&self) -> GroupStatus {
        self.shared.status()
    }

    /// The current leader, as this replica knows it. Cheap enough to call for every request.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        let replica = self.shared.replica();
        replica.map_or(Leadership::Stopped, |replica| replica.published.leadership())
    }

    /// The current term if this replica is the leader, and `None` otherwise.
    #[must_use]
    pub fn leads_in(&self) -> Option<u64> {
        self.shared.replica()?.leads_in()
    }

    /// Whether this replica is a leader that does not append proposals at the moment. Such a leader
    /// may not have applied all entries of earlier leaders yet.
    #[must_use]
    pub fn is_changing_leader(&self) -> bool {
        self.shared.replica().is_some_and(|replica| {
            !replica.published.takes_proposals()
                && replica.published.leadership() == Leadership::Own
                && self.shared.disk_full().is_none()
        })
    }

    /// An upper bound on the staleness of this replica: a read without a barrier sees every write
    /// that any leader acknowledged longer ago than this. `None` until the replica has caught up
    /// after starting.
    #[must_use]
    pub fn staleness(&self) -> Option<Duration> {
        self.shared.replica()?.staleness()
    }

    /// The time since this replica last heard from a leader or, if it is the leader, from a
    /// majority. `None` if it never has. This is not a bound on staleness.
    #[must_use]
    pub fn since_contact(&self) -> Option<Duration> {
        self.shared.replica()?.published.since_contact()
    }

    /// Whether a read from this replica sees every write that was acknowledged before this call, so
    /// that the read need not wait for [`ShardConsensus::read_barrier`].
    #[must_use]
    pub fn may_read(&self) -> bool {
        self.shared.replica().is_some_and(|replica| replica.published.may_read())
    }

    /// The time for which this replica remains the leader. A transfer can end that earlier, but
    /// passes the node's clock on to the successor.
    #[must_use]
    pub fn lease_left(&self) -> Duration {
        self.shared.replica().map_or(Duration::ZERO, |replica| replica.published.lease_left())
    }

    /// Waits until this leader has applied every entry that has its timestamp already.
    pub fn drain(&self) -> ReadBarrier {
        let waiting = self.shared.replica().and_then(|replica| {
            replica.on(|state, now| state.wait_until_applied(state.raft.log().last().index, now))
        });
        waiting.unwrap_or_else(|| ReadBarrier::refused(self.shared.not_running().into()))
    }

    /// Waits until this leader has applied everything that was proposed before the call. This adds
    /// no entry to the log.
    ///
    /// # Errors
    /// Fails if the replica stops being the leader first.
    pub async fn settle(&self) -> Result<(), ProposeError> {
        if self.shared.queue.waiting() > 0 {
            return self.propose(Vec::new()).await.map(drop);
        }
        self.drain().await.or(Err(ProposeError::NoQuorum))
    }

    /// The last applied entry, unless the replica's log has later ones. The leader's log may still
    /// have some. Cheap enough to call for every request.
    #[must_use]
    pub fn applied_if_idle(&self) -> Option<LogIndex> {
        let replica = self.shared.replica()?;
        let applied = replica.progress.applied();
        (applied == replica.published.last_index() && !replica.published.is_stopped())
            .then_some(applied)
    }

    /// Waits until a read from this replica sees every write that was acknowledged before this
    /// call. [`ShardConsensus::read_barrier`] calls this method with [`ReadMode::Lease`].
    pub fn read_barrier_in(&self, mode: ReadMode) -> ReadBarrier {
        match self.shared.replica() {
            Some(replica) => replica.read_barrier(mode),
            None => ReadBarrier::refused(ReadError::from(self.shared.not_running())),
        }
    }

    /// Changes the group's replicas if the membership still has the version `expected` (see
    /// [`GroupStatus::members`]), and returns the new version. Not cancel-safe: the change may take
    /// effect even if the future is dropped.
    ///
    /// # Errors
    /// [`ChangeError`]. The membership may have changed only after [`ChangeError::TimedOut`] or
    /// [`ChangeError::Unknown`].
    pub async fn change_replicas(
        &self,
        change: ReplicaChange,
        expected: MembersVersion,
    ) -> Result<MembersVersion, ChangeError> {
        change::change_replicas(&self.shared, change, expected).await
    }

    /// Transfers leadership to another voter and waits until that voter is the leader. No requests
    /// are served in the meantime.
    ///
    /// # Errors
    /// [`ChangeError::NotLeader`], [`ChangeError::NotA`], [`ChangeError::Behind`] or
    /// [`ChangeError::InProgress`]. After [`ChangeError::TimedOut`], another replica may still be
    /// elected.
    pub async fn transfer_leader(&self, to: ReplicaId) -> Result<(), ChangeError> {
        change::transfer_leader(&self.shared, to).await
    }

    /// Makes this replica campaign in a new group at once, and again while the other replicas are
    /// being opened. Returns when an election has begun, or when the usual timeout takes over.
    pub async fn campaign_first(&self) {
        let deadline = Instant::now() + self.shared.timing.election_timeout_max;
        let campaign = || self.shared.replica()?.on(|state, now| state.raft.campaign_first(now));
        while campaign() == Some(true) && Instant::now() < deadline {
            tokio::time::sleep(FIRST_CAMPAIGN_INTERVAL).await;
        }
    }

    /// Starts to transfer leadership to a voter, unless a transfer is pending. This neither waits
    /// for the result nor needs the local disk.
    pub fn begin_transfer(&self, to: ReplicaId) {
        if let Some(replica) = self.shared.replica() {
            replica.on(|state, now| state.raft.is_transferring() || state.raft.transfer(now, to));
        }
    }

    /// Whether the replica has seen a leader whose log conflicts with a committed entry.
    #[must_use]
    pub fn has_seen_divergence(&self) -> bool {
        self.shared.has_seen_divergence.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether the replica is out of service because its history conflicts with the group's.
    #[must_use]
    pub fn is_diverged(&self) -> bool {
        self.shared.is_diverged()
    }

    /// A time before which every acknowledged write is in the replica's log, whether or not it has
    /// been applied; `None` if the end of the log does not show one. May block on the disk.
    #[must_use]
    pub fn logged_until(&self) -> Option<breccia_types::Timestamp> {
        recovery::logged_until(&self.shared)
    }

    /// Summarizes the replica's log for a recovery; `None` if the replica is not running.
    #[must_use]
    pub fn log_summary(&self) -> Option<LogSummary> {
        recovery::summarize(&self.shared)
    }

    /// Makes this replica the only voter of a group that has permanently lost its majority. See
    /// [`Raft::force_sole_voter`](breccia_raft::Raft::force_sole_voter) for what the caller must
    /// ensure. The change is durable once the replica has become the leader.
    ///
    /// # Errors
    /// [`ChangeRefused`]; nothing was changed.
    pub fn force_sole_voter(&self, forced: ForcedMembership) -> Result<(), ChangeRefused> {
        recovery::force_sole_voter(&self.shared, forced)
    }

    /// Holds back this leader's proposals, and waits until its whole log is applied. The proposals
    /// wait in the queue until [`RaftGroup::confirm_hold`] or [`RaftGroup::abandon_cut`] is called,
    /// or for at most [`HOLD_MAX`](super::HOLD_MAX).
    ///
    /// # Errors
    /// [`CutError`]; this call then holds nothing back.
    pub async fn hold(&self, token: CutToken) -> Result<Held, CutError> {
        self.hold_for(token, super::HOLD_MAX).await
    }

    /// Starts a hold like [`RaftGroup::hold`], which ends by itself after `limit`.
    ///
    /// # Errors
    /// [`CutError`]; this call then holds nothing back.
    pub async fn hold_for(&self, token: CutToken, limit: Duration) -> Result<Held, CutError> {
        running(&self.shared)?.hold(token, limit).await
    }

    /// Ends a hold, and confirms that the shard has committed no command after the hold's index
    /// before this call. `term` and `index` are those that [`RaftGroup::hold`] returned.
    ///
    /// # Errors
    /// [`CutError`] if the hold had expired, or the replica has not been the leader throughout.
    pub async fn confirm_hold(
        &self,
        token: CutToken,
        term: u64,
        index: LogIndex,
    ) -> Result<(), CutError> {
        running(&self.shared)?.confirm_hold(token, term, index).await
    }

    /// Stops this replica from applying entries after `index`. The pin ends by itself after four
    /// fifths of [`Timing::apply_stall_max`](super::Timing::apply_stall_max), when the replica is
    /// elected, and when it installs a snapshot.
    ///
    /// # Errors
    /// [`CutError`] if the replica is past the index or cannot be pinned at the moment.
    pub fn pin(&self, token: CutToken, index: LogIndex) -> Result<Pin, CutError> {
        running(&self.shared)?.pin(token, index)
    }

    /// Ends the hold and the pin of a cut, if this replica has them.
    pub fn abandon_cut(&self, token: CutToken) {
        if let Some(replica) = self.shared.replica() {
            replica.release_hold(token);
            replica.unpin(token);
        }
    }

    /// Rejects new proposals, gives pending ones a short time to finish, and stops the replica. A
    /// second call returns immediately.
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

    /// Whether any proposals are queued or in flight.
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
