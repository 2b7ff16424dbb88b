//! The record of the cluster's backups: the schedule, the numbering, and the latest results.

use std::collections::BTreeSet;

use breccia_types::{NodeId, ShardId, Timestamp};
use serde::{Deserialize, Serialize};

use super::records::Records;
use super::{MetaError, MetaRefusal, MetaReply, refused};

/// What the meta shard knows about backups. The backups themselves are listed in their store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupRecord {
    /// The schedule, if there is one.
    pub schedule: Option<ScheduleRecord>,
    /// When the schedule was last changed.
    pub scheduled_at: Timestamp,
    /// The number of the latest backup that was begun; 0 before the first.
    pub latest: u64,
    /// When the latest backup was begun, until it completes or fails.
    pub running_since: Option<Timestamp>,
    /// Whether a user has requested a backup since the latest one was begun.
    pub is_backup_requested: bool,
    /// The last backup that completed.
    pub complete: Option<CompleteRecord>,
    /// The last backup that failed, even if a later one has completed.
    pub failure: Option<FailureRecord>,
    /// The number of backups that have failed since the last one completed.
    pub failures_in_a_row: u32,
    /// Why old backups could not be deleted at the last attempt.
    pub retention_failure: Option<String>,
    /// The number of drills that have ended.
    pub drills: u64,
    /// Whether a user has requested a drill since the last one ended.
    pub is_drill_requested: bool,
    /// The last drill that ended.
    pub drill: Option<DrillRecord>,
    /// When the last successful drill ended or, before the first, when the first backup completed.
    pub drill_owed_since: Option<Timestamp>,
    /// When the last successful drill ended.
    pub drill_passed_at: Option<Timestamp>,
    /// The shards that failed a drill, and that the next backup therefore sends in full.
    pub suspect_shards: BTreeSet<ShardId>,
    /// The latest attempt at a backup, until a backup completes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<AttemptRecord>,
}

/// An attempt at a backup. An interrupted backup makes another attempt under the same number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptRecord {
    /// The backup's number.
    pub number: u64,
    /// The position among the attempts at this backup, from 1.
    pub ordinal: u32,
    /// The node that sends each shard.
    pub senders: Vec<(ShardId, NodeId)>,
}

/// How often backups are made, and how long they are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleRecord {
    /// The time between two backups.
    pub interval_seconds: u64,
    /// How long every backup is kept; `None` for forever.
    pub keep_seconds: Option<u64>,
    /// How long one backup of each day is kept.
    pub keep_daily_seconds: Option<u64>,
}

/// A backup that completed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteRecord {
    /// The backup's number.
    pub number: u64,
    /// The time of the backup's cut.
    pub taken_at: Timestamp,
    /// The fingerprint of the key; `None` if the backup is not encrypted.
    pub key_fingerprint: Option<String>,
    /// The node from which each shard was sent.
    pub replicas: Vec<(ShardId, NodeId)>,
    /// The size of all files.
    pub bytes: u64,
    /// The size of the pieces that no earlier backup had.
    pub new_bytes: u64,
    /// How long the backup took.
    pub duration_millis: u64,
    /// How long writes were held back for the cut.
    pub writes_held_micros: u64,
    /// The last damage that this backup or an earlier one found. Requires feature level 28.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<DamageRecord>,
}

/// Damaged or missing objects in the store, which a backup has replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamageRecord {
    /// The number of the backup that found them.
    pub backup: u64,
    /// The time of that backup's cut.
    pub found_at: Timestamp,
    /// The number of shards that had such objects.
    pub shards: u64,
}

/// A backup that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureRecord {
    /// The backup's number.
    pub number: u64,
    /// When the failure was recorded.
    pub failed_at: Timestamp,
    /// The cause.
    pub reason: String,
}

/// A restore drill that ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrillRecord {
    /// The number of the backup that was tested.
    pub backup: u64,
    /// The shard that was tested.
    pub shard: ShardId,
    /// When the drill ended.
    pub ended_at: Timestamp,
    /// The result.
    pub result: DrillResult,
}

/// The result of a restore drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub enum DrillResult {
    /// The shard was restored and read.
    Passed {
        /// The number of rows that were read.
        rows: u64,
    },
    /// The shard could not be restored or read.
    Failed {
        /// The cause.
        reason: String,
    },
    /// The drill could not be carried out, which says nothing about the backup.
    NotRun {
        /// The cause.
        reason: String,
    },
}

