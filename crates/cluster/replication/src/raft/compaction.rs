//! Purges old entries when a log exceeds its budget.
//!
//! Only entries that are durable in the shard can be purged, so the shard is flushed first if
//! necessary. Half of the budget is kept, so that a replica that was briefly offline catches up
//! from the log instead of from a snapshot. A leader keeps more, up to a limit, for replicas that
//! are behind. Where the disk has space, all replicas keep far more for them (`retention.rs`).
//!
//! While all nodes are online and little is written, no replica needs the older entries. They are
//! purged, so that an idle node uses little more disk space than its rows need.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use breccia_raft::Role;
use breccia_types::LogIndex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::machine::{Position, unreadable};
use super::replica::Replica;
use super::retention::Retainer;
use crate::consensus::ApplyError;

/// Minimum interval between the flushes of a shard that log compaction triggers.
const FLUSH_PAUSE: Duration = Duration::from_secs(2);
/// Maximum log size that a leader keeps for replicas that are behind, as a multiple of the budget.
const KEPT_FOR_OTHERS_MAX: u64 = 4;
/// The budget divided by this is retained before the floor, because a replica that has crashed may
/// have lost entries that it had not synced.
const FLOOR_MARGIN_DIVISOR: u64 = 4;
/// Number of marks per budget, which sets the granularity of purges.
const MARKS_PER_BUDGET: u64 = 16;
/// A log is idle if no more than one mark's worth of bytes was written during this period.
const IDLE_AFTER: Duration = Duration::from_secs(30);
/// Bytes that an idle log may hold without being purged.
const IDLE_BYTES: u64 = 1 << 20;

/// Log sizes above which old entries are purged, in bytes of entries. A leader keeps up to four
/// times as much while a replica is behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogLimits {
    /// The limit for the log of one shard.
    pub shard_bytes_max: u64,
    /// The limit for all logs of a node, which its shards share evenly.
    pub node_bytes_max: u64,
}

/// A node's limits, and how many shards share them.
#[derive(Debug)]
pub(crate) struct LogBudget {
    limits: LogLimits,
    shares: AtomicU64,
    /// Whether any node is offline and may need older entries.
    is_one_away: AtomicBool,
}

/// One shard's share of the node's log budget, which is released on drop.
#[derive(Debug)]
pub(crate) struct LogShare(Arc<LogBudget>);

impl LogBudget {
    pub(crate) fn new(limits: LogLimits) -> Arc<Self> {
        let is_one_away = AtomicBool::new(false);
        Arc::new(Self { limits, shares: AtomicU64::new(0), is_one_away })
    }

    pub(crate) fn set_one_away(&self, is_one_away: bool) {
        self.is_one_away.store(is_one_away, Ordering::Relaxed);
    }

    pub(crate) fn share(self: &Arc<Self>) -> LogShare {
        self.shares.fetch_add(1, Ordering::Relaxed);
        LogShare(Arc::clone(self))
    }
}

impl LogShare {
    fn bytes(&self) -> u64 {
        let LogLimits { shard_bytes_max, node_bytes_max } = self.0.limits;
        shard_bytes_max.min(self.part_of(node_bytes_max)).max(1)
    }

    fn part_of(&self, node_bytes: u64) -> u64 {
        node_bytes / self.0.shares.load(Ordering::Relaxed).max(1)
    }

    fn is_one_away(&self) -> bool {
        self.0.is_one_away.load(Ordering::Relaxed)
    }
}

impl Drop for LogShare {
    fn drop(&mut self) {
        self.0.shares.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(crate) struct Compaction {
    share: LogShare,
    /// Log indexes, each with the total bytes applied up to it, oldest first.
    marks: VecDeque<(u64, u64)>,
    /// When the last flush began, and its task.
    flushed: Option<(Instant, JoinHandle<()>)>,
    idle: IdleWatch,
}

/// Detects that a log is idle.
struct IdleWatch {
    since: Instant,
    /// The applied index at `since`, and the total bytes applied up to it.
    at: (u64, u64),
    /// The index up to which the log can be purged because it is idle.
    upto: Option<u64>,
}

/// The next compaction step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Nothing,
    Flush,
    Purge { upto: u64 },
}

/// The inputs to a compaction decision.
struct Situation {
    applied: u64,
    bytes_applied: u64,
    purged: u64,
    /// Bytes of the entries in the log.
    log_bytes: u64,
    /// The last entry that the shard holds durably.
    durable: u64,
    /// The last entry that a live export covers.
    exported: Option<u64>,
    /// On a leader, the last entry that all other replicas have.
    everywhere: Option<u64>,
}

impl Compaction {
    pub(crate) fn new(share: LogShare) -> Self {
        let idle = IdleWatch { since: Instant::now(), at: (0, 0), upto: None };
        Self { share, marks: VecDeque::new(), flushed: None, idle }
    }

