use breccia_meta::backups::{
    AttemptRecord, BackupChange, CompleteRecord, DrillRecord, ScheduleRecord,
};

use super::*;

pub(crate) const HOUR: u32 = 3_600;

/// An event in the history of a record.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Event {
    Hourly,
    Request,
    RequestDrill,
    Begin,
    Attempt,
    Complete,
    Fail,
    RetentionFails,
    DrillPasses,
    DrillFails,
    DrillIsNotRun,
}
use Event::{
    Attempt, Begin, Complete, DrillFails, DrillIsNotRun, DrillPasses, Fail, Hourly, Request,
    RequestDrill,
};

pub(crate) fn at(seconds: u32) -> Timestamp {
    Timestamp::from_micros(i64::from(seconds) * 1_000_000)
}

/// Returns the record after these events, all of which happen at time 0.
pub(crate) fn after(events: &[Event]) -> BackupRecord {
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
        Attempt => BackupChange::Attempt {
            attempt: AttemptRecord {
                number,
                ordinal: record.attempts() + 1,
                senders: vec![(ShardId::new(0), NodeId::new(2))],
            },
        },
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
                damage: None,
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
        (&[Begin, Request], 0, Some(Work::Resume { number: 1 })),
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

#[test]
fn a_long_backup_is_followed_by_a_pause_and_a_canceled_one_by_the_whole_interval() {
    let mut record = after(&[Hourly, Complete]);
    record.complete.as_mut().expect("a backup").duration_millis = u64::from(2 * HOUR) * 1_000;
    assert_eq!(backup_due_at(&record), Some(at(2 * HOUR + 600)));
    let mut record = after(&[Hourly, Fail]);
    record.failure.as_mut().expect("a failure").reason = CANCELED.to_owned();
    assert_eq!(backup_due_at(&record), Some(at(HOUR)));
}

#[test]
fn only_an_interrupted_backup_waits_for_the_senders_whose_files_are_in_the_store() {
    let table: &[(&[Event], u32, Option<u64>, u64)] = &[
        (&[Begin], 99, None, 0),
        (&[Complete, Begin], 99, Some(1), 0),
        (&[Begin, Attempt], 1, Some(2), 10),
        (&[Begin, Attempt], 99, Some(2), 99),
        (&[Begin, Attempt], HOUR, Some(2), 600),
        (&[Complete, Begin, Attempt], 99, Some(2), 129),
        (&[Begin, Attempt, Fail, Begin], 99, Some(2), 0),
        (&[Complete, Begin, Attempt, Fail, Begin], 99, Some(1), 0),
    ];
    for (events, now, sender, wait) in table {
        let mut record = after(events);
        if let Some(last) = &mut record.complete {
            last.bytes = 3_000;
        }
        let preferred = preferred_senders(&record).first().map(|(_, node)| node.get());
        assert_eq!(preferred, *sender, "{events:?}");
        assert_eq!(sender_wait(&record, Some(100), at(*now)).as_secs(), *wait, "{events:?}");
    }
}
