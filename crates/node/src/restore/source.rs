//! Selects a backup in a store, and fetches its shards.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use breccia_backup::{Backup, Progress, Repository, Summary};
use breccia_types::{ClusterId, Level, ShardId, TableId};
use futures::future::BoxFuture;

use super::blocking::on_disk;
use super::error::{BackupShard, RestoreError};

/// The interval between progress reports while a shard is fetched.
const REPORT_EVERY: Duration = Duration::from_millis(200);

/// A backup in a store.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BackupSource {
    /// The store, with the key of its backups.
    pub repository: Repository,
    /// The backup's number, or `None` for the newest complete backup.
    pub number: Option<u64>,
    /// The cluster that made the backup. Defaults to the cluster that the store's URL names, or to
    /// the only cluster in the store.
    pub cluster: Option<ClusterId>,
    /// The table that has the requested name in a running cluster. If a backup of that cluster has
    /// the table under an earlier name, it is opened instead of the table with the requested name.
    pub live_table: Option<(ClusterId, TableId)>,
}

/// The progress of a restore or a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FetchProgress {
    /// The backup's number.
    pub backup: u64,
    /// The shard that is being fetched or read.
    pub shard: ShardId,
    /// The number of shards that are finished.
    pub shards_done: usize,
    /// The number of shards to fetch, including the meta shard.
    pub shards: usize,
    /// The bytes fetched so far.
    pub done_bytes: u64,
    /// The bytes to fetch in total.
    pub total_bytes: u64,
}

/// A callback for progress reports. It runs on the caller's runtime about five times per second
/// while a shard is fetched, and after each shard. It must not block.
pub type OnProgress = Arc<dyn Fn(&FetchProgress) + Send + Sync>;

impl BackupSource {
    /// Selects the backup with this number, or the newest complete one.
    #[must_use]
    pub const fn new(repository: Repository, number: Option<u64>) -> Self {
        Self { repository, number, cluster: None, live_table: None }
    }

    /// Opens the backup, and checks its format, its key and its feature level.
    pub(super) async fn open(self) -> Result<Fetcher, RestoreError> {
        let cluster = self.cluster().await?;
        let Self { repository, number, .. } = self;
        let backup = match repository.open(cluster, number).await {
            Ok(backup) => backup,
            Err(cause) => return Err(explained(&repository, cluster, cause).await),
        };
        let summary = backup.summary();
        if summary.level > Level::KNOWN {
            let (backup, level, version) = (summary.number, summary.level, summary.version.clone());
            return Err(RestoreError::Level { backup, level, version });
        }
        let report = FetchProgress {
            backup: summary.number,
            shard: ShardId::META,
            shards_done: 0,
            shards: summary.shards.len(),
            done_bytes: 0,
            total_bytes: summary.size_bytes,
        };
        Ok(Fetcher { repository, backup, progress: Progress::default(), report, on_progress: None })
    }

    /// Lists the cluster's complete backups that can be opened.
    pub(super) async fn list(&self) -> Result<Vec<Summary>, RestoreError> {
        Ok(self.repository.list(self.cluster().await?).await.map_err(unexplained)?.backups)
    }

    async fn cluster(&self) -> Result<ClusterId, RestoreError> {
        match self.cluster {
            Some(cluster) => Ok(cluster),
            None => self.repository.only_cluster().await.map_err(unexplained),
        }
    }
}

fn unexplained(cause: breccia_backup::Error) -> RestoreError {
    RestoreError::Backup { message: cause.to_string(), cause: Box::new(cause) }
}

/// An open backup, and the progress of fetching it.
pub(super) struct Fetcher {
    repository: Repository,
    backup: Backup,
    progress: Progress,
    report: FetchProgress,
    pub(super) on_progress: Option<OnProgress>,
}

impl Fetcher {
    pub(super) fn summary(&self) -> &Summary {
        self.backup.summary()
    }

