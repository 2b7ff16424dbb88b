//! An exported shard: a directory of files, and a manifest that describes them.
//!
//! ```text
//! version u8 = 1 | engine u8 | shard u32 | comparator | count u32 | files | crc32c u32
//! file: name | bytes u64 | crc32c u32 | level u8 | smallest key | largest key
//!     | smallest sequence u64 | largest sequence u64 | entries u64 | deletions u64
//! ```
//!
//! Integers are big-endian. Strings and keys are a `u32` length followed by that many bytes. The
//! final checksum covers all bytes before it. The manifest is written after all files are durable,
//! so a directory without one is not an export.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use breccia_types::ShardId;
use thiserror::Error;

use crate::error::StoreError;

mod captured;
mod checksums;
mod codec;

pub use captured::CapturedExport;
pub(crate) use captured::CompleteExport;
pub(crate) use checksums::Checksums;

/// The name of the file that describes the other files of an export.
const MANIFEST: &str = "export.manifest";
/// The maximum size of a manifest, in bytes, which is enough for about 200,000 files.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;
const CHUNK_BYTES: usize = 1 << 20;

/// A problem with an export, or with one of its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ExportFault {
    /// The file is not there.
    #[error("it is missing")]
    Missing,
    /// The file has the wrong size.
    #[error("it has {found} bytes, not {expected}")]
    Size {
        /// The size in the manifest, in bytes.
        expected: u64,
        /// The actual size, in bytes.
        found: u64,
    },
    /// The file's contents do not match its checksum.
    #[error("its checksum does not match")]
    Checksum,
    /// The manifest cannot be decoded.
    #[error("it is malformed")]
    Malformed,
    /// The export belongs to another shard.
    #[error("it belongs to shard {shard}")]
    OtherShard {
        /// The shard that was exported.
        shard: ShardId,
    },
    /// Another kind of engine wrote the export.
    #[error("it was written by a different storage engine")]
    OtherEngine,
    /// The file matches the manifest, but not the checksums from the time it was written.
    #[error("it was already damaged on the node that it was copied from")]
    DamagedAtSource,
}

/// The engine that wrote an export, which determines the format of its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExportKind {
    Rocks,
    Memory,
}

/// The description of an exported shard and its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) kind: ExportKind,
    pub(crate) shard: ShardId,
    /// The name of the key comparator.
    pub(crate) comparator: String,
    pub(crate) files: Vec<ExportedFile>,
}

/// One file of an export, with the engine's metadata, its size and its checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExportedFile {
    pub(crate) placement: FilePlacement,
    pub(crate) bytes: u64,
    pub(crate) crc32c: u32,
}

/// A file's name, and its place in the tree of files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FilePlacement {
    pub(crate) name: String,
    pub(crate) level: u8,
    pub(crate) smallest_key: Vec<u8>,
    pub(crate) largest_key: Vec<u8>,
    pub(crate) smallest_sequence: u64,
    pub(crate) largest_sequence: u64,
    pub(crate) entries: u64,
    pub(crate) deletions: u64,
}

/// Checks a file against the checksums that the engine stored inside it when it was written.
pub(crate) type Verify<'a> = &'a dyn Fn(&Path) -> Result<(), StoreError>;

/// How the files of a new export are read.
#[derive(Clone, Copy)]
pub(crate) struct FileReader<'a> {
    /// Called after each full chunk.
    pub(crate) on_read: &'a dyn Fn(),
    /// Called after each file, while that is still in the page cache.
    pub(crate) verify: Verify<'a>,
}

impl FileReader<'static> {
    /// The reader for files that contain no checksums.
    pub(crate) const UNCHECKED: Self = Self { on_read: &|| {}, verify: &|_| Ok(()) };
}

impl Manifest {
    /// Turns `directory`, which contains these files, into an export that survives a power failure.
    /// Only the files that are not `known` are read.
    pub(crate) fn seal(
        directory: &Path,
        (kind, shard, comparator): (ExportKind, ShardId, &str),
        files: Vec<FilePlacement>,
        known: &Checksums,
        reader: FileReader<'_>,
    ) -> Result<(), StoreError> {
        let synced = files.iter().try_for_each(|file| sync_file(&directory.join(&file.name)));
        synced.map_err(|error| export_error(&error))?;
        let files = known.measure_all(directory, files, reader)?;
        let sealed = || {
            let manifest = Self { kind, shard, comparator: comparator.to_owned(), files };
            let mut file = File::create(directory.join(MANIFEST))?;
            file.write_all(&manifest.encode())?;
            file.sync_all()?;
            sync_directory(directory)?;
            directory.parent().map_or(Ok(()), sync_directory)
        };
        sealed().map_err(|error| export_error(&error))
    }

