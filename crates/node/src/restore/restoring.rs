//! Restores a backup into a data directory.

use std::path::PathBuf;

use breccia_types::{ClusterId, ShardId, Timestamp};
use futures::future::BoxFuture;

use super::blocking::{Blocking, on_disk};
use super::directory::{Claim, Contents, FORMAT, Record, inspect};
use super::error::RestoreError;
use super::finishes::Finishes;
use super::founding::{Layout, Unfinished};
use super::scratch::check_space;
use super::source::{BackupSource, Fetcher, OnProgress};

/// The settings for [`restore`].
#[derive(Clone)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The data directory, which is created if it does not exist.
    pub data_dir: PathBuf,
    /// Whether the new cluster gets a CA even if the original had none. Use the value of
    /// [`NodeConfig::is_secured`](crate::NodeConfig::is_secured).
    pub is_secured: bool,
    /// The disk space that must remain free, in bytes. Use the value of
    /// [`NodeConfig::disk_reserve_bytes`](crate::NodeConfig::disk_reserve_bytes).
    pub disk_reserve_bytes: Option<u64>,
    /// The callback for progress reports.
    pub on_progress: Option<OnProgress>,
}

impl RestoreOptions {
    /// Returns the default settings for a restore into `data_dir`.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        let data_dir = data_dir.into();
        Self { data_dir, is_secured: false, disk_reserve_bytes: None, on_progress: None }
    }
}

/// The result of [`restore`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// Whether an earlier call had restored the directory, so that this call changed nothing.
    pub was_already_restored: bool,
    /// The backup's number.
    pub backup: u64,
    /// The cluster that made the backup.
    pub from_cluster: ClusterId,
    /// The time of the backup.
    pub taken_at: Timestamp,
    /// The id of the new cluster.
    pub cluster: ClusterId,
    /// Whether the restore created a CA, so that other nodes need a join token.
    pub is_secured: bool,
}

impl Restored {
    const fn new(record: &Record, was_already_restored: bool) -> Self {
        Self {
            was_already_restored,
            backup: record.backup,
            from_cluster: record.from_cluster,
            taken_at: Timestamp::from_micros(record.taken_at),
            cluster: record.cluster,
            is_secured: record.is_secured,
        }
    }
}

/// Restores a backup into an empty data directory, which [`Node::open`](crate::Node::open) then
/// opens as a new single-node cluster. Other nodes join that cluster as usual.
///
/// The cluster has the backup's shards, feature level, tables, functions, users, access mode and
/// number of replicas. It has a new id and no backup schedule. If the original had a CA or was not
/// in `open` mode, it has a new CA. The cluster runs no effects of services until an operator runs
/// `breccia calls resume`.
///
/// Nothing is written until the backup's format, key and feature level, the presence of its pieces
/// and the free disk space have been checked. If the restore fails after that, or is interrupted,
/// `Node::open` rejects the directory, and the next restore starts from the beginning. A directory
/// that is already restored is left unchanged, and the store is not contacted; it is an error if
/// `source` names another store, cluster or backup.
///
/// # Errors
/// A [`RestoreError`] that names the cause.
pub fn restore(
    source: BackupSource,
    options: RestoreOptions,
) -> BoxFuture<'static, Result<Restored, RestoreError>> {
    Box::pin(async move {
        let RestoreOptions { data_dir, is_secured, disk_reserve_bytes, on_progress } = options;
        let path = data_dir.clone();
        let contents = on_disk(move || inspect(&path)).await?;
        if let Contents::Restored(record) = &contents {
            return check_same_source(record, &source, data_dir)
                .map(|()| Restored::new(record, true));
        }
        let store = source.repository.location().store_name();
        let mut fetcher = source.open().await?;
        fetcher.on_progress = on_progress;
        let layout = Layout::new(fetcher.summary())?;
        fetcher.check_present().await?;
        let (cluster, size_bytes) = (layout.cluster, fetcher.summary().size_bytes);
        let unfinished = Blocking::create(move || {
            // The files of an earlier attempt count as free space once the claim has removed them.
            let earlier = (contents != Contents::Empty).then(|| Claim::take(&data_dir));
            let earlier = earlier.transpose()?;
            check_space(&data_dir, size_bytes, disk_reserve_bytes)?;
            let claim = earlier.map_or_else(|| Claim::take(&data_dir), Ok)?;
            Unfinished::begin(&data_dir, claim, layout)
        })
        .await?;
        let is_secured = match add_shards(&unfinished, &mut fetcher, is_secured).await {
            Ok(is_secured) => is_secured,
            Err(error) => {
                // Release the lock before returning, so that the caller can retry at once.
                unfinished.close().await;
                return Err(error);
            }
        };
        let summary = fetcher.summary();
        let (backup, from_cluster) = (summary.number, summary.cluster);
        let taken_at = summary.taken_at.as_micros();
        let record =
            Record { format: FORMAT, store, backup, from_cluster, taken_at, cluster, is_secured };
        let restored = Restored::new(&record, false);
        unfinished.finish(move |unfinished| unfinished.complete(&record)).await?;
        tracing::info!(backup, %from_cluster, %cluster, "restored a backup as a new cluster");
        Ok(restored)
    })
}

/// Checks that `source` names nothing other than the backup from which `path` was restored.
pub(super) fn check_same_source(
    record: &Record,
    source: &BackupSource,
    path: PathBuf,
) -> Result<(), RestoreError> {
    let (location, cluster) = (source.repository.location(), record.from_cluster);
    let is_other_cluster = source.cluster.or(location.cluster()).is_some_and(|it| it != cluster);
    if is_other_cluster || location.store_name() != record.store {
        return Err(RestoreError::OtherSource { path, store: record.store.clone(), cluster });
    }
    match source.number {
        Some(asked) if asked != record.backup => {
            Err(RestoreError::OtherBackup { path, present: record.backup, asked })
        }
        _ => Ok(()),
    }
}

/// Fetches and adds every shard. Returns whether the cluster has a CA.
///
/// The meta shard is first, because creating a CA also closes the directory to other users.
async fn add_shards(
    unfinished: &Blocking<Unfinished>,
    fetcher: &mut Fetcher,
    is_secured: bool,
) -> Result<bool, RestoreError> {
    let incoming = unfinished.run(|unfinished| unfinished.scratch.clear_incoming()).await?;
    fetcher.fetch(ShardId::META, &incoming).await?;
    let meta = fetcher.shard(ShardId::META);
    let is_secured =
        unfinished.run(move |unfinished| unfinished.add_meta(meta, is_secured)).await?;
    fetcher.finish_shard();
    for shard in fetcher.data_shards() {
        fetcher.fetch(shard, &incoming).await?;
        let of = fetcher.shard(shard);
        let finishes = Finishes::of(fetcher.summary(), shard);
        unfinished.run(move |unfinished| unfinished.add_shard(of, finishes)).await?;
        fetcher.finish_shard();
    }
    Ok(is_secured)
}
