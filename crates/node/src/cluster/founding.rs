//! Bootstraps a cluster on a new node.
//!
//! The order of the writes makes a crash harmless. Each data shard gets its position first. The
//! meta shard, whose records mark the cluster as bootstrapped, is written last.

use breccia_meta::{ClusterState, Founding, MetaError, Settings};
use breccia_replication::raft::bootstrap_position;
use breccia_ring::{Placement, PlacementError};
use breccia_shard::applied::{self, read_applied, read_position};
use breccia_shard::upgrade::put_level;
use breccia_store::{Applied, Durability, Engine, ShardBatch, StoreError};
use breccia_types::limits::{REPLICAS_DEFAULT, SHARDS_DEFAULT};
use breccia_types::table::{FIRST_USER_TABLE_ID, REDIS_TABLE, REDIS_TABLE_ID};
use breccia_types::{
    Authorities, ClusterId, Epoch, Level, Member, NodeId, Partition, ReplicaId, ShardId, Table,
    TableOptions,
};
use thiserror::Error;

use crate::base::keys::{Keys, KeysError};

/// The number of shards that are created between two progress messages.
const PROGRESS_SHARDS: usize = 64;

/// Why a cluster cannot be bootstrapped in a data directory, or the existing one cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FoundingError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The cluster state in the meta shard cannot be read.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The keys of the cluster cannot be created.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The number of shards is out of range.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// The data directory has a different number of shards than the configuration.
    #[error(
        "the data directory has {present} shards, but --shards asks for {asked}; the number of \
         shards cannot be changed after a cluster is bootstrapped"
    )]
    ShardCount {
        /// The configured number of shards.
        asked: u32,
        /// The number of shards in the data directory.
        present: u32,
    },
}

/// The settings of a new cluster.
#[derive(Clone, Copy, Default)]
pub(crate) struct Wanted<'k> {
    pub(crate) shards: Option<u32>,
    pub(crate) replicas: Option<u8>,
    /// The key store in which to create a CA, if nodes must authenticate each other.
    pub(crate) keys: Option<&'k Keys>,
}

/// Bootstraps a single-node cluster, unless the node already belongs to a cluster. Blocks on the
/// disk.
pub(crate) fn found_if_new(
    engine: &dyn Engine,
    founder: &Member,
    wanted: Wanted<'_>,
) -> Result<(), FoundingError> {
    let Wanted { shards, replicas, keys } = wanted;
    let node = founder.node;
    let meta = engine.open_shard(ShardId::META)?;
    if let Some(state) = ClusterState::load(meta.as_ref())? {
        let present = u32::try_from(state.placement.shard_count()).unwrap_or(u32::MAX);
        return match shards.filter(|_| state.restore.is_none()) {
            Some(asked) if asked != present && state.placement.has_initial_shards() => {
                Err(FoundingError::ShardCount { asked, present })
            }
            _ => Ok(()),
        };
    }
    let shards = shards.unwrap_or(SHARDS_DEFAULT);
    let placement = Placement::founded_by(node, Epoch::new(1), shards)?;
    for (created, (shard, _)) in placement.shards().enumerate() {
        if created > 0 && created.is_multiple_of(PROGRESS_SHARDS) {
            tracing::info!(created, of = shards, "creating shards");
        }
        if let Some(place) = placement.replica_on(shard, node) {
            found_shard(engine, shard, place.replica, node)?;
        }
    }
    let meta_placement = Placement::founded_by(node, Epoch::new(1), 1)?;
    let replica = meta_placement.last_replica();
    let id = ClusterId::new(rand::random());
    let made = keys.map(|keys| keys.make(id)).transpose()?;
    let founding = Founding {
        id,
        settings: Settings { replicas: replicas.unwrap_or(REPLICAS_DEFAULT) },
        member: founder.clone(),
        authorities: made.map(|made| Authorities::new(made, true)),
        tables: vec![redis_table()],
        dropping: Vec::new(),
        next_table: FIRST_USER_TABLE_ID,
        placement,
        meta_placement,
    };
    let mut batch = founding.into_batch();
    begin_log(&mut batch, read_applied(meta.as_ref())?, replica, node);
    Ok(engine.write(&[(ShardId::META, batch)], Durability::Synced)?)
}