    /// Performs the next step. A flush runs in the background.
    pub(crate) fn perform(&mut self, replica: &Arc<Replica>, retainer: &mut Retainer) {
        let situation = Situation::of(replica);
        replica.exports.on_purged(LogIndex::new(situation.purged));
        self.watch_idle(&situation, Instant::now());
        let is_backlogged = self.is_backlogged(replica, retainer, &situation);
        replica.is_backlogged.store(is_backlogged, Ordering::Relaxed);
        let mut step = self.decide(&situation);
        if let Step::Purge { upto } = step
            && let Some(floor) = retainer.floor(replica, situation.purged)
            && let Some(instead) = self.retain(upto, floor, &situation)
            && retainer.claim(situation.log_bytes.saturating_sub(self.share.bytes()))
        {
            step = instead;
        } else {
            retainer.release();
        }
        match step {
            Step::Nothing => {}
            Step::Flush if self.has_just_flushed() => {}
            Step::Flush => {
                let replica = Arc::clone(replica);
                let task = tokio::spawn(async move { replica.flush().await });
                self.flushed = Some((Instant::now(), task));
            }
            Step::Purge { upto } => replica.purge(LogIndex::new(upto)),
        }
    }

    /// Whether the replica must apply entries before it catches up further. It can receive a long
    /// log faster than it applies it, and may have less disk space than the sender.
    fn is_backlogged(&self, replica: &Replica, retainer: &Retainer, now: &Situation) -> bool {
        let always_allowed = self.share.bytes().saturating_mul(KEPT_FOR_OTHERS_MAX);
        if now.log_bytes <= always_allowed {
            return false;
        }
        let Some(node_bytes_max) = retainer.node_bytes_max() else { return false };
        let committed = replica.inspect(|state| state.raft.committed());
        let backlog = replica.log.bytes_in(LogIndex::new(now.applied).next()..committed.next());
        backlog > always_allowed.max(self.share.part_of(node_bytes_max))
    }

    fn has_just_flushed(&self) -> bool {
        let last = self.flushed.as_ref();
        last.is_some_and(|(at, task)| at.elapsed() < FLUSH_PAUSE || !task.is_finished())
    }

    fn decide(&mut self, now: &Situation) -> Step {
        let budget = self.share.bytes();
        self.mark(now, budget);
        while let Some((_, (next, _))) = self.marks.front().zip(self.marks.get(1))
            && *next <= now.purged
        {
            self.marks.pop_front();
        }
        let bytes_purged = self.marks.front().map_or(now.bytes_applied, |(_, bytes)| *bytes);
        let kept = now.bytes_applied.saturating_sub(bytes_purged);
        let for_budget = if kept > budget { self.last_with(budget / 2, now) } else { None };
        let Some(wanted) = for_budget.max(self.idle.upto) else { return Step::Nothing };
        let mut upto = now.exported.map_or(wanted, |exported| exported.min(wanted));
        if kept <= budget.saturating_mul(KEPT_FOR_OTHERS_MAX) {
            upto = now.everywhere.map_or(upto, |everywhere| everywhere.min(upto));
        }
        if upto <= now.purged {
            Step::Nothing
        } else if now.durable <= now.purged {
            Step::Flush
        } else {
            // Purging what is already durable may make a flush unnecessary.
            Step::Purge { upto: upto.min(now.durable) }
        }
    }

    /// The step that replaces a purge, if that would remove entries which a replica at `floor` may
    /// need.
    fn retain(&self, upto: u64, floor: u64, now: &Situation) -> Option<Step> {
        let budget = self.share.bytes();
        let with_margin = self.last_before(floor, budget / FLOOR_MARGIN_DIVISOR);
        let idle = self.idle.upto.filter(|idle| *idle <= floor);
        let allowed = with_margin.max(idle).unwrap_or(0);
        if upto <= allowed {
            None
        } else if allowed > now.purged {
            Some(Step::Purge { upto: allowed })
        } else if self.last_with(budget, now).is_some_and(|old| now.durable < old) {
            // A restart must not replay the retained entries, and a full disk must not need a flush
            // to purge them.
            Some(Step::Flush)
        } else {
            Some(Step::Nothing)
        }
    }

    /// The last mark that is at least `distance` bytes before the entry `index`.
    fn last_before(&self, index: u64, distance: u64) -> Option<u64> {
        let reached = self.marks.partition_point(|(marked, _)| *marked <= index);
        let mut earlier = self.marks.range(..reached).rev();
        let (_, end) = earlier.next()?;
        earlier.find(|(_, bytes)| end.saturating_sub(*bytes) >= distance).map(|(marked, _)| *marked)
    }

