//! Reads a page of a feed from one state of a shard.
//!
//! The initial copy is interleaved with the changes. A page first has the changes to the keys that
//! are already copied, and only then further rows, from the same snapshot. Each write is therefore
//! delivered once, as a change or within a copied row, and no key goes back to an older value.
//! The exceptions are the changes that can remove a row before its copy: see [`Copied::needs`].

use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use breccia_ring::slot_of;
use breccia_store::{Reader, ScanRange, StoreError, TableReader, Transaction, key, row};
use breccia_types::changes::{Change, Event};
use breccia_types::table::RowKind;
use breccia_types::{RequestError, ShardId, Slot, TableView, Timestamp, instant};
use bytes::Bytes;

use super::Feed;
use super::record::{self, Record, Recorded, Sequence};
use crate::applied::read_applied;
use crate::rules::installed_revision;
use crate::service::ReadError;
use crate::transactions::spills::Spill;
use crate::transactions::{LockTable, Part};
use crate::typed::{Checked, Shown, shown_in};

/// The size after which a page ends with the current command, in bytes.
pub const PAGE_BYTES: usize = 128 << 10;
/// The size of one command's changes after which a page ends within that command.
const COMMAND_BYTES_MAX: usize = 1 << 20;
/// The size of the examined rows after which a page ends, even if none of them was requested.
const EXAMINED_BYTES_MAX: usize = 8 << 20;
/// The bytes that each examined row counts in addition to its own.
const EXAMINED_ROW_BYTES: usize = 256;

/// How far a consumer has read some slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    /// The first change that has not been delivered, or `None` to start after the latest one.
    pub next: Option<Sequence>,
    /// The progress of the initial copy.
    pub copied: Copied,
}

impl Position {
    /// Whether the copy is complete, and every change before `end` has been delivered.
    #[must_use]
    pub fn has_reached(&self, end: Timestamp) -> bool {
        self.copied == Copied::All && self.next.is_some_and(|next| next.at >= end)
    }
}

/// The keys that a consumer has received in its initial copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Copied {
    /// The copy has not begun.
    Nothing,
    /// The keys up to and including this one.
    UpTo(Bytes),
    /// The copy is complete, or was not requested.
    All,
}

impl Copied {
    /// Whether the consumer must receive a change, because the rest of the copy may not show it.
    ///
    /// A consumer that has crashed can hold rows beyond its saved cursor. The copy replaces those
    /// that still exist, so the consumer also needs every deletion and every row that expires.
    #[must_use]
    pub fn needs(&self, event: &Event) -> bool {
        let Event::Put { row, .. } = event else { return true };
        let is_copied = match self {
            Self::Nothing => false,
            Self::UpTo(last) => row.key <= *last,
            Self::All => true,
        };
        is_copied || row.expires_at.is_some()
    }
}

/// A request for the next changes in some slots of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageRequest {
    /// The table.
    pub table: TableView,
    /// The id of the table's feed.
    pub feed: u64,
    /// The prefix of the requested keys.
    pub prefix: Bytes,
    /// The requested slots, all of which belong to the shard.
    pub slots: RangeInclusive<u16>,
    /// The consumer's position in these slots.
    pub position: Position,
    /// Whether each change has the timestamp of its commit, instead of that of its command.
    pub is_by_commit: bool,
}

/// The response to a [`PageRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardPage {
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// The position after them.
    pub position: Position,
    /// All changes that the shard had committed have earlier timestamps than this.
    pub end: Timestamp,
    /// No change from `end` on, now or in the future, has an earlier commit timestamp than this.
    /// The leader adds it if the request [is by commit](PageRequest::is_by_commit).
    pub watermark: Option<Timestamp>,
}

impl ShardPage {
    /// Returns the approximate memory that the page takes, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.changes.iter().map(Change::bytes).sum()
    }
}

/// A page that is being filled.
#[derive(Default)]
struct Filling {
    changes: Vec<Change>,
    bytes: usize,
    examined_bytes: usize,
    /// Gives the rows of a packed table its present columns, however old the changes are.
    shown: Option<Arc<Shown>>,
}

