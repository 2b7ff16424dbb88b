use breccia_service::meta::backups::{BackupChange, CompleteRecord, DrillRecord, ScheduleRecord};

use super::*;

pub(in crate::backup) const HOUR: u32 = 3_600;

/// An event in the history of a record.
#[derive(Debug, Clone, Copy)]
pub(in crate::backup) enum Event {
    Hourly,
    Request,
    RequestDrill,
    Begin,
    Complete,
    Fail,
    RetentionFails,
    DrillPasses,
    DrillFails,
    DrillIsNotRun,
}
use Event::{
    Begin, Complete, DrillFails, DrillIsNotRun, DrillPasses, Fail, Hourly, Request, RequestDrill,
};

pub(in crate::backup) fn at(seconds: u32) -> Timestamp {
    Timestamp::from_micros(i64::from(seconds) * 1_000_000)
}

/// Returns the record after these events, all of which happen at time 0.
pub(in crate::backup) fn after(events: &[Event]) -> BackupRecord {
    let mut record = BackupRecord::default();
    for event in events {
        if matches!(event, Complete | Fail) {
            record.apply(change(&record, Begin), at(0));
        }
        record.apply(change(&record, *event), at(0));
    }
    record
}

fn change(record: &BackupRecord, event: Event) -> BackupChange {
    let (number, reason) = (record.latest, "the cause".to_owned());
    let drill = |result| {
        let shard = shard_to_drill(record).expect("a backup");
        let drill = DrillRecord { backup: number, shard, ended_at: at(0), result };
        BackupChange::EndDrill { number: record.drills + 1, drill }
    };
    match event {
        Hourly => BackupChange::Schedule {
            schedule: Some(ScheduleRecord {
                interval_seconds: HOUR.into(),
                keep_seconds: None,
                keep_daily_seconds: None,
            }),
        },
        Request => BackupChange::Request,
        RequestDrill => BackupChange::RequestDrill,
        Begin => BackupChange::Begin { number: number + 1 },
        Complete => BackupChange::Complete {
            backup: CompleteRecord {
                number,
                taken_at: at(0),
                key_fingerprint: None,
                replicas: [ShardId::new(0), ShardId::META].map(|it| (it, NodeId::new(1))).into(),
                bytes: 0,
                new_bytes: 0,
                duration_millis: 0,
                writes_held_micros: 0,
            },
        },
        Fail => BackupChange::Fail { number, reason },
        Event::RetentionFails => BackupChange::Retain { failure: Some(reason) },
        DrillPasses => drill(DrillResult::Passed { rows: 1 }),
        DrillFails => drill(DrillResult::Failed { reason }),
        DrillIsNotRun => drill(DrillResult::NotRun { reason }),
    }
}

#[test]
fn work_is_due_by_request_by_schedule_and_after_a_backoff() {
    let (backup, drill) = (Some(Work::Backup), Some(Work::Drill));
    let table: &[(&[Event], u32, Option<Work>)] = &[
        (&[], 99 * HOUR, None),
        (&[Request], 0, backup),
        (&[Request, Fail], 99 * HOUR, None),
        (&[Begin, Request], 0, Some(Work::Abandon { number: 1 })),
        (&[Begin, Request, Complete], 0, backup),
        (&[Hourly], 0, backup),
        (&[Hourly, Fail], 9, None),
        (&[Hourly, Fail], 10, backup),
        (&[Hourly, Fail, Fail, Fail], 39, None),
        (&[Hourly, Fail, Fail, Fail], 40, backup),
        (&[Hourly, Fail, Request], 0, backup),
        (&[Hourly, Complete], 2 * HOUR, drill),
        (&[Hourly, Complete, DrillPasses], HOUR - 1, None),
        (&[Hourly, Complete, DrillPasses], HOUR, backup),
        (&[Hourly, Complete, DrillPasses, Fail], HOUR - 1, None),
        (&[Complete, DrillPasses], 24 * HOUR - 1, None),
        (&[Complete, DrillPasses], 24 * HOUR, drill),
        (&[Complete, DrillPasses, RequestDrill], 0, drill),
        (&[Complete, DrillFails], HOUR - 1, None),
        (&[Complete, DrillFails], HOUR, drill),
        (&[Complete, DrillFails, Complete], 0, drill),
        (&[Complete, DrillIsNotRun, Complete], 0, None),
        (&[RequestDrill], 0, None),
    ];
    for (events, now, work) in table {
        assert_eq!(next_work(&after(events), true, at(*now)), *work, "{events:?} at {now}");
    }
    assert_eq!(next_work(&after(&[Complete]), false, at(0)), None);
    let mut record = after(&[Hourly, Fail]);
    record.failures_in_a_row = u32::MAX;
    assert_eq!(backup_due_at(&record), Some(at(15 * 60)));
}