/// Writes the position after which a shard's log begins, unless the shard has one.
fn found_shard(
    engine: &dyn Engine,
    shard: ShardId,
    replica: ReplicaId,
    node: NodeId,
) -> Result<(), FoundingError> {
    let data = engine.open_shard(shard)?;
    // A damaged shard is bootstrapped once it is restored. The others work without it.
    let (Ok(position), Ok(applied)) = (read_position(data.as_ref()), read_applied(data.as_ref()))
    else {
        return Ok(());
    };
    if position.is_none() {
        let mut batch = ShardBatch::default();
        begin_log(&mut batch, applied, replica, node);
        engine.write(&[(shard, batch)], Durability::Synced)?;
    }
    Ok(())
}

fn begin_log(batch: &mut ShardBatch, after: Applied, replica: ReplicaId, node: NodeId) {
    let position = bootstrap_position(replica, node, after.index);
    // A new cluster has no older nodes, so it starts at the highest feature level.
    applied::put(batch, after, Some(&position), [Level::KNOWN; 2]);
    put_level(batch, Level::KNOWN);
}

fn redis_table() -> Table {
    let options = TableOptions { partition: Partition::HashTag, ..TableOptions::default() };
    Table::new(REDIS_TABLE_ID, REDIS_TABLE.to_owned(), options)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use breccia_store::{RetentionRules, RocksEngine, RocksOptions};
    use tempfile::TempDir;

    use super::*;
    use crate::Node;
    use crate::NodeConfig;
    use crate::storage::directory::Directory;

    /// What a kill leaves if it comes while a cluster of two shards is founded.
    fn killed(found: impl FnOnce(&dyn Engine, NodeId, &Placement)) -> TempDir {
        let data = tempfile::tempdir().expect("a directory");
        let node = Directory::open(data.path()).expect("opens").node;
        let options =
            RocksOptions { memory_bytes: 64 << 20, background_jobs: 2, new: Default::default() };
        let rules = Arc::new(RetentionRules::default());
        let engine = RocksEngine::open(&data.path().join("db"), &options, rules).expect("opens");
        let placement = Placement::founded_by(node, Epoch::new(1), 2).expect("a placement");
        found(&engine, node, &placement);
        breccia_testkit::files::killed(data.path())
    }

    async fn assert_is_whole(data: &Path) {
        let config =
            |shards| NodeConfig { shards, memory_bytes: 64 << 20, ..NodeConfig::new(data) };
        for written in 0..2 {
            let node = Node::open(config(Some(2))).await.expect("opens");
            let table = node.redis_table();
            assert_eq!(node.count(table).await, Ok(written));
            let put = table.put(format!("k{written}").into(), "row".into());
            node.write(table, put, None).await.expect("writes");
            node.shutdown().await;
        }
        let error = Node::open(config(Some(3))).await.err().expect("other shards").to_string();
        assert!(error.contains("2 shards") && error.contains("asks for 3"), "{error}");
        Node::open(config(None)).await.expect("as it is").shutdown().await;
    }

    #[tokio::test]
    async fn a_kill_at_any_write_of_founding_is_harmless() {
        for founded in 0..=2 {
            let data = killed(|engine, node, placement| {
                for (shard, _) in placement.shards().take(founded) {
                    let replica = placement.replica_on(shard, node).expect("it is here").replica;
                    found_shard(engine, shard, replica, node).expect("founds");
                }
            });
            assert_is_whole(data.path()).await;
        }
        let data = killed(|engine, node, _| {
            let founder = Member { node, ..Member::default() };
            let wanted = Wanted { shards: Some(2), ..Wanted::default() };
            found_if_new(engine, &founder, wanted).expect("founds");
        });
        assert_is_whole(data.path()).await;
    }

    #[tokio::test]
    async fn a_kill_while_the_first_log_is_made_is_harmless() {
        for leftover in ["RESERVE", "MANIFEST-000001", "CURRENT.dbtmp"] {
            let data = killed(|_, _, _| {});
            let log = data.path().join("log");
            std::fs::create_dir(&log).expect("makes");
            std::fs::write(log.join(leftover), b"").expect("writes");
            assert_is_whole(data.path()).await;
        }
    }

    /// RocksDB names the first manifest of a database in `CURRENT` once it is whole.
    #[tokio::test]
    async fn a_kill_while_the_first_database_is_made_is_harmless() {
        for leftover in ["IDENTITY", "MANIFEST-000001", "000001.dbtmp"] {
            let data = tempfile::tempdir().expect("a directory");
            let directory = Directory::open(data.path()).expect("opens");
            std::fs::create_dir(&directory.database).expect("makes");
            std::fs::write(directory.database.join(leftover), b"").expect("writes");
            let config = NodeConfig { memory_bytes: 64 << 20, ..NodeConfig::new(data.path()) };
            Node::open(config).await.expect("opens").shutdown().await;
        }
    }
}
