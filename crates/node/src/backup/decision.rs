//! The decisions of the coordinator: what is due, and which nodes do the work.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use breccia_meta::backups::{BackupRecord, DrillResult};
use breccia_types::{NodeId, ShardId, Timestamp};

use super::{BackupConfig, CANCELED};

/// The pause after a scheduled backup has failed. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(15 * 60);
/// The time between two drills.
pub(crate) const DRILL_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// The pause before a drill that did not pass is repeated on the same backup.
const DRILL_BACKOFF: Duration = Duration::from_secs(60 * 60);

/// The longest pause after a backup that took most of its interval. Splits, drains and restarts wait
/// for backups, and would otherwise never get their turn.
const PAUSE_MAX: Duration = Duration::from_secs(10 * 60);

/// The bounds of the time for which an interrupted backup waits for its senders to return.
const SENDER_WAIT_MIN: Duration = Duration::from_secs(10);
const SENDER_WAIT_MAX: Duration = Duration::from_secs(10 * 60);

/// What the coordinator does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// Continue a backup that was interrupted.
    Resume {
        number: u64,
    },
    Backup,
    Drill,
}

/// Returns the work that is due for a coordinator that is idle.
///
/// A drill precedes a scheduled backup, because backups that take longer than their interval would
/// otherwise leave no time for drills. A coordinator without settings drills only on request,
/// so that a cluster that has stopped making backups does not record failures forever.
pub(super) fn next_work(record: &BackupRecord, has_settings: bool, now: Timestamp) -> Option<Work> {
    let is_due = |at: Option<Timestamp>| at.is_some_and(|at| at <= now);
    if record.running_since.is_some() {
        Some(Work::Resume { number: record.latest })
    } else if record.is_backup_requested {
        Some(Work::Backup)
    } else if (record.is_drill_requested && record.complete.is_some())
        || (has_settings && is_due(drill_due_at(record)))
    {
        Some(Work::Drill)
    } else {
        is_due(backup_due_at(record)).then_some(Work::Backup)
    }
}

/// Returns when the next scheduled backup is due.
pub(super) fn backup_due_at(record: &BackupRecord) -> Option<Timestamp> {
    let interval = Duration::from_secs(record.schedule?.interval_seconds);
    let regular = match &record.complete {
        Some(last) => {
            let took = Duration::from_millis(last.duration_millis);
            last.taken_at.saturating_add(interval.max(took + (took / 2).min(PAUSE_MAX)))
        }
        None => record.scheduled_at,
    };
    let (Some(failure), Some(doublings)) =
        (&record.failure, record.failures_in_a_row.checked_sub(1))
    else {
        return Some(regular);
    };
    let backoff = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(doublings));
    let pause = if failure.reason == CANCELED { interval } else { backoff.min(BACKOFF_MAX) };
    Some(regular.max(failure.failed_at.saturating_add(pause.min(interval))))
}

/// Returns the replicas whose files the store is most likely to have.
pub(super) fn preferred_senders(record: &BackupRecord) -> &[(ShardId, NodeId)] {
    match (&record.complete, &record.attempt) {
        (Some(last), _) if record.attempts() == 0 => &last.replicas,
        (_, Some(attempt)) => &attempt.senders,
        (_, None) => &[],
    }
}

/// Returns how long the running backup waits for the senders of its previous attempt. Any other
/// replica has other files, so the wait is about as long as it would take to repeat what one sender
/// has sent, for this backup and for the last complete one.
pub(super) fn sender_wait(
    record: &BackupRecord,
    bandwidth_bytes_per_second: Option<u64>,
    now: Timestamp,
) -> Duration {
    let Some(began) = record.running_since.filter(|_| record.attempts() > 0) else {
        return Duration::ZERO;
    };
    let running_micros = now.as_micros().saturating_sub(began.as_micros());
    let running = Duration::from_micros(u64::try_from(running_micros).unwrap_or(0));
    let resend_seconds = record.complete.as_ref().and_then(|last| {
        let senders: BTreeSet<_> = last.replicas.iter().map(|(_, node)| *node).collect();
        let rate = bandwidth_bytes_per_second.filter(|rate| *rate > 0);
        let seconds = last.bytes / rate.unwrap_or(BackupConfig::BANDWIDTH_DEFAULT);
        seconds.checked_div(senders.len() as u64)
    });
    let wait = running.saturating_add(Duration::from_secs(resend_seconds.unwrap_or(0)));
    wait.clamp(SENDER_WAIT_MIN, SENDER_WAIT_MAX)
}

fn drill_due_at(record: &BackupRecord) -> Option<Timestamp> {
    let newest = record.complete.as_ref()?;
    let Some(drill) = &record.drill else { return Some(Timestamp::MIN) };
    let pause = match drill.result {
        DrillResult::Passed { .. } => DRILL_INTERVAL,
        // The newer backup has sent the shard again.
        DrillResult::Failed { .. } if newest.number > drill.backup => return Some(Timestamp::MIN),
        DrillResult::Failed { .. } | DrillResult::NotRun { .. } => DRILL_BACKOFF,
    };
    Some(drill.ended_at.saturating_add(pause))
}

/// Returns the shard that the next drill tests. The shards take turns, but one that has failed is
/// tested until it passes.
pub(super) fn shard_to_drill(record: &BackupRecord) -> Option<ShardId> {
    let shards = record.complete.as_ref()?.replicas.iter().map(|(shard, _)| *shard);
    let is_candidate = |shard: &ShardId| match &record.drill {
        Some(last) if matches!(last.result, DrillResult::Failed { .. }) => *shard >= last.shard,
        Some(last) => *shard > last.shard,
        None => true,
    };
    shards.clone().filter(is_candidate).min().or(shards.min())
}

/// Returns the node with the most spare disk space, if a shard of `bytes` fits there twice, which
/// leaves room for the node's own growth during the drill.
pub(super) fn node_to_drill(spare_bytes: &BTreeMap<NodeId, u64>, bytes: u64) -> Option<NodeId> {
    let (node, spare) =
        spare_bytes.iter().max_by_key(|(node, spare)| (**spare, Reverse(**node)))?;
    (*spare >= bytes.saturating_mul(2)).then_some(*node)
}

#[cfg(test)]
pub(crate) mod tests;
