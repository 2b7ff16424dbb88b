//! Decides how much disk space the Raft log may use for replicas that are behind.

use breccia_replication::raft::RetentionLimits;
use breccia_types::ShardId;

/// The free space above the reserve that retention leaves alone, because the files of purged
/// entries are not removed at once.
const MARGIN_BYTES: u64 = 1 << 30;
/// Retained entries get the available space divided by this. The log's files grow to twice the size
/// of its entries before they are compacted, and that compaction makes another copy.
const SPACE_DIVISOR: u64 = 4;
/// The limit as a multiple of the memory budget, because the log's indexes stay in memory.
const MEMORY_FACTOR: u64 = 64;
/// The limit on any disk, which bounds the number of the log's files.
const NODE_BYTES_MAX: u64 = 256 << 30;
/// The limit for a shard as a multiple of its data. Copying the data is far cheaper than applying a
/// longer log, which mostly overwrites itself.
const DATA_FACTOR: u64 = 4;
/// The limit for a small shard.
const SMALL_SHARD_BYTES_MAX: u64 = 2 << 30;

/// The resources of a node, in bytes.
pub(super) struct LogSpace {
    /// The free disk space above the reserve.
    pub(super) spare_bytes: u64,
    /// The size of the log's files, which counts as available.
    pub(super) log_bytes: u64,
    pub(super) memory_bytes: u64,
}

impl LogSpace {
    /// Returns the limits, given the size of each shard's data.
    pub(super) fn limits(&self, shards: impl Iterator<Item = (ShardId, u64)>) -> RetentionLimits {
        let available = self.spare_bytes.saturating_add(self.log_bytes);
        let by_disk = available.saturating_sub(MARGIN_BYTES) / SPACE_DIVISOR;
        let by_memory = self.memory_bytes.saturating_mul(MEMORY_FACTOR);
        let by_data = |bytes: u64| bytes.saturating_mul(DATA_FACTOR).max(SMALL_SHARD_BYTES_MAX);
        RetentionLimits {
            node_bytes_max: by_disk.min(self.spare_bytes).min(by_memory).min(NODE_BYTES_MAX),
            shard_bytes_max: shards.map(|(shard, bytes)| (shard, by_data(bytes))).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_follow_the_disk_the_memory_and_the_data() {
        // All sizes are in GiB.
        for (spare, log, memory, limit) in [
            (401_u64, 0_u64, 8_u64, 100_u64),
            (301, 100, 8, 100),
            (101, 100, 8, 50),
            (0, 100, 8, 0),
            (1, 0, 8, 0),
            (401, 0, 1, 64),
            (4_000, 0, 8, 256),
        ] {
            let space = LogSpace {
                spare_bytes: spare << 30,
                log_bytes: log << 30,
                memory_bytes: memory << 30,
            };
            let shards = [(ShardId::new(1), 0), (ShardId::new(2), 24 << 30)];
            let limits = space.limits(shards.into_iter());
            assert_eq!(limits.node_bytes_max >> 30, limit, "{spare}, {log}, {memory}");
            assert_eq!(Vec::from_iter(limits.shard_bytes_max.into_values()), [2 << 30, 96 << 30]);
        }
    }
}
