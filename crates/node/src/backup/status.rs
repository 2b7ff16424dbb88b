//! The schedule, the status and the list of backups, as users see them.

use std::time::Duration;

use breccia_meta::backups::{
    BackupRecord, CompleteRecord, DrillRecord, DrillResult, FailureRecord, ScheduleRecord,
};
use breccia_types::{ShardId, Timestamp};
use serde::{Deserialize, Serialize};

/// How often backups are made, and how long they are kept. The newest backup is never deleted.
///
/// Durations are rounded down to whole seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSchedule {
    /// The time between two backups; at least one second.
    pub interval: Duration,
    /// How long every backup is kept. With `None`, nothing is ever deleted from the store.
    pub keep: Option<Duration>,
    /// How long one backup of each day (in UTC) is kept, beyond `keep`.
    pub keep_daily: Option<Duration>,
}

/// The state of the cluster's backups; see
/// [`BackupsHandle::backup_status`](crate::handles::BackupsHandle::backup_status).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupStatus {
    /// The URL of the store, if the responding node has backup settings.
    pub url: Option<String>,
    /// The schedule, if there is one.
    pub schedule: Option<BackupSchedule>,
    /// When the next scheduled backup is due, which may be in the past.
    pub next_due_at: Option<Timestamp>,
    /// The backup that is running.
    pub running: Option<RunningBackup>,
    /// The last backup that completed.
    pub last_complete: Option<CompletedBackup>,
    /// The last backup that failed, even if a later one has completed.
    pub last_failure: Option<FailedBackup>,
    /// The last restore drill that ended.
    pub last_drill: Option<Drill>,
}

/// A backup that is running.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunningBackup {
    /// The backup's number.
    pub number: u64,
    /// When the backup began.
    pub began_at: Timestamp,
    /// The progress; all zero before the cut, or if the coordinator does not respond.
    pub progress: BackupProgress,
}

/// The progress of a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupProgress {
    /// The number of shards, including the meta shard.
    pub shards: u64,
    /// The number of shards that are in the store.
    pub shards_done: u64,
    /// The size of all files, as far as it is known yet.
    pub bytes: u64,
    /// The bytes that were sent, or that the store already had.
    pub done_bytes: u64,
    /// The bytes that were sent.
    pub new_bytes: u64,
}

/// A backup that this cluster has completed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CompletedBackup {
    /// The backup's number.
    pub number: u64,
    /// The instant that the backup captures.
    pub taken_at: Timestamp,
    /// The number of shards, including the meta shard.
    pub shards: usize,
    /// The size of all files.
    pub bytes: u64,
    /// The bytes that were sent, because no earlier backup had them.
    pub new_bytes: u64,
    /// How long the backup took or, if it was interrupted, its last attempt.
    pub duration: Duration,
    /// How long writes were held back for the cut.
    pub writes_held: Duration,
}

/// A backup that was given up.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedBackup {
    /// The backup's number.
    pub number: u64,
    /// When the backup was given up.
    pub failed_at: Timestamp,
    /// The cause.
    pub reason: String,
}

/// A restore drill, in which a node restores one shard of the newest backup and reads every row.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Drill {
    /// The drill's own number, as
    /// [`BackupsHandle::start_drill`](crate::handles::BackupsHandle::start_drill) returns it.
    pub number: u64,
    /// The number of the backup that was tested.
    pub backup: u64,
    /// The shard that was tested.
    pub shard: ShardId,
    /// When the drill ended.
    pub ended_at: Timestamp,
    /// The number of rows that were read, or the cause of the failure.
    pub outcome: Result<u64, String>,
}

/// The times that metrics report; see
/// [`BackupsHandle::backup_times`](crate::handles::BackupsHandle::backup_times).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupTimes {
    /// The instant that the last complete backup captures.
    pub last_backup: Option<Timestamp>,
    /// When the last successful drill ended.
    pub last_drill: Option<Timestamp>,
}

impl BackupSchedule {
    /// Creates a schedule that keeps every backup forever.
    #[must_use]
    pub const fn every(interval: Duration) -> Self {
        Self { interval, keep: None, keep_daily: None }
    }

    pub(crate) fn of(record: ScheduleRecord) -> Self {
        Self {
            interval: Duration::from_secs(record.interval_seconds),
            keep: record.keep_seconds.map(Duration::from_secs),
            keep_daily: record.keep_daily_seconds.map(Duration::from_secs),
        }
    }

    pub(crate) fn to_record(self) -> ScheduleRecord {
        ScheduleRecord {
            interval_seconds: self.interval.as_secs(),
            keep_seconds: self.keep.map(|keep| keep.as_secs()),
            keep_daily_seconds: self.keep_daily.map(|keep| keep.as_secs()),
        }
    }
}

impl BackupStatus {
    /// Returns the result of the request for which
    /// [`BackupsHandle::start_backup`](crate::handles::BackupsHandle::start_backup) returned
    /// `number`, or `None` while it is pending. A backup with a higher number also satisfies the
    /// request.
    #[must_use]
    pub fn outcome(&self, number: u64) -> Option<Result<&CompletedBackup, &FailedBackup>> {
        let complete = self.last_complete.as_ref().filter(|backup| backup.number >= number);
        let failed = self.last_failure.as_ref().filter(|backup| backup.number >= number);
        complete.map(Ok).or(failed.map(Err))
    }

    /// Returns the drill for which
    /// [`BackupsHandle::start_drill`](crate::handles::BackupsHandle::start_drill) returned
    /// `number`, or a later one; `None` while it is pending.
    #[must_use]
    pub fn drill(&self, number: u64) -> Option<&Drill> {
        self.last_drill.as_ref().filter(|drill| drill.number >= number)
    }

    pub(crate) fn of(record: &BackupRecord, url: Option<String>, progress: BackupProgress) -> Self {
        let running = |began_at| RunningBackup { number: record.latest, began_at, progress };
        let failure = record.failure.clone().filter(|it| it.reason != super::RENUMBERED);
        Self {
            url,
            schedule: record.schedule.map(BackupSchedule::of),
            next_due_at: super::decision::backup_due_at(record),
            running: record.running_since.map(running),
            last_complete: record.complete.as_ref().map(CompletedBackup::of),
            last_failure: failure.map(FailedBackup::of),
            last_drill: record.drill.clone().map(|drill| Drill::of(record.drills, drill)),
        }
    }
}

impl CompletedBackup {
    fn of(record: &CompleteRecord) -> Self {
        Self {
            number: record.number,
            taken_at: record.taken_at,
            shards: record.replicas.len(),
            bytes: record.bytes,
            new_bytes: record.new_bytes,
            duration: Duration::from_millis(record.duration_millis),
            writes_held: Duration::from_micros(record.writes_held_micros),
        }
    }
}

impl FailedBackup {
    fn of(FailureRecord { number, failed_at, reason }: FailureRecord) -> Self {
        Self { number, failed_at, reason }
    }
}

impl Drill {
    fn of(number: u64, DrillRecord { backup, shard, ended_at, result }: DrillRecord) -> Self {
        let outcome = match result {
            DrillResult::Passed { rows } => Ok(rows),
            DrillResult::Failed { reason } | DrillResult::NotRun { reason } => Err(reason),
        };
        Self { number, backup, shard, ended_at, outcome }
    }
}
