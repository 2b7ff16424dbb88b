//! Reads the change feed of a table for one consumer.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use breccia_resources::memory::{read_within_current, retain_reads};
use breccia_shard::changes::cursor::{Subject, overlap};
use breccia_shard::changes::read::{Copied, PageRequest, Position, ShardPage};
use breccia_shard::changes::record::Sequence;
use breccia_shard::changes::wire::{FeedRead, FeedRequest, Progress};
use breccia_shard::rules::FeedRule;
use breccia_types::changes::{Change, ChangePage, Part, Start};
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::table::live_name;
use breccia_types::{Actor, Epoch, RequestError, ShardId, Slot, Table, Timestamp};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, timeout_at};

use super::watch::{self, FeedWatch, Shards};
use super::{ChangeFeeds, heartbeat};
use crate::base::context;
use crate::base::outcome::retry_step;

/// The most shards that are read for one page.
const SHARDS_AT_ONCE: usize = 8;
/// The most ranges whose initial copy is in progress. Each has a key in the cursor.
const COPIES_AT_ONCE: usize = 4;
/// The size after which a page takes the changes of no further shard, in bytes.
const PAGE_BYTES: usize = 1 << 20;
/// How long a shard may take to return a page. The time doubles with each failure.
const READ_PATIENCE: Duration = Duration::from_secs(2);
/// How long a shard that has failed to return a page is left alone.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How often a waiting reader checks its permission, its table and its failed shards.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// A consumer's place in the change feed of a table. It holds no changes between pages.
pub struct ChangeReader {
    feeds: ChangeFeeds,
    table: Arc<Table>,
    feed: FeedRule,
    prefix: Bytes,
    subject: Subject,
    ranges: Vec<Range>,
    /// The epoch of the placement by which the ranges are divided.
    epoch: Option<Epoch>,
    shards: Receiver<Shards>,
    _watch: Arc<FeedWatch>,
    /// Whether a page has been returned, and whether that page was caught up.
    reported: Option<bool>,
    /// Whether the start depends on when the reader was opened.
    is_start_new: bool,
}

/// Consecutive slots of one shard, in which the consumer has one position.
#[derive(Clone)]
struct Range {
    slots: RangeInclusive<u16>,
    shard: ShardId,
    position: Position,
    /// Whether the range may copy rows. Until its turn, it only follows the changes, which keeps
    /// its position from expiring.
    may_copy: bool,
    /// The end of the feed when the range was first read.
    goal: Option<Timestamp>,
    /// The end of the feed when the range was last read from this shard.
    end: Option<Timestamp>,
    /// The number of failed reads in a row, and the time of the last one.
    failures: Option<(u32, Instant)>,
}

impl ChangeFeeds {
    /// Opens the change feed of a table, for the keys that have this prefix and are in this part.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the table has no feed or the cursor is garbled,
    /// [`RequestError::FeedChanged`] if the cursor belongs to another feed, or as
    /// [`Node::scan`](crate::Node::scan).
    pub fn open<'a>(
        &'a self,
        name: &'a str,
        prefix: Bytes,
        part: Part,
        start: Start,
    ) -> BoxFuture<'a, Result<ChangeReader, RequestError>> {
        Box::pin(async move {
            let table = self.catalog.table_now(name).await?;
            self.catalog.check_prefix(&table, &prefix)?;
            let state = self.view.known_state()?;
            let feed = state.rules.wanted.feeds.get(&table.id).copied();
            let feed = feed.ok_or_else(|| no_feed(name, &start))?;
            let subject = Subject::new(state.id, table.id, feed.id, &prefix);
            let at = |next, copied| vec![(part.slots(), Position { next, copied })];
            let positions = match &start {
                Start::Now => at(None, Copied::All),
                Start::Since(since) => at(Some(Sequence::first_at(*since)), Copied::All),
                Start::Initial => at(None, Copied::Nothing),
                Start::After(cursor) => subject.resume(cursor, &part.slots())?,
            };
            if feed.id > state.rules.installed {
                retry_step(|| self.catalog.install_rules()).await?;
            }
            let is_start_new = positions.iter().any(|(_, position)| position.next.is_none());
            let watch = self.watch(table.id);
            let mut reader = ChangeReader {
                feeds: self.clone(),
                table,
                feed,
                prefix,
                subject,
                ranges: positions.into_iter().map(Range::new).collect(),
                epoch: None,
                shards: watch.shards.clone(),
                _watch: watch,
                reported: None,
                is_start_new,
            };
            if is_start_new {
                reader.find_ends().await?;
            }
            Ok(reader)
        })
    }
}

