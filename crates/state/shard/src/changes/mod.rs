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
mod periods;
pub mod read;
pub mod record;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_store::{Reader, StoreError, Transaction, key};
use breccia_types::redis::Database;
use breccia_types::table::MEMBERS_TABLE_ID;
use breccia_types::{Level, TableId, Timestamp};
use serde::{Deserialize, Serialize};

use self::periods::Periods;
use crate::rules::{FeedRule, decode_record, encode};
use crate::service::DroppedTables;
use crate::watched;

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
    /// Empty until the retention is changed at [`Level::GUARDED_LOADS`] or above. The periods then
    /// replace `since`, `changed_at` and `earlier_retention`.
    #[serde(default, skip_serializing_if = "Periods::is_empty")]
    periods: Periods,
}

impl Feed {
    fn new(rule: FeedRule, now: Timestamp) -> Self {
        let earlier_retention = rule.retention;
        let periods = Periods::default();
        Self { rule, since: now, changed_at: now, earlier_retention, dropped_by: None, periods }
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
        self.oldest_until(now, Timestamp::MAX)
    }

    /// Returns the earliest timestamp from which the shard has all changes up to `until`, at the
    /// time `now`.
    #[must_use]
    pub fn oldest_until(&self, now: Timestamp, until: Timestamp) -> Timestamp {
        if let Some(oldest) = self.periods.oldest(now, until) {
            return oldest;
        }
        let kept_from = |retention| now.saturating_sub(retention).next();
        let earlier = kept_from(self.earlier_retention).min(self.changed_at);
        self.since.max(kept_from(self.rule.retention)).max(earlier)
    }

    /// Whether every change up to `until` has expired at the time `now`.
    fn has_expired(&self, now: Timestamp, until: Timestamp) -> bool {
        match self.periods.longest_retention() {
            Some(retention) => until.saturating_add(retention) <= now,
            None => self.oldest(now) > until,
        }
    }

    /// Changes the retention. Stored changes keep the expiry times that they have. The period of a
    /// shorter retention begins only with its first change, and can be undone until then.
    fn with_rule(&self, rule: FeedRule, now: Timestamp) -> Self {
        let mut periods = self.periods;
        if periods.is_empty() {
            periods.begin(self.since, self.earlier_retention);
            periods.begin(self.changed_at, self.rule.retention);
        }
        if periods.last_retention() < Some(rule.retention) {
            periods.begin(now, rule.retention);
        }
        Self { rule, periods, ..*self }
    }

    /// Whether the next change is the first one with a shorter retention.
    fn is_shortening(&self) -> bool {
        self.periods.last_retention() > Some(self.rule.retention)
    }

    /// Changes the retention as replicas do below [`Level::GUARDED_LOADS`], where a shorter one
    /// also makes earlier changes count as expired.
    fn with_rule_without_periods(&self, rule: FeedRule, now: Timestamp) -> Self {
        let since = self.oldest(now);
        let earlier_retention = match since < self.changed_at {
            true => self.earlier_retention.min(self.rule.retention),
            false => self.rule.retention,
        };
        Self { rule, since, changed_at: now, earlier_retention, ..*self }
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
    /// The [watched] tables that have no mark yet. Their writes are captured too.
    unmarked: Arc<BTreeSet<TableId>>,
    /// The number of the current command's next change, or 0 between commands.
    next_number: u32,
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
        let unmarked = Arc::new(watched::unmarked(transaction)?);
        captured.extend(unmarked.iter());
        let captured = (!captured.is_empty()).then(|| Arc::new(captured));
        Ok(Self { all: Arc::new(all), captured, unmarked, next_number: 0 })
    }

