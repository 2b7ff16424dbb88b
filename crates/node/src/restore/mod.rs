//! Reads backups. These need no running node or cluster:
//!
//! - [`restore`] turns a backup into the data directory of a new single-node cluster.
//! - [`verify`] reads every row of a backup, or of one of its shards.
//! - [`BackupTable`] returns the rows of one table, at the time of a backup or between two.
//!
//! All three take a [`BackupSource`], and fetch one shard at a time. With a [`ClusterRestore`], the
//! nodes of a new cluster each fetch their own shards.

mod error;
mod finishes;
mod source;

mod directory;
mod founding;
mod restoring;

mod cluster;
mod fetching;

mod moment;
mod table;
mod typed;
mod verifying;

mod blocking;
mod scratch;

pub use breccia_backup::{Key, Location, Repository, Summary};

pub use cluster::ClusterRestore;
pub(crate) use cluster::Founder;
pub use directory::was_restored;
pub use error::RestoreError;
pub(crate) use fetching::ShardFetcher;
pub use restoring::{RestoreOptions, Restored, restore};
pub use source::{BackupSource, FetchProgress, OnProgress};
pub use table::{BackupPages, BackupTable};
pub use verifying::{Verified, VerifiedShard, VerifyOptions, verify};
