//! Computes digests of what a reader would see in a shard.
//!
//! Healthy replicas hold different bytes, because each compacts at its own times. The digests
//! therefore leave out expired rows and hidden versions, and cover the canonical form of monoid
//! states. Compaction drops only what is invisible at a timestamp that the shard has applied, so
//! whatever is visible at the latest such timestamp is still on every replica.

use std::cell::RefCell;
use std::ops::ControlFlow;

use breccia_shard::builds;
use breccia_shard::machine::read_applied;
use breccia_store::{
    Bounds, Cursor, ScanRange, ShardEngine, StoreError, TableReader, Transaction, VersionRef, key,
    row,
};
use breccia_types::table::RowKind;
use breccia_types::{Retention, Table, TableId, TableView, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::shared_cursor::SharedCursor;

/// The table id under which a shard keeps its own records.
pub(crate) const OWN_RECORDS_ID: TableId = TableId::new(0);

/// A table, and how its rows are read. The coordinator sends this to all replicas, because their
/// own catalogs may differ while a table is created or dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableLayout {
    id: TableId,
    rows: RowLayout,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum RowLayout {
    OwnRecords,
    Plain,
    Monoid,
    Versioned(Retention),
}

/// The digest of a table that has visible rows in a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableDigest {
    pub(crate) table: TableId,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    /// The SHA-256 of the rows, in key order.
    pub(crate) hash: [u8; 32],
    /// The number of entries that the table's readable indexes lack.
    #[serde(default)]
    pub(crate) missing_entries: u64,
}

/// One state of a shard. It consists of a single cursor, because compaction filters ignore
/// snapshots but cannot change the files that a cursor has open.
pub(crate) struct ShardView<'a> {
    cursor: RefCell<Box<dyn Cursor + 'a>>,
    now: Timestamp,
}

#[derive(Default)]
struct TableHasher {
    rows: u64,
    bytes: u64,
    hash: Sha256,
}

impl TableLayout {
    /// The layout of a shard's own records.
    pub(crate) const OWN_RECORDS: Self = Self { id: OWN_RECORDS_ID, rows: RowLayout::OwnRecords };

    /// The layout of a plain table that is not in the catalog.
    pub(crate) const fn plain(id: TableId) -> Self {
        Self { id, rows: RowLayout::Plain }
    }

    pub(crate) const fn of(table: &Table) -> Self {
        let rows = match table.options.kind.row_kind() {
            RowKind::Plain => RowLayout::Plain,
            RowKind::Monoid => RowLayout::Monoid,
            RowKind::Versioned => RowLayout::Versioned(table.options.retention),
        };
        Self { id: table.id, rows }
    }
}

impl<'a> ShardView<'a> {
    /// Captures the state of a replica that is pinned at a position with this timestamp.
    pub(crate) fn capture(
        engine: &'a dyn ShardEngine,
        timestamp: Timestamp,
    ) -> Result<Self, StoreError> {
        // A shard that began with existing data has applied later timestamps than its log knows of.
        let now = timestamp.max(read_applied(engine)?.timestamp);
        Ok(Self { cursor: RefCell::new(engine.uncached_cursor(Bounds::all())), now })
    }

    /// Returns the digests of the tables that have visible rows, or `None` if `is_abandoned`
    /// returned true in the meantime. Blocks on the disk.
    pub(crate) fn digests(
        &self,
        tables: &[TableLayout],
        is_abandoned: &dyn Fn() -> bool,
    ) -> Result<Option<Vec<TableDigest>>, StoreError> {
        let shard = SharedCursor::new(&self.cursor, is_abandoned);
        let indexes = builds::installed(&Transaction::new(&shard))?;
        let mut digests = Vec::new();
        for table in tables {
            let TableHasher { rows, bytes, hash } = match table.rows {
                RowLayout::Versioned(retention) => self.hash_versions(&shard, table.id, retention),
                _ => self.hash_rows(&shard, *table),
            }?;
            let missing_entries = match indexes.get(&table.id) {
                Some(rule) => builds::count_missing(&shard, self.now, table.id, rule)?,
                None => 0,
            };
            if shard.is_interrupted() {
                return Ok(None);
            }
            if rows > 0 {
                let hash = hash.finalize().into();
                digests.push(TableDigest { table: table.id, rows, bytes, hash, missing_entries });
            }
        }
        Ok(Some(digests))
    }

    fn hash_rows(
        &self,
        shard: &SharedCursor<'_, 'a>,
        table: TableLayout,
    ) -> Result<TableHasher, StoreError> {
        let mut hasher = TableHasher::default();
        let mut cursor = shard.within(key::bounds_of_prefix(table.id, RowKind::Plain, &[]));
        cursor.seek_to_first();
        while let Some((raw, stored)) = cursor.item() {
            let key = key::key_of_row(raw).unwrap_or_default();
            if table.rows != RowLayout::OwnRecords {
                self.hash_row(&mut hasher, table.rows, key, stored)?;
            } else if !may_differ(key) {
                hasher.add(key, &[], stored);
            }
            cursor.next();
        }
        cursor.status()?;
        Ok(hasher)
    }

