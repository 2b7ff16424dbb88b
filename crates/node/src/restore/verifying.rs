//! Verifies a backup by opening its shards and decoding every row.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;

use breccia_backup::Summary;
use breccia_shard::DroppedTables;
use breccia_shard::applied::read_applied;
use breccia_shard::commit::CommitCounts;
use breccia_shard::transactions::spills::Spills;
use breccia_shard::upgrade::level_of;
use breccia_store::{Bounds, Engine, Reader, ScanRange, StoreError, TableReader, key, row};
use breccia_types::{ShardId, Table, TableId, TableKind, Timestamp};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::blocking::Blocking;
use super::error::{BackupShard, RestoreError};
use super::scratch::Scratch;
use super::source::{BackupSource, Fetcher, OnProgress};

/// The number of entries that are read between checks for cancellation.
const CANCEL_CHECK_ENTRIES: u64 = 1_024;

/// The settings for [`verify`].
#[derive(Clone)]
#[non_exhaustive]
pub struct VerifyOptions {
    /// The directory in which a temporary directory is created. Its disk needs room for the largest
    /// shard.
    pub scratch_dir: PathBuf,
    /// The only shard to verify besides the meta shard, or `None` for all shards.
    pub shard: Option<ShardId>,
    /// The disk space that must remain free, in bytes. The default is that of a node.
    pub disk_reserve_bytes: Option<u64>,
    /// The callback for progress reports.
    pub on_progress: Option<OnProgress>,
}

impl VerifyOptions {
    /// Returns the settings for verifying all shards below `scratch_dir`.
    #[must_use]
    pub fn new(scratch_dir: impl Into<PathBuf>) -> Self {
        let scratch_dir = scratch_dir.into();
        Self { scratch_dir, shard: None, disk_reserve_bytes: None, on_progress: None }
    }
}

/// The result of [`verify`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verified {
    /// The backup.
    pub backup: Summary,
    /// The number of tables in the backup.
    pub tables: usize,
    /// The shards that were read, starting with the meta shard.
    pub shards: Vec<VerifiedShard>,
}

/// The counts of one verified shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedShard {
    /// The shard.
    pub shard: ShardId,
    /// The number of rows that a reader would have seen at the time of the backup.
    pub rows: u64,
    /// The number of stored entries, including old versions, expired rows and the shard's own
    /// records.
    pub entries: u64,
    /// The size of the shard's files, in bytes.
    pub size_bytes: u64,
}

impl Verified {
    /// Returns the number of rows in all shards that were read.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.shards.iter().map(|shard| shard.rows).sum()
    }
}

/// Fetches the shards of a backup one at a time, opens each in a temporary database, and decodes
/// every row. The meta shard is always read, because it describes the tables.
///
/// The temporary files are removed before this function returns, or shortly after its future is
/// dropped.
///
/// # Errors
/// A [`RestoreError`]. If an object is missing or damaged, the message names it and the newest
/// backup that does not depend on it.
pub fn verify(
    source: BackupSource,
    options: VerifyOptions,
) -> BoxFuture<'static, Result<Verified, RestoreError>> {
    Box::pin(async move {
        let VerifyOptions { scratch_dir, shard, disk_reserve_bytes, on_progress } = options;
        let mut fetcher = source.open().await?;
        fetcher.on_progress = on_progress;
        let mut shards = fetcher.data_shards();
        match shard {
            None => fetcher.check_present().await?,
            Some(only) if only == ShardId::META || shards.contains(&only) => {
                shards.retain(|shard| *shard == only);
                fetcher.expect_only(&shards);
            }
            Some(shard) => {
                return Err(RestoreError::UnknownShard { backup: fetcher.summary().number, shard });
            }
        }
        let scratch =
            Blocking::with_room_for(scratch_dir, &fetcher, &shards, disk_reserve_bytes).await?;
        let verified = read_shards(&scratch, &mut fetcher, shards).await;
        scratch.close().await;
        verified
    })
}

