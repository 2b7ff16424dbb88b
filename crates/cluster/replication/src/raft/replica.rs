//! One run of a replica, from opening its log and state machine until it is closed or fails.
//!
//! Every event is handled under one short lock: [`Replica::on`] passes the event to [`Raft`], and
//! [`Replica::handle_ready`] performs the resulting actions. Nothing blocks under the lock. Writes
//! go to the node's log, which reports when they are durable, messages go to [`Peers`], and entries
//! are applied on separate threads.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use breccia_raft::{Envelope, Message, Moment, Output, Raft, WriteNumber};
use breccia_types::{NodeId, ReplicaId};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use super::clock;
use super::cut::{CutError, CutState};
use super::freshness::Freshness;
use super::log::{GroupLog, LogError, LogUser, Supplied};
use super::machine::Position;
use super::peers::{PeerMessage, Peers};
use super::pool::MachineHandle;
use super::progress::ApplyProgress;
use super::proofs::ProofIssuer;
use super::proposing::ProposedEntry;
use super::published::{PublishedState, WatchedState};
use super::reading::WaitingRead;
use super::shared::{GroupHealth, ReplicaShared};
use super::snapshot::Exports;
use super::transfer::Traffic;
use crate::consensus::ApplyError;

/// A running replica.
pub(crate) struct Replica {
    pub(crate) shared: Arc<ReplicaShared>,
    pub(crate) log: GroupLog,
    pub(crate) machine: MachineHandle,
    pub(crate) peers: Arc<Peers>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) runtime: Handle,
    pub(crate) progress: Arc<ApplyProgress>,
    pub(crate) exports: Arc<Exports>,
    pub(crate) freshness: Freshness,
    pub(crate) published: PublishedState,
    /// Whether the log writer has been asked to collect this replica's proposals.
    pub(crate) is_supply_requested: AtomicBool,
    /// Whether the committed entries that are not applied yet take too much disk space.
    pub(crate) is_backlogged: AtomicBool,
    /// Notified when the leader or the membership changes.
    pub(crate) moved: Notify,
    /// The reason why this run ended, once it has.
    pub(crate) ended: watch::Sender<Option<String>>,
    pub(crate) state: Mutex<ReplicaState>,
    pub(crate) me: Weak<Replica>,
}

/// The mutable state of a running replica.
pub(crate) struct ReplicaState {
    pub(crate) raft: Raft,
    /// The position of the state machine.
    pub(crate) position: Position,
    /// Whether a job that applies entries is queued or running.
    pub(crate) is_applying: bool,
    /// Time at which entries were last applied.
    pub(crate) applied_at: Moment,
    /// Earliest time at which to retry applying after a transient storage error.
    pub(crate) apply_from: Moment,
    /// Entries that this replica proposed and has not applied yet, oldest first.
    pub(crate) proposed: VecDeque<ProposedEntry>,
    /// Time since which proposed entries have been pending without any of them completing.
    pub(crate) stuck_since: Option<Moment>,
    /// Time since which this replica has been the leader but unable to accept proposals.
    pub(crate) unready_since: Option<Moment>,
    pub(crate) reads: Vec<WaitingRead>,
    pub(crate) proofs: ProofIssuer,
    /// The latest [`ReplicaState::led_at`] of this run, which still bounds the age of the replica's
    /// data after it has lost the leadership.
    pub(crate) last_led_at: Option<Moment>,
    /// The nodes of replicas that are not in this replica's membership yet.
    pub(crate) addresses: BTreeMap<ReplicaId, NodeId>,
    /// The leadership and membership that were last published.
    pub(crate) seen: WatchedState,
    pub(crate) cut: CutState,
}

