//! Derives a shard from links to the files of its parent, and later trims those files.
//!
//! The files are exported and imported within one database, so RocksDB keeps the properties that
//! [`export`](super::export) has to work around. Nothing is read but the files' footers.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;

use breccia_types::ShardId;
use rocksdb::ImportColumnFamilyOptions;
use rocksdb::checkpoint::Checkpoint;

use crate::batch::ShardBatch;
use crate::engine::{Bounds, Cursor, Durability, ShardEngine};
use crate::error::StoreError;
use crate::export::{io_error, sync_directory};
use crate::slots::{self, SlotFilter};

use super::RocksEngine;
use super::generation::{Family, Generation, Replica};
use super::import::STAGING_PREFIX;
use super::options_file::create_empty_family;
use super::pacing::LOAD;
use super::shard::RocksShard;
use super::strata::{sampling_cursor, scale, strata};
use super::wal::CheckMode;

/// The number of compactions of one trim. The first may only combine the merge operands of a row,
/// because the compaction filter does not see those.
const PASSES_MAX: usize = 2;
/// The number of rows that are checked between two calls of `may_continue`.
const ROWS_PER_CHECK: u64 = 4_096;
/// The number of parts of a shard from which keys are sampled.
const STRATA: u64 = 256;
/// The total number of keys that are sampled.
const SAMPLED_KEYS: usize = 8_192;
/// The size of the rows after which the sample of one part ends, in bytes.
const SAMPLED_BYTES_MAX: u64 = 1 << 20;

impl RocksEngine {
    pub(super) fn prepare(
        &self,
        parent: ShardId,
        children: [ShardId; 2],
    ) -> Result<(), StoreError> {
        let source = self.parent(parent)?;
        // The export flushes the newest writes itself, and would wait forever if that failed.
        if self.writer.checks() == CheckMode::Lenient {
            return Ok(());
        }
        let mut generations = self.generations.lock();
        self.replace_preparation(Some(source.family_name()));
        for child in children {
            self.prepared.add(self.link_child(&source, child, &mut generations)?);
        }
        Ok(())
    }

    pub(super) fn end_preparation(&self, parent: ShardId) {
        let _generations = self.generations.lock();
        if self.prepared.parent() == Some(parent) {
            self.replace_preparation(None);
        }
    }

    fn replace_preparation(&self, parent: Option<Family>) {
        self.prepared.replace(parent).into_iter().for_each(|unused| self.drop_family(unused));
    }

    fn parent(&self, shard: ShardId) -> Result<Arc<RocksShard>, StoreError> {
        self.shards.read().get(&shard).cloned().ok_or(StoreError::NoSuchShard { shard })
    }

    pub(super) fn derive(
        &self,
        (parent, child): (ShardId, ShardId),
        filter: SlotFilter,
        mut records: ShardBatch,
    ) -> Result<(), StoreError> {
        let source = self.parent(parent)?;
        let mut generations = self.generations.lock();
        if self.shards.read().contains_key(&child) {
            return Ok(());
        }
        let (derived, changes) = match self.prepared.take(source.family_name(), child) {
            Some((derived, changes)) => {
                let changes = changes.for_child(source.as_ref(), &filter);
                let family = derived.family_name();
                (derived, changes.inspect_err(|_| self.drop_family(family))?)
            }
            None => (self.link_child(&source, child, &mut generations)?, ShardBatch::default()),
        };
        let (family, derived) = (derived.family_name(), Arc::new(derived));

        records.put(slots::RECORD.to_vec(), filter.encode());
        derived.set_filter(Some(filter));
        let shards = BTreeMap::from([(child, Arc::clone(&derived))]);
        let mut write = self.fill(&[(child, changes), (child, records)], &shards)?;
        // This record makes the family current, so a crash leaves all of the shard or nothing.
        let current = Replica::Present(family.generation).encode();
        write.put_cf(&self.node_family, Replica::record(child), current);
        self.writer.write(&write, Durability::Synced)?;
        self.shards.write().insert(child, derived);
        Ok(())
    }