    /// The last mark after which at least `bytes_after` bytes were applied.
    fn last_with(&self, bytes_after: u64, now: &Situation) -> Option<u64> {
        let mut old = self.marks.iter().rev();
        let found = old.find(|(_, bytes)| now.bytes_applied.saturating_sub(*bytes) >= bytes_after);
        found.map(|(index, _)| *index)
    }

    /// Allows an idle log to be purged up to the index at which the idle period began.
    fn watch_idle(&mut self, now: &Situation, at: Instant) {
        if at.duration_since(self.idle.since) < IDLE_AFTER {
            return;
        }
        let (index, bytes) = self.idle.at;
        let written = now.bytes_applied.saturating_sub(bytes);
        let is_idle = index > 0
            && written <= self.share.bytes() / MARKS_PER_BUDGET
            && now.log_bytes > written.saturating_add(IDLE_BYTES)
            && !self.share.is_one_away();
        let upto = is_idle.then_some(index);
        self.idle = IdleWatch { since: at, at: (now.applied, now.bytes_applied), upto };
    }

    fn mark(&mut self, now: &Situation, budget: u64) {
        if self.marks.is_empty() {
            self.mark_restored(now, budget);
        }
        let step = budget / MARKS_PER_BUDGET;
        let is_due = match self.marks.back() {
            Some((_, bytes)) => now.bytes_applied.saturating_sub(*bytes) > step,
            None => true,
        };
        if is_due {
            self.marks.push_back((now.applied, now.bytes_applied));
        }
    }

    /// Counts the entries that the log held when the replica was opened. A log with retained
    /// entries gets evenly spaced marks, so that it can be purged even if nothing more is written.
    fn mark_restored(&mut self, now: &Situation, budget: u64) {
        self.marks.push_back((now.purged, 0));
        if now.bytes_applied <= budget.saturating_mul(KEPT_FOR_OTHERS_MAX) {
            return;
        }
        let entries = now.applied.saturating_sub(now.purged);
        let parts = (now.bytes_applied / budget * MARKS_PER_BUDGET).min(entries);
        for part in 1..parts {
            let index = now.purged + entries.saturating_mul(part) / parts;
            self.marks.push_back((index, now.bytes_applied / parts * part));
        }
    }
}

impl Situation {
    fn of(replica: &Replica) -> Self {
        let (purged, everywhere) = replica.inspect(|state| {
            let is_leader = state.raft.role() == Role::Leader;
            let matched = state.raft.peers().map(|(_, peer)| peer.matched.get()).min();
            (state.raft.log().base().index.get(), matched.filter(|_| is_leader))
        });
        Self {
            applied: replica.progress.applied().get(),
            bytes_applied: replica.progress.bytes_applied(),
            purged,
            log_bytes: replica.log.bytes(),
            durable: replica.progress.durable().get(),
            exported: replica.exports.floor().map(LogIndex::get),
            everywhere,
        }
    }
}

impl Replica {
    /// Advances the durable position, by a flush if necessary, so that the log can be purged.
    async fn flush(&self) {
        let known = self.progress.durable();
        let is_later = move |found| Position::decode(found).is_ok_and(|it| it.log_id.index > known);
        let flushed =
            self.machine.with_store(move |store| store.next_durable_position(&is_later)).await;
        let position =
            flushed.and_then(|found| found.map(Position::decode).transpose().map_err(unreadable));
        match position {
            Ok(Some(position)) => self.progress.on_durable(position.log_id.index),
            Ok(None) => {}
            Err(ApplyError::ReadOnly { reason }) => {
                tracing::warn!(shard = %self.shared.shard, %reason, "cannot truncate the log");
            }
            Err(_) if self.progress.is_closing() => {}
            Err(error) => self.fail(&error),
        }
    }

