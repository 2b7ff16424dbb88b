//! Estimates when the rows of a shard expire, from a sample of them.

use breccia_types::TableId;
use breccia_types::table::TRANSACTIONS_TABLE_ID;

use crate::engine::{Bounds, Cursor};
use crate::error::StoreError;
use crate::{key, row};

use super::reclaim::Expiries;
use super::shard::RocksShard;
use super::strata::{sampling_cursor, scale, strata};

/// The number of places at which a shard is sampled.
const STRATA: u64 = 64;
/// Bytes of rows that are read at each place.
const SAMPLE_BYTES: u64 = 64 << 10;

/// How many bytes in the shard's files expire, and when. This covers what was written before the
/// shard was opened; later rows are counted as they are written.
pub(super) fn survey(shard: &RocksShard) -> Result<Expiries, StoreError> {
    let mut expiries = Expiries::default();
    for stratum in strata(shard, &Bounds::all(), STRATA, |_, _| false)? {
        let mut rows = sampling_cursor(shard, &stratum.bounds);
        rows.seek_to_first();
        let (mut sampled, mut expiring) = (0, Vec::new());
        while sampled < SAMPLE_BYTES
            && let Some((key, stored)) = rows.item()
        {
            let bytes = (key.len() + stored.len()) as u64;
            sampled += bytes;
            // Compactions never drop the shard's own records, and may keep expired markers for days.
            let kept = [TableId::default(), TRANSACTIONS_TABLE_ID];
            if key::table_of(key).is_none_or(|table| !kept.contains(&table))
                && let Ok(head) = row::decode_head(stored)
            {
                expiring.extend(head.expires_at.map(|at| (at, bytes)));
            }
            rows.next();
        }
        rows.status()?;
        for (at, bytes) in expiring {
            expiries.note(at, scale(bytes, sampled, stratum.disk_bytes));
        }
    }
    Ok(expiries)
}
