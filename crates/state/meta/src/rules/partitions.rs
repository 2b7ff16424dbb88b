//! The partition rules that tables had before a recent publish or rollback.
//!
//! A transaction's request id is stored in the slot of its first row. A switch can move that row to
//! another slot, so a retry needs the earlier rules to find its outcome.
//!
//! A table that gets a primary key is recorded with its unchanged rule, because the results of
//! statements on one key move from the slot of their request id to that of the key.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_types::limits::REQUEST_ID_REMEMBERED;
use breccia_types::table::as_text;
use breccia_types::{Partition, Timestamp};
use serde::{Deserialize, Serialize};

/// Longer than a request id is remembered, because shards learn of a switch after the catalog.
const KEPT_FOR: Duration = REQUEST_ID_REMEMBERED.saturating_mul(2);

/// The replaced partition rules of all tables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerPartitions(Vec<FormerPartition>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FormerPartition {
    table: String,
    #[serde(with = "as_text")]
    partition: Partition,
    until: Timestamp,
}

impl FormerPartitions {
    /// Whether no rule is recorded.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the earlier rules of a table under which a request may still be retried.
    pub fn of(&self, table: &str, now: Timestamp) -> impl Iterator<Item = Partition> {
        self.0.iter().filter(move |it| it.until > now && it.table == table).map(|it| it.partition)
    }

    /// Makes the rules follow the tables that get these names.
    pub(super) fn rename(&mut self, names: &BTreeMap<&str, &str>) {
        for former in &mut self.0 {
            if let Some(&name) = names.get(former.table.as_str()) {
                name.clone_into(&mut former.table);
            }
        }
    }

    pub(super) fn record(&mut self, table: &str, partition: Partition, now: Timestamp) {
        self.0.retain(|it| it.until > now && (it.table != table || it.partition != partition));
        let until = now.saturating_add(KEPT_FOR);
        self.0.push(FormerPartition { table: table.to_owned(), partition, until });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_has_a_stable_format_and_is_kept_once_until_its_time_is_up() {
        let at = Timestamp::from_micros;
        let mut former = FormerPartitions::default();
        former.record("expired", Partition::WholeKey, Timestamp::MIN);
        former.record("t", Partition::HashTag, at(0));
        former.record("t", Partition::HashTag, at(1));
        let json = r#"[{"table":"t","partition":"tag","until":1800000001}]"#;
        assert_eq!(serde_json::to_string(&former).expect("encodes"), json);
        assert_eq!(Vec::from_iter(former.of("t", at(1_800_000_000))), [Partition::HashTag]);
        assert_eq!(former.of("t", at(1_800_000_001)).next(), None);
        assert_eq!(former.of("other", at(1)).next(), None);
    }
}
