//! Change feeds, as a shard stores and reads them.
//!
//! The log has commands, not their effects. After each command, `capture` therefore stores the
//! final state of the rows that the command wrote, as expiring rows of a reserved table
//! ([`record`]). They are in the same batch as the data, so snapshots, backups and splits carry
//! them like any other rows. [`read`] returns them to consumers, whose positions form a [`cursor`].
//!
//! ```text
//! `T` table u32 BE    version u8 = 1 | the table's feed as JSON
//! ```

pub(crate) mod capture;
pub mod cursor;
pub mod read;
pub mod record;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_store::{Reader, StoreError, Transaction, key};
use breccia_types::redis::Database;
use breccia_types::table::MEMBERS_TABLE_ID;
use breccia_types::{TableId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::rules::{FeedRule, decode_record, encode};
use crate::service::DroppedTables;

/// The name prefix of the records of feeds.
const FEED: &[u8] = b"T";

/// The change feed of one table in one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feed {
    /// The feed's settings.
    pub rule: FeedRule,
    /// Changes with an earlier timestamp were not recorded, or may have expired.
    since: Timestamp,
    /// When the retention was last changed, and the shortest retention of earlier changes.
    changed_at: Timestamp,
    earlier_retention: Duration,
    /// A time at which the table had been dropped. The feed then remains until its changes have
    /// expired, so that the table can be restored from them.
    dropped_by: Option<Timestamp>,
}

impl Feed {
    const fn new(rule: FeedRule, now: Timestamp) -> Self {
        let earlier_retention = rule.retention;
        Self { rule, since: now, changed_at: now, earlier_retention, dropped_by: None }
    }

    /// Reads the feed of a table, if it has one in this shard.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn read(shard: &dyn Reader, table: TableId) -> Result<Option<Self>, StoreError> {
        shard.get(&key::own(&name_of(table)))?.map(|stored| decode_record(&stored)).transpose()
    }

    /// Returns the earliest timestamp from which the shard has all changes at the time `now`.
    #[must_use]
    pub fn oldest(&self, now: Timestamp) -> Timestamp {
        let kept_from = |retention| now.saturating_sub(retention).next();
        let earlier = kept_from(self.earlier_retention).min(self.changed_at);
        self.since.max(kept_from(self.rule.retention)).max(earlier)
    }

    /// Changes the retention. Stored changes keep the expiry times that they have.
    fn with_rule(self, rule: FeedRule, now: Timestamp) -> Self {
        let since = self.oldest(now);
        let earlier_retention = match since < self.changed_at {
            true => self.earlier_retention.min(self.rule.retention),
            false => self.rule.retention,
        };
        Self { rule, since, changed_at: now, earlier_retention, ..self }
    }

    fn put(&self, transaction: &mut Transaction<'_>, table: TableId) {
        transaction.put_own(&name_of(table), encode(self));
    }
}

/// The feeds of a shard. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Feeds {
    all: Arc<BTreeMap<TableId, Feed>>,
    /// The tables whose writes are captured, or `None` if there are none.
    captured: Option<Arc<BTreeSet<TableId>>>,
}

impl Feeds {
    /// Reads the feeds, including those that earlier commands of the transaction have changed.
    pub(crate) fn of(transaction: &Transaction<'_>) -> Result<Self, StoreError> {
        let mut all = BTreeMap::<_, Feed>::new();
        for (name, stored) in transaction.own_first(FEED, usize::MAX)? {
            if let Some(id) = name.strip_prefix(FEED).and_then(|id| id.try_into().ok()) {
                all.insert(TableId::new(u32::from_be_bytes(id)), decode_record(&stored)?);
            }
        }
        let live = all.iter().filter(|(_, feed)| feed.dropped_by.is_none());
        let mut captured: BTreeSet<_> = live.map(|(table, _)| *table).collect();
        if captured.iter().any(|table| Database::of_table(*table).is_some()) {
            captured.insert(MEMBERS_TABLE_ID);
        }
        let captured = (!captured.is_empty()).then(|| Arc::new(captured));
        Ok(Self { all: Arc::new(all), captured })
    }

    /// Makes a transaction list the writes that these feeds must record.
    pub(crate) fn capture_in(&self, transaction: &mut Transaction<'_>) {
        transaction.capture(self.captured.clone());
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = TableId> {
        self.all.keys().copied()
    }

    /// Starts, changes and ends feeds, so that the shard has those in `wanted`.
    pub(crate) fn change_to(
        &self,
        wanted: &BTreeMap<TableId, FeedRule>,
        transaction: &mut Transaction<'_>,
        dropped: &DroppedTables,
    ) {
        let now = transaction.timestamp();
        for (&table, feed) in self.all.iter() {
            match (wanted.get(&table), feed.dropped_by) {
                (_, Some(at)) if feed.oldest(now) > at => transaction.delete_own(&name_of(table)),
                (_, Some(_)) => {}
                _ if dropped.is_gone(table) => {
                    Feed { dropped_by: Some(now), ..*feed }.put(transaction, table);
                }
                (Some(rule), _) if *rule == feed.rule => {}
                (Some(rule), _) if rule.id == feed.rule.id => {
                    feed.with_rule(*rule, now).put(transaction, table);
                }
                (rule, _) => {
                    transaction.delete_raw_range(record::bounds(table));
                    match rule {
                        Some(rule) => Feed::new(*rule, now).put(transaction, table),
                        None => transaction.delete_own(&name_of(table)),
                    }
                }
            }
        }
        for (&table, rule) in wanted {
            if !self.all.contains_key(&table) && !dropped.is_gone(table) {
                Feed::new(*rule, now).put(transaction, table);
            }
        }
    }
}

fn name_of(table: TableId) -> Vec<u8> {
    [FEED, &table.get().to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use breccia_types::Partition;

    use super::*;

    fn rule(seconds: u64) -> FeedRule {
        let retention = Duration::from_secs(seconds);
        FeedRule { id: 1, retention, partition: Partition::WholeKey, is_versioned: false }
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_micros(seconds * 1_000_000)
    }

    #[test]
    fn a_longer_retention_does_not_vouch_for_changes_that_were_stored_with_a_shorter_one() {
        let feed = Feed::new(rule(10), at(100));
        assert_eq!(
            [105, 110, 150].map(|now| feed.oldest(at(now))),
            [at(100), at(100).next(), at(140).next()]
        );
        let longer = feed.with_rule(rule(1_000), at(150));
        assert_eq!([155, 200].map(|now| longer.oldest(at(now))), [at(145).next(), at(150)]);
        let again = longer.with_rule(rule(2_000), at(152));
        assert_eq!(again.oldest(at(155)), at(145).next());
        let later = longer.with_rule(rule(2_000), at(200));
        assert_eq!([300, 1_300].map(|now| later.oldest(at(now))), [at(150), at(200)]);
        assert_eq!(longer.with_rule(rule(5), at(200)).oldest(at(201)), at(196).next());
    }
}
