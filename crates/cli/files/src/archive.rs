//! Lists and extracts the entries of ZIP archives.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Read};

use zip::ZipArchive;
use zip::result::ZipError;

use crate::Blob;

const MAGIC: &[u8] = b"PK\x03\x04";
/// The entry that identifies an Office document, such as a workbook.
const OFFICE_ENTRY: &str = "[Content_Types].xml";
/// The maximum size of an entry, which is extracted into a temporary file.
const ENTRY_BYTES_MAX: u64 = 64 << 30;
/// The offsets of the modification time in an entry's own header, and in the directory.
const LOCAL_TIME_OFFSET: u64 = 10;
const CENTRAL_TIME_OFFSET: u64 = 12;

/// An archive whose directory has been read.
#[derive(Debug, Clone)]
pub(crate) struct Archive(ZipArchive<Blob>);

impl Archive {
    /// Returns `None` if the file is not an archive.
    pub(crate) fn open(blob: &Blob) -> io::Result<Option<Self>> {
        if !blob.has_at(0, MAGIC)? {
            return Ok(None);
        }
        let damaged = |error| {
            io::Error::other(format!(
                "the ZIP archive or workbook is damaged or truncated: {error}"
            ))
        };
        let archive = with_equal_times(blob).and_then(ZipArchive::new);
        archive.map(|archive| Some(Self(archive))).map_err(damaged)
    }

    pub(crate) fn is_office_document(&self) -> bool {
        self.0.index_for_name(OFFICE_ENTRY).is_some()
    }

    /// Returns the name and the index of each file.
    pub(crate) fn files(&self) -> io::Result<Vec<(String, usize)>> {
        let names = self.0.file_names().map(|name| Ok(name?.into_owned()));
        let names = names.collect::<io::Result<Vec<_>>>()?.into_iter().zip(0..);
        Ok(names.filter(|(name, _)| !name.ends_with('/')).collect())
    }

    /// Whether an entry is a symbolic link, whose contents are only the name of its target.
    pub(crate) fn is_link(&self, index: usize) -> io::Result<bool> {
        Ok(self.0.by_index_data(index)?.is_symlink())
    }

    /// Extracts an entry into a file without a name, which disappears however the process exits.
    pub(crate) fn extract(&self, index: usize) -> io::Result<Blob> {
        let mut archive = self.0.clone();
        let entry = archive.by_index(index).map_err(|error| match error {
            ZipError::Io(error) => error,
            error => io::Error::other(format!("{error}; unpack the archive, and import its files")),
        })?;
        let bytes = entry.size();
        if bytes > ENTRY_BYTES_MAX {
            let limit = ENTRY_BYTES_MAX >> 30;
            return Err(io::Error::other(format!(
                "it is larger than {limit} GiB; unpack the archive"
            )));
        }
        let mut file = BufWriter::new(tempfile::tempfile()?);
        // Reading to the end verifies the checksum.
        if io::copy(&mut entry.take(bytes + 1), &mut file)? != bytes {
            return Err(io::Error::other("the ZIP archive is damaged"));
        }
        Ok(Blob::of_file(file.into_inner()?, 0))
    }
}

/// Returns an archive in which each entry's header has the modification time from the directory.
/// Some programs read the clock for each of the two, and the `zip` crate rejects a difference.
pub(crate) fn with_equal_times(blob: &Blob) -> Result<Blob, ZipError> {
    let (archive, mut patches) = (ZipArchive::new(blob.at(0))?, BTreeMap::new());
    for index in 0..archive.len() {
        let (entry, mut time) = (archive.by_index_data(index)?, [0; 4]);
        blob.at(entry.central_header_start() + CENTRAL_TIME_OFFSET).read_exact(&mut time)?;
        let start = entry.header_start().saturating_add(LOCAL_TIME_OFFSET);
        patches.extend((start..blob.length()).zip(time));
    }
    Ok(blob.patched(patches))
}
