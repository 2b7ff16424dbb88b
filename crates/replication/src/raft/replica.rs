//! One run of a replica: from opening its log and its machine until it is closed or fails.
//!
//! Whatever happens to the replica happens under one short lock: [`Replica::on`] tells the
//! consensus of the event, and then [carries out](Replica::handle_ready) what that says. Nothing waits in
//! there. What is to be written goes to the node's log, which says when it is durable; what is to be
//! sent goes to the [`Peers`]; entries are applied on threads of their own.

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
use super::freshness::Freshness;
use super::log::{GroupLog, LogError, LogUser, Supplied};
use super::machine::Position;
use super::peers::{Parcel, Peers};
use super::pool::MachineHandle;
use super::progress::Progress;
use super::proposing::Proposed;
use super::published::{Published, Seen};
use super::reading::WaitingRead;
use super::shared::Shared;
use super::snapshot::Exports;
use super::transfer::Traffic;
use super::vouchers::Vouchers;
use crate::consensus::ApplyError;

/// A running replica.
pub(crate) struct Replica {
    pub(crate) shared: Arc<Shared>,
    pub(crate) log: GroupLog,
    pub(crate) machine: MachineHandle,
    pub(crate) peers: Arc<Peers>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) runtime: Handle,
    pub(crate) progress: Arc<Progress>,
    pub(crate) exports: Arc<Exports>,
    pub(crate) freshness: Freshness,
    pub(crate) published: Published,
    /// Whether the log's writer is going to ask for proposals.
    pub(crate) is_asked: AtomicBool,
    /// Woken when another leads, or the members change.
    pub(crate) moved: Notify,
    /// Why the run is over.
    pub(crate) ended: watch::Sender<Option<String>>,
    pub(crate) state: Mutex<State>,
    pub(crate) me: Weak<Replica>,
}

/// What changes while a replica runs.
pub(crate) struct State {
    pub(crate) raft: Raft,
    /// How far the machine is.
    pub(crate) position: Position,
    /// Whether a job that applies entries waits or runs.
    pub(crate) is_applying: bool,
    /// When it last did.
    pub(crate) applied_at: Moment,
    /// Before this moment there is no use in trying, since there is no room.
    pub(crate) apply_from: Moment,
    /// Entries of this replica's own on their way, oldest first.
    pub(crate) proposed: VecDeque<Proposed>,
    /// Since when entries are on their way and none has been answered.
    pub(crate) stuck_since: Option<Moment>,
    /// Since when this replica leads and takes no proposals.
    pub(crate) unready_since: Option<Moment>,
    pub(crate) reads: Vec<WaitingRead>,
    pub(crate) vouchers: Vouchers,
    /// The latest [`State::led_at`] of this run, which still bounds the age of the replica's data
    /// after it has lost the leadership.
    pub(crate) last_led_at: Option<Moment>,
    /// Where replicas are that this one's membership does not name yet.
    pub(crate) addresses: BTreeMap<ReplicaId, NodeId>,
    /// What was last published.
    pub(crate) seen: Seen,
}

