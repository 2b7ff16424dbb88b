//! Rare turns of events, each of which once broke something, told message by message.

#![allow(clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests panic")]

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use breccia_raft::{
    Appended, Ballot, Change, ChangeRefused, Content, Entries, Envelope, ForcedMembership,
    LONG_MESSAGE_BYTES, LogEntry, LogId, LogIds, Membership, Message, Moment, Pace, Raft, ReadMode,
    Restored, Role, StoredMembership, VoteReason, VoteRequest, Write,
};
use breccia_types::{LogIndex, NodeId, ReplicaId};
use bytes::Bytes;

const PACE: Pace = Pace {
    heartbeat: Duration::from_millis(250),
    lease: Duration::from_millis(1_250),
    lease_trusted: Duration::from_millis(937),
    spread: Duration::from_millis(500),
};

/// A log in memory.
#[derive(Debug, Clone, Default)]
struct Log {
    promised: Ballot,
    entries: Vec<LogEntry>,
}

struct Replica {
    raft: Raft,
    written: Log,
    durable: Log,
    on_the_way: VecDeque<Write>,
    /// Whether what is written becomes durable at once.
    syncs: bool,
}

/// A group whose messages take a millisecond.
struct Group {
    millis: u64,
    replicas: BTreeMap<u64, Replica>,
    on_the_way: VecDeque<(u64, Envelope)>,
}

const fn id(number: u64) -> ReplicaId {
    ReplicaId::new(number)
}

const fn position() -> LogId {
    LogId::new(Ballot::new(0, id(1)), LogIndex::new(5))
}

fn membership(sets: &[&[u64]], all: u64) -> Membership {
    let set = |ids: &&[u64]| ids.iter().copied().map(id).collect::<BTreeSet<_>>();
    let nodes = (1..=all).map(|number| (id(number), NodeId::new(number))).collect();
    Membership::new(sets.iter().map(set).collect(), nodes).expect("every voter has a node")
}

impl Log {
    fn write(&mut self, write: &Write) {
        for change in &write.changes {
            match change {
                Change::Promise(ballot) => self.promised = *ballot,
                Change::Truncate(after) => {
                    self.entries.retain(|entry| entry.id.index <= after.index);
                }
                Change::Append(entries) => self.entries.extend(entries.iter().cloned()),
                Change::Reset(_) => self.entries.clear(),
            }
        }
    }
}

impl Entries for Log {
    fn get(&self, first: LogIndex, _bytes_max: usize) -> Option<Vec<LogEntry>> {
        Some(self.entries.iter().filter(|entry| entry.id.index >= first).cloned().collect())
    }
}

impl Replica {
    fn start(number: u64, voters: &Membership, durable: Log, now: Moment) -> Self {
        let mut log = LogIds::new(position());
        let mut memberships = Vec::new();
        for entry in &durable.entries {
            log.extend(entry.id.ballot, entry.id.index);
            if let Content::Members(membership) = &entry.content {
                let membership = membership.clone();
                memberships.push(StoredMembership { log_id: Some(entry.id), membership });
            }
        }
        let restored = Restored {
            promised: durable.promised,
            log,
            applied: position().index,
            membership: StoredMembership { log_id: Some(position()), membership: voters.clone() },
            memberships,
        };
        let raft = Raft::start(id(number), PACE, number, restored, now);
        let written = durable.clone();
        Self { raft, written, durable, on_the_way: VecDeque::new(), syncs: true }
    }

    /// Makes the oldest write durable.
    fn sync(&mut self, now: Moment) -> bool {
        let Some(write) = self.on_the_way.pop_front() else { return false };
        self.durable.write(&write);
        self.raft.on_durable(now, write.number);
        true
    }

    /// Carries out what the replica wants, and applies what it may. Returns its messages.
    fn settle(&mut self, now: Moment) -> Vec<Envelope> {
        let mut messages = Vec::new();
        loop {
            if let Some(write) = self.raft.take_write() {
                self.written.write(&write);
                self.on_the_way.push_back(write);
            }
            messages.extend(self.raft.take_output(&self.written).messages);
            if !self.syncs || !self.sync(now) {
                let upto = self.raft.to_apply();
                self.raft.on_applied(upto);
                return messages;
            }
        }
    }
}

impl Group {
    fn start(count: u64) -> Self {
        let voters: Vec<_> = (1..=count).collect();
        let voters = membership(&[&voters], count);
        let start = |number| (number, Replica::start(number, &voters, Log::default(), at(0)));
        let replicas = (1..=count).map(start).collect();
        Self { millis: 0, replicas, on_the_way: VecDeque::new() }
    }

