//! Checks that RocksDB's write-ahead log is intact, apart from a tail that a crash cut off.
//!
//! With strict checks, RocksDB does this itself. With lenient checks, it skips damaged records and
//! replays the rest, which would silently lose acknowledged writes. A database is therefore opened
//! leniently only after this check.
//!
//! The format is RocksDB's log format: blocks of 32 KiB, each a sequence of records with a
//! checksum, a length and a type; a record never crosses a block, and a block's last bytes
//! are zero if no header fits.

use std::ops::Range;
use std::path::Path;

use crate::error::StoreError;

pub(super) const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;
/// Added to a rotated checksum, so that a checksum of bytes that hold checksums is no weaker.
const MASK: u32 = 0xa282_ead8;

/// Checks every log file of a database.
///
/// # Errors
/// [`StoreError::CorruptLog`] naming the first file that is damaged before its end, or
/// [`StoreError::Io`].
pub(crate) fn check_logs(path: &Path) -> Result<(), StoreError> {
    let failed = |error: std::io::Error| StoreError::Io {
        operation: "checking the write-ahead log",
        detail: error.to_string(),
    };
    for entry in std::fs::read_dir(path).map_err(failed)? {
        let file = entry.map_err(failed)?.path();
        if file.extension().is_some_and(|extension| extension == "log") {
            let bytes = std::fs::read(&file).map_err(failed)?;
            if let Some(Range { start: at, .. }) = first_damage(&bytes, |_, _| ()) {
                let detail = format!("{} is damaged at byte {at}", file.display());
                return Err(StoreError::CorruptLog { detail });
            }
        }
    }
    Ok(())
}

/// The contents of a log at an offset where a part of a record should start.
pub(super) enum Part<'a> {
    /// An intact part.
    Whole { kind: u8, content: &'a [u8], end: usize },
    /// The end of a block, too short for a part.
    Filler { end: usize },
    /// Zeros: nothing was ever written.
    Zeros,
    /// A part that a crash has cut short, or the end of the file.
    Cut,
    /// Damaged bytes, which appear to extend to `end`.
    Damaged { end: usize },
}

pub(super) fn part_at(bytes: &[u8], at: usize) -> Part<'_> {
    let rest = bytes.get(at..).unwrap_or_default();
    let Some(header) = rest.first_chunk::<HEADER_BYTES>() else { return Part::Cut };
    let left = BLOCK_BYTES - at % BLOCK_BYTES;
    if left < HEADER_BYTES {
        return Part::Filler { end: at + left };
    }
    if *header == [0; HEADER_BYTES] {
        return Part::Zeros;
    }
    let [c0, c1, c2, c3, l0, l1, kind] = *header;
    let header_bytes = if is_recyclable(kind) { HEADER_BYTES + 4 } else { HEADER_BYTES };
    let part_bytes = header_bytes + usize::from(u16::from_le_bytes([l0, l1]));
    if part_bytes > left {
        return Part::Damaged { end: at + HEADER_BYTES };
    }
    let end = at + part_bytes;
    let (Some(checked), Some(content)) =
        (rest.get(HEADER_BYTES - 1..part_bytes), rest.get(header_bytes..part_bytes))
    else {
        return Part::Cut;
    };
    let expected = u32::from_le_bytes([c0, c1, c2, c3]);
    if crc32c::crc32c(checked).rotate_right(15).wrapping_add(MASK) == expected {
        Part::Whole { kind, content, end }
    } else {
        Part::Damaged { end }
    }
}

/// Finds where a log is damaged: the first part whose bytes are all there but are not what was
/// written. `None` if the log is whole, or only its end is missing. `each` gets the kind and the
/// content of each part before that.
pub(super) fn first_damage(bytes: &[u8], mut each: impl FnMut(u8, &[u8])) -> Option<Range<usize>> {
    let mut at = 0;
    loop {
        match part_at(bytes, at) {
            Part::Whole { kind, content, end } => {
                each(kind, content);
                at = end;
            }
            Part::Filler { end } => at = end,
            Part::Cut => return None,
            Part::Damaged { end } => return Some(at..end),
            Part::Zeros => {
                // Preallocated space, which is valid only at the end of the file.
                let is_end = bytes.iter().skip(at).all(|byte| *byte == 0);
                return (!is_end).then_some(at..at + HEADER_BYTES);
            }
        }
    }
}

/// Whether a record's header carries the number of its log too.
const fn is_recyclable(kind: u8) -> bool {
    matches!(kind, 5..=8 | 11 | 131)
}

#[cfg(test)]
mod tests {
    use rocksdb::{DB, Options, WriteOptions};

    use super::*;

    /// The log of a database with many rows, large and small.
    fn log() -> Vec<u8> {
        let folder = tempfile::tempdir().expect("a folder");
        let mut options = Options::default();
        options.create_if_missing(true);
        let database = DB::open(&options, folder.path()).expect("opens");
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        for row in 0..200_u32 {
            let bytes = usize::try_from(row % 7).expect("small") * 9_001;
            database.put_opt(row.to_be_bytes(), vec![7; bytes], &synced).expect("writes");
        }
        assert_eq!(check_logs(folder.path()), Ok(()));
        let files = std::fs::read_dir(folder.path()).expect("lists");
        let mut files = files.map(|file| file.expect("a file").path());
        let log = files.find(|file| file.extension().is_some_and(|end| end == "log"));
        std::fs::read(log.expect("a log")).expect("reads")
    }

    fn first_damage(log: &[u8]) -> Option<usize> {
        super::first_damage(log, |_, _| ()).map(|damage| damage.start)
    }

    #[test]
    fn a_log_is_whole_wherever_a_crash_cuts_it() {
        let log = log();
        for end in (0..log.len()).step_by(997).chain(log.len() - 40..=log.len()) {
            assert_eq!(first_damage(&log[..end]), None, "cut at {end}");
        }
        assert_eq!(first_damage(&[log.clone(), vec![0; 10_000]].concat()), None);
    }

    #[test]
    fn a_flipped_byte_before_the_end_is_damage() {
        let log = log();
        for at in (0..log.len() - 70_000).step_by(7_919) {
            let mut damaged = log.clone();
            damaged[at] ^= 0x40;
            assert!(first_damage(&damaged).is_some_and(|found| found <= at), "byte {at}");
        }
    }
}
