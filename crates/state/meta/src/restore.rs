//! Selects the records of a backup's meta shard that a restored cluster keeps.
//!
//! The restored cluster starts with an empty meta shard and copies the records that are listed
//! here. Everything else describes the original cluster and stays behind: its members, placements,
//! bans, CAs, maintenance periods, backup schedule and remembered requests.

use breccia_ring::Placement;
use breccia_store::{Bounds, Reader, ShardBatch, key};
use breccia_types::table::RowKind;
use breccia_types::{Authorities, ClusterId, Member, ShardId, TableId, Timestamp};
use serde::{Deserialize, Serialize};

use super::records::{self, ClusterRecord};
use super::rules::RulesRecord;
use super::{Founding, MetaError, decode, encode};

/// The name prefixes of the records that are copied unchanged.
const KEPT: [&[u8]; 18] = [
    records::TABLES,
    records::DROPPING,
    records::PREVIOUS,
    records::RULES,
    records::TABLE_SCHEMAS,
    records::COUNTERS,
    records::OWNERS,
    records::INFERRED,
    records::SCHEMAS,
    records::FUNCTIONS,
    records::MODULES,
    records::LIBRARIES,
    records::USERS,
    records::ACCESS,
    records::KEYSPACE_EVENTS,
    records::EXPIRY_EVENTS_SINCE,
    records::SPLIT_POLICY,
    records::IGNORES_LOAD,
];
/// The size at which a batch of copied records ends, in bytes.
const BATCH_BYTES: usize = 4 << 20;

/// The backup from which the nodes of a cluster fetch, or once fetched, their shards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    /// The URL or absolute path of the store.
    pub store: String,
    /// The cluster that made the backup.
    pub from_cluster: ClusterId,
    /// The backup's number.
    pub backup: u64,
    /// The time of the backup.
    pub taken_at: Timestamp,
    /// The number of nodes that must join before the shards are placed.
    pub nodes: u32,
    /// The size of each data shard in the backup. The list is emptied when the restore finishes.
    pub shard_bytes: Vec<(ShardId, u64)>,
}

impl RestoreRecord {
    /// Adds the record to the batch that bootstraps the cluster.
    pub fn put(&self, batch: &mut ShardBatch) {
        batch.put(key::own(records::RESTORE), encode(self).to_vec());
    }
}

/// The parts of a restored cluster's state that do not come from the backup.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct NewCluster {
    /// The cluster's identity.
    pub id: ClusterId,
    /// The first node.
    pub member: Member,
    /// The CAs that authenticate nodes, if the cluster uses certificates.
    pub authorities: Option<Authorities>,
    /// The placement of the shards.
    pub placement: Placement,
    /// The placement of the meta shard.
    pub meta_placement: Placement,
}

impl NewCluster {
    /// Describes a cluster without a CA.
    #[must_use]
    pub const fn new(
        id: ClusterId,
        member: Member,
        placement: Placement,
        meta_placement: Placement,
    ) -> Self {
        Self { id, member, authorities: None, placement, meta_placement }
    }

    /// Returns the records that bootstrap the cluster, with the settings and the table counters of
    /// the meta shard `original`. [`copy_catalog`] provides the other records, and must be written
    /// first, because this batch stops the non-atomic statements that were running.
    ///
    /// # Errors
    /// [`MetaError`] if `original` cannot be read.
    pub fn into_batch(self, original: &dyn Reader) -> Result<ShardBatch, MetaError> {
        let stored = original.get(&key::own(records::CLUSTER))?.ok_or(MetaError::NotFounded)?;
        let cluster = ClusterRecord { id: self.id, ..decode(&stored)? };
        let founding = Founding {
            id: self.id,
            settings: cluster.settings,
            member: self.member,
            authorities: self.authorities,
            tables: Vec::new(),
            dropping: Vec::new(),
            next_table: cluster.next_table,
            placement: self.placement,
            meta_placement: self.meta_placement,
        };
        let mut batch = founding.into_batch();
        // The record must count the tables that are copied.
        batch.put(key::own(records::CLUSTER), encode(&cluster).to_vec());
        if let Some(stored) = original.get(&key::own(records::RULES))? {
            let mut rules: RulesRecord = decode(&stored)?;
            if !rules.wanted.passes.is_empty() {
                rules.interrupt_edits(Timestamp::MIN);
                batch.put(key::own(records::RULES), encode(&rules).to_vec());
            }
        }
        Ok(batch)
    }
}

