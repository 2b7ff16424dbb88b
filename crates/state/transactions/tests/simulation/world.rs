//! Simulated time, the network, and the faults of shards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_ring::Placement;
use breccia_shard::rules::{FeedRule, TableRules};
use breccia_shard::split::{self, Child};
use breccia_shard::transactions::{self, Attempt, Decision, Request};
use breccia_shard::upgrade;
use breccia_types::{Command, Epoch, Level, Outcome, Partition, RequestError, ShardId, Timestamp};
use futures::channel::oneshot;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::judge::Judge;
use crate::leader::Leader;
use crate::replica::Replica;
use crate::rows::{Row, Table};
use crate::safety::Rule;
use crate::statements;

pub(crate) const NODES: usize = 3;
const START: Timestamp = Timestamp::from_micros(1_800_000_000_000_000);

pub(crate) type Response = Result<Outcome, RequestError>;
pub(crate) type Filter = fn(&Message) -> bool;
type Event = Box<dyn FnOnce(&mut World) + Send>;

#[derive(Clone)]
pub(crate) struct Message {
    pub(crate) number: u64,
    pub(crate) shard: ShardId,
    pub(crate) command: Command,
    /// The decoded command, unless it is a plain write.
    pub(crate) request: Option<Request>,
    /// The client's call on whose behalf the message was sent.
    pub(crate) call: Option<usize>,
    pub(crate) deadline: Duration,
    /// Whether a second copy exists, so that no rejection of this one is definite.
    pub(crate) is_repeated: bool,
}

/// A situation that the runs must reach, or else they prove too little.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Situation {
    DecisionMetSplitOfItsSlots,
    MergesFinishedOutOfOrder,
    PartRecreated,
    RetryFoundOpenDecision,
    DecisionCameAfterAbort,
    AttemptExpired,
    PrepareWaited,
    WaitTimedOut,
    PinsWereSnapshot,
    PinsAdvanced,
    LaterFinishReplayed,
    PinLost,
    CommittedAtValidation,
}

pub(crate) struct NodeState {
    pub(crate) placement: Arc<Placement>,
    pub(crate) skew: Duration,
}

pub(crate) struct World {
    pub(crate) random: StdRng,
    pub(crate) elapsed: Duration,
    pub(crate) placement: Arc<Placement>,
    pub(crate) leaders: BTreeMap<ShardId, Leader>,
    pub(crate) nodes: [NodeState; NODES],
    pub(crate) working: BTreeSet<Attempt>,
    pub(crate) unsettled: Vec<Attempt>,
    pub(crate) judge: Judge,
    /// The decision of each order that has committed.
    pub(crate) decisions: BTreeMap<usize, Decision>,
    pub(crate) reached: BTreeSet<Situation>,
    pub(crate) removed: Option<Rule>,
    /// Whether random clients also send edits.
    pub(crate) has_statements: bool,
    /// Whether orders without a request id validate their reads instead of locking them.
    pub(crate) has_validation: bool,
    /// The probability of each kind of fault for each message.
    pub(crate) fault_rate: f64,
    /// Selects the messages that stay in `held` until a test releases them.
    pub(crate) holds: Filter,
    pub(crate) held: Vec<Message>,
    /// Selects the messages whose responses are lost.
    pub(crate) mutes: Filter,
    pub(crate) repeatable: Vec<Message>,
    /// The number of messages and responses that have arrived.
    pub(crate) steps: usize,
    /// The events by their time, and then by their number.
    events: BTreeMap<(Duration, u64), Event>,
    senders: BTreeMap<u64, oneshot::Sender<Response>>,
    last_number: u64,
}

impl Message {
    pub(crate) const fn is_decide(&self) -> bool {
        matches!(self.request, Some(Request::Decide(_)))
    }

    pub(crate) const fn is_finish(&self) -> bool {
        matches!(self.request, Some(Request::Finish(_)))
    }

    pub(crate) const fn is_prepare(&self) -> bool {
        matches!(self.request, Some(Request::Prepare(_)))
    }

