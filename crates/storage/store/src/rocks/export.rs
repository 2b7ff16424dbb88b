//! Exports a shard's files so that they contain the same rows wherever they are imported.
//!
//! RocksDB's C API omits two properties of a file that an import needs:
//!
//! - The *epoch* orders the files of level 0. Without it, the import orders them by sequence
//!   number, which is equivalent here, because files are never ingested into a shard.
//! - The *bounds* truncate range deletions at the edges of the file. Without them, the import uses
//!   the widest bounds that the file's contents allow. These are correct on level 0, where each
//!   file contains its range deletions in full. On deeper levels, a range deletion that spans
//!   several files is written to each of them in full, so their bounds would overlap and the
//!   deletion could hide rows in neighboring files.
//!
//! Files are therefore linked only if no file below level 0 contains a range deletion. Otherwise,
//! the shard's rows are written to new files that contain only rows.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, mem};

use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    ColumnFamilyMetaDataOptions, DBRawIteratorWithThreadMode, LiveFile, Options, ReadOptions,
    SstFileWriter,
};

use crate::engine::ShardEngine;
use crate::error::StoreError;
use crate::export::{CapturedExport, Checksums, ExportKind, FilePlacement, FileReader, Manifest};

use super::pacing::LOAD;
use super::shard::RocksShard;
use super::verify::{ReadFrom, verify_file};
use super::{Database, OpenDatabase};

/// RocksDB's name for the key order of every family.
pub(super) const COMPARATOR: &str = "leveldb.BytewiseComparator";
/// The number of levels in every family. A file on a deeper level is rejected.
pub(super) const LEVELS: u8 = 7;
/// Size at which a file of rewritten rows ends, in bytes.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// The bytes of rows that are rewritten between two checks whether the export may continue.
const CHECK_EVERY_BYTES: usize = 1 << 20;
/// The number of attempts to link the files, if compactions interfere, before they are rewritten.
const LINK_ATTEMPTS: usize = 3;
/// The size of the files up to which copying a shard costs less than a flush. The flushes of a node
/// take turns, and each needs several syncs.
const SMALL_BYTES_MAX: u64 = 256 << 10;
/// The size of the write buffers up to which a shard is small. Even an empty buffer has a filter.
const SMALL_BUFFER_BYTES_MAX: u64 = 16 << 20;

/// An export between its two steps.
pub(super) struct RocksExport {
    // Declared before the shard that it points into: fields drop in this order.
    contents: Contents<'static>,
    shard: Arc<RocksShard>,
    into: PathBuf,
    is_small: bool,
}

/// Keeps RocksDB from deleting files. RocksDB counts such requests, and lists its whole directory
/// when the last one ends.
pub(super) struct PostponedDeletions(Arc<OpenDatabase>);

/// The state of a shard at one moment.
enum Contents<'a> {
    /// Files that are already linked into the export's directory.
    Files(Vec<FilePlacement>),
    /// Rows that have yet to be copied. An iterator sees the state at the time of its creation.
    Rows(Rows<'a>),
}

type Rows<'a> = DBRawIteratorWithThreadMode<'a, Database>;

/// Whether the files that were linked may be imported as they are.
enum Linked {
    /// The files can be imported.
    Whole,
    /// There are range deletions below level 0.
    Ranged,
    /// A compaction interfered, so the answer is unknown.
    Moved,
}

impl RocksExport {
    pub(super) fn capture(
        shard: Arc<RocksShard>,
        into: &Path,
        has_space: bool,
    ) -> Result<Self, StoreError> {
        let usage = shard.usage();
        let is_small =
            usage.disk_bytes <= SMALL_BYTES_MAX && usage.memory_bytes <= SMALL_BUFFER_BYTES_MAX;
        let contents = shard.capture(into, is_small && has_space && shard.has_buffered_rows())?;
        // SAFETY: an iterator points into the shard's database, which this value keeps alive
        // through its own `Arc` and drops after the iterator.
        let contents = unsafe { mem::transmute::<Contents<'_>, Contents<'static>>(contents) };
        Ok(Self { contents, shard, into: into.to_owned(), is_small })
    }
}

impl CapturedExport for RocksExport {
    fn is_small(&self) -> bool {
        self.is_small
    }

