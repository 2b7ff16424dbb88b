//! The recent schemas and names of tables that have a change feed, for restores to a moment.
//!
//! A feed has the rows that a schema change rewrites, but not the schema. An entry is kept for as
//! long as the changes of its time, even if the table is dropped.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_schema::Schema;
use breccia_store::Reader;
use breccia_store::transaction::own_records;
use breccia_types::{Table, TableId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::records::{self, Records};
use crate::{MetaError, decode};

/// How much longer than the changes an entry is kept, because shards have their own timestamps.
const MARGIN: Duration = Duration::from_secs(60 * 60);
/// The number of expired entries that each new one deletes.
const PRUNED_MAX: usize = 8;

/// A change of a table's schema or name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HistoryEntry {
    table: TableId,
    at: Timestamp,
    /// The new schema, or `None` after a conversion has failed.
    pub schema: Option<Schema>,
    /// The table's name, if it has ever been renamed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// Returns the last change of each table from `since` to `until` that a meta shard has.
///
/// # Errors
/// [`MetaError`] if the shard cannot be read.
pub fn last_changes(
    shard: &dyn Reader,
    since: Timestamp,
    until: Timestamp,
) -> Result<BTreeMap<TableId, HistoryEntry>, MetaError> {
    let mut last: BTreeMap<TableId, HistoryEntry> = BTreeMap::new();
    for (_, stored) in own_records(shard, records::SCHEMA_HISTORY, usize::MAX)? {
        let entry: HistoryEntry = decode(&stored)?;
        let since = last.get(&entry.table).map_or(since, |last| last.at);
        if (since..=until).contains(&entry.at) {
            last.insert(entry.table, entry);
        }
    }
    Ok(last)
}

pub(super) fn record(
    records: &mut Records<'_, '_>,
    table: &Table,
    schema: Option<Schema>,
    retention: Duration,
    now: Timestamp,
) -> Result<(), MetaError> {
    records.prune_history(now, PRUNED_MAX)?;
    let kept_until = now.saturating_add(retention).saturating_add(MARGIN);
    let name = (table.renames > 0).then(|| table.name.clone());
    let entry = HistoryEntry { table: table.id, at: now, schema, name };
    records.put_history(kept_until, table.id, &entry);
    Ok(())
}

#[cfg(test)]
mod tests {
    use breccia_store::{Engine, MemoryEngine, Transaction};
    use breccia_types::ShardId;

    use super::*;

    #[test]
    fn an_entry_has_a_stable_format_and_deletes_only_expired_ones() {
        let engine = MemoryEngine::default();
        let shard = engine.open_shard(ShardId::META).expect("opens");
        let mut transaction = Transaction::new(shard.as_ref());
        for now in [1, 5, 3_600_000_003].map(Timestamp::from_micros) {
            let mut records = Records::new(&mut transaction);
            let table = Table::new(TableId::new(16), "t".into(), Default::default());
            record(&mut records, &table, None, Duration::ZERO, now).expect("records");
        }
        let stored = transaction.own_first(b"mH", 9).expect("reads");
        assert_eq!(stored.len(), 2);
        assert_eq!(stored[0].1, concat!("\x01", r#"{"table":16,"at":5,"schema":null}"#));
    }
}
