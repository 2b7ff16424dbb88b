//! Computes the tags of rows, and evaluates and encodes the conditions of writes.

use breccia_store::{StoreError, Transaction};
use breccia_types::condition::{Condition, RowPattern, RowState, RowTag};
use breccia_types::kv::{KvWrite, Row};
use breccia_types::table::RowKind;
use breccia_types::wire::{DecodeError, Reader, Writer};
use xxhash_rust::xxh3::Xxh3;

/// Returns the tag of a row. Tags are compared when the log is replayed, so this function must
/// never change.
///
/// A row of a monoid table has no tag: the bytes of its state can depend on the order in which a
/// replica has merged the operands.
#[must_use]
pub fn tag_of(kind: RowKind, row: &Row) -> Option<RowTag> {
    if kind == RowKind::Monoid {
        return None;
    }
    let mut hasher = Xxh3::new();
    for time in [row.version, row.expires_at] {
        hasher.update(&[u8::from(time.is_some())]);
        if let Some(time) = time {
            hasher.update(&time.as_micros().to_be_bytes());
        }
    }
    hasher.update(&row.value);
    Some(RowTag(hasher.digest128().to_be_bytes()))
}

/// Whether the row that `write` would change satisfies a condition.
///
/// # Errors
/// Any error from reading the shard.
pub fn holds(
    transaction: &Transaction<'_>,
    condition: &Condition,
    write: &KvWrite,
) -> Result<bool, StoreError> {
    let Some((table, key)) = write.table().zip(write.key()) else { return Ok(false) };
    let state = match transaction.get_with_version(table, key)? {
        None => RowState::Absent,
        Some(row) => RowState::Present(tag_of(table.kind, &row)),
    };
    Ok(condition.holds(state))
}

const NO_PATTERN: u8 = 0;
const ANY: u8 = 1;
const TAGS: u8 = 2;

pub(super) fn put_condition(to: &mut Writer<'_>, condition: &Condition) {
    for pattern in [&condition.required, &condition.forbidden] {
        match pattern {
            None => to.put_u8(NO_PATTERN),
            Some(RowPattern::Any) => to.put_u8(ANY),
            Some(RowPattern::Tags(tags)) => {
                to.put_u8(TAGS);
                to.put_many(tags, |to, tag| to.put_array(&tag.0));
            }
        }
    }
}

pub(super) fn take_condition(from: &mut Reader) -> Result<Condition, DecodeError> {
    Ok(Condition { required: take_pattern(from)?, forbidden: take_pattern(from)? })
}

fn take_pattern(from: &mut Reader) -> Result<Option<RowPattern>, DecodeError> {
    match from.take_u8()? {
        NO_PATTERN => Ok(None),
        ANY => Ok(Some(RowPattern::Any)),
        TAGS => {
            let tags = from.take_many(size_of::<RowTag>(), |from| from.take_array().map(RowTag))?;
            Ok(Some(RowPattern::Tags(tags)))
        }
        kind => Err(from.unknown("row pattern", kind)),
    }
}