    fn complete(
        self: Box<Self>,
        may_copy: &dyn Fn() -> Result<(), StoreError>,
        on_read: &dyn Fn(),
    ) -> Result<(), StoreError> {
        let Self { contents, shard, into, .. } = *self;
        shard.complete_export(contents, &into, may_copy, &shard.checksums, on_read)
    }
}

impl PostponedDeletions {
    pub(super) fn begin(database: &Arc<OpenDatabase>) -> Option<Self> {
        database.disable_file_deletions().ok()?;
        Some(Self(Arc::clone(database)))
    }
}

impl Drop for PostponedDeletions {
    fn drop(&mut self) {
        if let Err(error) = self.0.enable_file_deletions() {
            tracing::error!(%error, "obsolete files are no longer deleted; restart the node");
        }
    }
}

impl RocksShard {
    pub(super) fn export_to(
        &self,
        into: &Path,
        on_settled: &mut dyn FnMut(),
        may_copy: &dyn Fn() -> Result<(), StoreError>,
        (known, on_read): (&Checksums, &dyn Fn()),
    ) -> Result<(), StoreError> {
        let contents = self.capture(into, false)?;
        on_settled();
        self.complete_export(contents, into, may_copy, known, on_read)
    }

    fn has_buffered_rows(&self) -> bool {
        let property = "rocksdb.num-entries-active-mem-table";
        matches!(self.database().property_int_value_cf(self.family(), property), Ok(Some(1..)))
    }

