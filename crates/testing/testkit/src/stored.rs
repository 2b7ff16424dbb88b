//! The data of a stopped node, which tests change or compare byte for byte.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_shard::upgrade::put_level;
use breccia_store::{
    Bounds, Durability, Engine, IfMissing, RocksEngine, RocksOptions, ShardBatch, StoreError, key,
};
use breccia_types::Level;

use crate::waiting::PATIENCE;

/// Values by shard and raw key.
pub type Stored = BTreeMap<(u32, Vec<u8>), Vec<u8>>;

/// Format, index and timestamp: what the record `applied` has before the position of the log.
const APPLIED_BYTES: usize = 17;

/// All that the shards in a data directory hold, but for the positions of their logs. Those also count entries
/// without commands, which a node may have missed as it stopped.
pub fn read(data: &Path) -> Stored {
    let engine = open(data);
    let mut stored = Stored::new();
    for id in engine.shards() {
        let shard = engine.open_shard(id).expect("opens");
        let mut cursor = shard.cursor(Bounds { lower: Vec::new(), upper: vec![0xff; 8] });
        cursor.seek_to_first();
        while let Some((key, value)) = cursor.item() {
            stored.insert((id.get(), key.to_vec()), value.to_vec());
            cursor.next();
        }
        cursor.status().expect("reads");
        if let Some(applied) = stored.get_mut(&(id.get(), key::own(b"applied"))) {
            applied.truncate(APPLIED_BYTES);
        }
    }
    stored
}

/// Opens the database of a stopped node. Blocks until the node's last task has released it.
pub fn open(data: &Path) -> RocksEngine {
    let options =
        RocksOptions { memory_bytes: 64 << 20, background_jobs: 2, new: IfMissing::Refuse };
    let began = Instant::now();
    loop {
        match RocksEngine::open(&data.join("db"), &options, Arc::default()) {
            Err(StoreError::InUse { .. }) if began.elapsed() < PATIENCE => {
                std::thread::sleep(Duration::from_millis(20));
            }
            opened => return opened.expect("opens"),
        }
    }
}

/// Sets the feature level of a stopped node's shards, as if an older version had created them.
pub fn set_level(data: &Path, level: Level) {
    let engine = open(data);
    for shard in engine.shards() {
        let mut batch = ShardBatch::default();
        put_level(&mut batch, level);
        engine.write(&[(shard, batch)], Durability::Synced).expect("writes");
    }
    engine.flush().expect("flushes");
}

/// Makes sure that all nodes hold the same, and returns it.
#[track_caller]
pub fn assert_equal(nodes: impl IntoIterator<Item = Stored>) -> Stored {
    let mut nodes = nodes.into_iter();
    let first = nodes.next().expect("a node");
    for other in nodes {
        for key in first.keys().chain(other.keys()) {
            let shown = String::from_utf8_lossy(&key.1);
            assert_eq!(first.get(key), other.get(key), "shard {} differs at {shown:?}", key.0);
        }
    }
    first
}
