//! The findings of `doctor` about backups and restore drills.

use std::time::Duration;

use breccia_meta::backups::{BackupRecord, DrillResult};
use breccia_types::Timestamp;

use crate::backup::decision::DRILL_INTERVAL;
use crate::backup::{CANCELED, RENUMBERED};
use crate::handles::ReportsHandle;
use crate::report::doctor::{Finding, Severity};

/// The least time by which a backup must be late to be overdue. A backup with a longer interval may
/// be late by that interval.
const LATENESS_MIN: Duration = Duration::from_secs(10 * 60);

/// How long damage is reported after a backup has replaced the objects.
const DAMAGE_REPORTED_FOR: Duration = Duration::from_hours(7 * 24);

impl ReportsHandle {
    pub(crate) fn backup_findings(&self) -> Vec<Finding> {
        let Some(state) = self.node.inner.shared.view.state() else { return Vec::new() };
        findings(&state.backups, self.node.inner.backups.store().is_ok(), self.node.clock().now())
    }
}

fn findings(record: &BackupRecord, has_settings: bool, now: Timestamp) -> Vec<Finding> {
    if !has_settings && record.schedule.is_none() {
        let advice = "set --backup-url and --backup-key on every node, then run `breccia backup \
                      every 1h`";
        let finding = warning("has no backups configured".to_owned(), advice);
        return vec![Finding { severity: Severity::Info, ..finding }];
    }
    let all = [
        missing_setup(record, has_settings),
        failed_backup(record),
        overdue_backup(record, now),
        slow_backup(record),
        failed_retention(record),
        failed_drill(record).or_else(|| overdue_drill(record, now)),
        suspect_shards(record),
        replaced_objects(record, now),
    ];
    all.into_iter().flatten().collect()
}

fn missing_setup(record: &BackupRecord, has_settings: bool) -> Option<Finding> {
    if !has_settings {
        let message = "has no backup settings, although the cluster has a backup schedule";
        let advice = "restart it with the --backup-url and --backup-key of the other nodes, or \
                      run `breccia backup every never`";
        return Some(Finding { subject: "node".into(), ..warning(message.to_owned(), advice) });
    }
    let message = "has a backup store, but no backup schedule";
    record.schedule.is_none().then(|| warning(message.to_owned(), "run `breccia backup every 1h`"))
}

fn failed_backup(record: &BackupRecord) -> Option<Finding> {
    let failure = record.failure.as_ref().filter(|it| {
        record.failures_in_a_row > 0 && it.reason != CANCELED && it.reason != RENUMBERED
    })?;
    let message = format!("backup {} failed: {}", failure.number, failure.reason);
    Some(warning(message, "fix the cause, then run `breccia backup now`"))
}

fn overdue_backup(record: &BackupRecord, now: Timestamp) -> Option<Finding> {
    let interval = Duration::from_secs(record.schedule?.interval_seconds);
    let last = record.complete.as_ref().map(|backup| backup.taken_at);
    let due = last.map_or(Timestamp::MIN, |at| at.saturating_add(interval));
    let overdue = due.max(record.scheduled_at).saturating_add(interval.max(LATENESS_MIN));
    (now > overdue).then(|| {
        let message = match last {
            Some(at) => format!("a backup is overdue: the last one is {} old", age(at, now)),
            None => "a backup is overdue: none has completed yet".to_owned(),
        };
        let advice = "run `breccia backup now` to see its progress or the cause; if backups take \
                      longer than their interval, raise --backup-bandwidth or the interval";
        warning(message, advice)
    })
}

fn slow_backup(record: &BackupRecord) -> Option<Finding> {
    let (interval, last) = (record.schedule?.interval_seconds, record.complete.as_ref()?);
    let took = last.duration_millis / 1_000;
    (took > interval).then(|| {
        let message = format!(
            "backup {} took {took} s, which is longer than the interval of {interval} s; splits \
             and drains wait for backups",
            last.number
        );
        warning(message, "raise --backup-bandwidth, or the interval with `breccia backup every`")
    })
}

fn failed_retention(record: &BackupRecord) -> Option<Finding> {
    let message = format!("old backups cannot be deleted: {}", record.retention_failure.as_ref()?);
    Some(warning(
        message,
        "if an object is damaged or missing, run `breccia backup now`; otherwise allow deletions \
         in the store, or use a schedule with `--keep forever`",
    ))
}

fn failed_drill(record: &BackupRecord) -> Option<Finding> {
    let drill = record.drill.as_ref()?;
    let (verb, reason, advice) = match &drill.result {
        DrillResult::Passed { .. } => return None,
        DrillResult::Failed { reason } => (
            "failed",
            reason,
            "run `breccia backup now`, which sends that shard again, then `breccia backup verify`",
        ),
        DrillResult::NotRun { reason } => {
            ("could not run", reason, "fix the cause; the drill is retried every hour")
        }
    };
    let (shard, backup) = (drill.shard, drill.backup);
    Some(warning(
        format!("the restore drill of {shard} in backup {backup} {verb}: {reason}"),
        advice,
    ))
}

