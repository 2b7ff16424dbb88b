//! The group, its network and its clients, and what must always hold.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::time::Duration;

use breccia_raft::{
    Ballot, Envelope, Leavers, LogEntry, LogId, Membership, Message, Moment, Pace, ReadMode, Role,
    StoredMembership,
};
use breccia_types::{LogIndex, NodeId, ReplicaId};
use bytes::Bytes;

use crate::dice::Dice;
use crate::replica::{Replica, Shard};

const PACE: Pace = Pace {
    heartbeat: Duration::from_millis(250),
    lease: Duration::from_millis(1_250),
    lease_trusted: Duration::from_millis(937),
    spread: Duration::from_millis(500),
};
const TICK: u64 = 50_000;

/// What goes wrong.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Chaos {
    pub(crate) network: bool,
    pub(crate) crashes: bool,
    pub(crate) members: bool,
}

#[derive(Debug, Clone)]
enum Event {
    Tick,
    Deliver(ReplicaId, Message),
    Sync,
    Apply,
    Fetched(ReplicaId, LogIndex),
    /// Another replica's shard arrives, with its leader's ballot.
    Snapshot(ReplicaId, Ballot, Box<Shard>),
    SnapshotSent(ReplicaId, Option<LogIndex>),
    Start,
}

/// A read that waits, and the last entry that was acknowledged when it came.
struct Read {
    asked: Moment,
    trust: ReadMode,
    acknowledged: LogIndex,
}

pub(crate) struct World {
    seed: u64,
    dice: Dice,
    chaos: Chaos,
    /// Whether leaders announce only the commits that they have applied.
    applies_first: bool,
    now: u64,
    /// When the clients do something next.
    clients_at: u64,
    events: BinaryHeap<Reverse<(u64, u64, ReplicaId)>>,
    details: BTreeMap<u64, Event>,
    count: u64,
    replicas: BTreeMap<ReplicaId, Replica>,
    /// Until when a replica does nothing.
    paused: BTreeMap<ReplicaId, u64>,
    cut: BTreeSet<(ReplicaId, ReplicaId)>,
    reads: BTreeMap<ReplicaId, Vec<Read>>,
    proposed: u64,
    /// What is in the log at each place, by whoever applied it first.
    chosen: BTreeMap<LogIndex, LogEntry>,
    waiting: BTreeSet<LogId>,
    acknowledged: BTreeSet<LogId>,
    last_acknowledged: LogIndex,
    pub(crate) reads_answered: u64,
    ballots: BTreeSet<Ballot>,
}

impl World {
    pub(crate) fn new(seed: u64, replicas: u64, chaos: Chaos) -> Self {
        let mut dice = Dice::new(seed);
        let ids: Vec<_> = (1..=replicas).map(ReplicaId::new).collect();
        let nodes: BTreeMap<_, _> = ids.iter().map(|id| (*id, NodeId::new(id.get()))).collect();
        let membership = Membership::new(vec![ids.iter().copied().collect()], nodes);
        let position = LogId::new(Ballot::new(0, ReplicaId::new(1)), LogIndex::new(5));
        let membership = membership.expect("every voter has a node");
        let membership = StoredMembership { log_id: Some(position), membership };
        let shard = Shard { position, membership, applied: Vec::new() };
        let mut world = Self {
            seed,
            chaos,
            applies_first: seed % 2 == 1,
            now: 0,
            clients_at: 0,
            events: BinaryHeap::new(),
            details: BTreeMap::new(),
            count: 0,
            replicas: BTreeMap::new(),
            paused: BTreeMap::new(),
            cut: BTreeSet::new(),
            reads: BTreeMap::new(),
            proposed: 0,
            chosen: BTreeMap::new(),
            waiting: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            last_acknowledged: LogIndex::default(),
            reads_answered: 0,
            ballots: BTreeSet::new(),
            dice: dice.clone(),
        };
        for id in ids {
            // Clocks are far apart and differ by up to five per cent.
            let clock = (dice.roll(1 << 40), dice.roll(50_000));
            world.replicas.insert(id, Replica::new(id, shard.clone(), clock));
            world.after(0, id, Event::Start);
            world.after(TICK, id, Event::Tick);
        }
        world
    }

