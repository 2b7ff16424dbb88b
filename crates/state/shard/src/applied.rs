//! The record of how far a shard has applied its log, which is written in the same batch as the
//! rows.
//!
//! ```text
//! `applied`   2 | index u64 BE | timestamp i64 BE | position
//! ```
//!
//! The index and timestamp are those of the last command. The position is opaque to this module:
//! the log encodes it, and it includes the shard's members. Below
//! [`Level::SINGLE_POSITION_RECORD`], the position is stored in a separate record, `position`, and
//! `applied` has format 1, which omits it. Older versions expect both records in the snapshots that
//! they receive.

use breccia_store::{Applied, Reader, ShardBatch, ShardEngine, StoreError, key};
use breccia_types::{Level, LogIndex, Timestamp};
use bytes::Bytes;

const APPLIED: &[u8] = b"applied";
const POSITION: &[u8] = b"position";
const WITHOUT_POSITION: u8 = 1;
const WITH_POSITION: u8 = 2;

/// Adds the applied position to a batch. `levels` are the shard's feature levels before and after
/// the batch. `position` is `None` for a shard without a log.
pub fn put(batch: &mut ShardBatch, applied: Applied, position: Option<&[u8]>, levels: [Level; 2]) {
    let [was_joined, is_joined] = levels.map(|level| level >= Level::SINGLE_POSITION_RECORD);
    let (format, tail) = match position {
        Some(position) if is_joined => (WITH_POSITION, position),
        _ => (WITHOUT_POSITION, [].as_slice()),
    };
    let (index, micros) = (applied.index.get(), applied.timestamp.as_micros());
    let record = [&[format][..], &index.to_be_bytes(), &micros.to_be_bytes(), tail].concat();
    batch.put(key::own(APPLIED), record);
    match position {
        Some(position) if !is_joined => batch.put(key::own(POSITION), position.to_vec()),
        Some(_) if !was_joined => batch.delete(key::own(POSITION)),
        _ => {}
    }
}

/// Reads how far a shard has applied its log.
///
/// # Errors
/// [`StoreError::UnknownFormat`], or any error from reading the shard.
pub fn read_applied(shard: &dyn Reader) -> Result<Applied, StoreError> {
    Ok(decode(shard.get(&key::own(APPLIED))?)?.0)
}

/// Reads how far a shard has durably applied its log. The result includes at least everything that
/// was applied before the shard's last flush.
///
/// # Errors
/// See [`read_applied`].
pub fn read_durable_applied(shard: &dyn ShardEngine) -> Result<Applied, StoreError> {
    Ok(decode(shard.get_durable(&key::own(APPLIED))?)?.0)
}

/// Reads a shard's position in the log's encoding. Returns `None` if the shard has never been
/// initialized.
///
/// # Errors
/// See [`read_applied`].
pub fn read_position(shard: &dyn Reader) -> Result<Option<Bytes>, StoreError> {
    position_by(|key| shard.get(key))
}

/// Reads the position that would survive a crash.
///
/// # Errors
/// See [`read_applied`].
pub fn read_durable_position(shard: &dyn ShardEngine) -> Result<Option<Bytes>, StoreError> {
    position_by(|key| shard.get_durable(key))
}

fn position_by(
    get: impl Fn(&[u8]) -> Result<Option<Bytes>, StoreError>,
) -> Result<Option<Bytes>, StoreError> {
    // The order matters: between the two reads, the position may move from `position` into
    // `applied`.
    let apart = get(&key::own(POSITION))?;
    Ok(decode(get(&key::own(APPLIED))?)?.1.or(apart))
}

fn decode(stored: Option<Bytes>) -> Result<(Applied, Option<Bytes>), StoreError> {
    let Some(stored) = stored else {
        return Ok((Applied { index: LogIndex::default(), timestamp: Timestamp::MIN }, None));
    };
    let fields = || {
        let (&format, rest) = stored.split_first()?;
        let (index, rest) = rest.split_first_chunk::<8>()?;
        let (micros, rest) = rest.split_first_chunk::<8>()?;
        let index = LogIndex::new(u64::from_be_bytes(*index));
        let applied =
            Applied { index, timestamp: Timestamp::from_micros(i64::from_be_bytes(*micros)) };
        match format {
            WITHOUT_POSITION => Some((applied, None)),
            WITH_POSITION => Some((applied, Some(stored.slice_ref(rest)))),
            _ => None,
        }
    };
    fields().ok_or_else(|| StoreError::UnknownFormat {
        what: "the applied position",
        found: stored.first().copied().unwrap_or(0),
        known: WITH_POSITION,
    })
}