impl ChangeReader {
    /// Returns the table.
    #[must_use]
    pub const fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// Returns the cursor of the reader's present position.
    #[must_use]
    pub fn cursor(&self) -> String {
        self.subject.cursor(self.ranges.iter().map(|range| (&range.slots, &range.position)))
    }

    /// Returns a page that has only the cursor of the start, if the reader starts now or with a
    /// copy and has returned no page yet. A consumer that stores its cursor apart from the effects
    /// must store this one first, because a second start would miss the changes in between.
    pub fn start_page(&mut self) -> Option<ChangePage> {
        if !self.is_start_new || self.reported.is_some() {
            return None;
        }
        let is_caught_up = self.ranges.iter().all(Range::is_caught_up);
        self.reported = Some(is_caught_up);
        Some(self.page(Vec::new(), is_caught_up))
    }

    /// Returns the next changes. If there are none within `patience`, the page only has the cursor.
    /// The wait also ends in time to keep that cursor from expiring, and when the consumer has
    /// caught up. Shards that are unavailable are skipped until they return. Cancel-safe.
    ///
    /// # Errors
    /// [`RequestError::CursorTooOld`]; [`RequestError::FeedChanged`] if the feed was turned off or
    /// the table was dropped or replaced; an error of permissions or storage; or
    /// [`RequestError::ShuttingDown`].
    pub fn next_page(
        &mut self,
        patience: Duration,
    ) -> BoxFuture<'_, Result<ChangePage, RequestError>> {
        Box::pin(async move {
            let until = Instant::now() + patience.min(heartbeat(&self.feed));
            loop {
                self.check()?;
                let due = self.due();
                let changes = self.read_ranges(&due).await?;
                let is_caught_up = self.ranges.iter().all(Range::is_caught_up);
                let is_news = is_caught_up && self.reported != Some(true);
                if !changes.is_empty() || is_news || Instant::now() >= until {
                    // The permission may have been revoked while the shards were read.
                    self.feeds.catalog.check_prefix(&self.table, &self.prefix)?;
                    self.reported = Some(is_caught_up);
                    return Ok(self.page(changes, is_caught_up));
                }
                if due.is_empty() {
                    let has_failed = self.ranges.iter().any(|range| range.failures.is_some());
                    let pause = if has_failed { RETRY_PAUSE } else { CHECK_EVERY };
                    let wake_at = until.min(Instant::now() + pause);
                    let _ = timeout_at(wake_at, self.shards.changed()).await;
                }
            }
        })
    }

    /// Places every range that has no position at the end of its shard's feed.
    async fn find_ends(&mut self) -> Result<(), RequestError> {
        let deadline = context::deadline();
        loop {
            self.divide();
            let open: Vec<_> = self
                .ranges
                .iter()
                .enumerate()
                .filter(|it| it.1.position.next.is_none())
                .map(|it| it.0)
                .collect();
            if open.is_empty() {
                return Ok(());
            }
            for (index, page) in self.read_each(&open).await {
                match (page, self.ranges.get_mut(index)) {
                    (Ok(page), Some(range)) => drop(range.advance(page)),
                    (Err(error), _) if Instant::now() + READ_PATIENCE >= deadline => {
                        return Err(error);
                    }
                    (Err(error), Some(range)) => {
                        range.on_failure(error)?;
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                    (_, None) => {}
                }
            }
        }
    }

    /// Checks that the consumer may continue.
    fn check(&mut self) -> Result<(), RequestError> {
        self.feeds.catalog.check_open()?;
        self.feeds.catalog.check_prefix(&self.table, &self.prefix)?;
        let view = &self.feeds.view;
        if !view.table(&self.table.name).is_ok_and(|table| table.id == self.table.id) {
            return Err(table_ended());
        }
        let feed = view.feed(self.table.id).filter(|feed| feed.id == self.feed.id);
        let reason = || "the change feed was turned off or restarted".to_owned();
        self.feed = feed.ok_or_else(|| RequestError::FeedChanged { reason: reason() })?;
        Ok(())
    }

    /// Divides the ranges, so that each is within one shard.
    fn divide(&mut self) {
        let placement = self.feeds.view.placement();
        if self.epoch.replace(placement.epoch()) == Some(placement.epoch()) {
            return;
        }
        let mut divided = Vec::with_capacity(self.ranges.len());
        for range in &self.ranges {
            let mut first = *range.slots.start();
            while let Some(slot) = Slot::new(first)
                && let shard = placement.shard_of(slot)
                && let Some(slots) = placement.slot_range(shard)
                && let Some(slots) = overlap(&slots, &(first..=*range.slots.end()))
            {
                first = slots.end() + 1;
                let end = range.end.filter(|_| shard == range.shard);
                divided.push(Range { slots, shard, end, ..range.clone() });
            }
        }
        self.ranges = divided;
    }

    /// Advances the ranges that have no new changes, and returns the indexes of those to read now.
    /// The ranges that are furthest behind come first, because their changes expire first.
    fn due(&mut self) -> Vec<usize> {
        self.divide();
        let shards = self.shards.borrow_and_update();
        let is_copying = |range: &&Range| matches!(range.position.copied, Copied::UpTo(_));
        let responds = |range: &Range| shards.get(&range.shard) != Some(&None);
        let mut copies = self.ranges.iter().filter(is_copying).filter(|it| responds(it)).count();
        let mut due = Vec::new();
        for (index, range) in self.ranges.iter_mut().enumerate() {
            let is_paused = range.failures.is_some_and(|(_, at)| at.elapsed() < RETRY_PAUSE);
            let progress = shards.get(&range.shard).copied().flatten();
            if is_paused || !responds(range) {
                continue;
            }
            let has_begun = range.position.copied != Copied::Nothing;
            range.may_copy = has_begun || copies < COPIES_AT_ONCE;
            if !has_begun && range.may_copy {
                copies += 1;
            }
            if range.skip_idle_time(progress) {
                continue;
            }
            due.push((range.position.next, index));
        }
        due.sort_unstable();
        due.into_iter().take(SHARDS_AT_ONCE).map(|(_, index)| index).collect()
    }

    /// Reads a page from each of these ranges, and advances them.
    async fn read_ranges(&mut self, due: &[usize]) -> Result<Vec<Change>, RequestError> {
        let mut pages = Vec::with_capacity(due.len());
        for (index, page) in self.read_each(due).await {
            match (page, self.ranges.get_mut(index)) {
                (Ok(page), _) => pages.push((index, page)),
                (Err(error), Some(range)) => range.on_failure(error)?,
                (Err(_), None) => {}
            }
        }
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for (index, page) in pages {
            if let Some(range) = self.ranges.get_mut(index).filter(|_| bytes < PAGE_BYTES) {
                bytes += page.bytes();
                changes.extend(range.advance(page));
            }
        }
        retain_reads(bytes);
        Ok(changes)
    }

    async fn read_each(&self, indexes: &[usize]) -> Vec<(usize, Result<ShardPage, RequestError>)> {
        let ranges = indexes.iter().filter_map(|index| Some((*index, self.ranges.get(*index)?)));
        let reads: Vec<_> = ranges
            .map(|(index, range)| self.read(range).map(move |page| (index, page)).boxed())
            .collect();
        join_all(reads).await
    }

    async fn read(&self, range: &Range) -> Result<ShardPage, RequestError> {
        let page = PageRequest {
            table: self.table.view(),
            feed: self.feed.id,
            prefix: self.prefix.clone(),
            slots: range.slots.clone(),
            position: range.requested_position(),
        };
        let request = FeedRequest { heartbeat: heartbeat(&self.feed), read: FeedRead::Page(page) };
        let doublings = range.failures.map_or(0, |(count, _)| count.min(4));
        let within = REQUEST_DEADLINE_DEFAULT.min(READ_PATIENCE * (1 << doublings));
        let read = || async {
            let router = &self.feeds.router;
            let response = watch::read(router, range.shard, &request, within).await;
            let response = response.map_err(|error| self.feeds.catalog.reasons().of(error))?;
            // The response is charged to the leader's pool until it is dropped.
            ShardPage::decode(Bytes::copy_from_slice(&response)).map_err(RequestError::internal)
        };
        let page = read_within_current(read, ShardPage::bytes).await;
        page.or(Err(RequestError::Busy { shard: range.shard }))?
    }

    fn page(&self, changes: Vec<Change>, is_caught_up: bool) -> ChangePage {
        let complete_until = self.ranges.iter().map(|Range { position, .. }| {
            position.next.filter(|_| position.copied == Copied::All).map(|next| next.at)
        });
        let complete_until = complete_until.min().flatten();
        ChangePage { changes, cursor: self.cursor(), is_caught_up, complete_until }
    }
}

