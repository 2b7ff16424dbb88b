//! Finds the largest slot of a table in a replica, from the sizes that the files' indexes give.

use std::collections::BTreeMap;

use breccia_ring::slots_of_range;
use breccia_store::{Bounds, ShardEngine, StoreError, key};
use breccia_types::reduce::KeyRange;
use breccia_types::table::RowKind;
use breccia_types::{Slot, Table};
use bytes::Bytes;

use super::protocol::TableSkew;

/// The ranges that are examined for one table, each of which costs two seeks.
const RANGES_MAX: usize = 512;
/// A range is ignored if it is this many times smaller than a slot of interest. A block of integers
/// may be measured in several ranges.
const RANGE_DIVISOR: u64 = 8;

/// Measures a table. Slots are measured only if one of them could have `slot_bytes_min`.
pub(super) fn measure(
    engine: &dyn ShardEngine,
    table: &Table,
    slot_bytes_min: u64,
) -> Result<TableSkew, StoreError> {
    let kind = table.view().kind;
    let whole = key::bounds_of_prefix(table.id, kind, &[]);
    let bytes = engine.disk_bytes(&whole)?;
    let mut pending = Vec::from_iter((bytes >= slot_bytes_min).then_some(whole));
    let mut slots: BTreeMap<Slot, u64> = BTreeMap::new();
    for _ in 0..RANGES_MAX {
        let Some(range) = pending.pop() else { break };
        let range_bytes = engine.disk_bytes(&range)?;
        if range_bytes < slot_bytes_min / RANGE_DIVISOR {
            continue;
        }
        let Some((first, last)) = end_keys(engine, kind, &range)? else { continue };
        let middle = key::position(table.id, kind, &key::between(&first, &last));
        let keys = KeyRange { from: Some(first.into()), ..KeyRange::only(Bytes::from(last)) };
        if let Some([slot]) = slots_of_range(table.options.partition, &keys).as_deref() {
            *slots.entry(*slot).or_default() += range_bytes;
        } else {
            pending.push(Bounds { lower: range.lower, upper: middle.clone() });
            pending.push(Bounds { lower: middle, upper: range.upper });
        }
    }
    Ok(TableSkew { bytes, slot_bytes: slots.into_values().max().unwrap_or_default() })
}

type EndKeys = (Vec<u8>, Vec<u8>);

/// Returns the keys of the first and the last row in a range.
fn end_keys(
    engine: &dyn ShardEngine,
    kind: RowKind,
    range: &Bounds,
) -> Result<Option<EndKeys>, StoreError> {
    let key_of = |(raw, _): (&[u8], &[u8])| match kind {
        RowKind::Versioned => key::key_of_versions(key::split_version(raw)?.0),
        RowKind::Plain | RowKind::Monoid => key::key_of_row(raw).map(<[u8]>::to_vec),
    };
    let mut cursor = engine.cursor(range.clone());
    cursor.seek_to_first();
    cursor.status()?;
    let first = cursor.item().and_then(key_of);
    cursor.seek_to_last();
    cursor.status()?;
    Ok(first.zip(cursor.item().and_then(key_of)))
}
