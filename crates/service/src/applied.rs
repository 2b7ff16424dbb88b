//! The record of how far a shard has applied its log. It is written in the same batch as the rows.
//!
//! ```text
//! `applied`   2 | index u64 BE | timestamp i64 BE | position
//! ```
//!
//! Index and timestamp are those of the last command. The position is the log's own, with its members, and is not
//! read here. Below [`Level::SINGLE_POSITION_RECORD`] it is the record `position`, and `applied` has format 1 and ends before it:
//! older versions look for both in the snapshots that they are sent.

use breccia_store::{Applied, Reader, ShardBatch, ShardEngine, StoreError, key};
use breccia_types::{Level, LogIndex, Timestamp};
use bytes::Bytes;

const APPLIED: &[u8] = b"applied";
const POSITION: &[u8] = b"position";
const WITHOUT_POSITION: u8 = 1;
const WITH_POSITION: u8 = 2;

/// Notes how far a shard is after a batch that takes it from one level to the same or a higher one. Without a
/// position the shard has no log.
pub fn put(batch: &mut ShardBatch, applied: Applied, position: Option<&[u8]>, levels: [Level; 2]) {
    let [was_joined, is_joined] = levels.map(|level| level >= Level::SINGLE_POSITION_RECORD);
    let (format, tail) = match position {
        Some(position) if is_joined => (WITH_POSITION, position),
        _ => (WITHOUT_POSITION, [].as_slice()),
    };
    let (index, micros) = (applied.index.get(), applied.stamp.as_micros());
    let record = [&[format][..], &index.to_be_bytes(), &micros.to_be_bytes(), tail].concat();
    batch.put(key::own(APPLIED), record);
    match position {
        Some(position) if !is_joined => batch.put(key::own(POSITION), position.to_vec()),
        Some(_) if !was_joined => batch.delete(key::own(POSITION)),
        _ => {}
    }
}

/// How far the log of a shard is applied, as its record says.
///
/// # Errors
/// [`StoreError::UnknownFormat`], or what reading reports.
pub fn read_applied(shard: &dyn Reader) -> Result<Applied, StoreError> {
    Ok(decode(shard.get(&key::own(APPLIED))?)?.0)
}

/// How far the log of a shard is applied so that a crash cannot take it away: at least what
/// was applied before the shard's last flush.
///
/// # Errors
/// As those of [`read_applied`].
pub fn read_durable_applied(shard: &dyn ShardEngine) -> Result<Applied, StoreError> {
    Ok(decode(shard.get_durable(&key::own(APPLIED))?)?.0)
}

/// The position of a shard as its log encodes it; `None` if the shard was never filled.
///
/// # Errors
/// As those of [`read_applied`].
pub fn read_position(shard: &dyn Reader) -> Result<Option<Bytes>, StoreError> {
    position_by(|key| shard.get(key))
}

/// The position that a crash cannot take away.
///
/// # Errors
/// As those of [`read_applied`].
pub fn read_durable_position(shard: &dyn ShardEngine) -> Result<Option<Bytes>, StoreError> {
    position_by(|key| shard.get_durable(key))
}

fn position_by(
    get: impl Fn(&[u8]) -> Result<Option<Bytes>, StoreError>,
) -> Result<Option<Bytes>, StoreError> {
    // In this order: between the two reads the position may move from the first record into the second.
    let apart = get(&key::own(POSITION))?;
    Ok(decode(get(&key::own(APPLIED))?)?.1.or(apart))
}

fn decode(stored: Option<Bytes>) -> Result<(Applied, Option<Bytes>), StoreError> {
    let Some(stored) = stored else {
        return Ok((Applied { index: LogIndex::default(), stamp: Timestamp::MIN }, None));
    };
    let fields = || {
        let (&format, rest) = stored.split_first()?;
        let (index, rest) = rest.split_first_chunk::<8>()?;
        let (micros, rest) = rest.split_first_chunk::<8>()?;
        let index = LogIndex::new(u64::from_be_bytes(*index));
        let applied = Applied { index, stamp: Timestamp::from_micros(i64::from_be_bytes(*micros)) };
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