    fn now(&self) -> Moment {
        at(self.millis)
    }

    fn settle(&mut self, number: u64) {
        let now = self.now();
        let messages = self.replicas.get_mut(&number).expect("a replica").settle(now);
        self.on_the_way.extend(messages.into_iter().map(|envelope| (number, envelope)));
    }

    /// Lets a millisecond pass: messages arrive that `arrives` lets through.
    fn step(&mut self, ticking: &[u64], arrives: impl Fn(u64, &Envelope) -> bool) {
        self.millis += 1;
        let now = self.now();
        if self.millis.is_multiple_of(50) {
            for number in ticking {
                self.replicas.get_mut(number).expect("a replica").raft.tick(now);
                self.settle(*number);
            }
        }
        for (from, envelope) in std::mem::take(&mut self.on_the_way) {
            let to = envelope.to.get();
            if arrives(from, &envelope) && self.replicas.contains_key(&to) {
                let replica = self.replicas.get_mut(&to).expect("a replica");
                replica.raft.step(now, id(from), envelope.message);
                self.settle(to);
            }
        }
    }

    fn leader(&self) -> Option<u64> {
        let leads = |(_, replica): &(&u64, &Replica)| replica.raft.role() == Role::Leader;
        self.replicas.iter().find(leads).map(|(number, _)| *number)
    }
}

const fn at(millis: u64) -> Moment {
    Moment::new(10_000_000 + millis * 1_000)
}

#[test]
fn nobody_is_asked_to_vote_before_the_candidate_itself_remembers_its_ballot() {
    let mut group = Group::start(3);
    group.replicas.get_mut(&1).expect("a replica").syncs = false;
    let is_vote = |envelope: &Envelope| match &envelope.message {
        Message::Vote(request) => request.why != VoteReason::PreVote,
        _ => false,
    };
    for _ in 0..4_000 {
        group.step(&[1], |_, _| true);
        // Otherwise it would use the ballot again after a crash, and late answers would elect it.
        assert!(!group.on_the_way.iter().any(|(_, envelope)| is_vote(envelope)));
    }
    let now = group.now();
    assert!(group.replicas.get_mut(&1).expect("a replica").sync(now));
    group.settle(1);
    assert!(group.on_the_way.iter().any(|(_, envelope)| is_vote(envelope)));
}

/// Each round was given up for the next before the voters' disks had answered.
#[test]
fn a_leader_is_found_though_every_disk_takes_most_of_a_second() {
    let mut group = Group::start(3);
    group.replicas.values_mut().for_each(|replica| replica.syncs = false);
    let mut waiting = BTreeMap::new();
    while group.leader().is_none() {
        assert!(group.millis < 30_000, "nobody is elected");
        group.step(&[1, 2, 3], |_, _| true);
        let (now, millis) = (group.now(), group.millis);
        for number in 1..=3 {
            let replica = group.replicas.get_mut(&number).expect("a replica");
            if !replica.on_the_way.is_empty()
                && millis - *waiting.entry(number).or_insert(millis) >= 800
            {
                waiting.remove(&number);
                while replica.sync(now) {}
                group.settle(number);
            }
        }
    }
}

/// 3 is down. 2 has said that it received an entry, and crashes before that is on its disk.
#[test]
fn what_a_replica_lost_in_a_crash_is_sent_again_though_nobody_proposes() {
    let mut group = Group::start(3);
    while !group.replicas[&1].raft.takes_proposals() {
        group.step(&[1], |_, _| true);
    }
    for _ in 0..100 {
        group.step(&[1], |_, _| true);
    }
    group.replicas.get_mut(&2).expect("a replica").syncs = false;
    for _ in 0..2 {
        let now = group.now();
        let leader = group.replicas.get_mut(&1).expect("a replica");
        leader.raft.propose(now, Bytes::from_static(b"x")).expect("it leads");
        group.settle(1);
    }
    while group.replicas[&2].on_the_way.len() < 2 {
        group.step(&[1], |_, envelope| envelope.to != id(3));
    }
    // The disk has the first of the two, and 2 says so.
    let now = group.now();
    group.replicas.get_mut(&2).expect("a replica").sync(now);
    group.settle(2);
    group.step(&[1], |_, envelope| envelope.to == id(1));
    let crashed = group.replicas.remove(&2).expect("a replica");
    let voters = membership(&[&[1, 2, 3]], 3);
    group.replicas.insert(2, Replica::start(2, &voters, crashed.durable, now));
    for _ in 0..5_000 {
        group.step(&[1], |_, envelope| envelope.to != id(3));
    }
    let leader = &group.replicas[&1].raft;
    assert_eq!(leader.committed(), leader.log().last().index);
}

