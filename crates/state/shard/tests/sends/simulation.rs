//! A seeded simulation of sends between shards.
//!
//! The state machines, the outbox and the receiver's checks are the real ones. Messages and
//! proposals are lost, duplicated and delayed. Deposed leaders keep working on their last state, an
//! operator drops sends, keys cancel timers that are firing, the clock jumps by a day, and the whole
//! cluster is restored to an earlier cut.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_shard::DroppedTables;
use breccia_shard::commit::envelope::{Envelope, Outcome, Rejection, Target};
use breccia_shard::commit::outbox::{Batch, Outbox, Progress};
use breccia_shard::commit::pending::{
    PARKED_AFTER, PendingCall, Queue, Timer, TimerName, slot_of_key,
};
use breccia_shard::commit::receipts::{Attempt, Delivery, Origin};
use breccia_shard::commit::{Call, Commit, Committed, Operation, find_timer};
use breccia_store::Transaction;
use breccia_types::{ShardId, Slot, Timestamp};
use bytes::Bytes;

use crate::application::{
    CANCELED, COMPENSATED, RAN, SENT, SENT_UNORDERED, append, check, entry_of, envelope, journal,
};
use crate::shard::Shard;

const SHARDS: usize = 3;
const STEPS: usize = 1_500;
const SEEDS: u64 = 30;

