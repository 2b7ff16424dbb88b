use breccia_ring::{LogPoint, ReplicaPlace, Role, Step as PlacementStep};
use breccia_types::{Epoch, Level, LogIndex};

use super::*;
use crate::recovery::protocol::EntryId;

const SHARD: ShardId = ShardId::new(0);
const LOST: NodeId = NodeId::new(9);

fn entry(term: u64, index: u64) -> EntryId {
    EntryId { term, leader: ReplicaId::new(1), index: LogIndex::new(index) }
}

/// Replica `number`, which is on the node with the same number. Its log continues after entry 5 of
/// term 1, which is committed.
fn replica(number: u64, voter_sets: &[&[u64]], run_ends: &[(u64, u64)]) -> ReplicaSurvey {
    let set = |ids: &&[u64]| ids.iter().copied().map(ReplicaId::new).collect();
    let log = LogSurvey {
        term: run_ends.last().map_or(1, |(term, _)| *term),
        is_leader: false,
        base: entry(1, 5),
        run_ends: run_ends.iter().map(|(term, index)| entry(*term, *index)).collect(),
        committed: entry(1, 5),
        voter_sets: voter_sets.iter().map(set).collect(),
    };
    ReplicaSurvey {
        shard: SHARD,
        replica: ReplicaId::new(number),
        is_damaged: false,
        is_serving: false,
        is_receiving: false,
        complete_until: None,
        log: Some(log),
    }
}

fn with_log(mut state: ReplicaSurvey, change: impl FnOnce(&mut LogSurvey)) -> ReplicaSurvey {
    change(state.log.as_mut().expect("a log"));
    state
}

fn damaged(state: ReplicaSurvey) -> ReplicaSurvey {
    ReplicaSurvey { is_damaged: true, ..state }
}

/// One data shard with replicas 1 to 5, of which these survive. The ban is recorded, and the first
/// survivor leads the meta shard.
fn survey(replicas: Vec<ReplicaSurvey>) -> ClusterSurvey {
    let founded = Placement::founded_by(NodeId::new(1), Epoch::new(1), 1).expect("a placement");
    let placement = (2..=5).fold(founded, |placement, node| {
        let step = PlacementStep::AddLearner { shard: SHARD, node: NodeId::new(node) };
        placement.after(&step).expect("a free node")
    });
    let first = replicas.first().expect("a survivor").replica.get();
    let report = |state: ReplicaSurvey| {
        let number = state.replica.get();
        let meta = ReplicaSurvey {
            shard: ShardId::META,
            is_serving: number == first,
            ..replica(number, &[&[first]], &[])
        };
        let survey = NodeSurvey {
            applied: LogIndex::new(1),
            level: Level::KNOWN,
            members: Vec::new(),
            recorded_bans: [LOST].into(),
            bans: [LOST].into(),
            placement: Vec::new(),
            replicas: vec![state, meta],
            owed_parts: Vec::new(),
        };
        (NodeId::new(number), survey)
    };
    let survivors = replicas.into_iter().map(report).collect();
    ClusterSurvey { lost: [LOST].into(), survivors, placement }
}

fn node(survey: &mut ClusterSurvey, number: u64) -> &mut NodeSurvey {
    survey.survivors.get_mut(&NodeId::new(number)).expect("a survivor")
}

/// The replica from which the shard continues; `None` if it has a majority.
fn source(replicas: Vec<ReplicaSurvey>) -> Option<u64> {
    match survey(replicas).verdict(SHARD) {
        Verdict::HasMajority => None,
        Verdict::Continues { force, .. } => Some(force.replica.get()),
        Verdict::NoCopy { .. } => Some(0),
    }
}

const THREE: &[&[u64]] = &[&[1, 2, 3]];
const FIVE: &[&[u64]] = &[&[1, 2, 3, 4, 5]];

#[test]
fn a_shard_is_left_alone_exactly_if_its_survivors_can_elect_a_leader() {
    let joint: &[&[u64]] = &[&[1, 2, 3], &[1, 4, 5]];
    let table = [
        (vec![replica(1, THREE, &[(2, 9)]), replica(2, THREE, &[(2, 7)])], None),
        (vec![replica(2, THREE, &[(2, 7)])], Some(2)),
        // A learner adds no vote, but can have the best log.
        (vec![replica(1, THREE, &[(2, 7)]), replica(4, THREE, &[(2, 9)])], Some(4)),
        (vec![replica(2, &[&[1]], &[(2, 7)])], Some(2)),
        // During a change of voters, both sets need a majority.
        (vec![replica(1, joint, &[(2, 9)]), replica(2, joint, &[(2, 9)])], Some(2)),
        (vec![replica(1, joint, &[(2, 9)]), replica(2, THREE, &[(2, 7)])], Some(1)),
        ([1, 2, 4].map(|number| replica(number, joint, &[(2, 9)])).into(), None),
        // A replica that a recovery has made the only voter is not chosen a second time.
        (vec![replica(1, &[&[1]], &[(2, 7), (3, 8)]), replica(2, FIVE, &[(2, 7)])], None),
    ];
    for (replicas, expected) in table {
        assert_eq!(source(replicas.clone()), expected, "{replicas:#?}");
    }
}