    pub(crate) fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    pub(crate) fn leaderships(&self) -> usize {
        self.ballots.len()
    }

    fn after(&mut self, wait: u64, replica: ReplicaId, event: Event) {
        self.count += 1;
        self.events.push(Reverse((self.now + wait, self.count, replica)));
        self.details.insert(self.count, event);
    }

    fn moment(&self, id: ReplicaId) -> Moment {
        let replica = &self.replicas[&id];
        let drifted = self.now / 1_000 * replica.drift / 1_000;
        Moment::new(replica.offset + self.now + drifted)
    }

    /// Lets time pass, with clients and whatever goes wrong.
    pub(crate) fn run(&mut self, span: Duration) {
        let end = self.now + u64::try_from(span.as_micros()).expect("a span");
        while self.now < end {
            self.step();
            while self.clients_at <= self.now {
                self.clients_at += 1_000 + self.dice.roll(10_000);
                self.propose();
                self.ask();
                if self.dice.once_in(40) {
                    self.go_wrong();
                }
            }
        }
    }

    fn step(&mut self) {
        let Reverse((at, number, id)) = self.events.pop().expect("ticks never end");
        self.now = self.now.max(at);
        let event = self.details.remove(&number).expect("an event");
        if let Some(until) = self.paused.get(&id).copied().filter(|until| *until > self.now) {
            return self.after(until - self.now, id, event);
        }
        self.handle(id, event);
        self.pump(id);
        self.check(id);
    }

    fn handle(&mut self, id: ReplicaId, event: Event) {
        let now = self.moment(id);
        let seed = self.dice.next();
        let replica = self.replicas.get_mut(&id).expect("a replica");
        if let Event::Start = event {
            if replica.raft.is_none() {
                replica.start(now, PACE, seed);
                let raft = replica.raft.as_mut().expect("it runs");
                raft.set_applies_first(self.applies_first);
            }
            return;
        }
        if let Event::Tick = event {
            self.after(TICK, id, Event::Tick);
        }
        let replica = self.replicas.get_mut(&id).expect("a replica");
        let Some(raft) = replica.raft.as_mut() else {
            if let Event::Snapshot(from, ..) = event {
                self.after(50_000, from, Event::SnapshotSent(id, None));
            }
            return;
        };
        match event {
            Event::Start => {}
            Event::Tick => {
                raft.tick(now);
                if self.dice.once_in(30) {
                    replica.flush(self.dice.once_in(3));
                }
            }
            Event::Deliver(from, message) => raft.step(now, from, message),
            Event::Sync => {
                if let Some(number) = replica.sync(1 + seed % 3) {
                    let raft = replica.raft.as_mut().expect("it runs");
                    raft.on_durable(now, number);
                }
            }
            Event::Apply => {
                replica.applies = false;
                if let Some(entry) = replica.apply() {
                    self.on_applied(id, entry);
                }
            }
            Event::Fetched(to, first) => {
                let entries = replica.read(first);
                let raft = replica.raft.as_mut().expect("it runs");
                raft.on_fetched(now, to, (first, entries));
            }
            Event::Snapshot(from, ballot, shard) => {
                let position = shard.position;
                let installs = raft.install(now, from, ballot, position);
                if installs {
                    replica.install(*shard, now);
                }
                self.after(
                    1_000,
                    from,
                    Event::SnapshotSent(id, installs.then_some(position.index)),
                );
            }
            Event::SnapshotSent(to, upto) => raft.on_snapshot_sent(now, to, upto),
        }
    }

    /// Carries out what a replica says.
    fn pump(&mut self, id: ReplicaId) {
        let replica = self.replicas.get_mut(&id).expect("a replica");
        let writes = replica.take_write();
        let Some((output, applies)) = replica.take_output() else { return };
        let Some(raft) = replica.raft.as_mut() else { return };
        let ballot = raft.ballot();
        if raft.role() == Role::Leader {
            self.ballots.insert(ballot);
        }
        if writes {
            // A disk that is slow now and then.
            let longest = if self.dice.once_in(50) { 300_000 } else { 900 };
            let wait = 100 + self.dice.roll(longest);
            self.after(wait, id, Event::Sync);
            self.after(wait + 1, id, Event::Sync);
        }
        for Envelope { to, message } in output.messages {
            self.post(id, to, message);
        }
        for (to, first) in output.fetches {
            self.after(200, id, Event::Fetched(to, first));
        }
        for to in output.snapshots {
            let shard = Box::new(self.replicas[&id].shard.clone());
            if self.chaos.network && self.dice.once_in(3) {
                self.after(50_000, id, Event::SnapshotSent(to, None));
            } else {
                self.after(20_000, to, Event::Snapshot(id, ballot, shard));
            }
        }
        if applies {
            self.after(1, id, Event::Apply);
        }
    }

