//! The retention rules and the horizon, which determine what compaction may drop.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arc_swap::{ArcSwap, Guard};
use breccia_types::{Retention, TableId, Timestamp};

/// The retention of every versioned table, shared by all shards of a node.
///
/// A table without a rule either is not versioned or keeps all versions.
#[derive(Debug, Default)]
pub struct RetentionRules(ArcSwap<HashMap<TableId, Rule>>);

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
        self.0.store(Arc::new(rules.collect()));
    }

    /// The rule of a versioned table.
    #[must_use]
    pub fn get(&self, table: TableId) -> Option<Rule> {
        self.0.load().get(&table).copied()
    }

    pub(crate) fn all(&self) -> Guard<Arc<HashMap<TableId, Rule>>> {
        self.0.load()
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
