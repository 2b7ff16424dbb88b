//! Creates, imports and removes generations of shards, and cleans up after crashes.
//!
//! An import makes its family durable, then updates the node's record, and then drops the old
//! family. After a crash, either the old or the new generation is therefore current, and the other
//! is dropped when the database is opened.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use breccia_types::ShardId;
use rocksdb::{
    Direction, ExportImportFilesMetaData, ImportColumnFamilyOptions, IteratorMode, LiveFile,
};

use crate::engine::Engine;
use crate::error::StoreError;
use crate::export::{ExportKind, ExportedFile, Manifest, io_error, sync_directory, sync_file};

use super::RocksEngine;
use super::export::{COMPARATOR, LEVELS};
use super::filter::Obsolete;
use super::generation::{Family, Generation, Plan, Replica};
use super::hidden;
use super::options_file::create_empty_family;
use super::shard::RocksShard;

/// The name prefix of the directories in which the files of an import are staged.
pub(super) const STAGING_PREFIX: &str = "import.";

impl RocksEngine {
    /// Adopts the current generations of the families in `found`, which are open, and
    /// drops the others.
    pub(super) fn settle(
        &self,
        mut found: BTreeMap<Family, Arc<Obsolete>>,
    ) -> Result<(), StoreError> {
        let families: BTreeSet<_> = found.keys().copied().collect();
        let plan = Plan::new(&families, &self.replicas()?)?;
        for family in plan.adopt {
            let obsolete = found.remove(&family).unwrap_or_default();
            let opened = self.shard_of(family, obsolete)?;
            let hidden = self.get_node_record(&hidden::record_name(family.shard))?;
            opened.recall_hidden(&hidden.unwrap_or_default());
            self.shards.write().insert(family.shard, Arc::new(opened));
        }
        for family in plan.drop {
            tracing::info!(%family, "dropping a column family left over from an import or removal");
            self.drop_family(family);
        }
        *self.generations.lock() = plan.last;
        self.remove_staging().map_err(|error| io_error(&error))
    }

    /// Reads the node's records of its shards.
    fn replicas(&self) -> Result<BTreeMap<ShardId, Replica>, StoreError> {
        let from = IteratorMode::From(Replica::RECORD_PREFIX.as_bytes(), Direction::Forward);
        let mut replicas = BTreeMap::new();
        for record in self.database.iterator_cf(&self.node_family, from) {
            let (name, value) = record
                .map_err(|error| StoreError::from_rocks(&error, "read", ShardId::default()))?;
            if !name.starts_with(Replica::RECORD_PREFIX.as_bytes()) {
                break;
            }
            if let Some(shard) = Replica::shard_of_record(&name) {
                replicas.insert(shard, Replica::decode(&value)?);
            }
        }
        Ok(replicas)
    }

    /// Creates a shard that has never been here, or has been removed.
    pub(super) fn create(&self, shard: ShardId) -> Result<Arc<RocksShard>, StoreError> {
        let mut generations = self.generations.lock();
        if let Some(opened) = self.shards.read().get(&shard) {
            return Ok(Arc::clone(opened));
        }
        let generation = generations.get(&shard).map_or(Generation::FIRST, |last| last.next());
        generations.insert(shard, generation);
        let family = Family { shard, generation };
        let created = Arc::new(self.create_family(family, |name, options| {
            create_empty_family(&self.database, name, options)
        })?);
        if generation > Generation::FIRST {
            self.put_replica(shard, Replica::Present(generation))?;
        }
        self.shards.write().insert(shard, Arc::clone(&created));
        Ok(created)
    }

    pub(super) fn import(
        &self,
        shard: ShardId,
        from: &Path,
    ) -> Result<Arc<RocksShard>, StoreError> {
        let manifest = open_export(shard, from)?;
        let mut generations = self.generations.lock();
        let last = generations.get(&shard).copied().unwrap_or(Generation::FIRST);
        let family = Family { shard, generation: last.next() };
        // Never reuse this family name, even if the import fails.
        generations.insert(shard, family.generation);
        let imported = Arc::new(self.import_family(family, &manifest, from)?);
        // If this fails, the record may still exist after a restart, so keep the family.
        self.put_replica(shard, Replica::Present(family.generation))?;
        let old = self.shards.write().insert(shard, Arc::clone(&imported));
        if let Some(old) = old {
            self.drop_family(old.family_name());
        }
        Ok(imported)
    }

    pub(super) fn remove(&self, shard: ShardId) -> Result<(), StoreError> {
        let generations = self.generations.lock();
        if !self.shards.read().contains_key(&shard) {
            return Ok(());
        }
        let last = generations.get(&shard).copied().unwrap_or(Generation::FIRST);
        self.put_replica(shard, Replica::Removed(last))?;
        // Every write needs this lock, so it must be released before the slow drop.
        let removed = self.shards.write().remove(&shard);
        if let Some(removed) = removed {
            self.drop_family(removed.family_name());
        }
        Ok(())
    }

