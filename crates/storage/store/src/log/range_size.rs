//! Estimates the size of a range of the log without reading all of its values.
//!
//! RocksDB's own estimate assumes that all rows of a database are about equally large, so it is far
//! too low for a shard with a few large entries next to a shard with many small ones.

use rocksdb::{AsColumnFamilyRef, Range, ReadOptions, SizeApproximationFlags};

use crate::engine::Bounds;
use crate::rocks::Database;

/// The number of rows that are counted. RocksDB estimates the rest of a longer range.
const COUNTED_ROWS_MAX: usize = 16_384;
/// The number of values that are read from blob files.
const SAMPLED_VALUES_MAX: usize = 32;
/// The total size of the sampled values after which no more are read, in bytes.
const SAMPLED_BYTES_MAX: u64 = 8 << 20;

/// Returns the estimated total size of the keys and values in a range, in bytes.
pub(super) fn estimate(
    database: &Database,
    family: &impl AsColumnFamilyRef,
    bounds: &Bounds,
) -> Result<u64, rocksdb::Error> {
    if bounds.lower >= bounds.upper {
        return Ok(0);
    }
    let mut options = ReadOptions::default();
    options.set_iterate_upper_bound(bounds.upper.as_slice());
    options.fill_cache(false);
    // A value in a blob file is then not read, and appears to be empty.
    options.set_allow_unprepared_value(true);
    let mut rows = database.raw_iterator_cf_opt(family, options);
    rows.seek(&bounds.lower);
    let (mut bytes, mut blob_keys) = (0, Vec::new());
    for _ in 0..COUNTED_ROWS_MAX {
        let Some((key, value)) = rows.item() else { break };
        bytes += (key.len() + value.len()) as u64;
        if value.is_empty() {
            blob_keys.push(key.to_vec());
        }
        rows.next();
    }
    rows.status()?;
    if let Some(next) = rows.key() {
        let counted = SizeApproximationFlags::INCLUDE_MEMTABLE
            | SizeApproximationFlags::INCLUDE_FILES
            | SizeApproximationFlags::INCLUDE_BLOB_FILES;
        let rest = [Range::new(next, &bounds.upper)];
        let sizes = database.get_approximate_sizes_cf_with_flags(family, counted, &rest)?;
        bytes += sizes.into_iter().sum::<u64>();
    }
    Ok(bytes + value_bytes(database, family, &blob_keys))
}

/// Extrapolates the total size of the values of `keys` from a sample.
fn value_bytes(database: &Database, family: &impl AsColumnFamilyRef, keys: &[Vec<u8>]) -> u64 {
    let (mut values, mut bytes) = (0, 0);
    for key in keys.iter().step_by(keys.len().div_ceil(SAMPLED_VALUES_MAX).max(1)) {
        // An unreadable entry may never be needed again, so it must not prevent a start.
        if let Ok(Some(value)) = database.get_pinned_cf(family, key) {
            values += 1;
            bytes += value.len() as u64;
        }
        if bytes >= SAMPLED_BYTES_MAX {
            break;
        }
    }
    (bytes * keys.len() as u64).checked_div(values).unwrap_or(0)
}
