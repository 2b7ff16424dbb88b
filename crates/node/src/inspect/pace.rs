//! Paces the background work that walks a shard in logged steps: passes, and the builds of indexes.

use std::time::Duration;

use breccia_types::{LogIndex, NodeId};
use tokio::time::{Instant, sleep};

use super::Collector;
use crate::storage::local::LocalShard;

/// The smallest limit on the rows of a step.
pub(crate) const ROWS_MIN: usize = 8;
/// The limit on the rows of a step while other writes wait for it.
pub(crate) const ROWS_USUAL: usize = 2_048;
/// Steps grow, unless they take longer than this.
const STEP_TIME_MAX: Duration = Duration::from_millis(500);
/// How often the shard's replicas are asked for their disk space.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);
/// In a shard with other writes, each step is followed by a pause that is this many times as long.
const PAUSE_FACTOR: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The size and the timing of one job's steps in one shard.
pub(crate) struct Pace {
    /// The number of rows in the next step.
    pub(crate) rows: usize,
    rows_max: usize,
    space_checked_at: Option<Instant>,
    /// The position of the log if nothing but this job's steps is written to it.
    position: Option<LogIndex>,
}

impl Pace {
    pub(crate) fn new(rows_first: usize, rows_max: usize) -> Self {
        Self { rows: rows_first.min(rows_max), rows_max, space_checked_at: None, position: None }
    }

    /// Returns a replica whose disk is so full that a step could make its node reject writes.
    pub(crate) async fn lack_of_space(
        &mut self,
        collector: &Collector,
        shard: &LocalShard,
        own: NodeId,
    ) -> Option<NodeId> {
        if self.space_checked_at.is_some_and(|at| at.elapsed() < SPACE_INTERVAL) {
            return None;
        }
        let full = collector.replica_near_reserve(shard.id(), own).await;
        self.space_checked_at = full.is_none().then(Instant::now);
        full
    }

    pub(crate) fn shrink(&mut self) {
        self.rows = ROWS_MIN.max(self.rows / 2);
    }

    /// Sizes the next step by the one that has just been applied, and gives other writes their turn.
    pub(crate) async fn follow(&mut self, shard: &LocalShard, began: Instant, is_complete: bool) {
        if is_complete && began.elapsed() < STEP_TIME_MAX {
            self.rows = self.rows_max.min(self.rows * 2);
        } else {
            self.shrink();
        }
        let reached = shard.group.group_status().applied;
        // The status may not show the step yet, so the expected position never falls back.
        let expected = self.position.unwrap_or(reached).next();
        self.position = Some(expected.max(reached));
        if reached > expected {
            self.rows = self.rows.min(ROWS_USUAL);
            pause_after(began).await;
        }
    }
}

/// Pauses after a step that began at this time.
pub(crate) async fn pause_after(began: Instant) {
    sleep(PAUSE_MAX.min(began.elapsed() * PAUSE_FACTOR)).await;
}
