//! Reads the change feed of a table for one consumer.

use std::sync::Arc;
use std::time::Duration;

use breccia_resources::memory::{read_within_current, retain_reads};
use breccia_shard::changes::cursor::{Subject, overlap};
use breccia_shard::changes::read::{Copied, PageRequest, Position, ShardPage};
use breccia_shard::changes::record::Sequence;
use breccia_shard::changes::wire::{FeedRead, FeedRequest};
use breccia_shard::rules::FeedRule;
use breccia_types::changes::{Change, ChangePage, Part, Start};
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::table::live_name;
use breccia_types::{Epoch, Level, RequestError, Slot, Table, Timestamp};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, timeout_at};

use super::range::{Range, table_ended};
use super::watch::{self, FeedWatch, Shards};
use super::watermark::REFRESH_EVERY;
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
    /// Whether the consumer has asked for [whole transactions](Self::whole_transactions).
    is_by_commit: bool,
    /// The timestamp of the latest change that was delivered.
    newest: Option<Timestamp>,
    /// `complete_until` in the last page.
    reported_until: Option<Timestamp>,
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
                is_by_commit: false,
                newest: None,
                reported_until: None,
            };
            if is_start_new {
                reader.find_ends().await?;
            }
            Ok(reader)
        })
    }
}

impl ChangeReader {
    /// Gives each change the timestamp of its commit, which all changes of a transaction share.
    /// The changes before a page's `complete_until` are then whole transactions. Pages have that
    /// timestamp once the reader has caught up. Call this before the first page.
    ///
    /// # Errors
    /// An error that asks for the cluster's upgrade to be finished first.
    pub fn whole_transactions(&mut self) -> Result<(), RequestError> {
        if self.feeds.view.known_state()?.level < Level::SMALL_STATEMENTS {
            return Err(RequestError::rejected(
                "nodes of the previous version cannot deliver whole transactions; finish the \
                 upgrade first",
            ));
        }
        self.is_by_commit = true;
        Ok(())
    }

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
        Some(self.page(Vec::new()))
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
                if !changes.is_empty() || self.has_news() || Instant::now() >= until {
                    // The permission may have been revoked while the shards were read.
                    self.feeds.catalog.check_prefix(&self.table, &self.prefix)?;
                    return Ok(self.page(changes));
                }
                if due.is_empty() {
                    let has_failed = self.ranges.iter().any(|range| range.failures.is_some());
                    let pause = if self.is_by_commit && self.complete_until() < self.needed() {
                        REFRESH_EVERY
                    } else if has_failed {
                        RETRY_PAUSE
                    } else {
                        CHECK_EVERY
                    };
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
        if !view.table(&self.table.name).is_ok_and(|table| table.to_ref() == self.table.to_ref()) {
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
        let needed = self.needed();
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
            let is_idle = range.skip_idle_time(progress);
            if is_idle && !(self.is_by_commit && range.needs_refresh(needed, progress)) {
                continue;
            }
            range.needs_entry = is_idle && range.end < needed;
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
        self.newest = self.newest.max(changes.iter().map(|change| change.at).max());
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
            is_by_commit: self.is_by_commit,
        };
        let heartbeat = if range.needs_entry { Duration::ZERO } else { heartbeat(&self.feed) };
        let request = FeedRequest { heartbeat, read: FeedRead::Page(page) };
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

    /// Whether the consumer has just caught up, or can now apply changes that it holds.
    fn has_news(&self) -> bool {
        let holds_changes = self.is_by_commit && self.reported_until <= self.newest;
        (self.reported != Some(true) && self.is_caught_up())
            || (holds_changes && self.complete_until() > self.reported_until)
    }

    fn page(&mut self, changes: Vec<Change>) -> ChangePage {
        let is_caught_up = self.is_caught_up();
        let complete_until = self.complete_until();
        self.reported = Some(is_caught_up);
        self.reported_until = complete_until;
        ChangePage { changes, cursor: self.cursor(), is_caught_up, complete_until }
    }

    fn is_caught_up(&self) -> bool {
        self.ranges.iter().all(Range::is_caught_up)
            && (!self.is_by_commit || self.complete_until().is_some())
    }

    fn complete_until(&self) -> Option<Timestamp> {
        let of_ranges = self.ranges.iter().map(|Range { position, watermark, .. }| {
            let next = position.next.filter(|_| position.copied == Copied::All)?;
            if self.is_by_commit { watermark.reached } else { Some(next.at) }
        });
        of_ranges.min().flatten().filter(|until| !self.is_by_commit || Some(*until) >= self.floor())
    }

    fn floor(&self) -> Option<Timestamp> {
        self.ranges.iter().filter_map(|range| range.floor).max()
    }

    /// The watermark at which the consumer can apply all that it has received.
    fn needed(&self) -> Option<Timestamp> {
        self.floor().max(self.newest.map(Timestamp::next))
    }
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