    pub(crate) fn commits_across_shards(&self) -> bool {
        self.request.as_ref().is_some_and(|request| !request.participants().is_empty())
    }

    /// Whether the sender may get the response of any copy.
    pub(crate) const fn may_be_retried(&self) -> bool {
        self.command.request_id.is_some() || (self.request.is_some() && !self.is_decide())
    }
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let placement = Arc::new(Placement::even(Epoch::new(1), 3).unwrap());
        let leaders = placement.shards().map(|(id, _)| {
            let mut replica = Replica::open(id, BTreeMap::new());
            replica.apply(&upgrade::raise_to(Level::KNOWN), START).unwrap();
            (id, Leader::new(replica))
        });
        let node = |_| NodeState { placement: Arc::clone(&placement), skew: Duration::ZERO };
        Self {
            random: StdRng::seed_from_u64(seed),
            elapsed: Duration::ZERO,
            leaders: leaders.collect(),
            nodes: std::array::from_fn(node),
            placement,
            working: BTreeSet::new(),
            unsettled: Vec::new(),
            judge: Judge::default(),
            decisions: BTreeMap::new(),
            reached: BTreeSet::new(),
            removed: None,
            has_statements: false,
            has_validation: false,
            fault_rate: 0.0,
            holds: |_| false,
            held: Vec::new(),
            mutes: |_| false,
            repeatable: Vec::new(),
            steps: 0,
            events: BTreeMap::new(),
            senders: BTreeMap::new(),
            last_number: 0,
        }
    }

    pub(crate) fn set_feeds(&mut self, revision: u64, tables: &[Table]) {
        let retention = Duration::from_secs(86_400);
        let partition = Partition::WholeKey;
        let rule = FeedRule { id: 1, retention, partition, is_versioned: false };
        let feeds = tables.iter().map(|table| (table.id(), rule)).collect();
        let typed = [(Table::Stock.id(), 1)].into();
        let schemas = [(Table::Stock.id(), statements::schema_rule())].into();
        self.install(&TableRules { revision, feeds, typed, schemas, ..TableRules::default() });
    }

    pub(crate) fn install(&mut self, rules: &TableRules) {
        for Leader { replica, .. } in self.leaders.values_mut() {
            replica.apply(&rules.command(), replica.time()).unwrap();
        }
    }

    pub(crate) fn clock(&self, skew: Duration) -> Timestamp {
        START.saturating_add(self.elapsed + skew)
    }

    pub(crate) fn shard_of(&self, row: Row) -> ShardId {
        self.placement.shard_of(row.slot())
    }

    pub(crate) fn replica_of(&self, row: Row) -> &Replica {
        &self.leaders[&self.shard_of(row)].replica
    }

    pub(crate) fn leader(&mut self, shard: ShardId) -> &mut Leader {
        self.leaders.get_mut(&shard).unwrap()
    }

    pub(crate) fn after(
        &mut self,
        delay: Duration,
        event: impl FnOnce(&mut Self) + Send + 'static,
    ) {
        self.last_number += 1;
        self.events.insert((self.elapsed + delay, self.last_number), Box::new(event));
    }

    pub(crate) fn advance(&mut self) {
        let ((time, _), event) = self.events.pop_first().expect("the resolver always has a timer");
        self.elapsed = time;
        event(self);
    }

    pub(crate) fn is_faulty(&mut self) -> bool {
        self.random.random_bool(self.fault_rate)
    }

    pub(crate) fn up_to(&mut self, millis: u64) -> Duration {
        Duration::from_micros(self.random.random_range(100..millis * 1000))
    }

    pub(crate) fn latency(&mut self) -> Duration {
        let millis =
            if self.is_faulty() { [30, 300, 4000][self.random.random_range(0..3)] } else { 3 };
        self.up_to(millis)
    }

    pub(crate) fn send(
        &mut self,
        shard: ShardId,
        command: Command,
        call: Option<usize>,
        deadline: Duration,
    ) -> oneshot::Receiver<Response> {
        let (sender, receiver) = oneshot::channel();
        let number = self.last_number;
        self.senders.insert(number, sender);
        self.after(deadline.saturating_sub(self.elapsed), move |world| {
            world.complete(number, Err(RequestError::DeadlineExceeded));
        });
        let request = (command.service == transactions::SERVICE_ID)
            .then(|| Request::decode(command.payload.clone()).unwrap());
        let mut message =
            Message { number, shard, command, request, call, deadline, is_repeated: false };
        if (self.holds)(&message) {
            self.held.push(message);
            return receiver;
        }
        if self.is_faulty() {
            // The connection breaks, which does not tell whether the message will arrive.
            self.respond(&message, Err(RequestError::OutcomeUnknown { shard }));
            if self.random.random_bool(0.5) {
                self.transmit_late(message);
            }
            return receiver;
        }
        if message.may_be_retried() && self.is_faulty() {
            message.is_repeated = true;
            self.transmit_late(message.clone());
        }
        self.transmit(message);
        receiver
    }

    pub(crate) fn transmit(&mut self, message: Message) {
        let latency = self.latency();
        self.after(latency, |world| world.arrive(message));
    }

    pub(crate) fn transmit_late(&mut self, message: Message) {
        let delay = self.up_to(50);
        self.after(delay, |world| world.transmit(message));
    }

    pub(crate) fn release(&mut self) {
        self.holds = |_| false;
        for message in std::mem::take(&mut self.held) {
            self.transmit(message);
        }
    }

    pub(crate) fn respond(&mut self, message: &Message, mut response: Response) {
        let is_in_doubt = message.is_repeated && !matches!(response, Ok(Ok(_)));
        if is_in_doubt || (self.mutes)(message) || self.is_faulty() {
            response = Err(RequestError::OutcomeUnknown { shard: message.shard });
        }
        let response = self.weaken_response(message, response);
        let number = message.number;
        let latency = self.latency();
        self.after(latency, move |world| world.complete(number, response));
    }

    fn complete(&mut self, number: u64, response: Response) {
        if let Some(sender) = self.senders.remove(&number) {
            self.steps += 1;
            _ = sender.send(response);
        }
    }

    /// Replaces a leader, which loses its queue and its pins. Without downtime, this is a transfer,
    /// which passes the clock on. Otherwise the successor has another clock, and waits for the lease.
    pub(crate) fn restart(&mut self, shard: ShardId, downtime: Duration) {
        let batch_entries = self.random.random_range(2..20);
        let back_at = self.elapsed + downtime;
        let leader = self.leader(shard);
        leader.replica.restart(batch_entries);
        leader.term += 1;
        leader.down_until = back_at.max(leader.down_until);
        if !downtime.is_zero() {
            (leader.skew, leader.seen) = (Duration::ZERO, Timestamp::MIN);
            leader.down_until = back_at.max(leader.leased_until);
        }
        for message in std::mem::take(&mut leader.queue) {
            self.respond(&message, Err(RequestError::OutcomeUnknown { shard }));
        }
    }

    /// Splits a shard just below a row, unless it begins there. The nodes learn of it later.
    pub(crate) fn split_below(&mut self, row: Row) {
        let parent = self.shard_of(row);
        let at = row.slot().get();
        let Ok(next) = self.placement.after_split(parent, at) else { return };
        let Leader { mut replica, queue, seen, .. } = self.leaders.remove(&parent).unwrap();
        replica.apply(&split::seal(at), replica.time().max(seen)).unwrap();
        for id in next.successors(parent) {
            let slots = next.slot_range(id).unwrap();
            let child = Child { parent, is_lower: *slots.start() < at, slots };
            self.leaders.insert(id, Leader::new(replica.child(id, &child)));
        }
        self.placement = Arc::new(next.after_retiring(parent));
        for node in 0..NODES {
            let delay = self.up_to(200);
            self.after(delay, move |it| it.nodes[node].placement = Arc::clone(&it.placement));
        }
        for message in queue {
            self.transmit(message);
        }
    }
}
