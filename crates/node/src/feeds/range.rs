//! A consumer's place in the slots that one shard has of its feed.

use std::ops::RangeInclusive;

use breccia_shard::changes::read::{Copied, Position, ShardPage};
use breccia_shard::changes::record::Sequence;
use breccia_shard::changes::wire::Progress;
use breccia_types::changes::Change;
use breccia_types::{Actor, RequestError, ShardId, Timestamp};
use tokio::time::Instant;

use super::watermark::Watermark;

/// Consecutive slots of one shard, in which the consumer has one position.
#[derive(Clone)]
pub(super) struct Range {
    pub(super) slots: RangeInclusive<u16>,
    pub(super) shard: ShardId,
    pub(super) position: Position,
    /// Whether the range may copy rows. Until its turn, it only follows the changes, which keeps
    /// its position from expiring.
    pub(super) may_copy: bool,
    /// The end of the feed when the range was first read.
    pub(super) goal: Option<Timestamp>,
    /// The end of the feed when the range was last read from this shard.
    pub(super) end: Option<Timestamp>,
    /// The goal, or the end of the feed when rows were last copied. The consumer may already have
    /// applied any change before it, so an earlier watermark would not describe its rows.
    pub(super) floor: Option<Timestamp>,
    pub(super) watermark: Watermark,
    /// Whether the shard must append an entry before the next read, to advance the watermark.
    pub(super) needs_entry: bool,
    /// The number of failed reads in a row, and the time of the last one.
    pub(super) failures: Option<(u32, Instant)>,
}

impl Range {
    pub(super) fn new((slots, position): (RangeInclusive<u16>, Position)) -> Self {
        Self {
            slots,
            shard: ShardId::META,
            position,
            may_copy: false,
            goal: None,
            end: None,
            floor: None,
            watermark: Watermark::default(),
            needs_entry: false,
            failures: None,
        }
    }

    /// A shard copies no rows for a position whose copy is complete.
    pub(super) fn requested_position(&self) -> Position {
        let copied = if self.may_copy { self.position.copied.clone() } else { Copied::All };
        Position { next: self.position.next, copied }
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.goal.is_some_and(|goal| self.position.has_reached(goal))
    }

    /// Returns whether the range has no known changes to deliver. It then advances to the time up
    /// to which the shard is known to have none.
    pub(super) fn skip_idle_time(&mut self, progress: Option<Progress>) -> bool {
        let Some(end) = self.end else { return false };
        let changed = progress.map_or(end, |it| it.changed.max(end));
        let is_idle = self.requested_position().has_reached(changed);
        if let Some(progress) = progress.filter(|_| is_idle) {
            self.position.next = self.position.next.max(Some(Sequence::first_at(progress.applied)));
        }
        is_idle
    }

    /// Whether a range without new changes is read for its watermark. The watermark also follows
    /// the shard's heartbeats, because a consumer may compare it with that of another table.
    pub(super) fn needs_refresh(
        &self,
        needed: Option<Timestamp>,
        progress: Option<Progress>,
    ) -> bool {
        let has_advanced = progress.map(|progress| progress.applied) > self.end;
        (self.watermark.reached < needed || has_advanced) && self.watermark.may_refresh()
    }

    pub(super) fn advance(&mut self, mut page: ShardPage) -> Vec<Change> {
        if self.goal.is_none() || self.requested_position().copied != Copied::All {
            self.floor = Some(page.end);
        }
        self.watermark.advance(&page);
        if !self.may_copy {
            page.changes.retain(|change| self.position.copied.needs(&change.event));
            page.position.copied = self.position.copied.clone();
        }
        self.goal.get_or_insert(page.end);
        (self.position, self.end, self.failures) = (page.position, Some(page.end), None);
        page.changes
    }

    /// Returns the error unless a later read may succeed.
    pub(super) fn on_failure(&mut self, error: RequestError) -> Result<(), RequestError> {
        match error {
            RequestError::TableDropped { .. } => Err(table_ended()),
            error if error.actor() != Actor::Retry => Err(error),
            _ => {
                let count = self.failures.map_or(0, |(count, _)| count);
                self.failures = Some((count.saturating_add(1), Instant::now()));
                Ok(())
            }
        }
    }
}

pub(super) fn table_ended() -> RequestError {
    RequestError::FeedChanged { reason: "the table was dropped, replaced or renamed".to_owned() }
}
