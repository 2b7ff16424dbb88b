//! Reads one table from a backup.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use breccia_backup::Summary;
use breccia_meta::ClusterState;
use breccia_meta::rules::typed::{RestoredSchema, is_private};
use breccia_redis::batch;
use breccia_redis::transfer::{PART_MEMBERS_MAX, export_command};
use breccia_shard::kv;
use breccia_store::Engine;
use breccia_types::kv::{Page, Row, RowVersion, Scan};
use breccia_types::read::{KvRead, KvReadReply, ReadOperation};
use breccia_types::redis::Database;
use breccia_types::table::live_name;
use breccia_types::{Index, ShardId, Table, TableId, TableKind, Timestamp, Violation};
use bytes::Bytes;
use futures::future::BoxFuture;

use super::blocking::Blocking;
use super::error::RestoreError;
use super::moment::{Interval, LaterBackup, Replay};
use super::scratch::Scratch;
use super::source::{BackupSource, Fetcher, OnProgress};
use super::typed::{RecordedSchema, TypedRows};
use crate::base::member_page::MemberPage;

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
    service: Option<String>,
    feed_retention: Option<Duration>,
    indexes: Vec<Index>,
    typed: Option<Box<TypedRows>>,
    replay: Option<Box<Replay>>,
}

/// Tables, each with the service that owns it, if any.
type OwnedTables = Vec<(Arc<Table>, Option<String>)>;

