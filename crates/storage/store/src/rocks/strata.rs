//! Divides a range of keys into parts of similar size on disk, so that a few rows from each part
//! are a fair sample of all its bytes.

use rocksdb::{Range, ReadOptions, SizeApproximationFlags};

use crate::engine::{Bounds, Cursor};
use crate::error::StoreError;
use crate::key::between;

use super::cursor::RocksCursor;
use super::shard::RocksShard;

/// A part of this size is not divided further.
const STRATUM_BYTES_MIN: u64 = 512 << 10;
/// Keys are seldom spread evenly, so it takes several splits for each part that is wanted.
const SPLITS_PER_STRATUM_MAX: u64 = 4;

/// A range that holds at least one key.
pub(super) struct Stratum {
    pub(super) bounds: Bounds,
    pub(super) first: Vec<u8>,
    pub(super) last: Vec<u8>,
    pub(super) disk_bytes: u64,
}

/// Divides a range into about `count` strata, in key order. A stratum stays whole if `is_unit`
/// holds for its first and last key.
pub(super) fn strata(
    shard: &RocksShard,
    bounds: &Bounds,
    count: u64,
    is_unit: fn(&[u8], &[u8]) -> bool,
) -> Result<Vec<Stratum>, StoreError> {
    let mut cursor = sampling_cursor(shard, bounds);
    cursor.seek_to_first();
    let Some(first) = key_at(&cursor)? else { return Ok(Vec::new()) };
    cursor.seek_to_last();
    let Some(last) = key_at(&cursor)? else { return Ok(Vec::new()) };
    let stratum = |bounds: Bounds, first, last| -> Result<_, StoreError> {
        Ok(Stratum { disk_bytes: disk_bytes(shard, &bounds)?, bounds, first, last })
    };
    let whole = stratum(bounds.clone(), first, last)?;
    let bytes_max = (whole.disk_bytes / count).max(STRATUM_BYTES_MIN);
    let mut strata = vec![whole];
    for _ in 0..count * SPLITS_PER_STRATUM_MAX {
        let divisible = strata.iter_mut().filter(|part| {
            part.disk_bytes > bytes_max
                && part.first != part.last
                && !is_unit(&part.first, &part.last)
        });
        let Some(largest) = divisible.max_by_key(|part| part.disk_bytes) else { break };
        let middle = between(&largest.first, &largest.last);
        cursor.seek(&middle);
        let Some(after) = key_at(&cursor)? else { break };
        cursor.prev();
        let Some(before) = key_at(&cursor)? else { break };
        let Bounds { lower, upper } = largest.bounds.clone();
        let right = stratum(Bounds { lower: middle.clone(), upper }, after, largest.last.clone())?;
        *largest = stratum(Bounds { lower, upper: middle }, largest.first.clone(), before)?;
        strata.push(right);
    }
    strata.sort_unstable_by(|a, b| a.first.cmp(&b.first));
    Ok(strata)
}

/// A cursor that leaves the block cache to the clients.
pub(super) fn sampling_cursor<'a>(shard: &'a RocksShard, bounds: &Bounds) -> RocksCursor<'a> {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    let id = shard.family_name().shard;
    RocksCursor::new(id, shard.database(), shard.family(), options, bounds.clone())
}

/// The approximate size of a range in the shard's files. Reads only their indexes.
pub(super) fn disk_bytes(shard: &RocksShard, bounds: &Bounds) -> Result<u64, StoreError> {
    disk_bytes_of_each(shard, [bounds]).map(|[bytes]| bytes)
}

/// Measures several ranges in the same set of files. Only such sizes can be compared, because a
/// compaction may recompress the rows between two calls.
pub(super) fn disk_bytes_of_each<const N: usize>(
    shard: &RocksShard,
    ranges: [&Bounds; N],
) -> Result<[u64; N], StoreError> {
    let ranges = ranges.map(|bounds| Range::new(&bounds.lower, &bounds.upper));
    let in_files = SizeApproximationFlags::INCLUDE_FILES;
    let sizes =
        shard.database().get_approximate_sizes_cf_with_flags(shard.family(), in_files, &ranges);
    let sizes = sizes.map_err(|error| shard.error(&error, "estimating the size of a key range"))?;
    Ok(std::array::from_fn(|index| sizes.get(index).copied().unwrap_or_default()))
}

/// The same share of `whole` as `part` is of `sample`.
pub(super) fn scale(part: u64, sample: u64, whole: u64) -> u64 {
    let scaled = u128::from(whole) * u128::from(part) / u128::from(sample.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

fn key_at(cursor: &RocksCursor<'_>) -> Result<Option<Vec<u8>>, StoreError> {
    cursor.status()?;
    Ok(cursor.item().map(|(key, _)| key.to_vec()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_split_leaves_a_key_on_each_side(
            a in prop::collection::vec(prop_oneof![0..2u8, any::<u8>()], 0..5),
            b in prop::collection::vec(prop_oneof![0..2u8, any::<u8>()], 0..5),
        ) {
            prop_assume!(a != b);
            let (first, last) = if a < b { (a, b) } else { (b, a) };
            let middle = between(&first, &last);
            prop_assert!(first < middle && middle <= last);
        }
    }
}