impl Range {
    fn new((slots, position): (RangeInclusive<u16>, Position)) -> Self {
        Self {
            slots,
            shard: ShardId::META,
            position,
            may_copy: false,
            goal: None,
            end: None,
            failures: None,
        }
    }

    /// A shard copies no rows for a position whose copy is complete.
    fn requested_position(&self) -> Position {
        let copied = if self.may_copy { self.position.copied.clone() } else { Copied::All };
        Position { next: self.position.next, copied }
    }

    fn is_caught_up(&self) -> bool {
        self.goal.is_some_and(|goal| self.position.has_reached(goal))
    }

    /// Returns whether the range has no known changes to deliver. It then advances to the time up
    /// to which the shard is known to have none.
    fn skip_idle_time(&mut self, progress: Option<Progress>) -> bool {
        let Some(end) = self.end else { return false };
        let changed = progress.map_or(end, |it| it.changed.max(end));
        let is_idle = self.requested_position().has_reached(changed);
        if let Some(progress) = progress.filter(|_| is_idle) {
            self.position.next = self.position.next.max(Some(Sequence::first_at(progress.applied)));
        }
        is_idle
    }

    fn advance(&mut self, mut page: ShardPage) -> Vec<Change> {
        if !self.may_copy {
            page.changes.retain(|change| self.position.copied.needs(&change.event));
            page.position.copied = self.position.copied.clone();
        }
        self.goal.get_or_insert(page.end);
        (self.position, self.end, self.failures) = (page.position, Some(page.end), None);
        page.changes
    }

    /// Returns the error unless a later read may succeed.
    fn on_failure(&mut self, error: RequestError) -> Result<(), RequestError> {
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

fn table_ended() -> RequestError {
    RequestError::FeedChanged { reason: "the table was dropped or replaced".to_owned() }
}

fn no_feed(name: &str, start: &Start) -> RequestError {
    let reason = match live_name(name) {
        Some(live) => format!("a staged copy has no change feed; follow {live:?} instead"),
        None => format!(
            "table {name:?} has no change feed; turn it on with `breccia table alter {name} \
             --changes 24h`"
        ),
    };
    match start {
        Start::After(_) => RequestError::FeedChanged { reason },
        _ => RequestError::rejected(reason),
    }
}