impl BackupTable {
    /// Returns the description of a backup, and its tables in the order of their names, each with
    /// the service that owns it, if any. Only the meta shard is fetched, into a temporary directory
    /// in `scratch_dir`.
    ///
    /// # Errors
    /// A [`RestoreError`] if the backup cannot be read.
    pub fn list(
        source: BackupSource,
        scratch_dir: impl Into<PathBuf>,
    ) -> BoxFuture<'static, Result<(Summary, OwnedTables), RestoreError>> {
        let scratch_dir = scratch_dir.into();
        Box::pin(async move {
            let mut fetcher = source.open().await?;
            let scratch = Blocking::with_room_for(scratch_dir, &fetcher, &[], Some(0)).await?;
            let state = scratch.load_state(&mut fetcher).await;
            scratch.close().await;
            let state = state?;
            let owned =
                |table: &Arc<Table>| (Arc::clone(table), state.owners.get(&table.id).cloned());
            let tables = state.tables.values().filter(|table| !is_private(&table.name));
            Ok((fetcher.summary().clone(), tables.map(owned).collect()))
        })
    }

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
        Box::pin(Self::open_in(source, None, name.to_owned(), scratch_dir.into()))
    }

    /// Opens a table as it was at a moment, which may lie between two backups if the table had a
    /// change feed. If the source has a number, that backup is used as the earlier one. The disk of
    /// `scratch_dir` needs room for two shards.
    ///
    /// # Errors
    /// [`RestoreError::NoLaterBackup`], [`RestoreError::NotCovered`], or as [`BackupTable::open`].
    /// Reading a page can also fail with [`RestoreError::NotCovered`].
    pub fn open_at(
        source: BackupSource,
        name: &str,
        moment: Timestamp,
        scratch_dir: impl Into<PathBuf>,
    ) -> BoxFuture<'static, Result<Self, RestoreError>> {
        let (name, scratch_dir) = (name.to_owned(), scratch_dir.into());
        Box::pin(async move {
            let interval = Interval::find(&source, moment).await?;
            let source = BackupSource { number: Some(interval.earlier.number), ..source };
            // The moment of a backup needs no changes.
            let interval = Some(interval).filter(|it| it.earlier.taken_at != moment);
            Self::open_in(source, interval, name, scratch_dir).await
        })
    }

    async fn open_in(
        source: BackupSource,
        interval: Option<Interval>,
        name: String,
        scratch_dir: PathBuf,
    ) -> Result<Self, RestoreError> {
        let mut fetcher = source.clone().open().await?;
        let (backup, shards) = (fetcher.summary().number, fetcher.data_shards());
        let scratch =
            Blocking::with_room_for(scratch_dir.clone(), &fetcher, &shards, Some(0)).await?;
        let finding = async {
            let state = scratch.load_state(&mut fetcher).await?;
            let cluster = fetcher.summary().cluster;
            let live = source.live_table.filter(|(own, _)| *own == cluster).map(|(_, id)| id);
            let Some(interval) = interval else {
                let table = find(&state, &name, live, &BTreeMap::new());
                let table = table.ok_or(RestoreError::UnknownTable { backup, name })?;
                let schema = RecordedSchema::read(&scratch, &fetcher, &state, table.id).await?;
                return Ok((state, table, None, schema));
            };
            let later = LaterBackup::open(source, interval, scratch_dir).await?;
            let table = find(&state, &name, live, &later.new_names(&scratch).await?);
            let table = table.ok_or_else(|| {
                let cause = format!("the last backup before that moment has no table named {name}");
                later.interval.not_covered(&cause)
            })?;
            let replay = Box::new(later.replay(&state, Arc::clone(&table))?);
            let schema = RecordedSchema::read(&scratch, &fetcher, &state, table.id).await?;
            let schema = replay.advance(schema).await?;
            Ok((state, table, Some(replay), schema))
        };
        match finding.await {
            Ok((state, mut table, replay, schema)) => {
                let service = state.owners.get(&table.id).cloned();
                let feed_retention = state.rules.retention(table.id);
                let mut indexes = state.rules.indexes(table.id).to_vec();
                let typed = schema.into_rows().map(Box::new);
                if let Some(typed) = &typed {
                    table = Arc::new(typed.describe(&table));
                    indexes = typed.indexes(&state, &table);
                }
                Ok(Self {
                    fetcher,
                    scratch,
                    table,
                    service,
                    feed_retention,
                    indexes,
                    typed,
                    replay,
                })
            }
            Err(error) => {
                scratch.close().await;
                Err(error)
            }
        }
    }

    /// Returns the retention of the table's change feed at the time of the backup, if it had one.
    #[must_use]
    pub const fn feed_retention(&self) -> Option<Duration> {
        self.feed_retention
    }

    /// Returns the table's indexes at the time of the backup, including the disabled ones. For a
    /// moment between two backups, they are those of the earlier backup.
    #[must_use]
    pub fn indexes(&self) -> &[Index] {
        &self.indexes
    }

    /// Returns the table's description at the time of the backup.
    #[must_use]
    pub fn description(&self) -> &Table {
        &self.table
    }

    /// Whether the table had a schema, which [`BackupPages::schema`] then returns.
    #[must_use]
    pub const fn is_typed(&self) -> bool {
        self.typed.is_some()
    }

    /// Returns the table's schema and counters as the backup has recorded them, if it was typed.
    #[must_use]
    pub fn schema(&self) -> Option<&RestoredSchema> {
        self.typed.as_ref().map(|typed| &typed.restored)
    }

    /// Returns the service that owned the table at the time of the backup, if any.
    #[must_use]
    pub fn service(&self) -> Option<&str> {
        self.service.as_deref()
    }

    /// Returns what
    /// [`CatalogHandle::inferred_columns`](crate::handles::CatalogHandle::inferred_columns) would
    /// have returned at the time of the backup.
    ///
    /// # Errors
    /// A [`RestoreError`] if the backup cannot be read.
    pub fn inferred_columns(&self) -> BoxFuture<'_, Result<Option<Vec<String>>, RestoreError>> {
        let (meta, table) = (self.fetcher.shard(ShardId::META), Arc::clone(&self.table));
        Box::pin(self.scratch.run(move |scratch| scratch.inferred_columns(meta, &table)))
    }

    /// Reports to `on_progress` how much of the backup has been fetched while the table is read.
    pub fn report_to(&mut self, on_progress: OnProgress) {
        self.fetcher.on_progress = Some(on_progress);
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
            |typed, row: &mut Row, is_replayed| {
                typed.restore(&row.key, &mut row.value, is_replayed)
            },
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
            |typed, it: &mut RowVersion, is_replayed| match &mut it.value {
                Some(value) => typed.restore(&it.key, value, is_replayed),
                None => Ok(()),
            },
        ))
    }

    fn pages<R>(
        self,
        prefix: Bytes,
        operation: fn(Scan) -> ReadOperation,
        page_of: fn(KvReadReply) -> Option<Page<R>>,
        restore: RestoreRow<R>,
    ) -> BackupPages<R> {
        let Self { mut fetcher, scratch, table, typed, replay, .. } = self;
        // The meta shard was read when the table was opened.
        fetcher.finish_shard();
        BackupPages {
            shards: replay.as_ref().map_or_else(|| fetcher.data_shards(), |it| it.shards()).into(),
            at: replay.as_ref().map_or(fetcher.summary().taken_at, |it| it.interval.moment),
            replay,
            ends_fetched_shard: true,
            loaded: None,
            scan: Scan { prefix, limit: PAGE_ROWS, ..Scan::default() },
            scratch: Some(scratch),
            fetcher,
            table,
            operation,
            page_of,
            typed,
            restore,
        }
    }
}