    /// Makes a transaction list the writes that these feeds must record.
    pub(crate) fn capture_in(&self, transaction: &mut Transaction<'_>) {
        transaction.capture(self.captured.clone());
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = TableId> {
        self.all.keys().copied()
    }

    /// Records that the current command has stored a change with the table's present retention.
    pub(crate) fn on_change(&mut self, transaction: &mut Transaction<'_>, table: TableId) {
        if let Some(feed) = Arc::make_mut(&mut self.all).get_mut(&table)
            && feed.is_shortening()
        {
            feed.periods.begin(transaction.timestamp(), feed.rule.retention);
            feed.put(transaction, table);
        }
    }

    /// Starts, changes and ends feeds, so that the shard has those in `wanted`.
    pub(crate) fn change_to(
        &self,
        wanted: &BTreeMap<TableId, FeedRule>,
        transaction: &mut Transaction<'_>,
        dropped: &DroppedTables,
        level: Level,
    ) {
        let now = transaction.timestamp();
        for (&table, feed) in self.all.iter() {
            match (wanted.get(&table), feed.dropped_by) {
                (_, Some(at)) if feed.has_expired(now, at) => {
                    transaction.delete_own(&name_of(table))
                }
                (_, Some(_)) => {}
                _ if dropped.is_gone(table) => {
                    Feed { dropped_by: Some(now), ..*feed }.put(transaction, table);
                }
                (Some(rule), _) if *rule == feed.rule => {}
                (Some(rule), _) if rule.id == feed.rule.id => {
                    let changed = if level >= Level::GUARDED_LOADS {
                        feed.with_rule(*rule, now)
                    } else {
                        feed.with_rule_without_periods(*rule, now)
                    };
                    changed.put(transaction, table);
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
        let longer = feed.with_rule_without_periods(rule(1_000), at(150));
        assert_eq!([155, 200].map(|now| longer.oldest(at(now))), [at(145).next(), at(150)]);
        let again = longer.with_rule_without_periods(rule(2_000), at(152));
        assert_eq!(again.oldest(at(155)), at(145).next());
        let later = longer.with_rule_without_periods(rule(2_000), at(200));
        assert_eq!([300, 1_300].map(|now| later.oldest(at(now))), [at(150), at(200)]);
        assert_eq!(
            longer.with_rule_without_periods(rule(5), at(200)).oldest(at(201)),
            at(196).next()
        );
    }

    #[test]
    fn a_shorter_retention_affects_only_the_changes_that_are_stored_with_it() {
        let mut shorter = Feed::new(rule(1_000), at(100)).with_rule(rule(10), at(200));
        assert_eq!(shorter.oldest(at(500)), at(100));
        let undone = shorter.with_rule(rule(1_000), at(300));
        assert!(shorter.is_shortening() && !undone.is_shortening());
        assert_eq!([500, 1_250].map(|now| undone.oldest(at(now))), [at(100), at(250).next()]);

        shorter.periods.begin(at(250), shorter.rule.retention);
        assert_eq!([259, 260].map(|now| shorter.oldest(at(now))), [at(100), at(250).next()]);
        let too_late = shorter.with_rule(rule(1_000), at(300));
        let oldest_until = |until| too_late.oldest_until(at(500), at(until));
        assert_eq!([249, 250, 400].map(oldest_until), [at(100), at(300), at(300)]);
        assert_eq!([1_000, 1_260].map(|now| shorter.has_expired(at(now), at(260))), [false, true]);
    }

    #[test]
    fn the_changes_of_forgotten_periods_count_as_expired() {
        let mut feed = Feed::new(rule(1_000), at(0));
        for number in 1..=40_u32 {
            feed = feed.with_rule(rule(1_000 + u64::from(number)), at(number.into()));
        }
        assert_eq!(feed.oldest(at(50)), at(9));
    }

    #[test]
    fn periods_continue_an_older_record_and_have_a_stable_format() {
        let json = |feed: &Feed| serde_json::to_value(feed).expect("encodes");
        let older = Feed::new(rule(10), at(1)).with_rule_without_periods(rule(100), at(2));
        assert_eq!(json(&older).get("periods"), None);
        let feed = older.with_rule(rule(5), at(3));
        let periods = serde_json::json!([
            { "from": 1_000_000, "retention": { "secs": 10, "nanos": 0 } },
            { "from": 2_000_000, "retention": { "secs": 100, "nanos": 0 } },
        ]);
        assert_eq!(json(&feed)["periods"], periods);
        assert_eq!(serde_json::from_value::<Feed>(json(&feed)).expect("decodes"), feed);
        assert_eq!(feed.oldest(at(50)), at(2));
    }
}