#[test]
fn sends_end_once_and_in_order_under_all_faults() {
    let mut total = BTreeMap::new();
    for seed in 0..SEEDS {
        let counts = simulate(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        counts.into_iter().for_each(|(entry, count)| *total.entry(entry).or_insert(0) += count);
    }
    for entry in [RAN, COMPENSATED, CANCELED] {
        assert!(total[&entry] > 100, "too few calls ended as {}: {total:?}", char::from(entry));
    }
}

#[test]
fn without_receipts_a_send_runs_twice() {
    assert_runs_twice_without(b"R");
}

#[test]
fn without_floors_a_send_runs_twice() {
    assert_runs_twice_without(b"F");
}

fn assert_runs_twice_without(records: &'static [u8]) {
    let mut results = Vec::new();
    for seed in 0..SEEDS {
        match simulate(seed, Some(records)) {
            Err(error) if error.ends_with("ended twice") => return,
            result => results.push(result),
        }
    }
    panic!("the simulation missed the fault: {results:?}");
}

/// Runs one simulation. The records that start with `erased` are deleted after each commit.
fn simulate(seed: u64, erased: Option<&'static [u8]>) -> Result<BTreeMap<u8, usize>, String> {
    let mut world = World::new(seed, erased);
    for _ in 0..STEPS {
        world.step();
    }
    let settled = world.settle();
    let journal_of = |key: &Bytes| journal(&world.shards[shard_of_key(key)].view(world.now), key);
    let counts = check(&world.keys.iter().map(journal_of).collect::<Vec<_>>())?;
    settled?;
    for shard in world.shards.iter().filter(|_| erased.is_none()) {
        assert_eq!(shard.replica().records(b""), shard.records(b""), "replicas differ: {seed}");
        assert_eq!((shard.records(b"P"), shard.records(b"N")), (vec![], vec![]), "seed {seed}");
    }
    Ok(counts)
}

struct World {
    random: u64,
    now: Timestamp,
    is_faulty: bool,
    erased: Option<&'static [u8]>,
    keys: Vec<Bytes>,
    shards: Vec<Shard>,
    backup: Option<Vec<Shard>>,
    leaders: Vec<Leader>,
    /// The batches in flight and their leaders, by ticket.
    flights: BTreeMap<u32, (usize, Batch)>,
    network: Vec<Message>,
    /// Messages that arrive much later.
    late: Vec<Message>,
    last_id: u32,
}

struct Leader {
    shard: usize,
    outbox: Outbox,
    /// The state at which the leader was deposed.
    last_state: Option<Shard>,
}

#[derive(Clone)]
enum Message {
    /// Applies commits, and sends the next message if all were written.
    Propose(usize, Vec<Commit>, Option<Box<Message>>),
    Deliver(usize, Vec<Delivery>, Sender),
    Respond(Vec<Attempt>, Sender),
    Finish(u32, Vec<Progress>),
}

#[derive(Clone)]
enum Sender {
    Leader { ticket: u32, origin: Origin },
    Operator(Box<PendingCall>),
}

fn shard_of(slot: Slot) -> usize {
    usize::from(slot.get()) % SHARDS
}

fn shard_of_key(key: &[u8]) -> usize {
    shard_of(slot_of_key(key))
}

fn origin_of(delivery: &Delivery) -> Origin {
    let is_local = shard_of(delivery.home) == shard_of(delivery.slot());
    if is_local { Origin::SameShard } else { Origin::OtherShard }
}

fn operating(operation: Operation) -> Call {
    Call { operations: vec![operation], ..Call::default() }
}

impl World {
    fn new(seed: u64, erased: Option<&'static [u8]>) -> Self {
        let candidates = || (0..).map(|number| Bytes::from(format!("key-{number}")));
        let two_of = |shard| candidates().filter(move |key| shard_of_key(key) == shard).take(2);
        let mut world = Self {
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            now: Timestamp::from_micros(1 << 50),
            is_faulty: true,
            erased,
            keys: (0..SHARDS).flat_map(two_of).collect(),
            shards: Vec::new(),
            backup: None,
            leaders: Vec::new(),
            flights: BTreeMap::new(),
            network: Vec::new(),
            late: Vec::new(),
            last_id: 0,
        };
        world.start((0..SHARDS).map(|_| Shard::new()).collect());
        world
    }

    fn start(&mut self, shards: Vec<Shard>) {
        let leader = |shard| Leader { shard, outbox: Outbox::default(), last_state: None };
        (self.shards, self.leaders) = (shards, (0..SHARDS).map(leader).collect());
        (self.flights, self.network, self.late) = (BTreeMap::new(), Vec::new(), Vec::new());
    }

    /// A number below `bound`, from a linear congruential generator.
    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(self.random >> 33).expect("31 bits") % bound.max(1)
    }

    fn has_fault(&mut self, one_in: usize) -> bool {
        self.is_faulty && self.below(one_in) == 0
    }

    fn next_id(&mut self) -> u32 {
        self.last_id += 1;
        self.last_id
    }

    fn step(&mut self) {
        self.now = self.now.saturating_add(Duration::from_millis(20));
        let (shard, leader) = (self.below(SHARDS), self.below(self.leaders.len()));
        match self.below(1_000) {
            0..80 => self.send(),
            80..110 => self.change_timer(),
            110..150 => self.fire(shard),
            150..170 => self.drop_send(shard),
            170..280 => self.plan(leader),
            280..310 => self.time_out(),
            310..320 => self.retry(shard),
            320..335 => {
                let at = self.below(self.late.len());
                self.network.extend((at < self.late.len()).then(|| self.late.swap_remove(at)));
            }
            335..339 => self.depose(shard),
            339..341 => self.now = self.now.saturating_add(PARKED_AFTER),
            341..343 => match self.backup.take() {
                Some(backup) => self.start(backup),
                None => self.backup = Some(self.shards.iter().map(Shard::replica).collect()),
            },
            _ => self.receive(),
        }
    }

    /// Ends the faults, and runs until nothing is pending.
    fn settle(&mut self) -> Result<(), String> {
        self.is_faulty = false;
        for _ in 0..300 {
            while !self.network.is_empty() {
                self.receive();
            }
            while !self.flights.is_empty() {
                self.time_out();
            }
            if self.shards.iter().all(|shard| shard.counts().total() == 0) {
                if self.late.is_empty() {
                    return Ok(());
                }
                self.network.append(&mut self.late);
            }
            self.now = self.now.saturating_add(Duration::from_secs(60));
            for shard in 0..SHARDS {
                self.retry(shard);
                self.fire(shard);
                self.plan(shard);
            }
        }
        Err(format!(
            "calls remain: {:?}",
            self.shards.iter().map(Shard::counts).collect::<Vec<_>>()
        ))
    }

    fn post(&mut self, message: Message) {
        if self.has_fault(8) {
            self.late.push(message.clone());
        }
        let copies = if self.has_fault(12) { 0 } else { 1 + usize::from(self.has_fault(12)) };
        self.network.extend(std::iter::repeat_n(message, copies));
    }

    fn propose(&mut self, slot: Slot, call: Call) {
        let commit = self.shards[shard_of(slot)].commit_of(slot, vec![call]);
        self.post(Message::Propose(shard_of(slot), vec![commit], None));
    }

    fn two_keys(&mut self) -> [Bytes; 2] {
        let (from, to) = (self.below(self.keys.len()), self.below(self.keys.len()));
        [from, to].map(|key| self.keys[key].clone())
    }

    fn send(&mut self) {
        let ([from, to], mut call, mut entries) = (self.two_keys(), Call::default(), Vec::new());
        for _ in 0..=self.below(4) {
            let (id, is_lenient) = (self.next_id(), self.below(6) == 0);
            entries.extend(entry_of(if is_lenient { SENT_UNORDERED } else { SENT }, id));
            call.operations
                .push(Operation::Send(Envelope { is_lenient, ..envelope(&from, &to, id) }));
        }
        call.writes.push(append(&self.shards[shard_of_key(&from)].view(self.now), &from, &entries));
        self.propose(slot_of_key(&from), call);
    }

    /// Replaces or cancels the timer of a key.
    fn change_timer(&mut self) {
        let ([from, other], id, choice) = (self.two_keys(), self.next_id(), self.below(3));
        let name = TimerName { service: "a.B".to_owned(), name: "t".to_owned() };
        let view = self.shards[shard_of_key(&from)].view(self.now);
        let mut entries = Vec::new();
        if let Some(earlier) = find_timer(&view, &from, &name).expect("reads") {
            let earlier = earlier.find(&view).expect("reads").expect("a timer with that name");
            entries.push(CANCELED);
            entries.extend(&earlier.envelope.target.request[1..]);
        }
        let operation = if choice == 0 {
            Operation::CancelTimer { key: from.clone(), name }
        } else {
            entries.extend(entry_of(SENT_UNORDERED, id));
            let timer = Timer { name: Some(name), due: self.now, every: None, tick: None };
            Operation::SetTimer(
                envelope(&from, if choice == 1 { &from } else { &other }, id),
                timer,
            )
        };
        let writes = vec![append(&view, &from, &entries)];
        self.propose(slot_of_key(&from), Call { writes, ..operating(operation) });
    }

    fn fire(&mut self, shard: usize) {
        let Some(call) = self.shards[shard].calls(Queue::Timers).into_iter().next() else { return };
        let (id, Envelope { from, target, .. }) = (call.id, &call.envelope);
        let decided = if target.key() != Some(from) {
            operating(Operation::Fire { id, key: None })
        } else if self.has_fault(4) {
            operating(Operation::Fail { id, failure: call.failed("failed", self.now) })
        } else {
            let writes = vec![append(&self.shards[shard].view(self.now), from, &target.request)];
            Call { writes, ..operating(Operation::End { id, outcome: Outcome::Done }) }
        };
        self.propose(id.home, decided);
    }

    fn drop_send(&mut self, shard: usize) {
        let mut calls = self.shards[shard].calls(Queue::Sends);
        calls.retain(|call| !call.envelope.or_else.is_empty());
        if let Some(call) = calls.get(self.below(calls.len())) {
            let (delivery, sender) = (Delivery::dropping(call, true), Box::new(call.clone()));
            let to = shard_of(delivery.slot());
            self.post(Message::Deliver(to, vec![delivery], Sender::Operator(sender)));
        }
    }

    fn retry(&mut self, shard: usize) {
        let calls = self.shards[shard].calls(Queue::Sends);
        for id in calls.iter().filter(|call| call.is_parked()).map(|call| call.id) {
            self.propose(id.home, operating(Operation::Retry { id }));
        }
    }

    /// Elects a new leader. The current leader of a shard is the one at the shard's index.
    fn depose(&mut self, shard: usize) {
        let last_state = Some(self.shards[shard].replica());
        let outbox = std::mem::take(&mut self.leaders[shard].outbox);
        for (leader, _) in self.flights.values_mut().filter(|(leader, _)| *leader == shard) {
            *leader = self.leaders.len();
        }
        self.leaders.push(Leader { shard, outbox, last_state });
    }

    fn plan(&mut self, leader: usize) {
        let Leader { shard, outbox, last_state } = &mut self.leaders[leader];
        let view = last_state.as_ref().unwrap_or(&self.shards[*shard]).view(self.now);
        let id_of = |slot| ShardId::new(u32::try_from(shard_of(slot)).expect("few shards"));
        for batch in outbox.plan(&view, self.now, id_of).expect("reads").batches {
            let (ticket, first) = (self.next_id(), &batch.deliveries[0]);
            let sender = Sender::Leader { ticket, origin: origin_of(first) };
            self.post(Message::Deliver(shard_of(first.slot()), batch.deliveries.clone(), sender));
            self.flights.insert(ticket, (leader, batch));
        }
    }

    fn time_out(&mut self) {
        if let Some(ticket) = self.flights.keys().next() {
            self.finish(*ticket, &[]);
        }
    }

    fn finish(&mut self, ticket: u32, progress: &[Progress]) {
        if let Some((leader, batch)) = self.flights.remove(&ticket) {
            self.leaders[leader].outbox.finish(batch, progress, self.now);
        }
    }

    fn receive(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.below(self.network.len());
        match self.network.swap_remove(at) {
            Message::Propose(shard, commits, next) => {
                let (shard, mut is_written) = (&mut self.shards[shard], true);
                for commit in commits {
                    self.now = self.now.next();
                    is_written &= shard.apply(&commit, self.now) == Committed::Done;
                }
                self.erased.into_iter().for_each(|records| shard.erase(records));
                next.into_iter().filter(|_| is_written).for_each(|next| self.post(*next));
            }
            Message::Deliver(shard, deliveries, sender) => self.accept(shard, &deliveries, sender),
            Message::Respond(attempts, Sender::Leader { ticket, origin }) => {
                self.complete(ticket, attempts, origin);
            }
            Message::Respond(attempts, Sender::Operator(call)) => {
                if let [Attempt::Ended(outcome)] = &attempts[..] {
                    let end = Operation::End { id: call.id, outcome: outcome.clone() };
                    self.propose(call.id.home, operating(end));
                }
            }
            Message::Finish(ticket, progress) => self.finish(ticket, &progress),
        }
    }

    /// Decides deliveries on the receiver, with one commit for each.
    fn accept(&mut self, shard: usize, deliveries: &[Delivery], sender: Sender) {
        let (mut attempts, mut commits) = (Vec::new(), Vec::new());
        for delivery in deliveries {
            let moods: Vec<_> =
                delivery.sends.iter().map(|_| (self.has_fault(5), self.has_fault(5))).collect();
            let (state, origin) = (&self.shards[shard], origin_of(delivery));
            let (mut work, mut calls) = (state.view(self.now), Vec::new());
            for (at, (send, mood)) in delivery.sends.iter().zip(moods).enumerate() {
                let known = delivery.check(&work, (at, origin), |_| false).expect("reads");
                let (attempt, mut call) = match (known, delivery.imposed.clone()) {
                    (Some(known), _) => {
                        attempts.push(known);
                        continue;
                    }
                    (None, Some(outcome)) => (Attempt::Ended(outcome), Call::default()),
                    (None, None) => run(&work, &send.target, mood),
                };
                if let Attempt::Ended(outcome) = &attempt {
                    call.operations.push(delivery.end(send, origin, outcome.clone()));
                    call.apply(&mut work, &mut DroppedTables::default()).expect("applies");
                    calls.push(call);
                }
                attempts.push(attempt);
            }
            commits.extend((!calls.is_empty()).then(|| state.commit_of(delivery.slot(), calls)));
        }
        self.post(Message::Propose(
            shard,
            commits,
            Some(Message::Respond(attempts, sender).into()),
        ));
    }

    /// Decides the sender's commits for the responses to a batch.
    fn complete(&mut self, ticket: u32, attempts: Vec<Attempt>, origin: Origin) {
        let Some((leader, batch)) = self.flights.get(&ticket) else { return };
        let Leader { shard, last_state, .. } = &self.leaders[*leader];
        let state = last_state.as_ref().unwrap_or(&self.shards[*shard]);
        let (mut by_home, mut progress) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for (call @ PendingCall { id, .. }, attempt) in batch.calls.iter().zip(attempts) {
            let (operation, made) = match attempt {
                Attempt::Ended(_) if origin == Origin::SameShard => (None, Progress::Ended),
                Attempt::Ended(outcome) => {
                    (Some(Operation::End { id: *id, outcome }), Progress::Ended)
                }
                Attempt::Failed(error) => {
                    let failure = call.failed(&error, self.now);
                    (Some(Operation::Fail { id: *id, failure }), Progress::Failed)
                }
                Attempt::Deferred => (None, Progress::Unchanged),
            };
            let is_possible =
                |it: &Operation| it.is_possible(&state.view(self.now)).expect("reads");
            by_home
                .entry(id.home)
                .or_default()
                .extend(operation.filter(is_possible).map(operating));
            progress.push(made);
        }
        by_home.retain(|_, calls| !calls.is_empty());
        let commits = by_home.into_iter().map(|(home, calls)| state.commit_of(home, calls));
        let finish = Some(Box::new(Message::Finish(ticket, progress)));
        self.post(Message::Propose(*shard, commits.collect(), finish));
    }
}

/// A function that may fail, reject or succeed on each attempt. A compensation is never rejected.
fn run(work: &Transaction<'_>, target: &Target, (fails, rejects): (bool, bool)) -> (Attempt, Call) {
    if fails {
        return (Attempt::Failed("failed".to_owned()), Call::default());
    }
    if rejects && target.request[0] == RAN {
        return (Attempt::Ended(Outcome::Rejected(Rejection::new(9, "no", &[]))), Call::default());
    }
    let writes = vec![append(work, target.key().expect("a key"), &target.request)];
    (Attempt::Ended(Outcome::Done), Call { writes, ..Call::default() })
}