/// Finds a table in a backup: the one that is `live` under the name now, or else the one that had the
/// name after some tables had got `new_names`.
fn find(
    state: &ClusterState,
    name: &str,
    live: Option<TableId>,
    new_names: &BTreeMap<TableId, String>,
) -> Option<Arc<Table>> {
    let tables = || state.tables.values();
    // A copy that has been published since is not the table.
    let is_live = |table: &Table| live_name(&table.name).is_none() && !is_private(&table.name);
    let renamed = tables().find(|table| Some(table.id) == live && is_live(table));
    let named = || tables().find(|table| new_names.get(&table.id).unwrap_or(&table.name) == name);
    // Every Redis database exists, even before its table is first used.
    let database = || Database::named(name).map(|database| database.table().into());
    renamed.or_else(named).cloned().or_else(database)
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
    /// The time as of which rows have expired.
    at: Timestamp,
    replay: Option<Box<Replay>>,
    /// Whether the loaded shard has the last slots of the shard that was fetched for it.
    ends_fetched_shard: bool,
    /// The shards that have not been read completely.
    shards: VecDeque<ShardId>,
    /// The shard in the scratch database, from which the last page was read.
    loaded: Option<ShardId>,
    /// The scan, with its position in the first of `shards`.
    scan: Scan,
    operation: fn(Scan) -> ReadOperation,
    page_of: fn(KvReadReply) -> Option<Page<R>>,
    typed: Option<Box<TypedRows>>,
    restore: RestoreRow<R>,
}

/// Brings a row into the form of its schema. The flag says whether changes were replayed.
type RestoreRow<R> = fn(&mut TypedRows, &mut R, bool) -> Result<(), Box<Violation>>;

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
                    match &mut self.replay {
                        Some(replay) => {
                            let loading = replay.load(scratch, &mut self.fetcher, shard);
                            self.ends_fetched_shard = loading.await?;
                        }
                        None => scratch.load_finished(&mut self.fetcher, shard).await?,
                    }
                    self.loaded = Some(shard);
                }
                let operation = (self.operation)(self.scan.clone());
                let read = KvRead::new(self.table.view(), operation);
                let (of, at) = (self.fetcher.shard(shard), self.at);
                let reading = scratch.run(move |scratch| {
                    let data = scratch.engine.open_shard(shard)?;
                    kv::read_stored(data.as_ref(), at, &read).map_err(|error| of.store_error(error))
                });
                let page = (self.page_of)(reading.await?);
                let mut page = page.ok_or_else(|| of.unreadable("a scan returned no page"))?;
                self.restore_typed(&mut page.rows)?;
                self.scan.cursor = page.cursor;
                if self.scan.cursor.is_none() {
                    self.shards.pop_front();
                    if self.ends_fetched_shard {
                        self.fetcher.finish_shard();
                    }
                }
                if !page.rows.is_empty() {
                    return Ok(Some(page.rows));
                }
            }
            if let Some(scratch) = self.scratch.take() {
                scratch.close().await;
            }
            if let Some(replay) = self.replay.take() {
                replay.close().await;
            }
            Ok(None)
        })
    }

    /// Returns the schema of the rows, if the table was typed. After the last page, its counters
    /// are at or above the identities of all rows.
    #[must_use]
    pub fn schema(&self) -> Option<&RestoredSchema> {
        self.typed.as_ref().map(|typed| &typed.restored)
    }

    fn restore_typed(&mut self, rows: &mut [R]) -> Result<(), RestoreError> {
        let Some(typed) = &mut self.typed else { return Ok(()) };
        for row in rows {
            // Near the end of a phase, the timestamps of the meta shard and a data shard can
            // disagree.
            if let Err(violation) = (self.restore)(typed, row, self.replay.is_some())
                && let Some(replay) = &self.replay
            {
                return Err(replay.interval.not_covered(&format!(
                    "the schema of table {} was changing ({violation}), so choose a moment a few \
                     seconds earlier or later",
                    self.table.name
                )));
            }
        }
        Ok(())
    }
}

impl BackupPages<Row> {
    /// Reads members of a Redis collection whose row is on the last page, as
    /// [`RedisHandle::collection_members`](crate::handles::RedisHandle::collection_members) would
    /// have returned them at the time of the backup. Returns `None` if the shard of that page has
    /// no such key.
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
            let (of, at) = (self.fetcher.shard(shard), self.at);
            let reading = scratch.run(move |scratch| {
                let data = scratch.engine.open_shard(shard)?;
                batch::read(data.as_ref(), at, &command).map_err(|error| of.store_error(error))
            });
            MemberPage::of(&reading.await?).map_err(|error| of.unreadable(error))
        })
    }
}
