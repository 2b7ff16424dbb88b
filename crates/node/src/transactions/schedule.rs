//! Decides when a leader tries to resolve each of its parts and open decisions.
//!
//! Ages are measured from the moment at which this leader first saw a record, because the
//! timestamps of a log can be far from the node's clock.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_shard::transactions::Attempt;
use breccia_types::{NodeId, ShardId};
use tokio::time::Instant;

/// How long a record is left to its coordinator.
const GRACE: Duration = Duration::from_secs(1);
/// The time for which a coordinator collects finished transactions before it settles them. Their
/// decisions get that much more grace.
pub(super) const SETTLE_PAUSE: Duration = Duration::from_millis(500);
/// The pause after a resolution that has not removed its record.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// The most concurrent resolutions of one kind for each home. With a limit for the whole node, one
/// unavailable home could keep the transactions of all others locked.
const RUNNING_PER_HOME_MAX: usize = 256;

/// A part or an open decision in a shard that this node leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Record {
    pub(super) shard: ShardId,
    pub(super) is_decision: bool,
    pub(super) attempt: Attempt,
}

#[derive(Clone, Copy)]
struct Watch {
    seen_at: Instant,
    /// The earliest time of the next resolution; `None` while one is running.
    retry_at: Option<Instant>,
}

/// The records that the resolver saw last.
#[derive(Default)]
pub(super) struct Schedule {
    records: BTreeMap<Record, Watch>,
}

impl Schedule {
    pub(super) fn observe(&mut self, records: Vec<Record>, now: Instant) {
        let new = Watch { seen_at: now, retry_at: Some(now) };
        let watch = |record| (record, self.records.get(&record).copied().unwrap_or(new));
        self.records = records.into_iter().map(watch).collect();
    }

    /// Returns the records whose resolution must start now. A suspect coordinator gets no grace:
    /// its prepares may be queued behind each other, and their delays would add up.
    pub(super) fn start_due(
        &mut self,
        now: Instant,
        home_of: impl Fn(&Attempt) -> ShardId,
        is_suspect: impl Fn(NodeId) -> bool,
    ) -> Vec<Record> {
        let group = |record: &Record| (home_of(&record.attempt), record.is_decision);
        let mut running = BTreeMap::<_, usize>::new();
        let mut due = Vec::new();
        for (record, watch) in &mut self.records {
            let Some(retry_at) = watch.retry_at else {
                *running.entry(group(record)).or_default() += 1;
                continue;
            };
            let grace = if record.is_decision { GRACE + SETTLE_PAUSE } else { GRACE };
            let is_old = watch.seen_at + grace <= now;
            if retry_at <= now && (is_old || is_suspect(record.attempt.coordinator)) {
                due.push((record, watch));
            }
        }
        // Records that cannot be resolved must not keep the others from their turn.
        due.sort_by_key(|(_, watch)| watch.retry_at);
        let mut started = Vec::new();
        for (record, watch) in due {
            let count = running.entry(group(record)).or_default();
            if *count < RUNNING_PER_HOME_MAX {
                *count += 1;
                watch.retry_at = None;
                started.push(*record);
            }
        }
        started
    }

    pub(super) fn on_ended(&mut self, record: &Record, now: Instant) {
        if let Some(watch) = self.records.get_mut(record) {
            watch.retry_at = Some(now + RETRY_PAUSE);
        }
    }

    pub(super) fn age(&self, record: &Record) -> Duration {
        self.records.get(record).map(|watch| watch.seen_at.elapsed()).unwrap_or_default()
    }

    pub(super) fn ages(&self, now: Instant) -> impl Iterator<Item = (&Record, Duration)> {
        self.records.iter().map(move |(record, watch)| (record, now - watch.seen_at))
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::{Slot, Timestamp};

    use super::*;

    fn part(id: u64, coordinator: u64) -> Record {
        let coordinator = NodeId::new(coordinator);
        let attempt =
            Attempt { expires_at: Timestamp::MIN, id, coordinator, home: Slot::default() };
        Record { shard: ShardId::new(0), is_decision: false, attempt }
    }

    /// The attempts from 1,000 on have another home, and node 2 is suspect.
    fn due(schedule: &mut Schedule, now: Instant) -> Vec<u64> {
        let home_of = |attempt: &Attempt| ShardId::new(u32::from(attempt.id >= 1_000));
        let started = schedule.start_due(now, home_of, |node| node == NodeId::new(2));
        started.iter().map(|record| record.attempt.id).collect()
    }

    #[test]
    fn a_part_is_resolved_once_at_a_time_and_early_only_if_its_coordinator_is_suspect() {
        let start = Instant::now();
        let mut schedule = Schedule::default();
        schedule.observe(vec![part(1, 1), part(2, 2), part(3, 1)], start);
        assert_eq!(due(&mut schedule, start), [2]);
        let later = start + GRACE;
        schedule.observe(vec![part(1, 1), part(2, 2), part(4, 1)], later);
        assert_eq!(due(&mut schedule, later), [1]);
        schedule.on_ended(&part(1, 1), later);
        assert!(due(&mut schedule, later).is_empty());
        assert_eq!(due(&mut schedule, later + RETRY_PAUSE), [1]);
    }

    #[test]
    fn the_parts_of_an_unavailable_home_take_turns_and_hold_up_no_others() {
        let start = Instant::now();
        let mut schedule = Schedule::default();
        schedule.observe((0..=1_000).map(|id| part(id, 2)).collect(), start);
        let limit = RUNNING_PER_HOME_MAX as u64;
        assert_eq!(due(&mut schedule, start), Vec::from_iter((0..limit).chain([1_000])));
        schedule.on_ended(&part(0, 2), start);
        assert_eq!(due(&mut schedule, start + RETRY_PAUSE), [limit]);
    }
}
