//! A node's backup settings.

use std::num::NonZeroU64;
use std::sync::Arc;

use breccia_backup::{Repository, Uploader};

use super::{BackupKey, BackupLocation, Backups};

/// Where a node sends its part of each backup. All nodes need the same location and key.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BackupConfig {
    /// The store: an S3 bucket, or a directory that all nodes share.
    pub location: BackupLocation,
    /// The key with which backups are encrypted; `None` for no encryption.
    pub key: Option<BackupKey>,
    /// The limit of this node's upload rate; `None` for no limit.
    pub bandwidth_bytes_per_second: Option<u64>,
}

/// The store of a node that has backup settings.
pub(crate) struct Store {
    pub(crate) repository: Repository,
    pub(crate) uploader: Uploader,
    pub(super) bandwidth_bytes_per_second: Option<u64>,
}

impl BackupConfig {
    /// The default of [`BackupConfig::bandwidth_bytes_per_second`]: 64 MiB/s.
    pub const BANDWIDTH_DEFAULT: u64 = 64 << 20;

    /// Creates settings with the default bandwidth.
    #[must_use]
    pub const fn new(location: BackupLocation, key: Option<BackupKey>) -> Self {
        Self { location, key, bandwidth_bytes_per_second: Some(Self::BANDWIDTH_DEFAULT) }
    }
}

impl Store {
    pub(crate) fn url(&self) -> String {
        self.repository.location().to_string()
    }
}

impl Backups {
    pub(crate) fn enable(&self, config: BackupConfig) {
        let repository = Repository::new(config.location, config.key);
        let bandwidth_bytes_per_second = config.bandwidth_bytes_per_second;
        let uploader = Uploader::new(repository.clone(), bandwidth_bytes_per_second);
        let store = Store { repository, uploader, bandwidth_bytes_per_second };
        self.store.store(Some(Arc::new(store)));
    }

    /// The limit of the rate at which a backup reads files before it uploads them, in bytes per
    /// second. It is twice the bandwidth, because a checksum costs less than an upload.
    pub(crate) fn read_rate(&self) -> Option<NonZeroU64> {
        let bandwidth = self.store.load().as_ref()?.bandwidth_bytes_per_second?;
        NonZeroU64::new(bandwidth.saturating_mul(2))
    }
}
