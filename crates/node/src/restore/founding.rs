//! Builds the database of a new cluster from the shards of a backup.

use std::path::Path;

use breccia_backup::Summary;
use breccia_meta::ClusterState;
use breccia_meta::restore::{NewCluster, RestoreRecord, copy_catalog};
use breccia_replication::raft::restored_position;
use breccia_ring::Placement;
use breccia_shard::applied::{self, read_applied};
use breccia_shard::commit::hold;
use breccia_shard::upgrade::{level_of, put_level};
use breccia_store::{Durability, Engine, Reader, RocksEngine, ShardBatch, StoreError};
use breccia_types::{
    AccessMode, Authorities, ClusterId, Epoch, Member, NodeId, ReplicaId, ShardId,
};

use super::directory::{Claim, Record};
use super::error::{BackupShard, RestoreError};
use super::finishes::Finishes;
use super::scratch::{Scratch, open_engine};
use crate::base::keys::Keys;
use crate::storage::directory::DATABASE_DIRECTORY;

/// The identities and placements of the new cluster.
#[derive(Clone)]
pub(super) struct Layout {
    pub(super) cluster: ClusterId,
    founder: Member,
    placement: Placement,
    meta_placement: Placement,
    /// The backup, if the nodes are to fetch the shards themselves.
    pending: Option<RestoreRecord>,
}

impl Layout {
    /// Chooses new identities, and places all shards of the backup on the new node.
    pub(super) fn new(summary: &Summary) -> Result<Self, RestoreError> {
        let node = NodeId::new(rand::random());
        let layout = Self::unplaced(summary, Member { node, ..Member::default() }, None)?;
        Ok(Self { placement: layout.placement.with_only_voter(node), ..layout })
    }

    /// Chooses a new cluster id, and leaves the shards of the backup without replicas.
    pub(super) fn unplaced(
        summary: &Summary,
        founder: Member,
        pending: Option<RestoreRecord>,
    ) -> Result<Self, RestoreError> {
        let meta = BackupShard { backup: summary.number, shard: ShardId::META };
        let slots = summary.shards.iter().filter_map(|it| Some((it.id, it.slots.clone()?)));
        let placement = Placement::of_shards(Epoch::new(1), slots);
        let placement = placement.map_err(|it| meta.unreadable(it))?;
        let meta_placement = Placement::founded_by(founder.node, Epoch::new(1), 1);
        let meta_placement = meta_placement.map_err(|it| meta.unreadable(it))?;
        Ok(Self {
            cluster: ClusterId::new(rand::random()),
            founder,
            placement,
            meta_placement,
            pending,
        })
    }

    /// Builds the new meta shard in `engine` from the one in `scratch`, and a CA if `keys` are given.
    /// The last write bootstraps the cluster.
    pub(super) fn write_meta(
        self,
        scratch: &Scratch,
        of: BackupShard,
        engine: &dyn Engine,
        keys: Option<&Keys>,
    ) -> Result<(), RestoreError> {
        let Self { cluster, founder, placement, meta_placement, pending } = self;
        let (original, state) = (scratch.engine.open_shard(ShardId::META)?, scratch.state(of)?);
        if !state.placement.shards().eq(placement.shards()) {
            return Err(of.unreadable("its placement does not match the shards of the backup"));
        }
        let (replica, node) = (meta_placement.last_replica(), founder.node);
        let mut new = NewCluster::new(cluster, founder, placement, meta_placement);
        if let Some(keys) = keys {
            new.authorities = Some(Authorities::new(keys.make(cluster)?, true));
        }
        engine.open_shard(ShardId::META)?;
        let write = |batch| engine.write(&[(ShardId::META, batch)], Durability::Synced);
        let copied = copy_catalog(original.as_ref(), |batch| Ok(write(batch)?));
        copied.map_err(|error| of.meta_error(error))?;
        let mut batch = new.into_batch(original.as_ref()).map_err(|error| of.meta_error(error))?;
        if let Some(record) = pending {
            record.put(&mut batch);
        }
        put_level(&mut batch, state.level);
        let begun = begin_log(&mut batch, original.as_ref(), replica, node);
        begun.map_err(|error| of.store_error(error))?;
        Ok(write(batch)?)
    }
}