/// A change of the [`BackupRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case")]
pub enum BackupChange {
    /// Replaces or removes the schedule.
    Schedule {
        /// The new schedule.
        schedule: Option<ScheduleRecord>,
    },
    /// Requests a backup. The reply has the lowest number that no backup has begun with.
    Request,
    /// Begins a backup, unless another one is running or the number is not new.
    Begin {
        /// The backup's number.
        number: u64,
    },
    /// Completes the running backup.
    Complete {
        /// The backup.
        backup: CompleteRecord,
    },
    /// Gives up the running backup.
    Fail {
        /// The backup's number.
        number: u64,
        /// The cause.
        reason: String,
    },
    /// Records the result of deleting old backups.
    Retain {
        /// The cause, if the deletion failed.
        failure: Option<String>,
    },
    /// Requests a drill. The reply has the number of the next drill that ends.
    RequestDrill,
    /// Records the end of a drill, unless the drill with this number has ended already.
    EndDrill {
        /// The drill's number.
        number: u64,
        /// The drill.
        drill: DrillRecord,
    },
    /// Makes the next backup send all shards in full, because a verification has found damage. A
    /// running backup fails, since it may have reused the damaged object.
    Suspect,
    /// Begins the next attempt at the running backup, unless that attempt has begun already.
    Attempt {
        /// The attempt.
        attempt: AttemptRecord,
    },
}

pub(crate) fn change(
    records: &mut Records<'_, '_>,
    change: BackupChange,
    now: Timestamp,
) -> Result<MetaReply, MetaError> {
    let mut record = records.backups()?;
    let reply = record.apply(change, now);
    if !matches!(reply, MetaReply::Refused { .. }) {
        records.put_backups(&record);
    }
    Ok(reply)
}

impl BackupRecord {
    /// Whether the backup with this number has begun, and has neither completed nor failed.
    #[must_use]
    pub const fn is_running(&self, number: u64) -> bool {
        self.latest == number && self.running_since.is_some()
    }