    fn hash_row(
        &self,
        hasher: &mut TableHasher,
        layout: RowLayout,
        key: &[u8],
        stored: &[u8],
    ) -> Result<(), StoreError> {
        let head = row::decode_head(stored)?;
        if head.is_expired(self.now) {
            return Ok(());
        }
        let (head, value) = stored.split_at_checked(head.bytes).unwrap_or((stored, &[]));
        // A single operand is stored as it arrived until it is merged. A state that cannot be
        // decoded is compared as it is.
        let canonical = match layout {
            RowLayout::Monoid => breccia_monoid::merge_all([value]).ok(),
            _ => None,
        };
        hasher.add(key, head, canonical.as_deref().unwrap_or(value));
        Ok(())
    }

    fn hash_versions(
        &self,
        shard: &SharedCursor<'_, 'a>,
        id: TableId,
        retention: Retention,
    ) -> Result<TableHasher, StoreError> {
        let mut hasher = TableHasher::default();
        let view = TableView { id, kind: RowKind::Versioned, renames: 0, retention };
        let reader = TableReader::new(shard, view, self.now);
        reader.visit_all_versions(&ScanRange::default(), None, |found| {
            let VersionRef { key, version, value } = found;
            let head = [&version.as_micros().to_be_bytes()[..], &[u8::from(value.is_some())]];
            hasher.add(key, &head.concat(), value.unwrap_or_default());
            ControlFlow::<()>::Continue(())
        })?;
        Ok(hasher)
    }
}

/// Whether one of a shard's own records may differ between healthy replicas: the applied position,
/// whose format depends on when it was written, and the remembered replies with their index and
/// totals, because the texts of errors depend on the version that applied the command.
fn may_differ(name: &[u8]) -> bool {
    const REQUEST_ID_BYTES: usize = 16;
    match name {
        b"applied" | b"position" | b"n" => true,
        [b'q', id @ ..] => id.len() == REQUEST_ID_BYTES,
        [b'o', age_and_id @ ..] => age_and_id.len() == size_of::<i64>() + REQUEST_ID_BYTES,
        _ => false,
    }
}

impl TableHasher {
    fn add(&mut self, key: &[u8], head: &[u8], value: &[u8]) {
        let length = |part: &[u8]| u64::try_from(part.len()).unwrap_or(u64::MAX);
        for part in [key, head, value] {
            self.hash.update(length(part).to_be_bytes());
            self.hash.update(part);
        }
        self.rows += 1;
        self.bytes += length(key) + length(value);
    }
}

#[cfg(test)]
mod tests {
    use breccia_store::{Durability, Engine, MemoryEngine, ShardBatch};
    use breccia_types::ShardId;

    use super::*;

    const PLAIN: TableId = TableId::new(16);
    const VERSIONED: TableId = TableId::new(17);
    const NOW: i64 = 100;

    type RawRow = (Vec<u8>, Vec<u8>);

    fn plain(key: &[u8], value: &[u8], expires_at: Option<i64>) -> RawRow {
        (key::row(PLAIN, key), row::encode(value, expires_at.map(Timestamp::from_micros)))
    }

    fn version(micros: i64, stored: Vec<u8>) -> RawRow {
        (key::version(VERSIONED, b"k", Timestamp::from_micros(micros)), stored)
    }

    /// The digests of a shard with a few rows, after `extra` was written to it.
    fn digests_with(extra: Option<RawRow>, is_abandoned: bool) -> Option<Vec<TableDigest>> {
        let (engine, id) = (MemoryEngine::default(), ShardId::new(0));
        let shard = engine.open_shard(id).expect("opens");
        let mut batch = ShardBatch::default();
        let versions = [20, 30].map(|micros| version(micros, row::encode(b"", None)));
        for (raw, stored) in versions.into_iter().chain([plain(b"a", b"1", None)]).chain(extra) {
            batch.put(raw, stored);
        }
        engine.write(&[(id, batch)], Durability::Buffered).expect("writes");
        let retention = Retention { keep_versions: Some(2), keep_for: None };
        let versioned = TableLayout { id: VERSIONED, rows: RowLayout::Versioned(retention) };
        let tables = [TableLayout::OWN_RECORDS, TableLayout::plain(PLAIN), versioned];
        let view = ShardView::capture(shard.as_ref(), Timestamp::from_micros(NOW));
        view.expect("captures").digests(&tables, &|| is_abandoned).expect("reads")
    }

    #[test]
    fn digests_cover_exactly_what_a_reader_sees() {
        let table = [
            ("an expired row", plain(b"b", b"2", Some(NOW)), false),
            ("a row that expires later", plain(b"b", b"2", Some(NOW + 1)), true),
            ("another value", plain(b"a", b"2", None), true),
            ("another expiry", plain(b"a", b"1", Some(NOW + 1)), true),
            ("a hidden version", version(10, row::encode(b"old", None)), false),
            ("another old version", version(20, row::encode(b"other", None)), true),
            ("a deletion instead of an empty value", version(20, row::encode_deleted(None)), true),
            ("a row of an unknown table", (key::row(TableId::new(18), b"k"), vec![0]), false),
            ("a remembered reply", (key::own(&[b'q'; 17]), vec![1]), false),
            ("the position", (key::own(b"position"), vec![1]), false),
            ("another record", (key::own(b"later"), vec![1]), true),
        ];
        let usual = digests_with(None, false);
        assert_eq!(usual.iter().flatten().map(|it| it.rows).collect::<Vec<_>>(), [1, 2]);
        for (what, extra, differs) in table {
            assert_eq!(digests_with(Some(extra), false) != usual, differs, "{what}");
        }
    }

    #[test]
    fn an_abandoned_computation_returns_no_digests() {
        assert_eq!(digests_with(None, true), None);
    }
}