    pub(super) fn shard(&self, shard: ShardId) -> BackupShard {
        BackupShard { backup: self.summary().number, shard }
    }

    /// The backup's shards without the meta shard, in order.
    pub(super) fn data_shards(&self) -> Vec<ShardId> {
        let shards = self.summary().shards.iter().map(|shard| shard.id);
        shards.filter(|shard| *shard != ShardId::META).collect()
    }

    pub(super) fn size_bytes(&self, shard: ShardId) -> u64 {
        let found = self.summary().shards.iter().find(|found| found.id == shard);
        found.map_or(0, |found| found.size_bytes)
    }

    /// Bases the progress reports on the meta shard and these data shards.
    pub(super) fn expect_only(&mut self, shards: &[ShardId]) {
        let all = shards.iter().chain([&ShardId::META]);
        self.report.total_bytes = all.map(|shard| self.size_bytes(*shard)).sum();
        self.report.shards = shards.len() + 1;
    }

    /// Checks that the store has every piece of the backup, without reading the pieces.
    pub(super) async fn check_present(&self) -> Result<(), RestoreError> {
        self.explain(self.backup.check_present().await).await
    }

    /// Fetches the files of a shard into a directory, and verifies the hashes of their pieces.
    pub(super) async fn fetch(&mut self, shard: ShardId, into: &Path) -> Result<(), RestoreError> {
        self.report.shard = shard;
        self.follow(self.backup.fetch(shard, into, &self.progress)).await
    }

    /// Like [`Fetcher::fetch`], but keeps the files that an interrupted call has completed.
    pub(super) async fn fetch_missing(
        &mut self,
        shard: ShardId,
        into: &Path,
    ) -> Result<(), RestoreError> {
        self.report.shard = shard;
        let files = self.explain(self.backup.files(shard).await).await?;
        let (mut missing, path): (Vec<_>, _) =
            (files.into_iter().map(|it| it.name).collect(), into.to_owned());
        let listing = on_disk(move || {
            for entry in std::fs::read_dir(&path).into_iter().flatten().flatten() {
                // A file gets its name only once it is complete and durable.
                match missing.iter().position(|name| entry.file_name() == name.as_str()) {
                    Some(index) => drop(missing.swap_remove(index)),
                    None => std::fs::remove_file(entry.path()).map_err(RestoreError::at(&path))?,
                }
            }
            Ok(missing)
        });
        let missing = listing.await?;
        self.follow(self.backup.fetch_files(shard, &missing, into, &self.progress)).await
    }

    /// Reports the progress of a fetch until it ends.
    async fn follow(
        &self,
        mut fetching: BoxFuture<'_, Result<(), breccia_backup::Error>>,
    ) -> Result<(), RestoreError> {
        loop {
            self.report();
            if let Ok(fetched) = tokio::time::timeout(REPORT_EVERY, &mut fetching).await {
                return self.explain(fetched).await;
            }
        }
    }

    /// Reports that the shard that was fetched last is finished.
    pub(super) fn finish_shard(&mut self) {
        self.report.shards_done += 1;
        self.report();
    }

    fn report(&self) {
        if let Some(on_progress) = &self.on_progress {
            on_progress(&FetchProgress { done_bytes: self.progress.done_bytes(), ..self.report });
        }
    }

    async fn explain<T>(
        &self,
        result: Result<T, breccia_backup::Error>,
    ) -> Result<T, RestoreError> {
        match result {
            Ok(value) => Ok(value),
            Err(cause) => Err(explained(&self.repository, self.summary().cluster, cause).await),
        }
    }
}

/// Adds the newest intact backup to the message of an error about damage.
async fn explained(
    repository: &Repository,
    cluster: ClusterId,
    cause: breccia_backup::Error,
) -> RestoreError {
    let message = repository.explain(cluster, &cause).await;
    RestoreError::Backup { message, cause: Box::new(cause) }
}