#[test]
fn the_latest_log_is_chosen_unless_it_is_damaged_or_misses_a_committed_entry() {
    let (longer, later) = (replica(1, FIVE, &[(2, 9)]), replica(2, FIVE, &[(3, 6)]));
    assert_eq!(source(vec![longer.clone(), later.clone()]), Some(2));
    assert_eq!(source(vec![longer.clone(), damaged(later.clone())]), Some(1));
    // Figure 8 of the Raft paper: a leader of term 4 has committed the entries of term 2.
    let committed = with_log(longer, |log| log.committed = entry(2, 6));
    assert_eq!(source(vec![committed, later]), Some(1));
}

#[test]
fn the_new_term_is_above_every_term_of_the_survivors_and_of_the_placement() {
    let voted = with_log(replica(2, FIVE, &[(2, 6)]), |log| log.term = 11);
    let mut survey = survey(vec![replica(1, FIVE, &[(2, 9)]), voted]);
    let term_seen = |survey: &ClusterSurvey| match survey.verdict(SHARD) {
        Verdict::Continues { force, .. } => force.term_seen,
        other => panic!("{other:?}"),
    };
    assert_eq!(term_seen(&survey), 11);
    let voter = |place: &ReplicaPlace| ReplicaPlace { role: Role::Voter, ..*place };
    let voters: Vec<_> = survey.placement.replicas(SHARD).iter().map(voter).collect();
    let followed = survey.placement.after_log(SHARD, &voters, LogPoint { term: 40, index: 90 });
    survey.placement = followed.expect("a change");
    assert_eq!(term_seen(&survey), 40);
}

#[test]
fn no_replica_is_forced_before_every_survivor_has_banned_the_lost_nodes() {
    let mut survey = survey(vec![replica(1, FIVE, &[(2, 9)]), replica(2, FIVE, &[(2, 7)])]);
    node(&mut survey, 2).bans.clear();
    node(&mut survey, 2).recorded_bans.clear();
    node(&mut survey, 1).replicas[1] =
        ReplicaSurvey { shard: ShardId::META, ..replica(1, FIVE, &[(2, 9)]) };
    assert_eq!(survey.next_step(false), Step::Ban(vec![NodeId::new(2)]));

    node(&mut survey, 2).bans.insert(LOST);
    let forced = |survey: &ClusterSurvey| match survey.next_step(false) {
        Step::Force(forces) => forces.iter().map(|force| force.shard).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!(forced(&survey), [ShardId::META]);

    let meta = ReplicaSurvey { shard: ShardId::META, ..replica(1, &[&[1]], &[(3, 10)]) };
    node(&mut survey, 1).replicas[1] = meta;
    assert_eq!(survey.next_step(false), Step::Wait(ShardId::META));
    node(&mut survey, 1).replicas[1].is_serving = true;
    assert_eq!(survey.next_step(false), Step::Record);
    node(&mut survey, 2).recorded_bans.insert(LOST);
    assert_eq!(forced(&survey), [SHARD]);
}

#[test]
fn no_replica_is_forced_while_another_may_still_change_or_is_not_running() {
    let (first, second) = (replica(1, FIVE, &[(2, 9)]), replica(2, FIVE, &[(2, 7)]));
    let leading = with_log(second.clone(), |log| log.is_leader = true);
    let receiving = ReplicaSurvey { is_receiving: true, ..second.clone() };
    let restarting = ReplicaSurvey { log: None, ..second };
    for other in [leading, receiving, restarting.clone()] {
        assert_eq!(survey(vec![first.clone(), other]).next_step(false), Step::Wait(SHARD));
    }
    let mut unopened = survey(vec![first.clone(), restarting.clone()]);
    node(&mut unopened, 2).replicas.remove(0);
    assert_eq!(unopened.next_step(false), Step::Wait(SHARD));
    assert!(matches!(survey(vec![first, damaged(restarting)]).next_step(false), Step::Force(_)));
}

#[test]
fn a_shard_without_an_intact_copy_continues_empty_only_if_that_is_allowed() {
    let broken = survey(vec![damaged(replica(2, THREE, &[(2, 7)]))]);
    assert_eq!(broken.next_step(false), Step::NoCopy(SHARD));
    assert_eq!(broken.next_step(true), Step::Restart(SHARD, NodeId::new(2)));

    let unfilled = survey(vec![with_log(replica(2, &[], &[]), |log| {
        (log.base, log.committed) = Default::default();
    })]);
    assert_eq!(unfilled.next_step(false), Step::NoCopy(SHARD));
    assert!(matches!(unfilled.next_step(true), Step::Force(_)));
}