/// The followers commit an entry that the leader's disk has not synced yet.
#[test]
fn followers_wait_for_a_leader_with_a_slow_disk_only_if_it_must_apply_first() {
    for applies_first in [false, true] {
        let mut group = Group::start(3);
        let run = |group: &mut Group| (0..500).for_each(|_| group.step(&[1], |_, _| true));
        while !group.replicas[&1].raft.takes_proposals() {
            run(&mut group);
        }
        let now = group.now();
        let leader = group.replicas.get_mut(&1).expect("a replica");
        leader.raft.set_applies_first(applies_first);
        leader.syncs = false;
        let entry = leader.raft.propose(now, Bytes::from_static(b"x")).expect("it leads").index;
        group.settle(1);
        run(&mut group);

        let leader = &group.replicas[&1].raft;
        assert_eq!(leader.committed(), entry);
        assert!(leader.to_apply() < entry);
        assert!(leader.lease_until().is_some_and(|until| group.now() < until));
        let has_applied = |group: &Group, number| group.replicas[&number].raft.to_apply() == entry;
        assert_eq!([has_applied(&group, 2), has_applied(&group, 3)], [!applies_first; 2]);

        group.replicas.get_mut(&1).expect("a replica").syncs = true;
        group.settle(1);
        run(&mut group);
        assert!((1..=3).all(|number| has_applied(&group, number)));
    }
}

/// The leader whose snapshot it was is gone.
#[test]
fn a_replica_that_installs_a_snapshot_is_not_flooded_by_the_next_leader() {
    let mut group = Group::start(3);
    let gone = Ballot::new(1, id(3));
    let snapshot = LogId::new(gone, LogIndex::new(500));
    let now = group.now();
    let installing = group.replicas.get_mut(&2).expect("a replica");
    assert!(installing.raft.install(now, id(3), gone, snapshot));
    while !group.replicas[&1].raft.takes_proposals() {
        group.step(&[1], |_, _| true);
    }
    let now = group.now();
    let leader = group.replicas.get_mut(&1).expect("a replica");
    leader.raft.propose(now, Bytes::from(vec![0; 200_000])).expect("it leads");
    let mut sent = 0;
    for _ in 0..1_000 {
        group.step(&[1], |_, _| true);
        sent += group.on_the_way.iter().filter(|(_, envelope)| envelope.to == id(2)).count();
    }
    assert!(sent <= 12, "{sent} messages in a second");
}

/// Of five voters 4 and 5 are demoted. The leader dies for good when they have its last word on
/// that, and 2 and 3 do not yet.
#[test]
fn one_dead_of_five_during_a_demotion_does_not_end_the_group() {
    let ballot = Ballot::new(1, id(1));
    let entry = |index, content| {
        let id = LogId::new(ballot, LogIndex::new(index));
        LogEntry { id, content }
    };
    let joint = membership(&[&[1, 2, 3, 4, 5], &[1, 2, 3]], 5);
    let entries = [
        entry(6, Content::Blank),
        entry(7, Content::Members(joint)),
        entry(8, Content::Members(membership(&[&[1, 2, 3]], 5))),
    ];
    let voters = membership(&[&[1, 2, 3, 4, 5]], 5);
    let mut group = Group::start(0);
    for number in 2..=5 {
        let held = if number < 4 { 2 } else { 3 };
        let log = Log { promised: ballot, entries: entries[..held].to_vec() };
        group.replicas.insert(number, Replica::start(number, &voters, log, at(0)));
    }
    while group.leader().is_none_or(|leader| !group.replicas[&leader].raft.takes_proposals()) {
        group.step(&[2, 3, 4, 5], |_, _| true);
        assert!(group.millis < 20_000, "nobody leads, with four of five alive");
    }
}