impl Replica {
    /// Tells the consensus of an event, and carries out what follows. `None` once the run is over.
    pub(crate) fn on<T>(&self, event: impl FnOnce(&mut State, Moment) -> T) -> Option<T> {
        let mut state = self.state.lock();
        if self.published.is_stopped() {
            return None;
        }
        let run = || {
            let result = event(&mut state, clock::now());
            self.handle_ready(&mut state);
            result
        };
        // A defect in one replica's state must not take the node's log along, whose thread this
        // may be.
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(result) => Some(result),
            Err(_) => {
                self.end("a defect: its consensus panicked".to_owned());
                None
            }
        }
    }

    /// Time passes.
    pub(crate) fn tick(&self) {
        self.on(|state, now| {
            // Before the tick, at which a leader without a majority steps down.
            state.last_led_at = state.last_led_at.max(state.led_at());
            state.raft.tick(now);
        });
    }

    /// Looks at the replica's state.
    pub(crate) fn look<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.state.lock())
    }

    /// Ends the run because something failed.
    pub(crate) fn fail(&self, error: &ApplyError) {
        tracing::error!(shard = %self.shared.shard, %error, "the replica stops");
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

    /// Ends the replica. Waits for a machine that is busy.
    pub(crate) async fn close(&self) {
        self.end("it is closed".to_owned());
        self.progress.on_closing();
        self.exports.forget();
        {
            let mut state = self.state.lock();
            state.proposed.clear();
            state.reads.clear();
        }
        self.shared.queue.refuse_all(&self.not_running());
        self.machine.retire().await;
    }

    /// Carries out what the consensus wants.
    fn handle_ready(&self, state: &mut State) {
        if let Some(index) = state.raft.contradicted() {
            let reason = format!("a leader contradicts the committed entry {index}");
            return self.fail(&ApplyError::Quarantined { reason });
        }
        if let Some(write) = state.raft.take_write()
            && let Some(me) = self.me.upgrade()
            && let Err(error) = self.log.write(write, me)
        {
            return self.end(error.to_string());
        }
        let output = state.raft.take_output(&self.log);
        // Before anything is sent: a lease must not be relied on once another replica was asked to
        // take over.
        let has_moved = self.published.update(state);
        self.carry_out(state, output);
        self.apply_what_is_committed(state);
        self.ask_for_proposals(state);
        self.answer_reads(state);
        if has_moved {
            self.moved.notify_waiters();
        }
    }

    fn carry_out(&self, state: &State, output: Output) {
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

    fn post(&self, state: &State, envelope: Envelope) {
        let Envelope { to, message } = envelope;
        let Some(node) = state.node_of(to) else { return };
        let applied = state.position.log_id.index;
        let voucher = match message {
            Message::Append(_) => {
                state.led_at().and_then(|led| state.vouchers.write(to, led, applied))
            }
            _ => None,
        };
        let (shard, from) = (self.shared.shard, self.shared.id);
        let stamp = self.freshness.stamp();
        let parcel = Parcel { shard, from, to, message, voucher, stamp };
        match parcel.is_long() {
            true => self.peers.send_long(node, parcel, state.raft.depends_on(to)),
            false => self.peers.send(node, parcel),
        }
    }

    /// A message came from a replica on a node.
    pub(crate) fn on_parcel(&self, node: NodeId, parcel: Parcel) {
        let Parcel { from, message, voucher, stamp, .. } = parcel;
        if let Some(voucher) = voucher {
            self.freshness.on_voucher(&voucher);
        }
        let is_full = self.log.is_full();
        self.on(|state, now| {
            if state.node_of(from) != Some(node) {
                state.addresses.insert(from, node);
            }
            if let Message::Appended(_) = message
                && state.vouchers.on_stamp(from, stamp, now)
            {
                // It was started again, and what was on its way to it is lost.
                state.raft.on_unreachable(from);
            }
            state.raft.set_full(is_full);
            state.raft.step(now, from, message);
        });
    }

    /// What was sent to a node may be lost.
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

impl State {
    /// The node that holds another replica.
    pub(crate) fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        let nodes = self.raft.membership().membership.nodes();
        nodes.get(&replica).or_else(|| self.addresses.get(&replica)).copied()
    }

    /// When this replica led for certain, and had applied all that was acknowledged before.
    pub(crate) fn led_at(&self) -> Option<Moment> {
        self.raft.led_at()
    }
}

impl LogUser for Replica {
    fn supply(&self) -> Supplied {
        self.is_asked.store(false, Ordering::Release);
        self.on(|state, now| self.enter_proposals(state, now)).unwrap_or_default()
    }

    fn on_durable(&self, number: WriteNumber) {
        self.on(|state, now| state.raft.on_durable(now, number));
    }

    fn on_log_failed(&self, error: LogError) {
        self.end(error.to_string());
    }
}