impl Filling {
    fn add(&mut self, examined_bytes: usize, mut change: Option<Change>) -> Checked<()> {
        if let (Some(shown), Some(Change { event: Event::Put { row, .. }, .. })) =
            (&self.shown, &mut change)
        {
            shown.convert(&row.key, &mut row.value)?;
        }
        self.examined_bytes += examined_bytes + EXAMINED_ROW_BYTES;
        self.bytes += change.as_ref().map_or(0, Change::bytes);
        self.changes.extend(change);
        Ok(())
    }

    const fn size(&self) -> (usize, usize) {
        (self.bytes, self.examined_bytes)
    }

    /// Whether the page has grown by `bytes` since it had the size `from`, or has examined too
    /// much.
    const fn has_grown(&self, from: (usize, usize), bytes: usize) -> bool {
        self.bytes - from.0 >= bytes || self.examined_bytes - from.1 >= EXAMINED_BYTES_MAX
    }
}

impl PageRequest {
    /// Reads the page from a snapshot of the shard `id`. `clock` must not be behind any timestamp
    /// that the shard has applied.
    ///
    /// # Errors
    /// [`RequestError::CursorTooOld`], [`RequestError::FeedChanged`],
    /// [`RequestError::ShardUnavailable`] until the shard has the feed, or any error from reading.
    pub fn read(
        &self,
        (id, shard): (ShardId, &dyn Reader),
        clock: impl Fn() -> Timestamp,
    ) -> Result<ShardPage, ReadError> {
        let feed = Feed::read(shard, self.table.id)?.filter(|feed| feed.rule.id == self.feed);
        let Some(feed) = feed else { return Err(self.missing_feed(id, shard)?) };
        // The next leader's clock may be behind this one's, but not behind the applied timestamp.
        let end = Sequence::first_at(read_applied(shard)?.timestamp);
        let shown = shown_in(shard, self.table.to_ref())?;
        let (mut page, mut position) =
            (Filling { shown, ..Filling::default() }, self.position.clone());
        let mut unread = None;
        if let Some(from) = position.next {
            let read = self.read_changes(shard, from, &mut page);
            // Compaction filters ignore snapshots, so the age is checked after the read.
            check_age(&feed, from.at, clock())?;
            unread = read?;
        } else if end.at < feed.oldest(clock()) {
            // A position at this end would have expired already.
            let reason = "it has been idle, and cannot append to its log now".to_owned();
            return Err(ReadError::Refused(RequestError::ShardUnavailable { shard: id, reason }));
        }
        position.next = unread.or(position.next.max(Some(end)));
        if unread.is_none() && position.copied != Copied::All {
            position.copied = self.copy_rows(shard, (&feed, end.at), clock(), &mut page)?;
        }
        if page.shown.is_some_and(|shown| shown.is_undecided) && !page.changes.is_empty() {
            let reason = "a migration of the table is committing".to_owned();
            return Err(ReadError::Refused(RequestError::ShardUnavailable { shard: id, reason }));
        }
        Ok(ShardPage { changes: page.changes, position, end: end.at, watermark: None })
    }

    /// Returns when the oldest part that writes to a requested key was prepared. Its transaction
    /// commits after that, but perhaps long before the part is finished.
    #[must_use]
    pub fn oldest_prepare(&self, locks: &LockTable) -> Option<Timestamp> {
        let is_requested = |part: &&Part| {
            part.writes()
                .any(|(table, key, _)| table == self.table.id && key.starts_with(&self.prefix))
        };
        let spills = locks.spills().on(self.table.id).filter_map(Spill::prepared_at);
        locks.parts().filter(is_requested).map(|part| part.prepared_at).chain(spills).min()
    }

    fn missing_feed(&self, id: ShardId, shard: &dyn Reader) -> Result<ReadError, StoreError> {
        Ok(ReadError::Refused(match installed_revision(&Transaction::new(shard))? < self.feed {
            true => {
                let reason = "it has not started the table's change feed yet".to_owned();
                RequestError::ShardUnavailable { shard: id, reason }
            }
            false => RequestError::FeedChanged {
                reason: "the change feed was turned off or restarted".to_owned(),
            },
        }))
    }

