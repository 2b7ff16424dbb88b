//! The retention rules and the horizon, which determine what compaction may drop.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use breccia_types::{Retention, TableId, Timestamp};

/// How long after its expiry the marker of a transaction is dropped even if it was not released.
const MARKERS_KEPT_MAX: Duration = Duration::from_secs(3 * 24 * 60 * 60);

/// The retention of every versioned table and of the markers of transactions, shared by
/// all shards of a node.
///
/// A table without a rule either is not versioned or keeps all versions.
#[derive(Debug, Default)]
pub struct RetentionRules {
    tables: ArcSwap<HashMap<TableId, Rule>>,
    markers: Horizon,
}

/// The rule by which compaction treats one table's versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// The versions to keep.
    pub retention: Retention,
}

impl RetentionRules {
    /// Replaces all rules.
    pub fn replace(&self, rules: impl IntoIterator<Item = (TableId, Retention)>) {
        let rules = rules.into_iter().map(|(table, retention)| (table, Rule { retention }));
        self.tables.store(Arc::new(rules.collect()));
    }

    /// The rule of a versioned table.
    #[must_use]
    pub fn get(&self, table: TableId) -> Option<Rule> {
        self.tables.load().get(&table).copied()
    }

    pub(crate) fn all(&self) -> Guard<Arc<HashMap<TableId, Rule>>> {
        self.tables.load()
    }

    /// Lets compactions drop the markers of transactions that expire up to this time.
    pub fn release_markers(&self, until: Timestamp) {
        self.markers.advance(until);
    }

    /// Returns the time by which a marker must have expired to be dropped, given that of rows.
    pub(crate) fn markers_expired_by(&self, rows: Timestamp) -> Timestamp {
        self.markers.get().max(rows.saturating_sub(MARKERS_KEPT_MAX)).min(rows)
    }
}

/// The latest timestamp that a shard has durably applied. A row that expired before it is expired
/// for all future entries, on every replica.
#[derive(Debug)]
pub struct Horizon(AtomicI64);

impl Default for Horizon {
    fn default() -> Self {
        Self(AtomicI64::new(Timestamp::MIN.as_micros()))
    }
}

impl Horizon {
    /// Advances the horizon, which never moves back.
    pub fn advance(&self, to: Timestamp) {
        self.0.fetch_max(to.as_micros(), Ordering::Relaxed);
    }

    /// Returns the current horizon.
    #[must_use]
    pub fn get(&self) -> Timestamp {
        Timestamp::from_micros(self.0.load(Ordering::Relaxed))
    }
}