/// Votes of a replica that forgets them in a crash would elect two leaders of one ballot.
#[test]
fn a_vote_counts_only_when_the_voter_remembers_it() {
    let mut group = Group::start(3);
    group.replicas.get_mut(&2).expect("a replica").syncs = false;
    for _ in 0..4_000 {
        group.step(&[1], |_, envelope| envelope.to != id(3));
        assert_eq!(group.leader(), None, "2 has not written down for whom it votes");
    }
    assert!(!group.replicas[&2].on_the_way.is_empty(), "2 was asked");
    while group.leader().is_none() {
        let now = group.now();
        group.replicas.get_mut(&2).expect("a replica").sync(now);
        group.settle(2);
        group.step(&[1], |_, envelope| envelope.to != id(3));
    }
}

/// Asks a replica to vote for 3, whose log is as good as any, and says whether it would.
fn votes_for_3(group: &mut Group, voter: u64) -> bool {
    let now = group.now();
    let replica = group.replicas.get_mut(&voter).expect("a replica");
    let (ballot, last) = (Ballot::new(99, id(3)), replica.raft.log().last());
    let request = VoteRequest { ballot, last, why: VoteReason::ElectionTimeout };
    replica.raft.step(now, id(3), Message::Vote(request));
    let answers = replica.settle(now);
    let is_granted = |envelope: &Envelope| match &envelope.message {
        Message::Voted(answer) => answer.granted,
        _ => false,
    };
    answers.iter().any(is_granted)
}

fn group_led_by_1() -> Group {
    let mut group = Group::start(3);
    while !group.replicas[&1].raft.takes_proposals() {
        group.step(&[1], |_, _| true);
    }
    for _ in 0..100 {
        group.step(&[1], |_, _| true);
    }
    group
}

/// The leader answers reads by itself, because a majority answered it of late.
#[test]
fn nobody_votes_while_a_leader_may_count_on_it_even_after_a_restart() {
    let mut group = group_led_by_1();
    assert!(!votes_for_3(&mut group, 2), "2 heard the leader a moment ago");
    let crashed = group.replicas.remove(&2).expect("a replica");
    let voters = membership(&[&[1, 2, 3]], 3);
    let now = group.now();
    group.replicas.insert(2, Replica::start(2, &voters, crashed.durable, now));
    assert!(!votes_for_3(&mut group, 2), "2 does not know whom it heard before it crashed");
    group.millis += 1_000;
    assert!(!votes_for_3(&mut group, 2), "the leader's lease is not over");
    group.millis += 1_000;
    assert!(votes_for_3(&mut group, 2));
}

#[test]
fn a_leader_that_asked_another_to_take_over_relies_on_no_lease() {
    let mut group = group_led_by_1();
    let now = group.now();
    let leader = &mut group.replicas.get_mut(&1).expect("a replica").raft;
    let asked = leader.ask(now);
    assert!(leader.lease_until().is_some() && leader.read(now, asked, ReadMode::Lease).is_some());
    assert!(leader.transfer(now, id(2)));
    let asked = leader.ask(now);
    assert_eq!(leader.lease_until(), None);
    assert_eq!(leader.read(now, asked, ReadMode::Lease), None, "2 may lead by now");
}

/// The word to the other was lost, and the leader asked a majority before every read from then on.
#[test]
fn a_leader_whose_successor_does_not_take_over_has_a_lease_again() {
    let mut group = group_led_by_1();
    let now = group.now();
    assert!(group.replicas.get_mut(&1).expect("a replica").raft.transfer(now, id(2)));
    group.settle(1);
    let is_word = |envelope: &Envelope| matches!(envelope.message, Message::TakeOver { .. });
    assert!(group.on_the_way.iter().any(|(_, envelope)| is_word(envelope)));
    for _ in 0..2_000 {
        group.step(&[1], |_, envelope| !is_word(envelope));
    }
    let leader = &group.replicas[&1].raft;
    assert!(leader.takes_proposals() && leader.lease_until() > Some(group.now()));
}

/// Each heartbeat that was answered before them was taken to say that they were lost.
#[test]
fn long_entries_that_heartbeats_overtake_are_not_sent_again_and_again() {
    let mut group = group_led_by_1();
    let now = group.now();
    let leader = &mut group.replicas.get_mut(&1).expect("a replica").raft;
    leader.propose(now, Bytes::from(vec![0; 2 * LONG_MESSAGE_BYTES])).expect("it leads");
    leader.on_unreachable(id(2));
    group.settle(1);
    let sent = Cell::new(0);
    let is_long = |envelope: &Envelope| match &envelope.message {
        Message::Append(append) => {
            append.entries.iter().map(LogEntry::bytes).sum::<usize>() > LONG_MESSAGE_BYTES
        }
        _ => false,
    };
    for _ in 0..2_000 {
        group.step(&[1], |_, envelope| {
            let is_slow = envelope.to == id(2) && is_long(envelope);
            sent.set(sent.get() + u32::from(is_slow));
            !is_slow
        });
    }
    assert_eq!(sent.get(), 1);
}