    /// Fixes the contents of an export, and creates its directory.
    fn capture(&self, into: &Path, copies_rows: bool) -> Result<Contents<'_>, StoreError> {
        if into.exists() {
            return Err(self.export_error(&io::Error::from(io::ErrorKind::AlreadyExists)));
        }
        self.remove(&unfinished(into))?;
        if !copies_rows {
            self.flush()?;
            if let Some(files) = self.link_files(into).inspect_err(|_| self.discard_export(into))? {
                return Ok(Contents::Files(files));
            }
        }
        fs::create_dir(into).map_err(|error| self.export_error(&error))?;
        let mut reading = ReadOptions::default();
        reading.fill_cache(false);
        Ok(Contents::Rows(self.database().raw_iterator_cf_opt(self.family(), reading)))
    }

    fn complete_export(
        &self,
        contents: Contents<'_>,
        into: &Path,
        may_copy: &dyn Fn() -> Result<(), StoreError>,
        known: &Checksums,
        on_read: &dyn Fn(),
    ) -> Result<(), StoreError> {
        let shard = self.family_name().shard;
        let origin = (ExportKind::Rocks, shard, COMPARATOR);
        let verify = |path: &Path| verify_file(shard, path, ReadFrom::PageCache);
        let reader = FileReader { on_read, verify: &verify };
        let sealed = match contents {
            Contents::Files(placed) => Manifest::seal(into, origin, placed, known, reader),
            // Rewritten files reuse names and inodes, so their checksums are not remembered.
            Contents::Rows(rows) => self.rewrite_files(into, rows, may_copy).and_then(|placed| {
                Manifest::seal(into, origin, placed, &Checksums::default(), reader)
            }),
        };
        sealed.inspect_err(|_| self.discard_export(into))
    }

    fn discard_export(&self, into: &Path) {
        if let Err(error) = self.remove(into) {
            tracing::warn!(%error, "cannot remove the files of a failed shard export");
        }
    }

    /// Links the shard's files; `None` if they must not be imported as they are.
    fn link_files(&self, into: &Path) -> Result<Option<Vec<FilePlacement>>, StoreError> {
        // RocksDB flushes the family again.
        let _hurry = LOAD.hurry();
        let failed = |error: &rocksdb::Error| self.error(error, "exporting a shard");
        for _ in 0..LINK_ATTEMPTS {
            let checkpoint = Checkpoint::new(self.database()).map_err(|error| failed(&error))?;
            let exported = checkpoint
                .export_column_family(self.family(), into)
                .map_err(|error| failed(&error))?;
            let files = exported.get_files();
            match self.judge(&files).map_err(|error| failed(&error))? {
                Linked::Whole => return Ok(Some(files.into_iter().map(placement).collect())),
                Linked::Ranged => {
                    self.remove(into)?;
                    return Ok(None);
                }
                Linked::Moved => self.remove(into)?,
            }
        }
        Ok(None)
    }

    /// Decides whether the linked files can be imported. RocksDB reports properties only for the
    /// current files. These also describe the linked files if the set of files is still the same
    /// afterward, because a removed file never comes back.
    fn judge(&self, linked: &[LiveFile]) -> Result<Linked, rocksdb::Error> {
        let deeper = linked.iter().filter(|file| file.level > 0);
        let linked: BTreeSet<_> =
            deeper.map(|file| file.name.trim_start_matches('/').to_owned()).collect();
        if linked.is_empty() {
            return Ok(Linked::Whole);
        }
        let (mut range_deletions, database) = (0, self.database());
        for level in 1..LEVELS {
            let name = format!("rocksdb.aggregated-table-properties-at-level{level}");
            let properties = database.property_value_cf(self.family(), name.as_str())?;
            let counted = count_of(properties.as_deref().unwrap_or_default(), "range deletions");
            // If the count is not reported, assume that there are range deletions.
            range_deletions += counted.unwrap_or(1);
        }
        let all_levels = ColumnFamilyMetaDataOptions::new();
        let mut present = BTreeSet::new();
        for level in database.get_column_family_metadata_cf_with_options(self.family(), &all_levels)
        {
            if level.level() > 0 {
                present.extend(level.sst_files().map(|file| file.relative_filename()));
            }
        }
        Ok(if linked != present {
            Linked::Moved
        } else if range_deletions == 0 {
            Linked::Whole
        } else {
            Linked::Ranged
        })
    }

    /// Writes every row to new files that follow one another in key order.
    fn rewrite_files(
        &self,
        into: &Path,
        mut rows: Rows<'_>,
        may_copy: &dyn Fn() -> Result<(), StoreError>,
    ) -> Result<Vec<FilePlacement>, StoreError> {
        let failed = |error: rocksdb::Error| self.error(&error, "exporting a shard");
        let options = self.tuning().plain_family();
        let mut files = RowFiles::new(into, &options, FILE_BYTES_MAX);
        rows.seek_to_first();
        let mut unchecked_bytes = 0;
        while let Some((key, value)) = rows.item() {
            unchecked_bytes += key.len() + value.len();
            if unchecked_bytes >= CHECK_EVERY_BYTES {
                may_copy()?;
                unchecked_bytes = 0;
            }
            files.put(key, value).map_err(failed)?;
            rows.next();
        }
        rows.status().map_err(failed)?;
        files.finish().map_err(failed)
    }

    fn remove(&self, directory: &Path) -> Result<(), StoreError> {
        match fs::remove_dir_all(directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.export_error(&error)),
            _ => Ok(()),
        }
    }

    fn export_error(&self, error: &io::Error) -> StoreError {
        StoreError::from_io(error, "exporting a shard")
    }
}

/// The directory in which RocksDB assembles an export. A crash may leave it behind.
fn unfinished(into: &Path) -> PathBuf {
    let mut path = into.as_os_str().to_owned();
    path.push(".tmp");
    path.into()
}

fn placement(file: LiveFile) -> FilePlacement {
    FilePlacement {
        name: file.name.trim_start_matches('/').to_owned(),
        level: u8::try_from(file.level).unwrap_or(u8::MAX),
        smallest_key: file.start_key.unwrap_or_default(),
        largest_key: file.end_key.unwrap_or_default(),
        smallest_sequence: file.smallest_seqno,
        largest_sequence: file.largest_seqno,
        entries: file.num_entries,
        deletions: file.num_deletions,
    }
}

/// A count in RocksDB's text about the properties of files: `# range deletions=0; …`.
pub(super) fn count_of(properties: &str, what: &str) -> Option<u64> {
    number_after(properties, &format!("# {what}="))
}

