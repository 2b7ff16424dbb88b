//! Backups and restore drills, as the messages that gRPC sends and REST writes as JSON.

use std::time::Duration;

use breccia_api::v1;
use breccia_node::backup::{BackupListing, BackupSchedule, CompletedBackup, Drill, RunningBackup};
use breccia_types::{RequestError, Timestamp};

use super::app::App;

pub(super) async fn status(app: &App) -> Result<v1::BackupStatusResponse, RequestError> {
    let status = app.node.backups().backup_status().await?;
    Ok(v1::BackupStatusResponse {
        url: status.url,
        schedule: status.schedule.map(|schedule| v1::BackupSchedule {
            interval_seconds: schedule.interval.as_secs(),
            keep_seconds: schedule.keep.map(|keep| keep.as_secs()),
            keep_daily_seconds: schedule.keep_daily.map(|keep| keep.as_secs()),
        }),
        next_due_at_micros: status.next_due_at.map(Timestamp::as_micros),
        running: status.running.as_ref().map(running),
        last_complete: status.last_complete.as_ref().map(completed),
        last_failure: status.last_failure.map(|backup| v1::FailedBackup {
            number: backup.number,
            failed_at_micros: backup.failed_at.as_micros(),
            reason: backup.reason,
        }),
        last_drill: status.last_drill.map(drill),
    })
}

pub(super) async fn set_schedule(
    app: &App,
    schedule: Option<v1::BackupSchedule>,
) -> Result<v1::SetScheduleResponse, RequestError> {
    let wanted = schedule.map(|given| {
        let mut wanted = BackupSchedule::every(Duration::from_secs(given.interval_seconds));
        wanted.keep = given.keep_seconds.map(Duration::from_secs);
        wanted.keep_daily = given.keep_daily_seconds.map(Duration::from_secs);
        wanted
    });
    app.node.backups().set_backup_schedule(wanted).await?;
    Ok(v1::SetScheduleResponse { schedule })
}

pub(super) async fn pin(
    app: &App,
    number: u64,
    pinned: bool,
) -> Result<v1::PinBackupResponse, RequestError> {
    app.node.backups().pin_backup(number, pinned).await?;
    Ok(v1::PinBackupResponse { number, pinned })
}

pub(super) async fn verify(
    app: &App,
    number: Option<u64>,
) -> Result<v1::VerifyBackupResponse, RequestError> {
    let verified = app.node.backups().verify_backup(number).await?;
    Ok(v1::VerifyBackupResponse {
        number: verified.backup.number,
        taken_at_micros: verified.backup.taken_at.as_micros(),
        shards: u64::try_from(verified.shards.len()).unwrap_or(u64::MAX),
        rows: verified.rows(),
        bytes: verified.backup.size_bytes,
    })
}

/// Converts the listing of a store to its message. The command line also uses this when it reads a
/// store without a cluster.
#[must_use]
pub fn backup_list(listing: &BackupListing) -> v1::ListBackupsResponse {
    let backups = listing.backups.iter().map(|backup| v1::StoredBackup {
        number: backup.number,
        cluster: backup.cluster.to_string(),
        taken_at_micros: backup.taken_at.as_micros(),
        shards: u64::try_from(backup.shards.len()).unwrap_or(u64::MAX),
        bytes: backup.size_bytes,
        new_bytes: backup.new_bytes,
        pinned: listing.pinned.contains(&backup.number),
        version: backup.version.clone(),
        key_fingerprint: backup.key_fingerprint.clone(),
    });
    let unusable = listing.unusable.iter();
    let unusable = unusable
        .map(|(number, error)| v1::UnusableBackup { number: *number, reason: error.to_string() });
    v1::ListBackupsResponse { backups: backups.collect(), unusable: unusable.collect() }
}

fn running(backup: &RunningBackup) -> v1::RunningBackup {
    v1::RunningBackup {
        number: backup.number,
        began_at_micros: backup.began_at.as_micros(),
        shards: backup.progress.shards,
        shards_done: backup.progress.shards_done,
        bytes: backup.progress.bytes,
        done_bytes: backup.progress.done_bytes,
        new_bytes: backup.progress.new_bytes,
    }
}

fn completed(backup: &CompletedBackup) -> v1::CompletedBackup {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    v1::CompletedBackup {
        number: backup.number,
        taken_at_micros: backup.taken_at.as_micros(),
        shards: u64::try_from(backup.shards).unwrap_or(u64::MAX),
        bytes: backup.bytes,
        new_bytes: backup.new_bytes,
        duration_millis: millis(backup.duration),
        writes_held_millis: millis(backup.writes_held),
    }
}

fn drill(drill: Drill) -> v1::RestoreDrill {
    v1::RestoreDrill {
        number: drill.number,
        backup: drill.backup,
        shard: drill.shard.to_string(),
        ended_at_micros: drill.ended_at.as_micros(),
        rows: drill.outcome.as_ref().ok().copied(),
        failure: drill.outcome.err(),
    }
}
