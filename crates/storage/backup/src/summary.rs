//! The description of a complete backup.

use std::ops::RangeInclusive;
use std::time::Duration;

use breccia_types::{ClusterId, Level, ShardId, Timestamp};
use serde::{Deserialize, Serialize};

/// The description of a complete backup. Sizes are those of the files, before encryption.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Summary {
    /// The cluster that made the backup.
    pub cluster: ClusterId,
    /// The backup's number, which is higher for every later backup of the cluster.
    pub number: u64,
    /// The timestamp of the cut.
    pub taken_at: Timestamp,
    /// The cluster's feature level.
    pub level: Level,
    /// The coordinator's version of Breccia.
    pub version: String,
    /// The fingerprint of the key, or `None` if the backup is not encrypted.
    pub key_fingerprint: Option<String>,
    /// How long writes were held for the cut.
    pub writes_held: Duration,
    /// The size of all files.
    pub size_bytes: u64,
    /// The size of the pieces that were not taken over from the previous backup.
    pub new_bytes: u64,
    /// The shards in the order of their ids, so that the meta shard is last.
    pub shards: Vec<ShardSummary>,
}

/// The description of one shard in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardSummary {
    /// The shard's id.
    pub id: ShardId,
    /// The shard's slots, or `None` for the meta shard.
    pub slots: Option<RangeInclusive<u16>>,
    /// The size of the shard's files.
    pub size_bytes: u64,
    /// The size of the pieces that were not taken over from the previous backup.
    pub new_bytes: u64,
    /// The command that applies the shard's parts of committed transactions, if it has any that are
    /// unfinished.
    #[serde(skip)]
    pub finishes: Vec<u8>,
}