#[test]
fn shards_take_turns_in_drills_but_one_that_failed_is_tested_again() {
    let (first, meta) = (Some(ShardId::new(0)), Some(ShardId::META));
    let table: &[(&[Event], _)] = &[
        (&[], None),
        (&[Complete], first),
        (&[Complete, DrillPasses], meta),
        (&[Complete, DrillIsNotRun], meta),
        (&[Complete, DrillPasses, DrillFails], meta),
        (&[Complete, DrillPasses, DrillPasses], first),
    ];
    for (events, shard) in table {
        assert_eq!(shard_to_drill(&after(events)), *shard, "{events:?}");
    }
}

#[test]
fn a_drill_runs_on_the_node_with_the_most_space_if_that_is_enough() {
    let spare = [(NodeId::new(1), 10), (NodeId::new(2), 100)].into();
    assert_eq!(node_to_drill(&spare, 50), Some(NodeId::new(2)));
    assert_eq!(node_to_drill(&spare, 51), None);
    assert_eq!(node_to_drill(&BTreeMap::new(), 0), None);
}

/// Three shards with followers on the nodes 1 to 3.
fn shards() -> Vec<ShardOverview> {
    let replica = |node| ReplicaOverview {
        node: NodeId::new(node),
        votes: true,
        role: Some(ShardRole::Follower),
        lag: Some(0),
        behind_millis: Some(0),
        trouble: None,
    };
    let shard = |shard| ShardOverview {
        shard,
        slot_first: 0,
        slot_last: 0,
        leader: Some(NodeId::new(1)),
        replicas: (1..=3).map(replica).collect(),
        status: None,
    };
    (0..3).map(shard).collect()
}

#[test]
fn replicas_are_those_of_the_last_backup_if_they_are_fit_and_otherwise_spread() {
    type Change = fn(&mut ReplicaOverview);
    let table: [(&[u64], Change, [u64; 3]); 7] = [
        (&[], |_| {}, [2, 3, 2]),
        (&[3, 3, 3], |_| {}, [3, 3, 3]),
        (&[9, 1], |_| {}, [2, 1, 3]),
        (&[3, 1, 3], |it| it.trouble = Some("damaged".to_owned()), [2, 1, 3]),
        (&[3, 1, 3], |it| it.behind_millis = Some(5_001), [2, 1, 3]),
        (&[3, 1, 3], |it| it.role = None, [2, 1, 3]),
        (&[3, 1, 3], |it| it.role = Some(ShardRole::Learner), [2, 1, 3]),
    ];
    for (last, change, expected) in table {
        let mut shards = shards();
        change(&mut shards[0].replicas[2]);
        let last: Vec<_> =
            (0..).zip(last).map(|(s, n)| (ShardId::new(s), NodeId::new(*n))).collect();
        let chosen = choose_replicas(&shards, &last).expect("a choice");
        assert_eq!(chosen.values().map(|node| node.get()).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_shard_without_a_leader_or_a_fit_replica_is_named() {
    let mut shards = shards();
    shards[2].replicas.clear();
    assert!(choose_replicas(&shards, &[]).expect_err("none").contains("s2 has no replica"));
    shards[1].leader = None;
    assert!(choose_replicas(&shards, &[]).expect_err("none").contains("s1 has no leader"));
}
