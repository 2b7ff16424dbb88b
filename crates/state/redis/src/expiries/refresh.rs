//! Brings the index of expiries up to date when their notifications have been enabled.
//!
//! A shard's leader compares the index with the keys, and proposes the corrections. It sends no
//! notification until it has finished, so a key that expires meanwhile is notified of exactly once.

use breccia_store::{Bounds, Reader, StoreError, key, row};
use breccia_types::kv::Direction;
use breccia_types::redis::{CommandList, Database};
use breccia_types::table::RowKind;
use breccia_types::{Slot, Timestamp};

use super::{PREFIX_BYTES, put, raw_key, time_of};
use crate::arguments::Arguments;
use crate::batch;
use crate::collection::continue_if;
use crate::encoder::Encoder;
use crate::rows::{Outcome, Rows};
use crate::upkeep::read;

/// The shard's own record of the enabling for which its index was last refreshed.
const REFRESHED: &[u8] = b"expiries";
/// The most rows, and bytes of keys and values, that one step reads.
const STEP_ROWS: usize = 1_000;
const STEP_BYTES: usize = 1 << 20;

/// The first argument of `refresh-expiries`.
const ADD: &[u8] = b"add";
const REMOVE: &[u8] = b"remove";
const FINISH: &[u8] = b"finish";

/// The progress of a refresh in one shard.
#[derive(Debug, Clone)]
pub struct ExpiryRefresh {
    /// When the notifications were enabled. Keys that had expired by then cause none.
    since: Timestamp,
    /// Any slot of the shard.
    slot: Slot,
    /// The ranges that are left, last first.
    ranges: Vec<Range>,
}

/// Rows of a database or of its index.
#[derive(Debug, Clone)]
struct Range {
    database: Database,
    is_index: bool,
    bounds: Bounds,
}

/// The result of reading a part of a range.
#[derive(Default)]
struct Page {
    /// The raw keys that the index lacks, or must not have.
    corrections: Vec<Vec<u8>>,
    /// The raw key at which the next page begins, if there is one.
    next: Option<Vec<u8>>,
}

impl ExpiryRefresh {
    /// Begins the refresh of these databases in the shard of `slot`.
    #[must_use]
    pub fn new(since: Timestamp, slot: Slot, databases: &[Database]) -> Self {
        let keys = databases.iter().map(|&database| Range {
            database,
            is_index: false,
            bounds: key::bounds_of_prefix(database.table_id(), RowKind::Plain, &[]),
        });
        let indexes = databases.iter().map(|&database| {
            let lower = raw_key(database, since, &[]);
            let upper = raw_key(database, Timestamp::MAX, &[]);
            Range { database, is_index: true, bounds: Bounds { lower, upper } }
        });
        Self { since, slot, ranges: keys.chain(indexes).collect() }
    }

    /// Whether a shard has finished the refresh for the enabling at this time.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn is_finished(shard: &dyn Reader, since: Timestamp) -> Result<bool, StoreError> {
        let stored = shard.get(&key::own(REFRESHED))?;
        Ok(stored.is_some_and(|stored| *stored == since.as_micros().to_be_bytes()))
    }

    /// Reads the next page, and returns the command that it calls for, if any. If that command
    /// fails, the caller must continue from a copy of the earlier state.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn step(
        &mut self,
        shard: &dyn Reader,
        now: Timestamp,
    ) -> Result<Option<CommandList>, StoreError> {
        let Some(range) = self.ranges.pop() else {
            let since = self.since.as_micros().to_be_bytes();
            return Ok(Some(self.command(Database::SPREAD, FINISH, &[since.to_vec()])));
        };
        let page = read(shard, now, range.database, |rows| range.compare(rows, self.since))?;
        let action = if range.is_index { REMOVE } else { ADD };
        let command = (!page.corrections.is_empty())
            .then(|| self.command(range.database, action, &page.corrections));
        if let Some(lower) = page.next {
            self.ranges.push(Range { bounds: Bounds { lower, ..range.bounds }, ..range });
        }
        Ok(command)
    }

    fn command(&self, database: Database, action: &[u8], arguments: &[Vec<u8>]) -> CommandList {
        let mut words = vec![b"refresh-expiries".as_slice(), action];
        words.extend(arguments.iter().map(Vec::as_slice));
        batch::internal_in(database, database.slot().unwrap_or(self.slot), &words)
    }
}

impl Range {
    fn compare(&self, rows: &Rows<'_, '_>, since: Timestamp) -> Outcome<Page> {
        let mut page = Page::default();
        let mut count = 0;
        let mut bytes = 0;
        rows.transaction.scan_raw(
            &self.bounds,
            Direction::Forward,
            |raw, stored| -> Outcome<_> {
                if count == STEP_ROWS || bytes >= STEP_BYTES {
                    page.next = Some(raw.to_vec());
                } else if self.is_index {
                    page.corrections.extend(is_obsolete(rows, raw)?.then(|| raw.to_vec()));
                } else if let Some(at) =
                    row::decode_head(stored)?.expires_at.filter(|at| *at > since)
                {
                    let entry =
                        raw_key(self.database, at, key::key_of_row(raw).unwrap_or_default());
                    page.corrections
                        .extend(rows.transaction.get_raw(&entry)?.is_none().then_some(entry));
                }
                count += 1;
                bytes += raw.len() + stored.len();
                Ok(continue_if(page.next.is_none()))
            },
        )?;
        Ok(page)
    }
}

/// Whether the key of an index row was deleted, or lost that expiry, while the index was not kept.
/// A key with another expiry may also have been written again after it had expired.
fn is_obsolete(rows: &Rows<'_, '_>, entry: &[u8]) -> Outcome<bool> {
    let at = time_of(entry);
    Ok(head_of(rows, entry)?.is_none_or(|head| head.expires_at != Some(at) && at > rows.now()))
}

/// The head of the row that an index row names, even if it has expired.
fn head_of(rows: &Rows<'_, '_>, entry: &[u8]) -> Outcome<Option<row::Head>> {
    let key = entry.get(PREFIX_BYTES..).unwrap_or_default();
    let stored = rows.transaction.get_raw(&key::row(rows.table().id, key))?;
    Ok(stored.map(|stored| row::decode_head(&stored)).transpose()?)
}

/// `refresh-expiries add|remove raw...`, or `refresh-expiries finish since`.
pub(crate) fn apply(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    reply.ok();
    let action = arguments.get(1);
    if action == FINISH {
        rows.transaction.put_own(REFRESHED, arguments.get(2).to_vec());
        return Ok(());
    }
    for entry in arguments.from(2) {
        let at = time_of(entry);
        // Only the leader's read can vouch for an expired row, which other replicas may lack.
        let is_wanted = match head_of(rows, entry)?.filter(|head| !head.is_expired(rows.now())) {
            Some(live) => live.expires_at == Some(at),
            None => action == ADD && at <= rows.now(),
        };
        if is_wanted {
            put(rows, entry.to_vec());
        } else if action == REMOVE {
            rows.transaction.delete_raw(entry.to_vec(), 0);
        }
    }
    Ok(())
}
