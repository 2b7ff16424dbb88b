//! Counts the rows and bytes in a range of one table.

use breccia_types::{Retention, Timestamp};
use serde::{Deserialize, Serialize};

use crate::engine::{Bounds, Cursor};
use crate::error::StoreError;
use crate::table::{VersionFilter, VersionVisibility};
use crate::{key, row};

/// The number of largest rows that are kept.
const LARGEST_MAX: usize = 10;
/// The keys of the largest rows are truncated to this length.
const KEY_BYTES_MAX: usize = 256;
/// The number of raw keys between two calls of `may_continue`.
const KEYS_PER_CHECK: u64 = 1_024;

/// What to count.
pub struct StatsQuery<'a> {
    /// The raw keys, which are all in one table.
    pub bounds: Bounds,
    /// The retention of the table, if it is versioned.
    pub retention: Option<Retention>,
    /// The time at which expiry and retention are evaluated.
    pub now: Timestamp,
    /// Whether to read every row, even if the range is large.
    pub is_exact: bool,
    /// Returns `false` once the result is no longer needed.
    pub may_continue: &'a dyn Fn() -> bool,
}

/// The contents of a range. Sizes are those of keys and values before compression, except for
/// `disk_bytes`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeStats {
    /// The number of keys that a read finds.
    pub rows: u64,
    /// The size of those rows, with all versions that retention keeps.
    pub bytes: u64,
    /// The approximate size of the range in files, which recent writes have not reached yet.
    pub disk_bytes: u64,
    /// The size of the expired rows that are still stored.
    pub expired_bytes: u64,
    /// The size of the stored versions that retention hides.
    pub old_version_bytes: u64,
    /// The number of deletions of single keys that no compaction has removed yet.
    pub deletions: u64,
    /// Whether the figures are extrapolated from a sample.
    pub is_estimate: bool,
    /// The sizes and keys of the largest rows that were read, largest first.
    pub largest: Vec<(u64, Vec<u8>)>,
}

/// The row of a versioned table whose versions are being read.
struct VersionedRow {
    shared: Vec<u8>,
    filter: VersionFilter,
    bytes: u64,
}

impl RangeStats {
    /// Adds the figures of another range.
    pub fn add(&mut self, other: Self) {
        self.rows += other.rows;
        self.bytes += other.bytes;
        self.disk_bytes += other.disk_bytes;
        self.expired_bytes += other.expired_bytes;
        self.old_version_bytes += other.old_version_bytes;
        self.deletions += other.deletions;
        self.is_estimate |= other.is_estimate;
        for (bytes, key) in other.largest {
            self.offer(bytes, || Some(key));
        }
    }

    /// Reads from the start of a cursor's range, until about `bytes_max` bytes have been read. The
    /// cursor is left at the first key that was not counted.
    pub(crate) fn read(
        cursor: &mut dyn Cursor,
        query: &StatsQuery<'_>,
        bytes_max: u64,
    ) -> Result<Self, StoreError> {
        let (mut stats, mut current, mut keys) = (Self::default(), None, 0_u64);
        cursor.seek_to_first();
        while let Some((raw, stored)) = cursor.item() {
            keys += 1;
            if stats.read_bytes() >= bytes_max
                || keys.is_multiple_of(KEYS_PER_CHECK) && !(query.may_continue)()
            {
                stats.is_estimate = true;
                break;
            }
            let bytes = (raw.len() + stored.len()) as u64;
            // The members of collections have no head.
            let head = row::decode_head(stored).ok();
            let is_expired = head.is_some_and(|head| head.is_expired(query.now));
            if let Some((retention, (shared, _))) = query.retention.zip(key::split_version(raw)) {
                stats.end_row(current.take_if(|row: &mut VersionedRow| row.shared != shared));
                let is_newest = current.is_none();
                let filter = VersionFilter::new(retention, query.now);
                let row = current.get_or_insert_with(|| VersionedRow {
                    shared: shared.to_vec(),
                    filter,
                    bytes: 0,
                });
                match row.filter.next(raw, stored)? {
                    VersionVisibility::Shown(_) => {
                        stats.rows += u64::from(is_newest && head.is_some_and(|it| !it.deleted));
                        stats.bytes += bytes;
                        row.bytes += bytes;
                    }
                    _ if is_expired => stats.expired_bytes += bytes,
                    _ => stats.old_version_bytes += bytes,
                }
            } else if is_expired {
                stats.expired_bytes += bytes;
            } else {
                stats.rows += 1;
                stats.bytes += bytes;
                stats.offer(bytes, || key::key_of_row(raw).map(<[u8]>::to_vec));
            }
            cursor.next();
        }
        stats.end_row(current);
        cursor.status().map(|()| stats)
    }

    pub(crate) const fn read_bytes(&self) -> u64 {
        self.bytes + self.expired_bytes + self.old_version_bytes
    }

    fn end_row(&mut self, row: Option<VersionedRow>) {
        if let Some(row) = row.filter(|row| row.bytes > 0) {
            self.offer(row.bytes, || key::key_of_versions(&row.shared));
        }
    }

    fn offer(&mut self, bytes: u64, key: impl FnOnce() -> Option<Vec<u8>>) {
        let at = self.largest.partition_point(|(known, _)| *known >= bytes);
        if at < LARGEST_MAX
            && let Some(mut key) = key()
        {
            key.truncate(KEY_BYTES_MAX);
            self.largest.insert(at, (bytes, key));
            self.largest.truncate(LARGEST_MAX);
        }
    }
}