    /// Purges the log up to `upto`, which must be durable in the shard.
    fn purge(&self, upto: LogIndex) {
        self.on(|state, _| {
            if let Some(upto) = state.raft.log().at(upto) {
                state.raft.on_purged(upto);
                // If the log has failed, the next write reports the error.
                let _ = self.log.purge(upto);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn situation(applied: u64, purged: u64, durable: u64) -> Situation {
        let bytes_applied = applied * 10;
        let log_bytes = (applied - purged) * 10;
        let (exported, everywhere) = (None, None);
        Situation { applied, bytes_applied, purged, log_bytes, durable, exported, everywhere }
    }

    /// A driver that has seen every entry, of ten bytes each, up to `applied`.
    fn seen(applied: u64) -> Compaction {
        let mut compaction = Compaction::new(budget(u64::MAX).share());
        for index in 0..=applied {
            compaction.mark(&situation(index, 0, 0), 1_000);
        }
        compaction
    }

    fn budget(node_bytes_max: u64) -> Arc<LogBudget> {
        LogBudget::new(LogLimits { shard_bytes_max: 1_000, node_bytes_max })
    }

    #[test]
    fn the_shards_of_a_node_share_its_log_and_each_has_its_own_limit() {
        let budget = budget(2_500);
        let mut shares = vec![budget.share(), budget.share()];
        assert_eq!(shares[0].bytes(), 1_000);
        shares.extend((0..3).map(|_| budget.share()));
        assert_eq!(shares[0].bytes(), 500);
        shares.truncate(1);
        assert_eq!(shares[0].bytes(), 1_000);
    }

    #[test]
    fn a_log_within_its_budget_is_left_alone() {
        assert_eq!(seen(100).decide(&situation(100, 0, 0)), Step::Nothing);
    }

    #[test]
    fn the_shard_is_flushed_before_its_log_is_cut_and_half_a_budget_is_kept() {
        let mut compaction = seen(150);
        assert_eq!(compaction.decide(&situation(150, 0, 0)), Step::Flush);
        let Step::Purge { upto } = compaction.decide(&situation(150, 0, 150)) else {
            panic!("the log is not cut");
        };
        assert!((90..=100).contains(&upto), "{upto}");
        assert_eq!(compaction.decide(&situation(150, upto, 150)), Step::Nothing);
    }

    #[test]
    fn durable_entries_are_purged_before_the_shard_is_flushed_again() {
        let mut compaction = seen(150);
        assert_eq!(compaction.decide(&situation(150, 0, 20)), Step::Purge { upto: 20 });
        assert_eq!(compaction.decide(&situation(150, 20, 20)), Step::Flush);
        assert_eq!(compaction.decide(&situation(150, 20, 70)), Step::Purge { upto: 70 });
        assert_eq!(compaction.decide(&situation(150, 70, 70)), Step::Nothing);
    }

    #[test]
    fn a_leader_keeps_log_for_those_behind_but_not_without_limit() {
        let behind = |applied| Situation { everywhere: Some(20), ..situation(applied, 0, applied) };
        assert_eq!(seen(150).decide(&behind(150)), Step::Purge { upto: 20 });
        let Step::Purge { upto } = seen(500).decide(&behind(500)) else {
            panic!("the log is not cut");
        };
        assert!(upto > 400, "{upto}");
    }

    #[test]
    fn entries_are_retained_from_a_margin_before_the_floor() {
        // There is a mark at every seventh entry.
        for (floor, purged, durable, expected) in [
            (900, 0, 900, None),
            (70, 0, 900, Some(Step::Purge { upto: 42 })),
            (70, 42, 900, Some(Step::Nothing)),
            (70, 42, 700, Some(Step::Flush)),
            (0, 42, 900, Some(Step::Nothing)),
        ] {
            let step = seen(900).retain(700, floor, &situation(900, purged, durable));
            assert_eq!(step, expected, "{floor}, {purged}, {durable}");
        }
    }

    #[test]
    fn a_long_log_can_be_purged_right_after_a_restart() {
        let mut compaction = Compaction::new(budget(u64::MAX).share());
        let step = compaction.decide(&situation(900, 0, 900));
        assert!(matches!(step, Step::Purge { upto: 840..=860 }), "{step:?}");
    }

    #[test]
    fn a_log_at_rest_goes_unless_a_node_is_away() {
        let large = |applied| Situation { log_bytes: 2 << 20, ..situation(applied, 0, applied) };
        for is_one_away in [false, true] {
            let mut compaction = seen(60);
            compaction.share.0.set_one_away(is_one_away);
            let begun = Instant::now();
            // Much is written, then next to nothing.
            for (times, applied) in [(1, 10), (2, 60), (3, 62)] {
                let now = large(applied);
                assert_eq!(compaction.decide(&now), Step::Nothing, "after {applied}");
                compaction.watch_idle(&now, begun + IDLE_AFTER * times);
            }
            let expected = if is_one_away { Step::Nothing } else { Step::Purge { upto: 60 } };
            assert_eq!(compaction.decide(&large(62)), expected);
            assert_eq!(compaction.decide(&situation(62, 60, 62)), Step::Nothing);
        }
    }

    #[test]
    fn an_idle_log_is_purged_even_if_it_was_over_its_budget_when_it_was_opened() {
        let mut compaction = Compaction::new(budget(u64::MAX).share());
        let (now, begun) =
            (Situation { log_bytes: 2 << 20, ..situation(150, 0, 150) }, Instant::now());
        assert_eq!(compaction.decide(&now), Step::Nothing, "no mark is within the restored log");
        (1..=2).for_each(|times| compaction.watch_idle(&now, begun + IDLE_AFTER * times));
        assert_eq!(compaction.decide(&now), Step::Purge { upto: 150 });
    }

    #[test]
    fn the_log_after_an_export_is_kept_for_its_receiver() {
        let exported = Situation { exported: Some(30), ..situation(500, 0, 500) };
        assert_eq!(seen(500).decide(&exported), Step::Purge { upto: 30 });
    }
}
