//! A temporary directory with a small database, in which the shards of a backup are opened.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use breccia_meta::{ClusterState, inferred};
use breccia_store::{Engine, IfMissing, RocksEngine, RocksOptions, ShardEngine};
use breccia_types::limits::MEMORY_BYTES_MIN;
use breccia_types::{ShardId, Table};
use tempfile::TempDir;

use super::blocking::Blocking;
use super::error::{BackupShard, RestoreError};
use super::finishes::Finishes;
use super::source::Fetcher;
use crate::storage::maintenance::{default_reserve, disk_space};
use crate::storage::open_files::allow_many_files;

/// The name prefix of scratch directories.
pub(super) const SCRATCH_PREFIX: &str = "backup-scratch.";

/// A database and the files of the shard that is being fetched. Dropping it removes both.
pub(super) struct Scratch {
    // Declared first, so that the database is closed before its files are removed.
    pub(super) engine: RocksEngine,
    folder: TempDir,
}

impl Scratch {
    /// Creates a directory below `parent` that only this user can read, because the rows of an
    /// encrypted backup are stored in it as plain text.
    pub(super) fn create(parent: &Path) -> Result<Self, RestoreError> {
        fs::create_dir_all(parent).map_err(RestoreError::at(parent))?;
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let folder =
            tempfile::Builder::new().prefix(SCRATCH_PREFIX).permissions(private).tempdir_in(parent);
        let folder = folder.map_err(RestoreError::at(parent))?;
        Ok(Self { engine: open_engine(&folder.path().join("db"))?, folder })
    }

    /// Returns the directory to fetch a shard into, after removing the files of the previous one.
    pub(super) fn clear_incoming(&self) -> Result<PathBuf, RestoreError> {
        let incoming = self.incoming();
        match fs::remove_dir_all(&incoming) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(RestoreError::at(&incoming)(error))
            }
            _ => Ok(incoming),
        }
    }

    /// Checks the files that were fetched, and moves them into `engine`.
    pub(super) fn import_into(
        &self,
        engine: &RocksEngine,
        of: BackupShard,
    ) -> Result<Arc<dyn ShardEngine>, RestoreError> {
        let incoming = self.incoming();
        engine.check_export(of.shard, &incoming).map_err(|error| of.store_error(error))?;
        let imported = engine.import_shard(of.shard, &incoming);
        let imported = imported.map_err(|error| of.store_error(error))?;
        self.clear_incoming()?;
        Ok(imported)
    }

    /// Reads the cluster state from the meta shard, which must have been imported.
    pub(super) fn state(&self, meta: BackupShard) -> Result<ClusterState, RestoreError> {
        let state = ClusterState::load(self.engine.open_shard(ShardId::META)?.as_ref());
        let state = state.map_err(|error| meta.meta_error(error))?;
        state.ok_or_else(|| meta.unreadable("it does not describe a cluster"))
    }

    /// Reads the inferred columns of a table from the meta shard, which must have been imported.
    pub(super) fn inferred_columns(
        &self,
        meta: BackupShard,
        table: &Table,
    ) -> Result<Option<Vec<String>>, RestoreError> {
        let names = inferred::read(self.engine.open_shard(ShardId::META)?.as_ref(), table);
        names.map_err(|error| meta.meta_error(error))
    }

    fn incoming(&self) -> PathBuf {
        self.folder.path().join("incoming")
    }
}

impl Blocking<Scratch> {
    /// Creates a scratch directory below `parent`, whose disk must have room for the largest of
    /// `shards` and of the meta shard.
    pub(super) async fn with_room_for(
        parent: PathBuf,
        fetcher: &Fetcher,
        shards: &[ShardId],
        reserve_bytes: Option<u64>,
    ) -> Result<Self, RestoreError> {
        let sizes = shards.iter().chain([&ShardId::META]).map(|shard| fetcher.size_bytes(*shard));
        let largest = sizes.max().unwrap_or(0);
        Self::create(move || {
            check_space(&parent, largest, reserve_bytes)?;
            Scratch::create(&parent)
        })
        .await
    }

    /// Replaces the shard in the scratch database with another shard of the backup.
    pub(super) async fn load(
        &self,
        fetcher: &mut Fetcher,
        shard: ShardId,
    ) -> Result<(), RestoreError> {
        let clearing = self.run(|scratch| {
            let present = scratch.engine.shards();
            present.into_iter().try_for_each(|shard| scratch.engine.remove_shard(shard))?;
            scratch.clear_incoming()
        });
        fetcher.fetch(shard, &clearing.await?).await?;
        let of = fetcher.shard(shard);
        self.run(move |scratch| scratch.import_into(&scratch.engine, of).map(drop)).await
    }

    /// Like [`Blocking::load`], and applies the shard's parts of committed transactions.
    pub(super) async fn load_finished(
        &self,
        fetcher: &mut Fetcher,
        shard: ShardId,
    ) -> Result<(), RestoreError> {
        self.load(fetcher, shard).await?;
        let (finishes, of) = (Finishes::of(fetcher.summary(), shard), fetcher.shard(shard));
        self.run(move |it| finishes.apply(&it.engine).map_err(|error| of.store_error(error))).await
    }

    /// Loads the meta shard, and returns the cluster state in it.
    pub(super) async fn load_state(
        &self,
        fetcher: &mut Fetcher,
    ) -> Result<ClusterState, RestoreError> {
        self.load(fetcher, ShardId::META).await?;
        let meta = fetcher.shard(ShardId::META);
        self.run(move |scratch| scratch.state(meta)).await
    }
}

/// Opens a database with the smallest memory budget. Its compactions drop no rows, because it has
/// no retention rules and its horizon never advances.
pub(super) fn open_engine(path: &Path) -> Result<RocksEngine, RestoreError> {
    allow_many_files();
    let options =
        RocksOptions { memory_bytes: MEMORY_BYTES_MIN, background_jobs: 2, new: IfMissing::Create };
    Ok(RocksEngine::open(path, &options, Arc::default())?)
}

/// Checks that the disk of a directory, which need not exist yet, has room for `bytes` and for the
/// reserve.
pub(super) fn check_space(
    path: &Path,
    bytes: u64,
    reserve_bytes: Option<u64>,
) -> Result<(), RestoreError> {
    let absolute = std::path::absolute(path).map_err(RestoreError::at(path))?;
    let existing = absolute.ancestors().find(|path| path.exists()).unwrap_or(&absolute);
    let space = disk_space(existing).map_err(RestoreError::at(existing))?;
    let reserve_bytes = reserve_bytes.unwrap_or_else(|| default_reserve(&space));
    let (free_bytes, needed_bytes) = (space.free_bytes, bytes.saturating_add(reserve_bytes));
    if free_bytes < needed_bytes {
        return Err(RestoreError::Space { path: path.to_owned(), free_bytes, needed_bytes });
    }
    Ok(())
}
