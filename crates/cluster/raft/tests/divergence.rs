//! The evidence from which a replica concludes that committed entries were lost.

use std::time::Duration;

use breccia_raft::{
    Append, Appended, Ballot, Content, LogEntry, LogId, LogIds, Membership, Message, Moment, Pace,
    Raft, Restored, Role, StoredMembership,
};
use breccia_types::{LogIndex, NodeId, ReplicaId};

const SECOND: Duration = Duration::from_secs(1);
const PACE: Pace = Pace { heartbeat: SECOND, lease: SECOND, lease_trusted: SECOND, spread: SECOND };
const NOW: Moment = Moment::new(1);
const OWN: ReplicaId = ReplicaId::new(1);
const OTHER: ReplicaId = ReplicaId::new(2);
const BALLOT: Ballot = Ballot::new(9, OTHER);

const fn id(term: u64, index: u64) -> LogId {
    LogId::new(Ballot::new(term, OTHER), LogIndex::new(index))
}

/// A restarted replica with entries of term 2. It has purged them up to 10, recalls that they were
/// committed up to 20, and has them up to 30.
fn restarted() -> Raft {
    let (base, mut log) = (id(2, 10), LogIds::new(id(2, 10)));
    log.extend(base.ballot, LogIndex::new(30));
    let nodes = [OWN, OTHER].map(|it| (it, NodeId::new(it.get())));
    let membership = Membership::new(vec![[OWN].into()], nodes.into()).unwrap_or_default();
    let membership = StoredMembership { log_id: Some(base), membership };
    let (promised, applied) = (base.ballot, base.index);
    let restored = Restored { promised, log, applied, membership, memberships: Vec::new() };
    let mut raft = Raft::start(OWN, PACE, 1, restored, NOW);
    raft.recall_committed(id(2, 20));
    raft
}

#[test]
fn a_replaced_entry_is_a_loss_only_if_it_was_committed() {
    for (entry, is_loss) in
        [(id(9, 21), false), (id(9, 20), true), (id(2, 5), false), (id(9, 5), true)]
    {
        let (mut raft, previous) = (restarted(), id(2, entry.index.get() - 1));
        let entries = vec![LogEntry { id: entry, content: Content::Blank }];
        let committed = LogIndex::default();
        let append = Append { ballot: BALLOT, previous, entries, committed, sent: NOW };
        raft.step(NOW, OTHER, Message::Append(append));
        assert_eq!(raft.has_seen_divergence(), is_loss, "{entry}");
        assert_eq!(raft.last_committed().ballot.term, 2, "the new entry is not committed");
    }
}

#[test]
fn a_snapshot_is_a_loss_only_if_it_cannot_contain_a_committed_entry() {
    for (position, is_loss) in
        [(id(2, 15), false), (id(9, 21), false), (id(9, 20), true), (id(1, 40), true)]
    {
        let mut raft = restarted();
        assert!(raft.install(NOW, OTHER, BALLOT, position));
        raft.on_installed(NOW, Some((position, raft.membership().clone())));
        assert_eq!(raft.has_seen_divergence(), is_loss, "{position}");
    }
}

#[test]
fn a_leader_reports_a_follower_that_has_committed_more_than_its_whole_log() {
    let (mut raft, now) = (restarted(), NOW.after(SECOND * 5));
    raft.tick(now);
    while let Some(write) = raft.take_write() {
        raft.on_durable(now, write.number);
    }
    assert_eq!(raft.role(), Role::Leader);
    let (ballot, last) = (raft.ballot(), raft.log().last().index);
    for received in [last, last.next()] {
        let response = Appended { ballot, sent: now, received, durable: last, conflict: None };
        raft.step(now, OTHER, Message::Appended(response));
        assert_eq!(raft.has_seen_divergence(), received > last);
    }
}