/// A data directory that is being restored.
pub(super) struct Unfinished {
    pub(super) scratch: Scratch,
    engine: RocksEngine,
    keys: Keys,
    layout: Layout,
    // Declared last, so that the lock is held until the databases are closed.
    claim: Claim,
}

impl Unfinished {
    /// Creates an empty database in a claimed directory.
    pub(super) fn begin(path: &Path, claim: Claim, layout: Layout) -> Result<Self, RestoreError> {
        let keys = Keys::open(layout.founder.node, Some(path.to_owned()), Vec::new())?;
        let scratch = Scratch::create(path)?;
        let engine = open_engine(&path.join(DATABASE_DIRECTORY))?;
        Ok(Self { scratch, engine, keys, layout, claim })
    }

    /// Builds the new meta shard from the one that was just fetched. Returns whether the cluster
    /// has a CA.
    pub(super) fn add_meta(&self, of: BackupShard, is_secured: bool) -> Result<bool, RestoreError> {
        self.scratch.import_into(&self.scratch.engine, of)?;
        let has_authority = needs_authority(&self.scratch.state(of)?, is_secured);
        let keys = has_authority.then_some(&self.keys);
        self.layout.clone().write_meta(&self.scratch, of, &self.engine, keys)?;
        self.scratch.engine.remove_shard(ShardId::META)?;
        Ok(has_authority)
    }

    /// Imports the data shard that was just fetched.
    pub(super) fn add_shard(
        &self,
        of: BackupShard,
        finishes: Finishes,
    ) -> Result<(), RestoreError> {
        let Layout { founder: Member { node, .. }, placement, .. } = &self.layout;
        let place = placement.replica_on(of.shard, *node);
        let place = place.ok_or_else(|| of.unreadable("it has no slots"))?;
        let imported = self.scratch.import_into(&self.engine, of)?;
        finishes.apply(&self.engine).map_err(|error| of.store_error(error))?;
        let begun = begin_shard(&self.engine, imported.as_ref(), of.shard, (place.replica, *node));
        begun.map_err(|error| of.store_error(error))
    }

    /// Closes the database, and makes the directory usable.
    pub(super) fn complete(self, record: &Record) -> Result<(), RestoreError> {
        let node = self.layout.founder.node;
        self.engine.flush()?;
        drop((self.scratch, self.engine));
        self.claim.complete(node, record)
    }
}

/// Whether the new cluster needs a CA from its first start. The placement driver would create one
/// for a cluster that is not in `open` mode, but any node could join until then.
pub(super) fn needs_authority(original: &ClusterState, is_secured: bool) -> bool {
    let was_secured = original.authorities.is_some() || original.access != AccessMode::Open;
    was_secured || is_secured
}

/// Gives an imported data shard a new position, and makes it hold its effects.
pub(super) fn begin_shard(
    engine: &dyn Engine,
    imported: &dyn Reader,
    shard: ShardId,
    (replica, node): (ReplicaId, NodeId),
) -> Result<(), StoreError> {
    let mut batch = ShardBatch::default();
    hold::put(&mut batch);
    begin_log(&mut batch, imported, replica, node)?;
    engine.write(&[(shard, batch)], Durability::Synced)
}

/// Adds the position from which `replica` leads alone. Its log begins after the last command in
/// `original`, so every replica that is added later starts with a snapshot.
fn begin_log(
    batch: &mut ShardBatch,
    original: &dyn Reader,
    replica: ReplicaId,
    node: NodeId,
) -> Result<(), StoreError> {
    let (level, after) = (level_of(original)?, read_applied(original)?);
    let position = restored_position(replica, node, after.index, after.timestamp);
    applied::put(batch, after, Some(&position), [level; 2]);
    Ok(())
}