    fn put_replica(&self, shard: ShardId, replica: Replica) -> Result<(), StoreError> {
        self.put_node_record(&Replica::record(shard), &replica.encode())
    }

    /// Drops a family. RocksDB keeps its files while any handle to it exists. A family that cannot
    /// be dropped now is dropped when the database is next opened.
    pub(super) fn drop_family(&self, family: Family) {
        match self.database.drop_cf(&family.to_string()) {
            Ok(()) => self.tuning.release_shard_family(),
            Err(error) => tracing::warn!(%family, %error, "cannot drop a column family"),
        }
        self.damage.clear(family);
    }

    /// Makes a family durable from the files of an export, which it leaves where they are.
    fn import_family(
        &self,
        family: Family,
        manifest: &Manifest,
        from: &Path,
    ) -> Result<RocksShard, StoreError> {
        let staging = self.path.join(format!("{STAGING_PREFIX}{family}"));
        let staged = stage(manifest, from, &staging).map_err(|error| io_error(&error));
        let imported = staged.and_then(|()| {
            self.create_family(family, |name, options| {
                // RocksDB rejects an import without files.
                if manifest.files.is_empty() {
                    return create_empty_family(&self.database, name, options);
                }
                let metadata = metadata(manifest, &staging)?;
                let mut moving = ImportColumnFamilyOptions::new();
                moving.set_move_files(true);
                self.database.create_column_family_with_import(options, name, &moving, &metadata)
            })
        });
        if let Err(error) = fs::remove_dir_all(&staging) {
            tracing::warn!(%error, "cannot remove the staging directory of a shard import");
        }
        let imported = imported?;
        // `page_cache.cc` has synced each link, but RocksDB copies files that it cannot link.
        if let Err(error) = sync_directory(&self.path) {
            self.drop_family(family);
            return Err(io_error(&error));
        }
        imported.note_imported();
        Ok(imported)
    }

    pub(super) fn create_family(
        &self,
        family: Family,
        create: impl FnOnce(&str, &rocksdb::Options) -> Result<(), rocksdb::Error>,
    ) -> Result<RocksShard, StoreError> {
        let obsolete = Arc::new(Obsolete::default());
        let options = self.tuning.shard_family(Arc::clone(&self.rules), Arc::clone(&obsolete))?;
        create(&family.to_string(), &options)
            .inspect_err(|_| self.tuning.release_shard_family())
            .map_err(|error| StoreError::from_rocks(&error, "creating a shard", family.shard))?;
        self.shard_of(family, obsolete)
    }

    fn shard_of(&self, family: Family, obsolete: Arc<Obsolete>) -> Result<RocksShard, StoreError> {
        let (rules, damage) = (Arc::clone(&self.rules), Arc::clone(&self.damage));
        let opened = RocksShard::new(family, (&self.writer, &self.tuning), rules, obsolete, damage);
        opened.ok_or(StoreError::NoSuchShard { shard: family.shard })
    }

    fn remove_staging(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(STAGING_PREFIX) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }
}

/// Opens the manifest of an exported shard, and checks that the shard can be imported.
pub(super) fn open_export(shard: ShardId, from: &Path) -> Result<Manifest, StoreError> {
    Manifest::open(from, (ExportKind::Rocks, shard), |manifest| {
        manifest.comparator == COMPARATOR
            && manifest.files.iter().all(|file| file.placement.level < LEVELS)
    })
}

/// Gathers durable links to the files of an export, which the import will consume.
fn stage(manifest: &Manifest, from: &Path, staging: &Path) -> io::Result<()> {
    fs::create_dir(staging)?;
    let staged = manifest.paths(staging);
    for (path, staged) in manifest.paths(from).zip(staged) {
        // Hard links cannot cross file systems, so fall back to copying.
        if fs::hard_link(&path, &staged).is_err() {
            fs::copy(&path, &staged)?;
        }
        sync_file(&staged)?;
    }
    Ok(())
}

/// Builds RocksDB's metadata for the files of an import.
fn metadata(
    manifest: &Manifest,
    directory: &Path,
) -> Result<ExportImportFilesMetaData, rocksdb::Error> {
    let files: Vec<_> = manifest.files.iter().map(|file| live_file(file, directory)).collect();
    let mut metadata = ExportImportFilesMetaData::default();
    metadata.set_db_comparator_name(&manifest.comparator);
    metadata.set_files(&files)?;
    Ok(metadata)
}

fn live_file(file: &ExportedFile, directory: &Path) -> LiveFile {
    let placement = file.placement.clone();
    LiveFile {
        column_family_name: String::new(),
        name: format!("/{}", placement.name),
        directory: directory.to_string_lossy().into_owned(),
        size: usize::try_from(file.bytes).unwrap_or(usize::MAX),
        level: i32::from(placement.level),
        start_key: Some(placement.smallest_key),
        end_key: Some(placement.largest_key),
        smallest_seqno: placement.smallest_sequence,
        largest_seqno: placement.largest_sequence,
        num_entries: placement.entries,
        num_deletions: placement.deletions,
    }
}