async fn read_shards(
    scratch: &Blocking<Scratch>,
    fetcher: &mut Fetcher,
    data_shards: Vec<ShardId>,
) -> Result<Verified, RestoreError> {
    let state = scratch.load_state(fetcher).await?;
    let tables = state.tables.into_values().map(|table| (table.id, table)).collect();
    let (at, stop) = (fetcher.summary().taken_at, CancellationToken::new());
    let _stop_when_dropped = stop.clone().drop_guard();
    let checker = Arc::new(RowChecker { tables, at, stop });
    let mut shards = Vec::new();
    for shard in [ShardId::META].into_iter().chain(data_shards) {
        if shard != ShardId::META {
            scratch.load_finished(fetcher, shard).await?;
        }
        let (checker, of) = (Arc::clone(&checker), fetcher.shard(shard));
        let reading = scratch
            .run(move |scratch| checker.read(scratch.engine.open_shard(shard)?.as_ref(), of));
        let Counts { rows, entries } = reading.await?;
        shards.push(VerifiedShard { shard, rows, entries, size_bytes: fetcher.size_bytes(shard) });
        fetcher.finish_shard();
    }
    Ok(Verified { backup: fetcher.summary().clone(), tables: checker.tables.len(), shards })
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Counts {
    rows: u64,
    entries: u64,
}

/// Decodes and counts the contents of shards.
struct RowChecker {
    tables: BTreeMap<TableId, Arc<Table>>,
    /// The time as of which rows have expired.
    at: Timestamp,
    /// Canceled when the caller no longer waits for the counts, which are then incomplete.
    stop: CancellationToken,
}

impl RowChecker {
    fn read(&self, shard: &dyn Reader, of: BackupShard) -> Result<Counts, RestoreError> {
        let failed = |error| of.store_error(error);
        check_own_records(shard).map_err(failed)?;
        let mut counts = Counts::default();
        let mut cursor = shard.cursor(Bounds::all());
        cursor.seek_to_first();
        while let Some((raw, stored)) = cursor.item() {
            let is_row = self.decode(raw, stored).map_err(|reason| of.unreadable(reason))?;
            counts.rows += u64::from(is_row);
            counts.entries += 1;
            if self.is_stopped(counts.entries) {
                return Ok(counts);
            }
            cursor.next();
        }
        cursor.status().map_err(failed)?;
        // The visible version of a row depends on its other versions and on the table's retention.
        for table in self.tables.values().filter(|it| it.options.kind == TableKind::Versioned) {
            let reader = TableReader::new(shard, table.view(), self.at);
            let visited = reader.visit(&ScanRange::default(), |_| {
                counts.rows += 1;
                match self.is_stopped(counts.rows) {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            });
            visited.map_err(failed)?;
        }
        Ok(counts)
    }

    /// Decodes an entry. Returns whether it is a visible row of a plain or monoid table.
    fn decode(&self, raw: &[u8], stored: &[u8]) -> Result<bool, String> {
        let id = key::table_of(raw).ok_or("a key belongs to no table")?;
        if id == TableId::new(0) {
            return Ok(false);
        }
        let head = row::decode_head(stored).map_err(|error| error.to_string())?;
        // System tables, and tables that are being dropped, are not in the catalog.
        let Some(table) = self.tables.get(&id) else { return Ok(false) };
        let name = &table.name;
        match &table.options.kind {
            TableKind::Plain => {}
            TableKind::Versioned => {
                let key = key::split_version(raw).and_then(|(key, _)| key::key_of_versions(key));
                return key.map(|_| false).ok_or_else(|| format!("a key of {name} is malformed"));
            }
            TableKind::Monoid(monoid) => {
                let state = monoid.present(stored.get(head.bytes..).unwrap_or_default());
                state.map_err(|error| format!("a row of {name} cannot be decoded: {error}"))?;
            }
        }
        Ok(!head.deleted && !head.is_expired(self.at))
    }

    fn is_stopped(&self, count: u64) -> bool {
        count.is_multiple_of(CANCEL_CHECK_ENTRIES) && self.stop.is_cancelled()
    }
}

/// Decodes the records that a replica reads when it opens.
fn check_own_records(shard: &dyn Reader) -> Result<(), StoreError> {
    level_of(shard)?;
    read_applied(shard)?;
    DroppedTables::read(shard)?;
    Spills::read(shard)?;
    CommitCounts::read(shard).map(drop)
}

#[cfg(test)]
mod tests {
    use breccia_store::{Durability, MemoryEngine, ShardBatch};
    use breccia_types::TableOptions;

    use super::*;

    const TABLE: TableId = TableId::new(16);

    fn read(kind: &str, values: Vec<Vec<u8>>) -> Result<Counts, RestoreError> {
        let of = BackupShard { backup: 1, shard: ShardId::new(0) };
        let engine = MemoryEngine::default();
        let shard = engine.open_shard(of.shard).expect("opens");
        let mut batch = ShardBatch::default();
        for (name, value) in (1..).zip(values) {
            batch.put(key::row(TABLE, &[name]), value);
        }
        engine.write(&[(of.shard, batch)], Durability::Synced).expect("writes");
        let kind = kind.parse().expect("a kind");
        let options = TableOptions { kind, ..TableOptions::default() };
        let table = Arc::new(Table::new(TABLE, "t".to_owned(), options));
        let (at, stop) = (Timestamp::from_micros(10), CancellationToken::new());
        RowChecker { tables: [(TABLE, table)].into(), at, stop }.read(shard.as_ref(), of)
    }

    #[test]
    fn rows_that_had_expired_at_the_time_of_the_backup_are_read_but_not_counted() {
        let until = |micros| row::encode(b"value", Some(Timestamp::from_micros(micros)));
        let counts = read("plain", vec![until(9), until(11), row::encode(b"value", None)]);
        assert_eq!(counts.expect("reads"), Counts { rows: 2, entries: 3 });
    }

    #[test]
    fn an_entry_that_cannot_be_decoded_is_damage() {
        let value = || row::encode(b"value", None);
        for (kind, value) in
            [("plain", vec![0xff]), ("versioned", value()), ("monoid:sum:i64", value())]
        {
            let error = read(kind, vec![value]).expect_err("is rejected");
            assert!(error.is_damage(), "{kind}: {error}");
        }
    }
}