impl Replica {
    /// Runs `event` under the lock and performs the resulting actions. Returns `None` if the run
    /// has ended.
    pub(crate) fn on<T>(&self, event: impl FnOnce(&mut ReplicaState, Moment) -> T) -> Option<T> {
        let mut state = self.state.lock();
        if self.published.is_stopped() {
            return None;
        }
        let run = || {
            let result = event(&mut state, clock::now());
            self.handle_ready(&mut state);
            result
        };
        // This may run on the log writer's thread, and a bug in one replica must not stop the log
        // of the whole node.
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(result) => Some(result),
            Err(_) => {
                self.end("internal error: the consensus code panicked".to_owned());
                None
            }
        }
    }

    /// Advances the replica's timers.
    pub(crate) fn tick(&self) {
        self.on(|state, now| {
            // Record this before the tick, in which a leader without a majority steps down.
            state.last_led_at = state.last_led_at.max(state.led_at());
            state.raft.tick(now);
        });
    }

    /// Reads the replica's state under the lock.
    pub(crate) fn inspect<T>(&self, inspect: impl FnOnce(&ReplicaState) -> T) -> T {
        inspect(&self.state.lock())
    }

    /// Ends the run because of an error.
    pub(crate) fn fail(&self, error: &ApplyError) {
        tracing::error!(shard = %self.shared.shard, %error, "stopping the replica after an error");
        self.end(error.to_string());
    }

    pub(crate) fn end(&self, reason: String) {
        self.ended.send_if_modified(|ended| {
            let is_first = ended.is_none();
            ended.get_or_insert(reason);
            is_first
        });
        self.published.stop();
        self.moved.notify_waiters();
    }

    /// Stops the replica, and waits for the state machine to finish its current work.
    pub(crate) async fn close(&self) {
        self.end("the replica is closed".to_owned());
        self.progress.on_closing();
        self.exports.forget();
        {
            let mut state = self.state.lock();
            state.proposed.clear();
            state.reads.clear();
            state.cut.end_pin(CutError::Stopped);
        }
        self.shared.queue.refuse_all(&self.not_running());
        self.machine.retire().await;
    }

    /// Performs the actions that `Raft` has requested.
    fn handle_ready(&self, state: &mut ReplicaState) {
        if state.raft.has_seen_divergence()
            && !self.shared.has_seen_divergence.swap(true, Ordering::Relaxed)
        {
            tracing::error!(
                shard = %self.shared.shard,
                "the replicas have conflicting histories; run `breccia doctor`"
            );
        }
        if let Some(index) = state.raft.contradicted() {
            let reason = format!("a leader's log conflicts with committed entry {index}");
            self.shared.set_health(GroupHealth::Diverged { reason: reason.clone() });
            return self.fail(&ApplyError::Quarantined { reason });
        }
        if let Some(write) = state.raft.take_write()
            && let Some(me) = self.me.upgrade()
            && let Err(error) = self.log.write(write, me)
        {
            return self.end(error.to_string());
        }
        let output = state.raft.take_output(&self.log);
        // Publish before sending: reads must stop relying on the lease before another replica is
        // asked to take over.
        let has_moved = self.published.update(state);
        self.carry_out(state, output);
        state.check_pin();
        self.apply_what_is_committed(state);
        self.ask_for_proposals(state);
        self.answer_reads(state);
        if has_moved {
            self.moved.notify_waiters();
        }
    }

    fn carry_out(&self, state: &ReplicaState, output: Output) {
        for envelope in output.messages {
            self.post(state, envelope);
        }
        for (to, first) in output.fetches {
            self.fetch(to, first);
        }
        for to in output.snapshots {
            self.send_snapshot(to, state);
        }
    }

    fn post(&self, state: &ReplicaState, envelope: Envelope) {
        let Envelope { to, message } = envelope;
        let Some(node) = state.node_of(to) else { return };
        let applied = state.position.log_id.index;
        let proof = match message {
            Message::Append(_) => {
                state.led_at().and_then(|led| state.proofs.issue(to, led, applied))
            }
            _ => None,
        };
        let (shard, from) = (self.shared.shard, self.shared.id);
        let stamp = self.freshness.stamp();
        let peer_message = PeerMessage { shard, from, to, message, proof, stamp };
        match peer_message.is_long() {
            true => self.peers.send_long(node, peer_message, state.raft.depends_on(to)),
            false => self.peers.send(node, peer_message),
        }
    }

    /// Handles a message from a replica on `node`.
    pub(crate) fn on_message(&self, node: NodeId, peer_message: PeerMessage) {
        let PeerMessage { from, message, proof, stamp, .. } = peer_message;
        if let Some(proof) = proof {
            self.freshness.on_proof(&proof);
        }
        let is_full = self.log.is_full()
            || self.is_backlogged.load(Ordering::Relaxed) && is_catch_up(&message);
        self.on(|state, now| {
            if state.node_of(from) != Some(node) {
                state.addresses.insert(from, node);
            }
            if let Message::Appended(_) = message
                && state.proofs.on_stamp(from, stamp, now)
            {
                // The sender has restarted, so the messages in flight to it are lost.
                state.raft.on_unreachable(from);
            }
            state.raft.set_full(is_full);
            state.raft.step(now, from, message);
        });
    }

    /// Reports that messages sent to `node` may have been lost.
    pub(crate) fn on_lost(&self, node: NodeId) {
        self.on(|state, _| {
            let nodes = state.raft.membership().membership.nodes();
            let there = nodes.iter().filter(|(_, on)| **on == node).map(|(replica, _)| *replica);
            for replica in there.collect::<Vec<_>>() {
                state.raft.on_unreachable(replica);
            }
        });
    }
}

/// Whether a message carries entries that were committed without its recipient.
fn is_catch_up(message: &Message) -> bool {
    let Message::Append(append) = message else { return false };
    append.entries.last().is_some_and(|last| last.id.index <= append.committed)
}

impl ReplicaState {
    /// The node that holds another replica.
    pub(crate) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        let nodes = self.raft.membership().membership.nodes();
        nodes.get(&replica).or_else(|| self.addresses.get(&replica)).copied()
    }

    /// The latest time at which this replica was certainly the leader and had applied all writes
    /// acknowledged until then.
    pub(crate) fn led_at(&self) -> Option<Moment> {
        self.raft.led_at()
    }
}

impl LogUser for Replica {
    fn supply(&self) -> Supplied {
        self.is_supply_requested.store(false, Ordering::Release);
        self.on(|state, now| self.enter_proposals(state, now)).unwrap_or_default()
    }

    fn on_durable(&self, number: WriteNumber) {
        self.on(|state, now| {
            state.time_durable(now);
            state.raft.on_durable(now, number);
        });
    }

    fn on_log_failed(&self, error: LogError) {
        self.end(error.to_string());
    }
}