    /// Creates a durable family from hard links to the files of a shard.
    fn link_child(
        &self,
        source: &RocksShard,
        child: ShardId,
        generations: &mut BTreeMap<ShardId, Generation>,
    ) -> Result<RocksShard, StoreError> {
        let _hurry = LOAD.hurry();
        source.flush()?;
        let last = generations.get(&child).copied().unwrap_or(Generation::FIRST);
        let family = Family { shard: child, generation: last.next() };
        // Never reuse this family name, even if the import fails.
        generations.insert(child, family.generation);
        let staging = self.path.join(format!("{STAGING_PREFIX}{family}"));
        let linked = self.create_family(family, |name, options| {
            let checkpoint = Checkpoint::new(&self.database)?;
            let exported = checkpoint.export_column_family(source.family(), &staging)?;
            // RocksDB rejects an import without files.
            if exported.get_files().is_empty() {
                return create_empty_family(&self.database, name, options);
            }
            let mut moving = ImportColumnFamilyOptions::new();
            moving.set_move_files(true);
            self.database.create_column_family_with_import(options, name, &moving, &exported)
        });
        if let Err(error) = fs::remove_dir_all(&staging) {
            tracing::warn!(%error, "cannot remove the staging directory of a split");
        }
        let linked = linked?;
        // `page_cache.cc` has synced each link, but RocksDB copies files that it cannot link.
        if let Err(error) = sync_directory(&self.path) {
            self.drop_family(family);
            return Err(io_error(&error));
        }
        linked.note_imported();
        Ok(linked)
    }
}

impl RocksShard {
    /// See [`ShardEngine::trim`].
    pub(super) fn trim_files(&self, may_continue: &dyn Fn() -> bool) -> Result<(), StoreError> {
        let Some(filter) = self.filter()? else { return Ok(()) };
        for _ in 0..PASSES_MAX {
            self.compact(&Bounds::all());
            if self.is_clean(&filter, may_continue)? {
                self.delete_unlogged(slots::RECORD)?;
                self.flush()?;
                self.set_filter(None);
                break;
            }
        }
        Ok(())
    }

    /// Whether a complete scan finds no row of another slot.
    fn is_clean(
        &self,
        filter: &SlotFilter,
        may_continue: &dyn Fn() -> bool,
    ) -> Result<bool, StoreError> {
        let (mut cursor, mut rows) = (sampling_cursor(self, &Bounds::all()), 0_u64);
        cursor.seek_to_first();
        while let Some((raw, _)) = cursor.item() {
            if filter.is_foreign(raw) || rows.is_multiple_of(ROWS_PER_CHECK) && !may_continue() {
                return Ok(false);
            }
            rows += 1;
            cursor.next();
        }
        cursor.status().map(|()| true)
    }

    /// See [`ShardEngine::sample_keys`].
    pub(super) fn sample_files(&self) -> Result<Vec<(Vec<u8>, u64)>, StoreError> {
        let strata = strata(self, &Bounds::all(), STRATA, |_, _| false)?;
        let (mut sample, rows_max) = (Vec::new(), SAMPLED_KEYS / strata.len().max(1));
        for stratum in strata {
            let (mut cursor, mut rows, mut total) =
                (sampling_cursor(self, &stratum.bounds), Vec::new(), 0);
            cursor.seek_to_first();
            while let Some((raw, stored)) = cursor.item()
                && rows.len() < rows_max.max(1)
                && total < SAMPLED_BYTES_MAX
            {
                let bytes = (raw.len() + stored.len()) as u64;
                rows.push((raw.to_vec(), bytes));
                total += bytes;
                cursor.next();
            }
            cursor.status()?;
            // The size on disk includes deleted rows, so cap it if all live rows were read.
            let is_complete = cursor.item().is_none();
            let whole =
                if is_complete { stratum.disk_bytes.min(total) } else { stratum.disk_bytes };
            let whole = whole.max(1);
            sample.extend(rows.into_iter().map(|(raw, bytes)| (raw, scale(bytes, total, whole))));
        }
        Ok(sample)
    }
}