/// Passes the tables, schemas, functions, modules, Lua libraries, users and settings of the meta
/// shard `original` to `write`, in batches of a few megabytes.
///
/// # Errors
/// [`MetaError::Store`] if `original` cannot be read, or the first error from `write`.
pub fn copy_catalog(
    original: &dyn Reader,
    mut write: impl FnMut(ShardBatch) -> Result<(), MetaError>,
) -> Result<(), MetaError> {
    let (mut batch, mut bytes) = (ShardBatch::default(), 0);
    for prefix in KEPT {
        let mut cursor = original.cursor(own_bounds(prefix));
        cursor.seek_to_first();
        while let Some((raw, stored)) = cursor.item() {
            batch.put(raw.to_vec(), stored.to_vec());
            bytes += raw.len() + stored.len();
            if bytes >= BATCH_BYTES {
                write(std::mem::take(&mut batch))?;
                bytes = 0;
            }
            cursor.next();
        }
        cursor.status()?;
    }
    if batch.is_empty() { Ok(()) } else { write(batch) }
}

/// The raw keys of the own records with this prefix. They are laid out like the rows of table 0.
fn own_bounds(prefix: &[u8]) -> Bounds {
    key::bounds_of_prefix(TableId::new(0), RowKind::Plain, prefix)
}

#[cfg(test)]
mod tests {
    use breccia_store::{Durability, Engine, MemoryEngine};
    use breccia_types::ShardId;

    use super::*;

    #[test]
    fn every_kind_of_record_is_either_kept_or_describes_the_original_cluster() {
        let left = ["mB", "mH", "mM", "mR", "mb", "mc", "mk", "mm", "mn", "mp", "mq", "mx"];
        let listed = include_str!("records.rs").lines().filter(|line| line.contains(" -> "));
        let prefixes = listed.filter_map(|line| line.strip_prefix("//! ")?.get(..2));
        let mut others: Vec<_> = prefixes.filter(|it| !KEPT.contains(&it.as_bytes())).collect();
        others.sort_unstable();
        assert_eq!(others, left);
    }

    #[test]
    fn only_the_catalog_is_copied_and_large_modules_end_a_batch() {
        let kept = ["mSs", "md1", "mff", "mi1", "mo1", "ms", "mtt", "muu", "mwf1", "mwf2"];
        let left = ["applied", "mB", "mb1", "mc", "mk", "mm1", "mp", "mq", "n", "o1", "q1"];
        let engine = MemoryEngine::default();
        let original = engine.open_shard(ShardId::META).expect("opens");
        let mut batch = ShardBatch::default();
        for name in kept.iter().chain(&left) {
            let bytes = if name.starts_with("mw") { BATCH_BYTES } else { 1 };
            batch.put(key::own(name.as_bytes()), vec![7; bytes]);
        }
        engine.write(&[(ShardId::META, batch)], Durability::Synced).expect("writes");

        let (mut copied, mut batches) = (Vec::new(), 0);
        let collect = |batch: ShardBatch| {
            copied.extend(batch.rows().map(|(raw, _)| raw.to_vec()));
            batches += 1;
            Ok(())
        };
        copy_catalog(original.as_ref(), collect).expect("copies");
        copied.sort();
        assert_eq!(copied, kept.map(|name| key::own(name.as_bytes())));
        assert_eq!(batches, 3);
    }
}