/// The follower forgot that it had the entry, and the leader took it to be still in flight.
#[test]
fn a_long_entry_is_acknowledged_soon_after_a_failed_pre_vote() {
    let mut group = group_led_by_1();
    let now = group.now();
    let leader = &mut group.replicas.get_mut(&1).expect("a replica").raft;
    let entry = leader.propose(now, Bytes::from(vec![0; 8 << 20])).expect("it leads");
    group.settle(1);
    group.step(&[1], |_, _| true);
    for _ in 0..3_000 {
        group.step(&[1, 2], |from, envelope| from != 2 && envelope.to != id(2));
    }
    assert_eq!(group.replicas[&2].raft.role(), Role::Candidate);
    for _ in 0..1_000 {
        group.step(&[1], |_, _| true);
    }
    let matched: Vec<_> = group.replicas[&1].raft.peers().map(|(_, peer)| peer.matched).collect();
    assert_eq!(matched, [entry.index; 2]);
}

/// What these lack is sent first.
#[test]
fn a_leader_knows_without_whom_it_would_have_no_majority() {
    let mut group = group_led_by_1();
    let needs = |group: &Group| {
        let leader = &group.replicas[&1].raft;
        (leader.depends_on(id(2)), leader.depends_on(id(3)))
    };
    assert_eq!(needs(&group), (false, false));
    for _ in 0..2_000 {
        group.step(&[1], |from, _| from != 3);
    }
    assert_eq!(needs(&group), (true, false), "nothing is heard of 3");
    for _ in 0..1_000 {
        group.step(&[1], |_, _| true);
    }
    assert_eq!(needs(&group), (false, false));
}

/// A later leader, elected by others, could still replace them (figure 8 of the paper).
#[test]
fn entries_of_an_earlier_leader_are_not_committed_because_a_majority_has_them() {
    let mut group = Group::start(3);
    let earlier = LogId::new(Ballot::new(1, id(1)), LogIndex::new(6));
    let log = Log {
        promised: earlier.ballot,
        entries: vec![LogEntry { id: earlier, content: Content::Blank }],
    };
    let voters = membership(&[&[1, 2, 3]], 3);
    group.replicas.insert(1, Replica::start(1, &voters, log, at(0)));
    while group.leader().is_none() {
        let is_append = |envelope: &Envelope| matches!(envelope.message, Message::Append(_));
        group.step(&[1], |_, envelope| !is_append(envelope));
    }
    let now = group.now();
    let leader = &mut group.replicas.get_mut(&1).expect("a replica").raft;
    let has = |durable| {
        let (ballot, received) = (leader.ballot(), durable);
        Message::Appended(Appended { ballot, sent: now, received, durable, conflict: None })
    };
    let (earlier, own) = (has(earlier.index), has(earlier.index.next()));
    leader.step(now, id(2), earlier);
    assert_eq!(leader.committed(), position().index);
    leader.step(now, id(2), own);
    assert_eq!(leader.committed(), LogIndex::new(7));
}

