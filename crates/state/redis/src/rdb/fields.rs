//! The payloads of hashes whose fields expire. Redis and Valkey each have their own formats.

use breccia_store::collection::{Item, Kind};
use breccia_types::Timestamp;
use bytes::Bytes;

use super::collections::VALKEY_VERSION_MIN;
use super::packed::{Elements, Packing};
use super::{Payload, Reader, Writer, check_rows, require};
use crate::collection::Collection;
use crate::collection::field_expiry::earliest;
use crate::hashes::expiry::MILLIS_MAX;
use crate::rows::{Outcome, Rows};

const REDIS_PLAIN: u8 = 24;
/// The version of Redis 7.4, the first that reads [`REDIS_PLAIN`].
const REDIS_VERSION: u16 = 12;
/// A field with an expiry time has this many rows.
const ROWS_PER_FIELD: usize = 3;

/// The arrangement of the fields. All times are milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// `earliest | count | (1 + time - earliest, or 0 | name | value)*`
    RedisPlain,
    /// `earliest | listpack of (name | value | time, or 0)*`
    RedisPacked,
    /// `count | (name | value | time, or -1)*`
    Valkey,
}

impl Format {
    pub(super) const fn of(payload: &Payload) -> Option<Self> {
        match (payload.value_type, payload.version >= VALKEY_VERSION_MIN) {
            (REDIS_PLAIN, false) => Some(Self::RedisPlain),
            (25, false) => Some(Self::RedisPacked),
            (22, true) => Some(Self::Valkey),
            _ => None,
        }
    }
}

/// The payload of a hash, without its expired fields.
pub(super) fn dump(rows: &Rows<'_, '_>, hash: &Collection) -> Outcome<Vec<u8>> {
    let earliest = earliest(&hash.head).map_or(0, Timestamp::as_millis);
    let (items, mut to) = (hash.members(rows)?, Writer::new(REDIS_PLAIN));
    to.raw(&earliest.to_le_bytes());
    to.count(items.len());
    for Item { name, value } in items {
        let expires_at = hash.field_expiry(rows, &name)?;
        to.number(expires_at.map_or(0, |at| 1 + at.as_millis().abs_diff(earliest)));
        to.string(&name);
        to.string(&value);
    }
    Ok(to.finish_as(REDIS_VERSION))
}

/// Builds the hash in a payload, without the fields that have expired.
pub(super) fn restore(
    rows: &mut Rows<'_, '_>,
    key: Bytes,
    from: &mut Reader,
    format: Format,
) -> Outcome<Collection> {
    // Pending rows take far more memory than the payload, so a first pass checks it without writing.
    let (mut again, mut count) = (from.clone(), 0);
    visit(from, format, &mut |_, _| {
        count += ROWS_PER_FIELD;
        check_rows(count).and_then(|()| rows.charge_work(1))
    })?;
    require(from.is_empty())?;
    let mut hash = Collection::empty(key, Kind::Hash);
    visit(&mut again, format, &mut |item, expires_at| {
        Ok(require(!hash.insert_field(rows, item, expires_at)?)?)
    })?;
    Ok(hash)
}

fn visit(
    from: &mut Reader,
    format: Format,
    on_field: &mut dyn FnMut(Item, Option<Timestamp>) -> Outcome,
) -> Outcome {
    let mut pass = |name, value, millis: Option<i64>| {
        require(millis.is_none_or(|millis| (0..=MILLIS_MAX).contains(&millis)))?;
        on_field(Item { name, value }, millis.map(|millis| Timestamp::from_micros(millis * 1_000)))
    };
    let earliest = if format == Format::Valkey { 0 } else { i64::from_le_bytes(from.chunk()?) };
    if format == Format::RedisPacked {
        let mut elements = Elements::new(Packing::Listpack, from.string()?)?;
        while elements.has_more() {
            let (name, value) = (elements.string()?, elements.string()?);
            pass(name, value, Some(elements.integer()?).filter(|millis| *millis != 0))?;
        }
        return Ok(());
    }
    for _ in 0..from.number()? {
        if format == Format::Valkey {
            let (name, value) = (from.string()?, from.string()?);
            pass(name, value, Some(i64::from_le_bytes(from.chunk()?)).filter(|it| *it != -1))?;
        } else {
            let millis =
                from.number()?.checked_sub(1).map(|it| earliest.saturating_add_unsigned(it));
            pass(from.string()?, from.string()?, millis)?;
        }
    }
    Ok(())
}
