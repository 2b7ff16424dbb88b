//! The recent schemas of tables that have a change feed, for restores to a moment.
//!
//! A feed has the rows that a schema change rewrites, but not the schema. An entry is kept for as
//! long as the changes of its time, even if the table is dropped.

use std::time::Duration;

use breccia_schema::Schema;
use breccia_store::Reader;
use breccia_store::transaction::own_records;
use breccia_types::{TableId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::records::{self, Records};
use crate::{MetaError, decode};

/// How much longer than the changes an entry is kept, because shards have their own timestamps.
const MARGIN: Duration = Duration::from_secs(60 * 60);
/// The number of expired entries that each new one deletes.
const PRUNED_MAX: usize = 8;

/// A change of a table's schema.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HistoryEntry {
    table: TableId,
    at: Timestamp,
    /// The new schema, or `None` after a conversion has failed.
    pub schema: Option<Schema>,
}

/// Returns the last change of a table's schema from `since` to `until` that a meta shard has.
///
/// # Errors
/// [`MetaError`] if the shard cannot be read.
pub fn last_change(
    shard: &dyn Reader,
    table: TableId,
    since: Timestamp,
    until: Timestamp,
) -> Result<Option<HistoryEntry>, MetaError> {
    let mut last: Option<HistoryEntry> = None;
    for (_, stored) in own_records(shard, records::SCHEMA_HISTORY, usize::MAX)? {
        let entry: HistoryEntry = decode(&stored)?;
        let since = last.as_ref().map_or(since, |last| last.at);
        if entry.table == table && (since..=until).contains(&entry.at) {
            last = Some(entry);
        }
    }
    Ok(last)
}

pub(super) fn record(
    records: &mut Records<'_, '_>,
    table: TableId,
    schema: Option<Schema>,
    retention: Duration,
    now: Timestamp,
) -> Result<(), MetaError> {
    records.prune_history(now, PRUNED_MAX)?;
    let kept_until = now.saturating_add(retention).saturating_add(MARGIN);
    records.put_history(kept_until, table, &HistoryEntry { table, at: now, schema });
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
            record(&mut records, TableId::new(16), None, Duration::ZERO, now).expect("records");
        }
        let stored = transaction.own_first(b"mH", 9).expect("reads");
        assert_eq!(stored.len(), 2);
        assert_eq!(stored[0].1, concat!("\x01", r#"{"table":16,"at":5,"schema":null}"#));
    }
}
