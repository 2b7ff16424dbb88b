//! Checks the framing of a write-ahead log or a MANIFEST, which share one format.
//!
//! No recovery mode of RocksDB can replace this check. Every mode skips the rest of a block after
//! a zeroed header, none applies to the MANIFEST, and the strict one reports the same error for an
//! interrupted last write as for a damaged length that hides many later writes.

use std::io::{self, Read};

/// No record crosses the boundary between two blocks. A longer write has several records.
const BLOCK_BYTES: usize = 32 << 10;
/// A header has a checksum (4 bytes), the length of the payload (2) and a type (1).
const HEADER_BYTES: usize = 7;
/// If log files are recycled, a header also has the number of its log (4 bytes).
const RECYCLABLE_HEADER_BYTES: usize = 11;
/// The checksum covers a record from its type to its end.
const TYPE_OFFSET: usize = 6;
/// RocksDB stores a checksum rotated by 15 bits, plus this number.
const CHECKSUM_MASK: u32 = 0xa282_ead8;

/// The condition of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framing {
    Intact,
    /// The file does not end with a whole write, as after a crash.
    TornTail,
    /// An intact record follows bytes that are not a record.
    Gap,
}

/// Bytes that start with a plausible header.
struct Record<'a> {
    checksum: u32,
    /// `None` unless the log is recyclable.
    log_number: Option<u32>,
    is_continued: bool,
    length: usize,
    /// The rest of the block, from the start of the header.
    bytes: &'a [u8],
}

/// Reads a file, whose name has the number `file_number`.
pub(super) fn check(mut file: impl Read, file_number: u64) -> io::Result<Framing> {
    let mut scan = Scan { file_number, ..Scan::default() };
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    while file.by_ref().take(BLOCK_BYTES as u64).read_to_end(&mut block)? > 0 {
        if scan.finds_gap(&block) {
            return Ok(Framing::Gap);
        }
        block.clear();
    }
    Ok(if scan.is_torn { Framing::TornTail } else { Framing::Intact })
}

#[derive(Default)]
struct Scan {
    file_number: u64,
    /// Whether the file may end with the remains of an earlier log.
    is_recyclable: bool,
    /// Whether the unbroken sequence of records has ended.
    has_ended: bool,
    is_torn: bool,
}

impl Scan {
    fn finds_gap(&mut self, block: &[u8]) -> bool {
        let mut offset = 0;
        while let Some(rest) = block.get(offset..).filter(|rest| !rest.is_empty()) {
            let header = if self.is_recyclable { RECYCLABLE_HEADER_BYTES } else { HEADER_BYTES };
            if BLOCK_BYTES - offset < header {
                // The rest of the block is padding.
                break;
            }
            let record = Record::parse(rest);
            if !self.has_ended && !self.is_recyclable {
                self.is_recyclable =
                    record.as_ref().is_some_and(|it| it.log_number.is_some() && it.is_intact());
            }
            match record.filter(|record| self.owns(record)) {
                Some(record) if record.is_intact() => {
                    if self.has_ended {
                        return true;
                    }
                    self.is_torn = record.is_continued;
                    offset += record.length;
                }
                damaged => {
                    self.is_torn |= !self.has_ended && (damaged.is_some() || !self.is_recyclable);
                    self.has_ended = true;
                    offset += 1;
                }
            }
        }
        false
    }

    fn owns(&self, record: &Record<'_>) -> bool {
        match record.log_number {
            Some(number) => u64::from(number) == self.file_number,
            None => !self.is_recyclable,
        }
    }
}

impl<'a> Record<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (checksum, rest) = bytes.split_first_chunk()?;
        let (payload_bytes, rest) = rest.split_first_chunk()?;
        let (record_type, rest) = rest.split_first()?;
        // The types are listed in RocksDB's `db/log_format.h`.
        let log_number = match record_type {
            1..=4 | 9 | 10 | 130 => None,
            5..=8 | 11 | 131 => Some(u32::from_le_bytes(*rest.first_chunk()?)),
            _ => return None,
        };
        let header = if log_number.is_some() { RECYCLABLE_HEADER_BYTES } else { HEADER_BYTES };
        Some(Self {
            checksum: u32::from_le_bytes(*checksum).wrapping_sub(CHECKSUM_MASK).rotate_left(15),
            log_number,
            is_continued: matches!(record_type, 2 | 3 | 6 | 7),
            length: header + usize::from(u16::from_le_bytes(*payload_bytes)),
            bytes,
        })
    }

    fn is_intact(&self) -> bool {
        let covered = self.bytes.get(TYPE_OFFSET..self.length);
        covered.is_some_and(|covered| crc32c::crc32c(covered) == self.checksum)
    }
}
