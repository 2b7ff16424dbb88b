//! Ends old snapshots before the data that they retain fills the disk.

use std::sync::Arc;
use std::time::Duration;

use breccia_router::reduce::SNAPSHOT_TOO_OLD;
use breccia_types::{NodeClock, RequestError};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Snapshots;
use super::leases::Leases;
use crate::storage::replicas::ShardMap;
use crate::storage::space::Disk;

/// How often the free disk space is checked while the node holds an old snapshot.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A younger snapshot is never ended. It retains about as much as waits for compactions anyway.
const AGE_MIN: Duration = Duration::from_secs(10);
/// The time that compactions get to free space before younger snapshots are ended too.
const COMPACTION_PAUSE: Duration = Duration::from_secs(5);

/// Ends the oldest snapshots while the disk is near its reserve.
pub(crate) struct SpaceGuard {
    pub(crate) leases: Arc<Leases>,
    pub(crate) disk: Disk,
    pub(crate) shards: ShardMap,
    pub(crate) clock: Arc<NodeClock>,
}

impl SpaceGuard {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut pause = CHECK_INTERVAL;
        while stop.run_until_cancelled(sleep(pause)).await.is_some() {
            pause = CHECK_INTERVAL;
            let Some(oldest) = self.leases.oldest() else { continue };
            if let Some(age) = age_to_end(oldest, self.since_last_write())
                && stop.run_until_cancelled(self.disk.spare_bytes()).await == Some(Ok(0))
            {
                let count = self.leases.end_older_than(age).await;
                tracing::warn!(count, ?oldest, "ended old snapshots: the disk is near its reserve");
                pause = COMPACTION_PAUSE;
            }
        }
    }

    /// A snapshot covers the node's whole database, so the writes of all replicas count. Expiries
    /// and moves of replicas do too, because each comes with an entry in a log.
    fn since_last_write(&self) -> Duration {
        let last = self.shards.load().values().map(|shard| shard.data.written_until()).max();
        let now = self.clock.now();
        let micros = now.as_micros().saturating_sub(last.unwrap_or(now).as_micros());
        Duration::from_micros(u64::try_from(micros).unwrap_or(0))
    }
}

/// Returns the age from which snapshots are ended if space is short. One that was taken after the
/// last write retains nothing, so the rows of a full node can still be exported.
fn age_to_end(oldest: Duration, since_last_write: Duration) -> Option<Duration> {
    Some((oldest / 2).max(AGE_MIN).max(since_last_write)).filter(|age| *age <= oldest)
}

impl Snapshots {
    /// Whether an error means that a node has ended a snapshot to free disk space.
    #[must_use]
    pub fn is_too_old(error: &RequestError) -> bool {
        matches!(error, RequestError::ShardUnavailable { reason, .. } if reason == SNAPSHOT_TOO_OLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_snapshots_end_first_and_neither_brief_ones_nor_those_without_later_writes() {
        let seconds = Duration::from_secs;
        for (oldest, since_last_write, age) in [
            (3_600, 0, Some(1_800)),
            (12, 0, Some(10)),
            (9, 0, None),
            (3_600, 3_000, Some(3_000)),
            (3_600, 3_601, None),
        ] {
            assert_eq!(age_to_end(seconds(oldest), seconds(since_last_write)), age.map(seconds));
        }
    }
}