    fn post(&mut self, from: ReplicaId, to: ReplicaId, message: Message) {
        if self.cut.contains(&(from, to)) {
            return;
        }
        let mut copies = 1;
        let mut wait = 100;
        if self.chaos.network {
            copies = [0, 1, 1, 1, 1, 1, 1, 1, 1, 2][usize::try_from(self.dice.roll(10)).unwrap()];
            let longest = if self.dice.once_in(20) { 2_000_000 } else { 3_000 };
            wait += self.dice.roll(longest);
        }
        for _ in 0..copies {
            self.after(wait, to, Event::Deliver(from, message.clone()));
            wait += self.dice.roll(50_000);
        }
    }

    fn any(&mut self) -> ReplicaId {
        let count = u64::try_from(self.replicas.len()).expect("few");
        ReplicaId::new(self.dice.roll(count) + 1)
    }

    fn propose(&mut self) {
        let id = self.any();
        let now = self.moment(id);
        let commands = Bytes::from(self.proposed.to_string());
        let raft = self.replicas.get_mut(&id).and_then(|replica| replica.raft.as_mut());
        if self.paused.get(&id).is_some_and(|until| *until > self.now) {
            return;
        }
        if let Some(entry) = raft.and_then(|raft| raft.propose(now, commands)) {
            self.proposed += 1;
            self.waiting.insert(entry);
            self.pump(id);
        }
    }

    fn ask(&mut self) {
        let id = self.any();
        let now = self.moment(id);
        let raft = self.replicas.get_mut(&id).and_then(|replica| replica.raft.as_mut());
        let Some(asked) = raft.map(|raft| raft.ask(now)) else { return };
        let trust = if self.dice.once_in(2) { ReadMode::Lease } else { ReadMode::Strict };
        let acknowledged = self.last_acknowledged;
        self.reads.entry(id).or_default().push(Read { asked, trust, acknowledged });
    }

    fn on_applied(&mut self, id: ReplicaId, entry: LogEntry) {
        let seed = self.seed;
        let chosen = self.chosen.entry(entry.id.index).or_insert_with(|| entry.clone());
        assert_eq!(*chosen, entry, "{id} applied another entry, seed {seed}");
        // Whoever proposed it hears of it from the replica that did.
        if entry.id.ballot.replica == id && self.waiting.remove(&entry.id) {
            let voters = self.replicas[&id].raft.as_ref().expect("it runs").membership().clone();
            // Those who vote now may be others than those who committed it.
            let sets = if self.chaos.members { &[] } else { voters.membership.voter_sets() };
            for set in sets {
                let has = |voter: &&ReplicaId| self.replicas[*voter].has_durable(entry.id);
                let count = set.iter().filter(has).count();
                assert!(count > set.len() / 2, "{} is on {count} disks, seed {seed}", entry.id);
            }
            self.acknowledged.insert(entry.id);
            self.last_acknowledged = self.last_acknowledged.max(entry.id.index);
        }
    }

    /// Answers reads that may be, and sees that they miss nothing.
    fn check(&mut self, id: ReplicaId) {
        let now = self.moment(id);
        let replica = self.replicas.get_mut(&id).expect("a replica");
        let Some(raft) = replica.raft.as_mut() else {
            self.reads.remove(&id);
            return;
        };
        assert!(!raft.has_seen_divergence(), "seed {}", self.seed);
        if self.applies_first && raft.lease_until().is_some_and(|until| now < until) {
            let furthest = self.chosen.keys().next_back().copied().unwrap_or_default();
            let is_first = replica.shard.position.index >= furthest;
            assert!(is_first, "{id} has a lease, but another replica is ahead, seed {}", self.seed);
        }
        let reads = self.reads.entry(id).or_default();
        reads.retain(|read| {
            let Some(index) = raft.read(now, read.asked, read.trust) else {
                return now.since(read.asked) < PACE.lease;
            };
            assert!(index >= read.acknowledged, "{id} reads old data, seed {}", self.seed);
            self.reads_answered += 1;
            false
        });
    }

