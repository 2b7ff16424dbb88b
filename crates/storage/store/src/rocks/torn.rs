//! Repairs a database's log files after a crash, before RocksDB reads them.
//!
//! If only the process died, its unsynced writes are still there. A reader would rely on them, but
//! a later power failure could lose them, so they are synced first.
//!
//! If the power failed, sectors that were not synced may be missing, and then read as zeros.
//! RocksDB either rejects a log with such a hole or continues after it, so the log is truncated at
//! the hole.
//!
//! A hole in synced data is damage, and is left for RocksDB to reject. The data after a hole
//! distinguishes the two cases: each write to the Raft log has a [`SyncMarker`], and the other logs
//! are written only after all earlier writes are synced.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path;

use crate::error::StoreError;
use crate::export::{sync_directory, sync_file};

use super::wal_check::{BLOCK_BYTES, Part, first_damage, part_at};

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// The size of the header that RocksDB puts before the changes of a write.
const WRITE_HEADER_BYTES: usize = 12;
/// The start of a marker: RocksDB's tag for log-only data, the length, and a fixed word.
const MARK: &[u8; 8] = b"\x03\x16synced";

/// The marker at the start of each write to the Raft log, which records how far the log was synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SyncMarker {
    /// The number of the write; the first one after the log was opened is 1.
    pub(crate) number: u64,
    /// The number of the last write that was synced before this one, or 0 if there is none.
    pub(crate) synced: u64,
}

impl SyncMarker {
    /// Encodes the marker, which is added to the write as log-only data.
    pub(crate) fn encode(self) -> Vec<u8> {
        let [_, _, word @ ..] = MARK;
        [&word[..], &self.number.to_be_bytes(), &self.synced.to_be_bytes()].concat()
    }

    fn of(write: &[u8]) -> Option<Self> {
        let mark = write.get(WRITE_HEADER_BYTES..)?.strip_prefix(MARK)?;
        let (number, rest) = mark.split_first_chunk()?;
        let synced = u64::from_be_bytes(*rest.first_chunk()?);
        Some(Self { number: u64::from_be_bytes(*number), synced })
    }
}

/// Syncs the logs and manifests in a directory, and truncates those that a power failure has torn.
///
/// # Errors
/// [`StoreError::Io`] or [`StoreError::DiskFull`].
pub(crate) fn settle_logs(path: &Path) -> Result<(), StoreError> {
    let settle = || {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.ends_with(".log") || name.starts_with("MANIFEST-") {
                settle_log(&entry.path())?;
            }
        }
        sync_directory(path)
    };
    settle()
        .map_err(|error: io::Error| StoreError::from_io(&error, "recovering the write-ahead logs"))
}

fn settle_log(path: &Path) -> io::Result<()> {
    if let Some(at) = torn_at(&fs::read(path)?) {
        tracing::warn!(log = %path.display(), at, "truncating the unsynced end of a log file");
        let log = File::options().write(true).open(path)?;
        log.set_len(u64::try_from(at).unwrap_or(u64::MAX))?;
    }
    sync_file(path)
}

/// Returns the offset at which a log is torn, if it is.
fn torn_at(bytes: &[u8]) -> Option<usize> {
    // The number of the write that is damaged.
    let mut missing = None;
    let damage = first_damage(bytes, |kind, content| {
        if begins_write(kind) {
            missing = SyncMarker::of(content).map(|mark| mark.number);
        }
        if ends_write(kind) {
            missing = missing.map(|number| number + 1);
        }
    })?;
    let is_torn = has_hole(bytes, &damage) && !was_synced(bytes, missing, damage.end);
    is_torn.then_some(damage.start)
}

/// Whether a sector that overlaps the part is missing, ignoring any bytes before the part.
fn has_hole(bytes: &[u8], part: &Range<usize>) -> bool {
    (part.start / SECTOR_BYTES..part.end.div_ceil(SECTOR_BYTES)).any(|sector| {
        let (start, end) = (sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES);
        let written = bytes.get(start.max(part.start)..end.min(bytes.len())).unwrap_or_default();
        written.iter().all(|byte| *byte == 0)
    })
}

/// Whether any write from `at` onward was made after the missing write had been synced.
fn was_synced(bytes: &[u8], mut missing: Option<u64>, at: usize) -> bool {
    // Each block starts with a part. In the damaged block, the next part can be at any offset.
    let block_after = |at: usize| (at / BLOCK_BYTES + 1) * BLOCK_BYTES;
    let blocks = (block_after(at)..bytes.len()).step_by(BLOCK_BYTES);
    let mut writes = (at..block_after(at)).chain(blocks).flat_map(|start| writes_of(bytes, start));
    writes.any(|write| {
        // A write without a marker is made only after all earlier writes are synced.
        let Some(mark) = SyncMarker::of(write) else { return true };
        mark.synced >= *missing.get_or_insert(mark.number.saturating_sub(1))
    })
}

