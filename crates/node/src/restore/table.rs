//! Reads one table from a backup.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use breccia_backup::Summary;
use breccia_redis::batch;
use breccia_redis::transfer::{PART_MEMBERS_MAX, export_command};
use breccia_service::kv;
use breccia_store::Engine;
use breccia_types::kv::{Page, Row, RowVersion, Scan};
use breccia_types::read::{KvRead, KvReadReply, ReadOperation};
use breccia_types::redis::Database;
use breccia_types::{ShardId, Table, TableKind};
use bytes::Bytes;
use futures::future::BoxFuture;

use super::blocking::Blocking;
use super::error::RestoreError;
use super::scratch::Scratch;
use super::source::{BackupSource, Fetcher};
use crate::requests::members::MemberPage;

/// The maximum number of rows in a page. The usual limit on the bytes of a page also applies.
const PAGE_ROWS: usize = 5_000;

/// A table in a backup.
///
/// It owns a temporary directory, which passes to its [`BackupPages`]. The directory is removed
/// after the last page, or shortly after its owner is dropped.
pub struct BackupTable {
    fetcher: Fetcher,
    scratch: Blocking<Scratch>,
    table: Arc<Table>,
}

impl BackupTable {
    /// Opens the table with this name. A temporary directory is created in `scratch_dir`, whose
    /// disk needs room for the largest shard.
    ///
    /// # Errors
    /// [`RestoreError::UnknownTable`], or another [`RestoreError`] if the backup cannot be read.
    pub fn open(
        source: BackupSource,
        name: &str,
        scratch_dir: impl Into<PathBuf>,
    ) -> BoxFuture<'static, Result<Self, RestoreError>> {
        let (name, scratch_dir) = (name.to_owned(), scratch_dir.into());
        Box::pin(async move {
            let mut fetcher = source.open().await?;
            let (backup, shards) = (fetcher.summary().number, fetcher.data_shards());
            let scratch = Blocking::with_room_for(scratch_dir, &fetcher, &shards, Some(0)).await?;
            let found = scratch.load_state(&mut fetcher).await.and_then(|mut state| {
                // Every Redis database exists, even before its table is first used.
                let database = || Database::named(&name).map(|database| database.table().into());
                let table = state.tables.remove(&name).or_else(database);
                table.ok_or(RestoreError::UnknownTable { backup, name })
            });
            match found {
                Ok(table) => Ok(Self { fetcher, scratch, table }),
                Err(error) => {
                    scratch.close().await;
                    Err(error)
                }
            }
        })
    }

    /// Returns the table's description at the time of the backup.
    #[must_use]
    pub fn description(&self) -> &Table {
        &self.table
    }

    /// Returns the description of the backup.
    #[must_use]
    pub fn backup(&self) -> &Summary {
        self.fetcher.summary()
    }

    /// Reads the rows whose keys start with `prefix`, as [`Node::scan`](crate::Node::scan) would
    /// have returned them at the time of the backup.
    #[must_use]
    pub fn rows(self, prefix: Bytes) -> BackupPages<Row> {
        self.pages(
            prefix,
            |scan| ReadOperation::Scan { scan, bytes_max: u32::MAX },
            |reply| if let KvReadReply::Page(page) = reply { Some(page) } else { None },
        )
    }

    /// Reads all versions and deletions of the rows whose keys start with `prefix`, as
    /// [`Node::scan_versions`](crate::Node::scan_versions) would have returned them at the time of
    /// the backup.
    ///
    /// # Errors
    /// [`RestoreError::NotVersioned`].
    pub fn versions(self, prefix: Bytes) -> Result<BackupPages<RowVersion>, RestoreError> {
        if self.table.options.kind != TableKind::Versioned {
            return Err(RestoreError::NotVersioned { name: self.table.name.clone() });
        }
        Ok(self.pages(
            prefix,
            |scan| ReadOperation::ScanVersions { scan, bytes_max: u32::MAX },
            |reply| if let KvReadReply::VersionPage(page) = reply { Some(page) } else { None },
        ))
    }

    fn pages<R>(
        self,
        prefix: Bytes,
        operation: fn(Scan) -> ReadOperation,
        page_of: fn(KvReadReply) -> Option<Page<R>>,
    ) -> BackupPages<R> {
        let Self { fetcher, scratch, table } = self;
        BackupPages {
            shards: fetcher.data_shards().into(),
            loaded: None,
            scan: Scan { prefix, limit: PAGE_ROWS, ..Scan::default() },
            scratch: Some(scratch),
            fetcher,
            table,
            operation,
            page_of,
        }
    }
}