/// The number that follows a label in RocksDB's table properties.
pub(super) fn number_after(properties: &str, words: &str) -> Option<u64> {
    let (_, rest) = properties.split_once(words)?;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// Files of rows, each begun when the one before it is full.
struct RowFiles<'a> {
    directory: &'a Path,
    options: &'a Options,
    /// Size at which a file ends, in bytes.
    file_bytes_max: u64,
    open: Option<(SstFileWriter<'a>, FilePlacement)>,
    finished: Vec<FilePlacement>,
}

impl<'a> RowFiles<'a> {
    const fn new(directory: &'a Path, options: &'a Options, file_bytes_max: u64) -> Self {
        Self { directory, options, file_bytes_max, open: None, finished: Vec::new() }
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), rocksdb::Error> {
        let (writer, placement) = match &mut self.open {
            Some(open) => open,
            None => self.open.insert(begin(self.directory, self.options, &self.finished, key)?),
        };
        writer.put(key, value)?;
        placement.entries += 1;
        placement.largest_key.clear();
        placement.largest_key.extend_from_slice(key);
        if writer.file_size() >= self.file_bytes_max {
            self.end()?;
        }
        Ok(())
    }

    fn end(&mut self) -> Result<(), rocksdb::Error> {
        if let Some((mut writer, placement)) = self.open.take() {
            writer.finish()?;
            self.finished.push(placement);
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Vec<FilePlacement>, rocksdb::Error> {
        self.end()?;
        Ok(mem::take(&mut self.finished))
    }
}

fn begin<'a>(
    directory: &Path,
    options: &'a Options,
    finished: &[FilePlacement],
    key: &[u8],
) -> Result<(SstFileWriter<'a>, FilePlacement), rocksdb::Error> {
    let name = format!("{:06}.sst", finished.len() + 1);
    let mut writer = SstFileWriter::create(options);
    writer.open(directory.join(&name))?;
    let placement = FilePlacement {
        name,
        level: LEVELS - 1,
        smallest_key: key.to_vec(),
        ..FilePlacement::default()
    };
    Ok((writer, placement))
}

#[cfg(test)]
mod tests {
    use breccia_types::ShardId;

    use super::*;
    use crate::engine::{Bounds, Engine};
    use crate::rocks::{RocksEngine, RocksOptions};

    #[test]
    fn rewritten_rows_are_imported_from_as_many_files_as_they_need() {
        let directory = tempfile::tempdir().expect("a directory");
        let options = RocksOptions {
            memory_bytes: 64 << 20,
            background_jobs: 2,
            new: crate::IfMissing::Create,
        };
        let engine = RocksEngine::open(&directory.path().join("db"), &options, Arc::default());
        let engine = engine.expect("opens");
        let (into, shard) = (directory.path().join("export"), ShardId::new(3));
        fs::create_dir(&into).expect("a directory");
        let options = engine.tuning.plain_family();
        let mut files = RowFiles::new(&into, &options, 16 << 10);
        let row = |number: u32| (number.to_be_bytes(), crate::row::encode(&[7; 100], None));
        for number in 0..20_000 {
            let (key, value) = row(number);
            files.put(&key, &value).expect("puts");
        }
        let files = files.finish().expect("finishes");
        assert!(files.len() > 3, "{} files", files.len());
        Manifest::seal(
            &into,
            (ExportKind::Rocks, shard, COMPARATOR),
            files,
            &Checksums::default(),
            FileReader::UNCHECKED,
        )
        .expect("seals");
        let imported = engine.import_shard(shard, &into).expect("imports");
        for round in 0..2 {
            let mut rows = imported.cursor(Bounds { lower: vec![0], upper: vec![0xff] });
            rows.seek_to_first();
            for number in 0..20_000 {
                let (key, value) = row(number);
                assert_eq!(rows.item(), Some((&key[..], &value[..])), "{number} {round}");
                assert_eq!(imported.get(&key).expect("reads").as_deref(), Some(&value[..]));
                rows.next();
            }
            assert_eq!(rows.item(), None);
            imported.compact(&Bounds::all());
        }
    }

    #[test]
    fn counts_are_read_from_the_text_of_properties() {
        let text = "# data blocks=1; # deletions=12; # range deletions=3; raw key size=9";
        assert_eq!(count_of(text, "deletions"), Some(12));
        assert_eq!(count_of(text, "range deletions"), Some(3));
        assert_eq!(count_of(text, "merge operands"), None);
        assert_eq!(count_of("", "deletions"), None);
    }
}