/// The leader acknowledged the entry, and was lost before any follower learned of the commit.
#[test]
fn a_forced_voter_commits_its_whole_log_and_a_crash_before_its_sync_changes_nothing() {
    let mut group = group_led_by_1();
    let now = group.now();
    let leader = group.replicas.get_mut(&1).expect("a replica");
    let entry = leader.raft.propose(now, Bytes::from_static(b"acknowledged")).expect("it leads");
    group.settle(1);
    group.step(&[], |_, envelope| envelope.to == id(2));
    group.step(&[], |_, envelope| envelope.to == id(1));
    assert_eq!(group.replicas[&1].raft.committed(), entry.index);
    group.replicas.remove(&1);
    group.replicas.remove(&3);
    group.on_the_way.clear();
    assert!(group.replicas[&2].raft.committed() < entry.index);

    let survivors = BTreeMap::from([(id(2), NodeId::new(2))]);
    let forced = ForcedMembership { last: entry, term_seen: 40, survivors };
    let force = |group: &mut Group, forced: &ForcedMembership| {
        let now = group.now();
        group.replicas.get_mut(&2).expect("a replica").raft.force_sole_voter(now, forced.clone())
    };
    let wait = |group: &mut Group| (0..3_000).for_each(|_| group.step(&[2], |_, _| true));
    assert_eq!(force(&mut group, &forced), Err(ChangeRefused::InProgress), "a recent leader");
    wait(&mut group);
    let outdated = ForcedMembership { last: position(), ..forced.clone() };
    assert_eq!(force(&mut group, &outdated), Err(ChangeRefused::InProgress), "another log");

    group.replicas.get_mut(&2).expect("a replica").syncs = false;
    assert_eq!(force(&mut group, &forced), Ok(()));
    wait(&mut group);
    assert_eq!(group.leader(), None, "the change is not durable");
    let (durable, voters) = (group.replicas[&2].durable.clone(), membership(&[&[1, 2, 3]], 3));
    group.replicas.insert(2, Replica::start(2, &voters, durable, group.now()));
    wait(&mut group);
    assert_eq!(group.leader(), None, "the change was lost in the crash");

    assert_eq!(force(&mut group, &forced), Ok(()));
    wait(&mut group);
    let raft = &group.replicas[&2].raft;
    assert!(raft.takes_proposals() && raft.ballot().term > 40);
    assert!(raft.log().has(entry) && raft.committed() > entry.index);
    assert!(raft.membership().membership.is_alone(id(2)));
}

#[test]
fn the_first_election_of_a_child_needs_no_timeout_even_if_its_first_requests_are_lost() {
    let mut group = Group::start(3);
    // The other nodes open their replicas only after this many milliseconds.
    let opened_after = 100;
    while group.leader().is_none() {
        assert!(group.millis < opened_after + 20, "no leader was elected");
        if group.millis.is_multiple_of(10) {
            let now = group.now();
            group.replicas.get_mut(&1).expect("a replica").raft.campaign_first(now);
            group.settle(1);
        }
        let is_open = group.millis >= opened_after;
        group.step(&[1], |_, _| is_open);
    }
    assert_eq!(group.leader(), Some(1));
    let now = group.now();
    assert!(!group.replicas.get_mut(&2).expect("a replica").raft.campaign_first(now));
}

/// 3 commits entries with 1, which then returns from an older disk image, and commits others with 2.
#[test]
fn the_history_of_the_majority_continues_after_a_disk_was_reverted() {
    let mut group = Group::start(3);
    let commit = |group: &mut Group, leader: u64, absent: u64| {
        let arrives = |from, envelope: &Envelope| from != absent && envelope.to != id(absent);
        while !group.replicas[&leader].raft.takes_proposals() {
            group.step(&[leader], arrives);
        }
        let now = group.now();
        let raft = &mut group.replicas.get_mut(&leader).expect("a replica").raft;
        let entry = raft.propose(now, Bytes::from_static(b"write")).expect("leads");
        (0..500).for_each(|_| group.step(&[leader], arrives));
        assert_eq!(group.replicas[&leader].raft.committed(), entry.index);
        entry
    };
    let lost = commit(&mut group, 3, 2);
    let reverted = Replica::start(1, &membership(&[&[1, 2, 3]], 3), Log::default(), group.now());
    group.replicas.insert(1, reverted);
    let kept = commit(&mut group, 2, 3);
    assert!(lost.index == kept.index && lost > kept, "the minority's log looks more recent");

    let end = group.millis + 30_000;
    while group.replicas[&3].raft.contradicted().is_none() {
        assert!(group.millis < end, "the minority never stops");
        group.step(&[1, 2, 3], |_, _| true);
    }
    let leader = group.leader().expect("a leader");
    commit(&mut group, leader, 3);
    for number in [1, 2] {
        let raft = &group.replicas[&number].raft;
        assert!(raft.log().has(kept) && raft.contradicted().is_none());
    }
}

#[test]
fn a_fast_replica_is_elected_by_a_much_slower_one() {
    let mut group = Group::start(3);
    group.replicas.remove(&3);
    group.replicas.get_mut(&2).expect("a replica").syncs = false;
    let mut syncing_since = None;
    while group.leader().is_none() {
        assert!(group.millis < 15_000, "no leader is elected");
        group.step(&[1], |_, _| true);
        let (now, millis) = (group.now(), group.millis);
        let slow = group.replicas.get_mut(&2).expect("a replica");
        if !slow.on_the_way.is_empty() && millis - *syncing_since.get_or_insert(millis) >= 1_200 {
            syncing_since = None;
            slow.sync(now);
            group.settle(2);
        }
    }
}