/// The rows or versions of a table in a backup.
///
/// The shards are read one after another, so keys are in order only within a shard. The versions of
/// a key are adjacent, newest first.
pub struct BackupPages<R> {
    fetcher: Fetcher,
    /// `None` after the last page.
    scratch: Option<Blocking<Scratch>>,
    table: Arc<Table>,
    /// The shards that have not been read completely.
    shards: VecDeque<ShardId>,
    /// The shard in the scratch database, from which the last page was read.
    loaded: Option<ShardId>,
    /// The scan, with its position in the first of `shards`.
    scan: Scan,
    operation: fn(Scan) -> ReadOperation,
    page_of: fn(KvReadReply) -> Option<Page<R>>,
}

impl<R: Send + 'static> BackupPages<R> {
    /// Returns the next page, which is never empty, or `None` after the last one. A call takes long
    /// if it has to fetch a shard.
    ///
    /// # Errors
    /// A [`RestoreError`] if a shard cannot be fetched or read. The next call retries the page.
    pub fn next_page(&mut self) -> BoxFuture<'_, Result<Option<Vec<R>>, RestoreError>> {
        Box::pin(async move {
            while let (Some(&shard), Some(scratch)) = (self.shards.front(), &self.scratch) {
                if self.loaded != Some(shard) {
                    self.loaded = None;
                    scratch.load(&mut self.fetcher, shard).await?;
                    self.loaded = Some(shard);
                }
                let operation = (self.operation)(self.scan.clone());
                let read = KvRead { table: self.table.view(), operation };
                let (of, at) = (self.fetcher.shard(shard), self.fetcher.summary().taken_at);
                let reading = scratch.run(move |scratch| {
                    let data = scratch.engine.open_shard(shard)?;
                    kv::read(data.as_ref(), at, &read).map_err(|error| of.store_error(error))
                });
                let page = (self.page_of)(reading.await?);
                let page = page.ok_or_else(|| of.unreadable("a scan returned no page"))?;
                self.scan.cursor = page.cursor;
                if self.scan.cursor.is_none() {
                    self.shards.pop_front();
                }
                if !page.rows.is_empty() {
                    return Ok(Some(page.rows));
                }
            }
            if let Some(scratch) = self.scratch.take() {
                scratch.close().await;
            }
            Ok(None)
        })
    }
}

impl BackupPages<Row> {
    /// Reads members of a Redis collection whose row is on the last page, as
    /// [`Node::collection_members`](crate::Node::collection_members) would have returned them at
    /// the time of the backup. Returns `None` if the shard of that page has no such key.
    ///
    /// # Errors
    /// A [`RestoreError`] if the shard cannot be read, or if the key holds a string.
    pub fn members<'a>(
        &'a mut self,
        key: &'a [u8],
        cursor: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<MemberPage>, RestoreError>> {
        Box::pin(async move {
            let (Some(database), Some(shard), Some(scratch)) =
                (Database::of_table(self.table.id), self.loaded, &self.scratch)
            else {
                return Ok(None);
            };
            let command = export_command(database, key, cursor, PART_MEMBERS_MAX);
            let (of, at) = (self.fetcher.shard(shard), self.fetcher.summary().taken_at);
            let reading = scratch.run(move |scratch| {
                let data = scratch.engine.open_shard(shard)?;
                batch::read(data.as_ref(), at, &command).map_err(|error| of.store_error(error))
            });
            MemberPage::of(&reading.await?).map_err(|error| of.unreadable(error))
        })
    }
}
