//! The scripts that a shard stores for EVALSHA, among its own records.
//!
//! ```text
//! sd | digest                  -> nothing: the script is stored
//! ss | digest                  -> its source
//! sa | timestamp i64 | digest  -> its size u64; oldest first
//! sn                           -> the total size u64
//! ```

use breccia_lua::Digest;
use breccia_store::collection::malformed;
use bytes::Bytes;

use crate::limits::SCRIPT_BYTES_PER_SHARD_MAX;
use crate::rows::{Outcome, Rows};

const BY_DIGEST: &[u8] = b"sd";
const SOURCE: &[u8] = b"ss";
const BY_AGE: &[u8] = b"sa";
const TOTAL: &[u8] = b"sn";
/// The size that a script counts as in addition to its source, which also limits their number.
const OVERHEAD_BYTES: u64 = 1 << 10;

/// Whether a script is stored.
pub(super) fn has(rows: &Rows<'_, '_>, digest: Digest) -> Outcome<bool> {
    rows.charge_work(1)?;
    Ok(rows.transaction.get_own(&[BY_DIGEST, &digest.0].concat())?.is_some())
}

/// The source of a stored script.
pub(super) fn source(rows: &Rows<'_, '_>, digest: Digest) -> Outcome<Bytes> {
    Ok(rows.transaction.get_own(&[SOURCE, &digest.0].concat())?.ok_or_else(malformed)?)
}

/// Stores a script. If the scripts then exceed their limit, the oldest are removed until a quarter
/// of it is free.
pub(super) fn put(rows: &mut Rows<'_, '_>, digest: Digest, source: &[u8]) -> Outcome {
    if has(rows, digest)? {
        return Ok(());
    }
    let (bytes, most) = (source.len() as u64 + OVERHEAD_BYTES, SCRIPT_BYTES_PER_SHARD_MAX as u64);
    let mut total = number(&rows.transaction.get_own(TOTAL)?.unwrap_or_default());
    if total + bytes > most {
        total = evict(rows, total, most / 4 * 3)?;
    }
    let by_age = [BY_AGE, &rows.now().as_micros().to_be_bytes(), &digest.0].concat();
    rows.transaction.put_own(&by_age, bytes.to_be_bytes().to_vec());
    rows.transaction.put_own(&[BY_DIGEST, &digest.0].concat(), Vec::new());
    rows.transaction.put_own(&[SOURCE, &digest.0].concat(), source.to_vec());
    rows.transaction.put_own(TOTAL, (total + bytes).to_be_bytes().to_vec());
    Ok(())
}

/// Removes all scripts.
pub(super) fn clear(rows: &mut Rows<'_, '_>) -> Outcome {
    evict(rows, u64::MAX, 0)?;
    rows.transaction.delete_own(TOTAL);
    Ok(())
}

/// Removes the oldest scripts until `total` is at most `target`, and returns the new total.
fn evict(rows: &mut Rows<'_, '_>, mut total: u64, target: u64) -> Outcome<u64> {
    for (name, bytes) in rows.transaction.own_first(BY_AGE, usize::MAX)? {
        let Some(digest) = name.last_chunk::<20>().filter(|_| total > target) else { break };
        rows.charge_work(3)?;
        rows.transaction.delete_own(&[BY_DIGEST, digest].concat());
        rows.transaction.delete_own(&[SOURCE, digest].concat());
        rows.transaction.delete_own(&name);
        total = total.saturating_sub(number(&bytes));
    }
    Ok(total)
}

fn number(stored: &[u8]) -> u64 {
    u64::from_be_bytes(stored.first_chunk().copied().unwrap_or_default())
}