    fn go_wrong(&mut self) {
        let (id, other) = (self.any(), self.any());
        if self.chaos.network {
            match self.dice.roll(6) {
                0 => self.cut.extend([(id, other), (other, id)]),
                1 => self.cut.extend([(id, other)]),
                2 => self.cut.extend((1..=9).map(|to| (id, ReplicaId::new(to)))),
                _ => self.cut.clear(),
            }
        }
        if self.chaos.crashes {
            match self.dice.roll(4) {
                0 => {
                    self.replicas.get_mut(&id).expect("a replica").crash();
                    // What was on its way to the old process does not reach the new one.
                    let wait = self.dice.roll(2_000_000);
                    self.after(wait, id, Event::Start);
                }
                1 => {
                    let until = self.now + self.dice.roll(3_000_000);
                    self.paused.insert(id, until);
                }
                _ => {}
            }
        }
        self.change_leader_or_members(id, other);
        self.pump(id);
    }

    fn change_leader_or_members(&mut self, id: ReplicaId, other: ReplicaId) {
        let now = self.moment(id);
        let wanted: BTreeSet<_> = (0..3).map(|_| self.any()).collect();
        let changes = self.chaos.members && self.dice.once_in(2);
        let transfers = (self.chaos.members || self.chaos.network) && self.dice.once_in(4);
        let raft = self.replicas.get_mut(&id).and_then(|replica| replica.raft.as_mut());
        let Some(raft) = raft else { return };
        if changes {
            let nodes = raft.membership().membership.nodes().clone();
            // Refused unless it leads and nothing else is under way.
            let _ = raft.change_members(now, wanted, nodes, Leavers::Learn);
        } else if transfers {
            raft.transfer(now, other);
        }
    }

    /// Ends all faults; then everything acknowledged must be everywhere, in one order.
    pub(crate) fn heal_and_agree(&mut self) {
        self.chaos = Chaos::default();
        self.cut.clear();
        self.paused.clear();
        for id in self.replicas.keys().copied().collect::<Vec<_>>() {
            self.after(0, id, Event::Start);
        }
        let (before, seed) = (self.acknowledged.len(), self.seed);
        self.run(Duration::from_secs(15));
        assert!(
            self.acknowledged.len() > before + 10,
            "nothing is written, seed {seed}: {}",
            self.describe()
        );
        assert!(self.reads_answered > 0);
        // What is on its way arrives.
        for _ in 0..20_000 {
            self.step();
        }
        let all: Vec<_> = self.replicas.values().map(|replica| &replica.shard.applied).collect();
        let agree = all.windows(2).all(|pair| pair[0] == pair[1]);
        assert!(agree, "replicas differ, seed {seed}: {}", self.describe());
        let held: BTreeSet<_> = all[0].iter().map(|(id, _)| *id).collect();
        assert!(self.acknowledged.is_subset(&held), "something is lost, seed {seed}");
        let distinct: BTreeSet<_> = all[0].iter().map(|(_, commands)| commands).collect();
        assert_eq!(distinct.len(), held.len(), "something came twice, seed {seed}");
    }

    /// Crashes the leader for good. How long nothing is acknowledged then.
    pub(crate) fn kill_leader_and_wait(&mut self) -> Duration {
        let leads = |replica: &&mut Replica| {
            replica.raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader)
        };
        let leader = self.replicas.values_mut().find(leads).expect("a leader");
        leader.crash();
        let (died, before) = (self.now, self.acknowledged.len());
        while self.acknowledged.len() == before {
            self.run(Duration::from_millis(1));
        }
        Duration::from_micros(self.now - died)
    }

    /// How everyone stands.
    fn describe(&self) -> String {
        let of = |replica: &Replica| format!("\n{} {:?}", replica.id, replica.raft);
        self.replicas.values().map(of).collect()
    }
}
