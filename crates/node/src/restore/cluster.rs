//! Bootstraps a cluster whose nodes restore a backup together.
//!
//! The first node restores only the catalog, and records the backup in the meta shard. The placement
//! driver then assigns each shard to a node (`cluster/driver/restores.rs`), which fetches it
//! (`fetching.rs`).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use breccia_meta::ClusterState;
use breccia_meta::restore::RestoreRecord;
use breccia_store::Engine;
use breccia_types::{Member, ShardId};

use super::blocking::Blocking;
use super::directory::{FORMAT, Record};
use super::error::RestoreError;
use super::founding::Layout;
use super::restoring::check_same_source;
use super::source::BackupSource;
use crate::base::keys::Keys;
use crate::storage::directory::TEMPORARY_DIRECTORY;

/// The backup from which several nodes form a new cluster; see
/// [`NodeConfig::restore`](crate::NodeConfig::restore).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterRestore {
    /// The backup. The node that bootstraps the cluster decides which is the newest.
    pub source: BackupSource,
    /// The number of nodes that must join before the shards are divided among them.
    pub nodes: u32,
}

/// The node that bootstraps a restored cluster.
pub(crate) struct Founder {
    pub(crate) member: Member,
    pub(crate) data_dir: PathBuf,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) keys: Arc<Keys>,
    pub(crate) is_secured: bool,
}

impl ClusterRestore {
    /// Selects a backup, and the number of nodes that restore it.
    #[must_use]
    pub const fn new(source: BackupSource, nodes: u32) -> Self {
        Self { source, nodes }
    }

    /// Writes the meta shard of the new cluster. An interrupted call can be repeated.
    pub(crate) async fn bootstrap(&self, founder: Founder) -> Result<(), RestoreError> {
        let Founder { member, data_dir, engine, keys, is_secured } = founder;
        let mut fetcher = self.source.clone().open().await?;
        fetcher.check_present().await?;
        let (summary, shards) = (fetcher.summary(), fetcher.data_shards().into_iter());
        let pending = RestoreRecord {
            store: self.source.repository.location().store_name(),
            from_cluster: summary.cluster,
            backup: summary.number,
            taken_at: summary.taken_at,
            nodes: self.nodes,
            shard_bytes: shards.map(|shard| (shard, fetcher.size_bytes(shard))).collect(),
        };
        let layout = Layout::unplaced(summary, member, Some(pending.clone()))?;
        let temporary = data_dir.join(TEMPORARY_DIRECTORY);
        let scratch = Blocking::with_room_for(temporary, &fetcher, &[], Some(0)).await?;
        let original = scratch.load_state(&mut fetcher).await?;
        let is_secured = super::founding::needs_authority(&original, is_secured);
        let record = Record { is_secured, ..Record::of(&pending, layout.cluster) };
        let of = fetcher.shard(ShardId::META);
        let writing = scratch.finish(move |scratch| {
            // From now on, the node does not bootstrap an empty cluster over a partial catalog.
            record.write(&data_dir).map_err(RestoreError::at(&data_dir))?;
            engine.remove_shard(ShardId::META)?;
            layout.write_meta(&scratch, of, engine.as_ref(), is_secured.then_some(&keys))
        });
        writing.await
    }

    /// Checks that the node's cluster is, or was, restored from this backup.
    pub(crate) fn check(&self, state: &ClusterState, data_dir: &Path) -> Result<(), RestoreError> {
        let record = state.restore.as_ref().ok_or(RestoreError::ClusterExists)?;
        match check_same_source(&Record::of(record, state.id), &self.source, data_dir.to_owned()) {
            Err(_) if state.pending_restore().is_some() => Err(RestoreError::SourcesDiffer {
                store: record.store.clone(),
                backup: record.backup,
            }),
            checked => checked,
        }
    }
}

impl Record {
    fn of(source: &RestoreRecord, cluster: breccia_types::ClusterId) -> Self {
        Self {
            format: FORMAT,
            store: source.store.clone(),
            backup: source.backup,
            from_cluster: source.from_cluster,
            taken_at: source.taken_at.as_micros(),
            cluster,
            is_secured: false,
        }
    }
}
