//! The builds that this node leads, and why they cannot continue.

use std::collections::BTreeMap;

use breccia_types::ShardId;
use parking_lot::Mutex;

/// The shards in which this node is building an index, each with its obstacle, if it has one.
#[derive(Default)]
pub(crate) struct BuildMonitor(Mutex<BTreeMap<ShardId, Option<String>>>);

/// The builds of indexes in the shards that a node leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexMetrics {
    /// The number of shards that are building an index.
    pub building_shards: u64,
    /// The number of those shards whose builds are paused, for example for lack of disk space.
    pub paused_shards: u64,
}

impl BuildMonitor {
    /// Returns the reason why a shard's builds are paused, if they are.
    pub(crate) fn obstacle(&self, shard: ShardId) -> Option<String> {
        self.0.lock().get(&shard).cloned().flatten()
    }

    /// Records that a shard has a build, and whether it is paused.
    pub(super) fn record(&self, shard: ShardId, obstacle: Option<String>) {
        let before = self.0.lock().insert(shard, obstacle.clone()).flatten();
        match (before, obstacle) {
            (None, Some(reason)) => tracing::warn!(%shard, reason, "an index build is paused"),
            (Some(_), None) => tracing::info!(%shard, "an index build has resumed"),
            _ => {}
        }
    }

    /// Forgets the shards that are not building here anymore.
    pub(super) fn retain(&self, is_building: impl Fn(ShardId) -> bool) {
        self.0.lock().retain(|shard, _| is_building(*shard));
    }

    pub(super) fn metrics(&self) -> IndexMetrics {
        let shards = self.0.lock();
        IndexMetrics {
            building_shards: shards.len() as u64,
            paused_shards: shards.values().flatten().count() as u64,
        }
    }
}