    /// Returns the first change that did not fit, if there is one.
    fn read_changes(
        &self,
        shard: &dyn Reader,
        from: Sequence,
        page: &mut Filling,
    ) -> Result<Option<Sequence>, ReadError> {
        let (mut unread, mut command, mut size_before) = (None, None, page.size());
        let (mut switched_at, mut added) = (None, Ok(()));
        record::visit(shard, self.table.id, from, |record| {
            // While another table had the name, its changes went to its own feed.
            if matches!(record.change, Recorded::Ended | Recorded::Resumed) {
                switched_at = Some(record.sequence.at);
                return Ok(ControlFlow::Break(()));
            }
            let is_same_command = command.replace(record.sequence.at) == Some(record.sequence.at);
            let is_full = match is_same_command {
                true => page.has_grown(size_before, COMMAND_BYTES_MAX),
                false => {
                    size_before = page.size();
                    page.has_grown((0, 0), PAGE_BYTES)
                }
            };
            if is_full {
                unread = Some(record.sequence);
                return Ok(ControlFlow::Break(()));
            }
            let bytes = match record.change {
                Recorded::Put { raw, stored } => raw.len() + stored.len(),
                _ => 0,
            };
            let event = self.event_of(&record)?.filter(|event| self.position.copied.needs(event));
            let at = if self.is_by_commit { record.decided_at } else { record.sequence.at };
            added = page.add(bytes, event.map(|event| Change { at, event }));
            Ok(if added.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        added.map_err(|violation| ReadError::Refused(violation.into()))?;
        if let Some(at) = switched_at.map(instant::show) {
            let reason = format!("the table was replaced or rolled back at {at}");
            return Err(ReadError::Refused(RequestError::FeedChanged { reason }));
        }
        Ok(unread)
    }

    /// Returns `None` for a change that is outside the request.
    fn event_of(&self, record: &Record<'_>) -> Result<Option<Event>, StoreError> {
        if record.slot.is_some_and(|slot| !self.slots.contains(&slot.get())) {
            return Ok(None);
        }
        let (raw, stored) = match record.change {
            Recorded::Put { raw, stored } => (raw, Some(stored)),
            Recorded::Delete { raw } => (raw, None),
            Recorded::DeleteRange { lower, upper } => {
                return Ok(self.clipped(record.slot, lower, upper));
            }
            Recorded::Ended | Recorded::Resumed => return Ok(None),
        };
        let Some((slot, (key, version))) = record.slot.zip(self.requested_key(raw)) else {
            return Ok(None);
        };
        // A row that has expired since is still delivered, with its expiry time.
        let decode = |it| row::decode_row(key.clone(), Bytes::copy_from_slice(it), Timestamp::MIN);
        Ok(Some(match stored.map(decode).transpose()?.flatten() {
            Some(mut row) => {
                row.version = version.or(row.version);
                Event::Put { slot, row }
            }
            None => Event::Delete { slot, key, version },
        }))
    }

    /// Decodes the key and the version of a row, if it has the requested prefix.
    fn requested_key(&self, raw: &[u8]) -> Option<(Bytes, Option<Timestamp>)> {
        key::table_of(raw).filter(|table| *table == self.table.id)?;
        let (key, version) = match self.table.kind {
            RowKind::Versioned => {
                let (shared, version) = key::split_version(raw)?;
                (key::key_of_versions(shared)?, Some(version))
            }
            RowKind::Plain | RowKind::Monoid => (key::key_of_row(raw)?.to_vec(), None),
        };
        key.starts_with(&self.prefix).then(|| (key.into(), version))
    }

    /// Restricts a range deletion to the requested keys, so that its bounds reveal no others.
    /// Versioned tables have no range deletions.
    fn clipped(&self, slot: Option<Slot>, lower: &[u8], upper: &[u8]) -> Option<Event> {
        let requested = key::bounds_of_prefix(self.table.id, RowKind::Plain, &self.prefix);
        let (lower, upper) = (lower.max(&requested.lower), upper.min(&requested.upper));
        let key_of = |raw: &[u8]| {
            key::table_of(raw).filter(|table| *table == self.table.id)?;
            key::key_of_row(raw).map(Bytes::copy_from_slice)
        };
        let slots = slot.map_or_else(|| self.slots.clone(), |slot| slot.get()..=slot.get());
        let from = key_of(lower).filter(|_| lower < upper)?;
        Some(Event::DeleteRange { slots, from, to: key_of(upper) })
    }

    /// Adds rows to the page. They include every change before `end`.
    fn copy_rows(
        &self,
        shard: &dyn Reader,
        (feed, end): (&Feed, Timestamp),
        now: Timestamp,
        page: &mut Filling,
    ) -> Result<Copied, ReadError> {
        let after = match &self.position.copied {
            Copied::UpTo(last) => Some(last.clone()),
            Copied::Nothing | Copied::All => None,
        };
        let at = Timestamp::from_micros(end.as_micros().saturating_sub(1));
        let range = ScanRange { prefix: self.prefix.clone(), after, ..ScanRange::default() };
        let table = TableReader::new(shard, self.table, now);
        for row in table.rows(&range) {
            let row = row?;
            let (key, bytes) = (row.key.clone(), row.key.len() + row.value.len());
            let slot = slot_of(feed.rule.partition, &key);
            let change = Change { at, event: Event::Put { slot, row } };
            page.add(bytes, self.slots.contains(&slot.get()).then_some(change))
                .map_err(|violation| ReadError::Refused(violation.into()))?;
            if page.has_grown((0, 0), PAGE_BYTES) {
                return Ok(Copied::UpTo(key));
            }
        }
        Ok(Copied::All)
    }
}

fn check_age(feed: &Feed, from: Timestamp, now: Timestamp) -> Result<(), ReadError> {
    let oldest = feed.oldest(now);
    if from >= oldest {
        return Ok(());
    }
    let (from, oldest) = (instant::show(from), instant::show(oldest));
    let reason = format!("the feed has the changes since {oldest}, but not those since {from}");
    Err(ReadError::Refused(RequestError::CursorTooOld { reason }))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use breccia_store::{Applied, Durability, Engine, MemoryEngine};
    use breccia_types::{Level, LogIndex, Partition, Retention, TableId};

    use super::*;
    use crate::applied;
    use crate::rules::FeedRule;

    /// Such a consumer used to get a cursor that had expired already.
    #[test]
    fn a_new_consumer_waits_for_a_shard_that_has_been_idle_for_longer_than_the_retention() {
        let (engine, id, table) = (MemoryEngine::default(), ShardId::new(1), TableId::new(16));
        let shard = engine.open_shard(id).expect("opens");
        let (timestamp, retention) = (Timestamp::from_micros(1_000_000), Duration::from_secs(10));
        let rule =
            FeedRule { id: 1, retention, partition: Partition::WholeKey, is_versioned: false };
        let mut transaction = Transaction::new(shard.as_ref());
        Feed::new(rule, timestamp).put(&mut transaction, table);
        let (mut batch, index) = (transaction.into_batch(), LogIndex::new(1));
        applied::put(&mut batch, Applied { index, timestamp }, None, [Level::TABLE_RULES; 2]);
        engine.write(&[(id, batch)], Durability::Buffered).expect("writes");

        let request = PageRequest {
            table: TableView {
                id: table,
                kind: RowKind::Plain,
                renames: 0,
                retention: Retention::default(),
            },
            feed: rule.id,
            prefix: Bytes::new(),
            slots: 0..=0,
            position: Position { next: None, copied: Copied::All },
            is_by_commit: false,
        };
        let read = |idle| request.read((id, shard.as_ref()), || timestamp.saturating_add(idle));
        assert_eq!(read(retention / 2).expect("reads").end, timestamp);
        let late = read(retention * 2);
        assert!(matches!(late, Err(ReadError::Refused(RequestError::ShardUnavailable { .. }))));
    }
}