/// Reports damage from a verification or an earlier drill, until a backup has sent the shards again.
fn suspect_shards(record: &BackupRecord) -> Option<Finding> {
    let is_reported =
        record.drill.as_ref().is_some_and(|it| matches!(it.result, DrillResult::Failed { .. }));
    if is_reported || record.suspect_shards.is_empty() {
        return None;
    }
    let shards: Vec<_> = record.suspect_shards.iter().map(ToString::to_string).collect();
    let message = format!(
        "a drill or verification has failed, so the newest backup may be damaged in {}",
        shards.join(", ")
    );
    Some(warning(message, "run `breccia backup now`, which sends those shards again"))
}

fn replaced_objects(record: &BackupRecord, now: Timestamp) -> Option<Finding> {
    let damage = record.complete.as_ref()?.damage?;
    (now <= damage.found_at.saturating_add(DAMAGE_REPORTED_FOR)).then(|| {
        let message = format!(
            "backup {} found damaged or missing objects of {} shards in the store, and sent them \
             again",
            damage.backup, damage.shards
        );
        let advice = "check the store and what writes to it, and run `breccia backup verify` on \
                      the earlier backups that you rely on; this finding ends after a week";
        warning(message, advice)
    })
}

fn overdue_drill(record: &BackupRecord, now: Timestamp) -> Option<Finding> {
    let since = record.drill_owed_since?;
    (now > since.saturating_add(DRILL_INTERVAL.saturating_mul(2))).then(|| {
        let message =
            format!("a restore drill is overdue: none has passed for {}", age(since, now));
        warning(message, "check that every node has backup settings; run `breccia backup verify`")
    })
}

fn warning(message: String, advice: &str) -> Finding {
    Finding {
        severity: Severity::Warning,
        subject: "cluster".into(),
        message,
        advice: advice.into(),
    }
}

fn age(since: Timestamp, now: Timestamp) -> String {
    match now.as_millis().saturating_sub(since.as_millis()) / 60_000 {
        minutes @ ..120 => format!("{minutes} min"),
        minutes => format!("{} h", minutes / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::decision::tests::Event::{
        self, Complete, DrillFails, DrillIsNotRun, DrillPasses, Fail, Hourly, RetentionFails,
    };
    use crate::backup::decision::tests::{HOUR, after, at};

    #[test]
    fn what_has_failed_or_is_overdue_is_reported() {
        let table: &[(&[Event], u32, &[&str])] = &[
            (&[], 0, &["no backup schedule"]),
            (&[Hourly], HOUR, &[]),
            (&[Hourly], HOUR + 1, &["none has completed yet"]),
            (&[Hourly, Fail], 0, &["backup 1 failed: the cause"]),
            (&[Hourly, Fail, Complete], 2 * HOUR, &[]),
            (&[Hourly, Complete], 2 * HOUR + 1, &["the last one is 2 h old"]),
            (&[Hourly, Complete, RetentionFails], 0, &["cannot be deleted: the cause"]),
            (&[Hourly, Complete, DrillFails], 0, &["s0 in backup 1 failed: the cause"]),
            (&[Hourly, Complete, DrillIsNotRun], 0, &["could not run: the cause"]),
            (
                &[Hourly, Complete, DrillFails, DrillIsNotRun],
                0,
                &["could not run", "damaged in s0"],
            ),
            (&[Hourly, Complete, DrillFails, DrillIsNotRun, DrillPasses], 0, &["damaged in s0"]),
            (&[Hourly, Complete, DrillFails, Complete, DrillPasses], 0, &[]),
            (&[Complete, DrillPasses], 48 * HOUR, &["no backup schedule"]),
            (&[Complete], 49 * HOUR, &["no backup schedule", "none has passed for 49 h"]),
        ];
        for (events, now, expected) in table {
            let found = findings(&after(events), true, at(*now));
            assert_eq!(found.len(), expected.len(), "{events:?}: {found:?}");
            for (finding, text) in found.iter().zip(*expected) {
                assert!(finding.message.contains(text), "{events:?}: {finding:?}");
                assert_eq!(finding.severity, Severity::Warning);
            }
        }
    }

    #[test]
    fn missing_settings_are_a_problem_only_if_there_is_a_schedule() {
        let severities = |events| {
            let found = findings(&after(events), false, at(0));
            found.iter().map(|finding| finding.severity).collect::<Vec<_>>()
        };
        assert_eq!(severities(&[Complete, Fail]), [Severity::Info]);
        assert_eq!(severities(&[Hourly]), [Severity::Warning]);
    }
}