    /// Reads and validates the manifest of an export, and checks the sizes of its files. `fits`
    /// checks any further requirements of the engine.
    ///
    /// # Errors
    /// [`StoreError::BadExport`], which names the first invalid file; [`StoreError::UnknownFormat`]
    /// or [`StoreError::Io`].
    pub(crate) fn open(
        directory: &Path,
        (kind, shard): (ExportKind, ShardId),
        fits: impl FnOnce(&Self) -> bool,
    ) -> Result<Self, StoreError> {
        let manifest = Self::read(directory)?;
        if manifest.kind != kind {
            return Err(bad(MANIFEST, ExportFault::OtherEngine));
        }
        if manifest.shard != shard {
            return Err(bad(MANIFEST, ExportFault::OtherShard { shard: manifest.shard }));
        }
        if !fits(&manifest) {
            return Err(bad(MANIFEST, ExportFault::Malformed));
        }
        for ExportedFile { placement: FilePlacement { name, .. }, bytes, .. } in &manifest.files {
            let (expected, found) = (*bytes, size(&directory.join(name), name)?);
            if found != expected {
                return Err(bad(name, ExportFault::Size { expected, found }));
            }
        }
        Ok(manifest)
    }

    /// Reads every byte of the files, and verifies their checksums.
    ///
    /// # Errors
    /// [`StoreError::BadExport`], which names the first damaged file, or [`StoreError::Io`].
    pub(crate) fn check_bytes(
        &self,
        directory: &Path,
        verify: Verify<'_>,
    ) -> Result<(), StoreError> {
        for ExportedFile { placement: FilePlacement { name, .. }, crc32c, .. } in &self.files {
            let (_, found) =
                measure(&directory.join(name), &|| {}).map_err(|error| io_error(&error))?;
            if found != *crc32c {
                return Err(bad(name, ExportFault::Checksum));
            }
            verify(&directory.join(name)).map_err(|error| match error {
                StoreError::Corrupt { .. } => bad(name, ExportFault::DamagedAtSource),
                other => other,
            })?;
        }
        Ok(())
    }

    fn read(directory: &Path) -> Result<Self, StoreError> {
        let path = directory.join(MANIFEST);
        if size(&path, MANIFEST)? > MANIFEST_BYTES_MAX {
            return Err(bad(MANIFEST, ExportFault::Malformed));
        }
        let encoded = fs::read(path).map_err(|error| io_error(&error))?;
        Self::decode(&encoded)
    }

    /// The paths of the files.
    pub(crate) fn paths<'a>(&'a self, directory: &'a Path) -> impl Iterator<Item = PathBuf> + 'a {
        self.files.iter().map(|file| directory.join(&file.placement.name))
    }
}

/// Makes the entries of a directory survive a loss of power.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    // The parent of a relative path of one part is an empty path.
    let here = Path::new(".");
    File::open(if directory.as_os_str().is_empty() { here } else { directory })?.sync_all()
}

/// Makes a file's bytes survive a loss of power.
pub(crate) fn sync_file(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

pub(crate) fn io_error(error: &io::Error) -> StoreError {
    StoreError::from_io(error, "importing a shard")
}

fn export_error(error: &io::Error) -> StoreError {
    StoreError::from_io(error, "exporting a shard")
}

fn bad(file: &str, fault: ExportFault) -> StoreError {
    StoreError::BadExport { file: file.to_owned(), fault }
}

fn size(path: &Path, name: &str) -> Result<u64, StoreError> {
    match fs::metadata(path) {
        Ok(about) => Ok(about.len()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(bad(name, ExportFault::Missing))
        }
        Err(error) => Err(io_error(&error)),
    }
}

/// A file's length and checksum.
fn measure(path: &Path, on_read: &dyn Fn()) -> io::Result<(u64, u32)> {
    let mut file = File::open(path)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let (mut bytes, mut crc) = (0, 0);
    loop {
        let count = file.read(&mut chunk)?;
        let Some(read) = chunk.get(..count).filter(|read| !read.is_empty()) else {
            return Ok((bytes, crc));
        };
        bytes += u64::try_from(count).unwrap_or(u64::MAX);
        crc = crc32c::crc32c_append(crc, read);
        if count == CHUNK_BYTES {
            on_read();
        }
    }
}
