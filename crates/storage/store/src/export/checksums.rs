//! Remembers the checksums of immutable files, so that an export reads only new ones.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use parking_lot::Mutex;

use super::{ExportedFile, FilePlacement, FileReader, export_error, measure};
use crate::error::StoreError;

/// The lengths and checksums of the files of one export.
#[derive(Default)]
pub(crate) struct Checksums(Mutex<HashMap<FileIdentity, (u64, u32)>>);

/// Identifies a file's contents. The name is included because the inodes of deleted files are
/// reused, and modification times are coarse.
#[derive(PartialEq, Eq, Hash)]
struct FileIdentity {
    name: String,
    device: u64,
    inode: u64,
    bytes: u64,
    modified_at: SystemTime,
}

impl Checksums {
    /// Measures the files, and then remembers these files instead of the earlier ones.
    pub(super) fn measure_all(
        &self,
        directory: &Path,
        files: Vec<FilePlacement>,
        reader: FileReader<'_>,
    ) -> Result<Vec<ExportedFile>, StoreError> {
        let failed = |error| export_error(&error);
        let (mut latest, mut measured) = (HashMap::new(), Vec::with_capacity(files.len()));
        for placement in files {
            let path = directory.join(&placement.name);
            let about = fs::metadata(&path).map_err(failed)?;
            let identity = FileIdentity {
                name: placement.name.clone(),
                device: about.dev(),
                inode: about.ino(),
                bytes: about.len(),
                modified_at: about.modified().map_err(failed)?,
            };
            let known = self.0.lock().get(&identity).copied();
            let read = || {
                let measured = measure(&path, reader.on_read);
                // Verifying second ensures that the checksum is that of an intact file.
                (reader.verify)(&path)?;
                measured.map_err(failed)
            };
            let (bytes, crc32c) = known.map_or_else(read, Ok)?;
            latest.insert(identity, (bytes, crc32c));
            measured.push(ExportedFile { placement, bytes, crc32c });
        }
        *self.0.lock() = latest;
        Ok(measured)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn reading_is_reported_for_each_mebibyte() {
        let directory = tempfile::tempdir().expect("a directory");
        fs::write(directory.path().join("1.sst"), vec![7; 7 << 19]).expect("writes");
        let files = vec![FilePlacement { name: "1.sst".to_owned(), ..FilePlacement::default() }];
        let reads = std::cell::Cell::new(0);
        let on_read = || reads.set(reads.get() + 1);
        let reader = FileReader { on_read: &on_read, verify: &|_| Ok(()) };
        Checksums::default().measure_all(directory.path(), files, reader).expect("measures");
        assert_eq!(reads.get(), 3);
    }

    #[test]
    fn a_file_is_read_again_only_if_it_was_modified_or_not_in_the_latest_export() {
        let (directory, known) = (tempfile::tempdir().expect("a directory"), Checksums::default());
        let checksum_after_writing = |contents: &[u8], seconds: u64| {
            let path = directory.path().join("1.sst");
            fs::write(&path, contents).expect("writes");
            let file = fs::File::options().write(true).open(&path).expect("opens");
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).expect("sets");
            let files =
                vec![FilePlacement { name: "1.sst".to_owned(), ..FilePlacement::default() }];
            known.measure_all(directory.path(), files, FileReader::UNCHECKED).expect("measures")[0]
                .crc32c
        };
        assert_eq!(checksum_after_writing(b"a", 1), crc32c::crc32c(b"a"));
        assert_eq!(checksum_after_writing(b"b", 1), crc32c::crc32c(b"a"), "is not read");
        assert_eq!(checksum_after_writing(b"b", 2), crc32c::crc32c(b"b"));
        known.measure_all(directory.path(), Vec::new(), FileReader::UNCHECKED).expect("measures");
        assert_eq!(checksum_after_writing(b"c", 2), crc32c::crc32c(b"c"));
    }
}