    /// The number of attempts that the latest backup has recorded; 0 once it is complete.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        let latest = self.attempt.as_ref().filter(|attempt| attempt.number == self.latest);
        latest.map_or(0, |attempt| attempt.ordinal)
    }

    /// Applies a change that the log has ordered at the time `now`.
    pub fn apply(&mut self, change: BackupChange, now: Timestamp) -> MetaReply {
        match change {
            BackupChange::Schedule { schedule } => {
                (self.schedule, self.scheduled_at) = (schedule, now);
                self.retention_failure = None;
            }
            BackupChange::Request => {
                self.is_backup_requested = true;
                return MetaReply::Number { number: self.latest.saturating_add(1) };
            }
            BackupChange::Begin { number }
                if number > self.latest && self.running_since.is_none() =>
            {
                (self.latest, self.running_since) = (number, Some(now));
                self.is_backup_requested = false;
            }
            BackupChange::Attempt { attempt }
                if self.is_running(attempt.number) && attempt.ordinal > self.attempts() =>
            {
                self.attempt = Some(attempt);
            }
            BackupChange::Complete { backup } if self.is_running(backup.number) => {
                (self.running_since, self.complete) = (None, Some(backup));
                self.failures_in_a_row = 0;
                self.attempt = None;
                self.suspect_shards.clear();
                self.drill_owed_since.get_or_insert(now);
            }
            BackupChange::Fail { number, reason } if self.is_running(number) => {
                self.running_since = None;
                self.failure = Some(FailureRecord { number, failed_at: now, reason });
                self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
            }
            BackupChange::Suspect => {
                let replicas = self.complete.iter().flat_map(|backup| &backup.replicas);
                self.suspect_shards.extend(replicas.map(|(shard, _)| *shard));
                let reason = "a verification has found damage in the store".to_owned();
                self.apply(BackupChange::Fail { number: self.latest, reason }, now);
            }
            BackupChange::Retain { failure } => self.retention_failure = failure,
            BackupChange::RequestDrill => {
                self.is_drill_requested = true;
                return MetaReply::Number { number: self.drills.saturating_add(1) };
            }
            // A running backup has already decided which pieces it reuses, so it must not clear a
            // suspicion that is raised now.
            BackupChange::EndDrill { number, drill }
                if number > self.drills && self.running_since.is_none() =>
            {
                self.end_drill(number, drill, now);
            }
            BackupChange::Begin { .. }
            | BackupChange::Attempt { .. }
            | BackupChange::Complete { .. }
            | BackupChange::Fail { .. }
            | BackupChange::EndDrill { .. } => return refused(MetaRefusal::Superseded),
        }
        MetaReply::Done
    }

    fn end_drill(&mut self, number: u64, drill: DrillRecord, now: Timestamp) {
        match drill.result {
            DrillResult::Passed { .. } => {
                (self.drill_passed_at, self.drill_owed_since) = (Some(now), Some(now));
            }
            DrillResult::Failed { .. } => {
                // Every drill also reads the meta shard, so the damage may be there.
                self.suspect_shards.extend([drill.shard, ShardId::META]);
            }
            DrillResult::NotRun { .. } => {}
        }
        (self.drills, self.drill, self.is_drill_requested) = (number, Some(drill), false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode;

    const NOW: Timestamp = Timestamp::from_micros(5);

    fn complete(number: u64) -> BackupChange {
        let backup = CompleteRecord {
            number,
            taken_at: NOW,
            key_fingerprint: Some("ab".to_owned()),
            replicas: vec![(ShardId::new(0), NodeId::new(9))],
            bytes: 4,
            new_bytes: 3,
            duration_millis: 2,
            writes_held_micros: 1,
            damage: None,
        };
        BackupChange::Complete { backup }
    }

    fn fail(number: u64) -> BackupChange {
        BackupChange::Fail { number, reason: "full".to_owned() }
    }

    fn attempt(number: u64, ordinal: u32) -> BackupChange {
        let senders = vec![(ShardId::new(0), NodeId::new(9))];
        BackupChange::Attempt { attempt: AttemptRecord { number, ordinal, senders } }
    }

    fn failed_drill(number: u64) -> BackupChange {
        let result = DrillResult::Failed { reason: "damaged".to_owned() };
        let drill = DrillRecord { backup: 1, shard: ShardId::new(2), ended_at: NOW, result };
        BackupChange::EndDrill { number, drill }
    }

    #[test]
    fn only_the_latest_number_may_end_and_no_number_is_used_twice() {
        let begin = |number| BackupChange::Begin { number };
        let superseded = || refused(MetaRefusal::Superseded);
        let steps = [
            (BackupChange::Request, MetaReply::Number { number: 1 }),
            (begin(1), MetaReply::Done),
            (BackupChange::Request, MetaReply::Number { number: 2 }),
            (begin(2), superseded()),
            (attempt(1, 1), MetaReply::Done),
            (attempt(1, 1), superseded()),
            (attempt(1, 2), MetaReply::Done),
            (fail(1), MetaReply::Done),
            (attempt(1, 3), superseded()),
            (complete(1), superseded()),
            (begin(1), superseded()),
            (begin(7), MetaReply::Done),
            (attempt(7, 1), MetaReply::Done),
            (complete(1), superseded()),
            (fail(1), superseded()),
            (failed_drill(1), superseded()),
            (complete(7), MetaReply::Done),
            (fail(7), superseded()),
            (BackupChange::RequestDrill, MetaReply::Number { number: 1 }),
            (failed_drill(1), MetaReply::Done),
            (failed_drill(1), superseded()),
        ];
        let mut record = BackupRecord::default();
        for (change, reply) in steps {
            assert_eq!(record.apply(change.clone(), NOW), reply, "{change:?}");
        }
    }

    #[test]
    fn a_shard_that_failed_a_drill_is_suspect_until_a_backup_completes() {
        let mut record = BackupRecord::default();
        for change in [failed_drill(1), BackupChange::Begin { number: 1 }, fail(1)] {
            record.apply(change, NOW);
        }
        assert_eq!(record.suspect_shards, [ShardId::new(2), ShardId::META].into());
        for change in [BackupChange::Begin { number: 2 }, complete(2)] {
            record.apply(change, NOW);
        }
        assert!(record.suspect_shards.is_empty());
        assert_eq!(record.failures_in_a_row, 0);
    }

    #[test]
    fn the_stored_form_of_the_record_does_not_change() {
        let schedule =
            ScheduleRecord { interval_seconds: 60, keep_seconds: None, keep_daily_seconds: None };
        let mut record = BackupRecord::default();
        for change in [
            BackupChange::Schedule { schedule: Some(schedule) },
            BackupChange::Begin { number: 1 },
            complete(1),
            BackupChange::Begin { number: 2 },
            fail(2),
            failed_drill(1),
        ] {
            record.apply(change, NOW);
        }
        let fixture = concat!(
            "\u{1}",
            r#"{"schedule":{"interval_seconds":60,"keep_seconds":null,"keep_daily_seconds":null},"#,
            r#""scheduled_at":5,"latest":2,"running_since":null,"is_backup_requested":false,"#,
            r#""complete":{"number":1,"taken_at":5,"key_fingerprint":"ab","replicas":[[0,9]],"#,
            r#""bytes":4,"new_bytes":3,"duration_millis":2,"writes_held_micros":1},"#,
            r#""failure":{"number":2,"failed_at":5,"reason":"full"},"failures_in_a_row":1,"#,
            r#""retention_failure":null,"drills":1,"is_drill_requested":false,"#,
            r#""drill":{"backup":1,"shard":2,"ended_at":5,"#,
            r#""result":{"result":"failed","reason":"damaged"}},"#,
            r#""drill_owed_since":5,"drill_passed_at":null,"suspect_shards":[2,4294967295]}"#,
        );
        assert_eq!(encode(&record), fixture);

        record.apply(BackupChange::Begin { number: 3 }, NOW);
        record.apply(attempt(3, 1), NOW);
        let end = br#","attempt":{"number":3,"ordinal":1,"senders":[[0,9]]}}"#;
        assert!(encode(&record).ends_with(end));
    }
}
