//! The text that the backup commands print without `--json`.

use std::time::Duration;

use breccia_client::Timestamp;
use breccia_client::backup::{
    BackupSchedule, BackupStatusResponse, CompletedBackup, ListBackupsResponse, RestoreDrill,
};
use breccia_command::table_view::TableView;
use breccia_command::units::{show_duration, show_instant, show_second, show_size};

pub(super) fn completed(backup: &CompletedBackup) -> String {
    format!(
        "backup {}: {} in {} shards, of which {} were new; took {}; writes waited {} ms",
        backup.number,
        show_size(backup.bytes),
        backup.shards,
        show_size(backup.new_bytes),
        show_duration(Duration::from_millis(backup.duration_millis)),
        backup.writes_held_millis,
    )
}

pub(super) fn drill(drill: &RestoreDrill) -> String {
    let RestoreDrill { shard, backup, .. } = drill;
    match &drill.failure {
        Some(reason) => format!("failed: shard {shard} of backup {backup}: {reason}"),
        None => {
            let rows = drill.rows.unwrap_or(0);
            format!("passed: restored shard {shard} of backup {backup} and read {rows} rows")
        }
    }
}

pub(super) fn schedule(schedule: Option<BackupSchedule>) -> String {
    let Some(schedule) = schedule else { return "no schedule".to_owned() };
    let show = |seconds| show_duration(Duration::from_secs(seconds));
    let kept = match (schedule.keep_seconds.map(show), schedule.keep_daily_seconds.map(show)) {
        (None, _) => "forever".to_owned(),
        (Some(keep), None) => format!("for {keep}"),
        (Some(keep), Some(daily)) => format!("for {keep}, and one per day for {daily}"),
    };
    format!("every {}; each backup is kept {kept}", show(schedule.interval_seconds))
}

pub(super) fn list(list: &ListBackupsResponse) -> String {
    let mut view = TableView::new(&["backup", "taken", "size", "new", "encrypted", "pinned"]);
    for backup in &list.backups {
        view.row([
            backup.number.to_string(),
            show_instant(Timestamp::from_micros(backup.taken_at_micros)),
            show_size(backup.bytes),
            show_size(backup.new_bytes),
            if backup.key_fingerprint.is_some() { "yes" } else { "no" }.to_owned(),
            if backup.pinned { "yes" } else { "no" }.to_owned(),
        ]);
    }
    let readable = (!list.backups.is_empty()).then(|| view.to_string());
    let others = list.unusable.iter();
    let others = others.map(|it| format!("cannot open backup {}: {}", it.number, it.reason));
    let lines: Vec<_> = readable.into_iter().chain(others).collect();
    if lines.is_empty() { "no backups".to_owned() } else { lines.join("\n") }
}

pub(super) fn status(cluster: Option<&str>, status: &BackupStatusResponse) -> String {
    let none = || "none".to_owned();
    let running = status.running.map(|backup| {
        let (done, all) = (show_size(backup.done_bytes), show_size(backup.bytes));
        format!(
            "backup {} since {}: {done} of {all}",
            backup.number,
            show_second(backup.began_at_micros)
        )
    });
    let complete = status.last_complete.map_or_else(none, |backup| {
        format!(
            "{}, {}",
            show_instant(Timestamp::from_micros(backup.taken_at_micros)),
            completed(&backup)
        )
    });
    let failure = status.last_failure.as_ref().map(|backup| {
        format!(
            "{}, backup {}: {}",
            show_second(backup.failed_at_micros),
            backup.number,
            backup.reason
        )
    });
    let drilled = status.last_drill.as_ref();
    let drilled =
        drilled.map(|last| format!("{}, {}", show_second(last.ended_at_micros), drill(last)));
    let lines = [
        ("cluster", cluster.map(str::to_owned)),
        ("store", Some(status.url.clone().unwrap_or_else(none))),
        ("schedule", Some(schedule(status.schedule))),
        ("next backup", status.next_due_at_micros.map(show_second)),
        ("running", running),
        ("last backup", Some(complete)),
        ("last failure", failure),
        ("last drill", Some(drilled.unwrap_or_else(none))),
    ];
    let lines = lines.into_iter().filter_map(|(name, text)| Some(format!("{name:<14}{}", text?)));
    lines.collect::<Vec<_>>().join("\n")
}