/// Returns the first part of each write that starts in one block, from `start` onward.
fn writes_of(bytes: &[u8], start: usize) -> impl Iterator<Item = &[u8]> {
    let mut at = start;
    let parts = std::iter::from_fn(move || match part_at(bytes, at) {
        Part::Whole { kind, content, end } if at / BLOCK_BYTES == start / BLOCK_BYTES => {
            at = end;
            Some((kind, content))
        }
        _ => None,
    });
    parts.filter(|(kind, _)| begins_write(*kind)).map(|(_, content)| content)
}

/// Whether a part of this kind is the first one of a write, or the only one.
const fn begins_write(kind: u8) -> bool {
    matches!(kind, 1 | 2 | 5 | 6)
}

/// Whether a part of this kind is the last one of a write, or the only one.
const fn ends_write(kind: u8) -> bool {
    matches!(kind, 1 | 4 | 5 | 8)
}

#[cfg(test)]
mod tests {
    use super::super::wal_check::check_logs;
    use super::*;
    use crate::log::{LogOp, LogStore, RocksLog, RocksLogOptions};
    use crate::{Durability, StoreError};

    const WRITES: u8 = 60;

    fn open(folder: &Path) -> Result<RocksLog, StoreError> {
        RocksLog::open(folder, &RocksLogOptions::default())
    }

    /// The file of a log whose first writes were synced, and how long it was then.
    fn log(synced: u8) -> (Vec<u8>, usize) {
        let folder = tempfile::tempdir().expect("a folder");
        let log = open(folder.path()).expect("opens");
        let read = || {
            let files = fs::read_dir(folder.path()).expect("lists");
            let mut files = files.map(|file| file.expect("a file").path());
            let file = files.find(|file| file.extension().is_some_and(|end| end == "log"));
            fs::read(file.expect("a log")).expect("reads")
        };
        let mut synced_bytes = 0;
        for write in 0..WRITES {
            let is_synced = write < synced;
            let durability = if is_synced { Durability::Synced } else { Durability::Buffered };
            // Some take several blocks.
            let value = vec![b'x'; if write % 8 == 7 { 70_000 } else { 3_000 }];
            log.write(&[LogOp::Put { key: vec![write], value }], durability).expect("writes");
            if is_synced {
                synced_bytes = read().len();
            }
        }
        (read(), synced_bytes)
    }

    #[test]
    fn the_bytes_of_a_mark_stay_what_they_are() {
        let mark = SyncMarker { number: 0x0102, synced: 3 };
        assert_eq!(mark.encode(), b"synced\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x03");
        let mut write = rocksdb::WriteBatch::default();
        write.put_log_data(mark.encode());
        write.put(b"key", b"value");
        assert_eq!(SyncMarker::of(write.data()), Some(mark));
    }

    fn without_sector(log: &[u8], sector: usize, from: usize) -> Vec<u8> {
        let mut log = log.to_vec();
        let end = log.len().min((sector + 1) * SECTOR_BYTES);
        log[from.max(sector * SECTOR_BYTES)..end].fill(0);
        log
    }

    #[test]
    fn a_log_ends_where_the_first_sector_is_missing_that_was_not_synced() {
        for synced in [0, 1, 20, 59] {
            let (log, end) = log(synced);
            for sector in (end / SECTOR_BYTES..log.len() / SECTOR_BYTES).step_by(11) {
                let torn = without_sector(&log, sector, end);
                let at = torn_at(&torn).expect("it is torn");
                let hole = end.max(sector * SECTOR_BYTES);
                assert!((end..=hole).contains(&at), "{synced} writes, {end} bytes: {at}, {sector}");
            }
        }
    }

    #[test]
    fn a_sector_that_was_synced_and_is_missing_is_damage() {
        for synced in [20, 59] {
            let (log, end) = log(synced);
            for sector in (0..end / SECTOR_BYTES).step_by(11) {
                assert_eq!(torn_at(&without_sector(&log, sector, 0)), None, "sector {sector}");
            }
        }
    }

    #[test]
    fn a_bit_that_has_turned_is_damage_wherever_it_is() {
        let (log, end) = log(20);
        for at in [100, end - 100, end + 100, log.len() - 100] {
            let mut damaged = log.clone();
            damaged[at] ^= 1;
            assert_eq!(torn_at(&damaged), None, "byte {at}");
        }
    }

    #[test]
    fn a_torn_log_opens_with_what_precedes_the_hole() {
        let (log, end) = log(20);
        let folder = tempfile::tempdir().expect("a folder");
        drop(open(folder.path()).expect("opens"));
        let file = folder.path().join("000099.log");
        fs::write(&file, without_sector(&log, end / SECTOR_BYTES + 20, end)).expect("writes");
        assert!(check_logs(folder.path()).is_err());
        let log = open(folder.path()).expect("opens");
        let is_there = |write: &u8| log.get(&[*write]).expect("reads").is_some();
        assert!((0..20).all(|write| is_there(&write)));
        assert_eq!((20..WRITES).filter(is_there).count(), 3);
    }
}
