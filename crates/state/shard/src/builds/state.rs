//! How far a shard has built and swept an index.
//!
//! ```text
//! `Is` | id u32 BE       version u8 = 1 | rows varint | flag [cursor bytes] | flag [sweep]
//! sweep                  cursor bytes | range | flag [range]
//! range                  from bytes | flag [to bytes]
//! ```
//!
//! A cursor is the raw key at which the next step begins, or empty before the first step.

use breccia_store::{Reader as Shard, StoreError, Transaction, key};
use breccia_types::IndexId;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

pub(super) const PREFIX: &[u8] = b"Is";
const VERSION: u8 = 1;

/// The state of an index in one shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BuildState {
    /// The number of rows that the build has indexed. Each child of a split is credited with half.
    pub rows: u64,
    /// The cursor of an unfinished build, in the table.
    pub(super) build: Option<Bytes>,
    pub(super) sweep: Option<Sweep>,
}

/// An unfinished search for the entries of deleted rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Sweep {
    /// The cursor in the index.
    pub(super) cursor: Bytes,
    /// The rows whose entries this pass removes.
    deleted: KeyRange,
    /// A range that contains all ranges deleted during this pass, and gets the next pass. If each
    /// restarted the pass instead, frequent deletions would keep it from reaching the last entries.
    waiting: Option<KeyRange>,
}

/// A half-open range of row keys.
#[derive(Debug, Clone, PartialEq, Eq)]
struct KeyRange {
    from: Bytes,
    to: Option<Bytes>,
}

/// Whether every row in this state of a shard has its entry in an index.
///
/// # Errors
/// Any error from reading the shard.
pub fn is_readable(shard: &dyn Shard, index: IndexId) -> Result<bool, StoreError> {
    let stored = shard.get(&state_key(index))?;
    Ok(stored.map(BuildState::of_record).transpose()?.is_some_and(|state| state.is_built()))
}

/// Schedules a sweep for the entries of the rows with `from <= key < to`.
///
/// # Errors
/// Any error from reading the shard.
pub fn on_range_deleted(
    transaction: &mut Transaction<'_>,
    index: IndexId,
    from: &[u8],
    to: Option<&[u8]>,
) -> Result<(), StoreError> {
    let Some(mut state) = BuildState::read(transaction, index)? else { return Ok(()) };
    let range = KeyRange { from: Bytes::copy_from_slice(from), to: to.map(Bytes::copy_from_slice) };
    match &mut state.sweep {
        None => state.sweep = Some(Sweep::new(range)),
        Some(sweep) => sweep.waiting = Some(range.extended_to(sweep.waiting.take())),
    }
    state.put(transaction, index);
    Ok(())
}

impl BuildState {
    /// Reads the state of an index, or returns `None` if the shard does not maintain the index.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn read(transaction: &Transaction<'_>, index: IndexId) -> Result<Option<Self>, StoreError> {
        transaction.get_own(&record_name(index))?.map(Self::of_record).transpose()
    }

    /// Whether every row has its entry.
    #[must_use]
    pub const fn is_built(&self) -> bool {
        self.build.is_none()
    }

    pub(super) const fn has_work(&self) -> bool {
        self.build.is_some() || self.sweep.is_some()
    }

    /// Gives a child of a split half of each count of rows, so that the sums stay the same.
    pub(crate) fn halve_counts(
        transaction: &mut Transaction<'_>,
        is_lower: bool,
    ) -> Result<(), StoreError> {
        for (name, stored) in transaction.own_first(PREFIX, usize::MAX)? {
            let mut state = Self::of_record(stored)?;
            state.rows = if is_lower { state.rows.div_ceil(2) } else { state.rows / 2 };
            transaction.put_own(&name, state.encode());
        }
        Ok(())
    }

    pub(super) fn put(&self, transaction: &mut Transaction<'_>, index: IndexId) {
        transaction.put_own(&record_name(index), self.encode());
    }

    pub(super) fn delete(transaction: &mut Transaction<'_>, index: IndexId) {
        transaction.delete_own(&record_name(index));
    }

    pub(super) fn of_record(stored: Bytes) -> Result<Self, StoreError> {
        let found = stored.first().copied().unwrap_or_default();
        let what = "the state of an index";
        Self::decode(stored).map_err(|_| StoreError::UnknownFormat { what, found, known: VERSION })
    }

    fn encode(&self) -> Vec<u8> {
        let mut stored = vec![VERSION];
        let mut writer = Writer::new(&mut stored);
        writer.put_varint(self.rows);
        writer.put_option(self.build.as_deref(), Writer::put_bytes);
        writer.put_option(self.sweep.as_ref(), |writer, sweep| {
            writer.put_bytes(&sweep.cursor);
            sweep.deleted.put(writer);
            writer.put_option(sweep.waiting.as_ref(), |writer, range| range.put(writer));
        });
        stored
    }

    fn decode(stored: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::versioned(stored, VERSION)?;
        let rows = reader.take_varint()?;
        let build = reader.take_option(Reader::take_bytes)?;
        let sweep = reader.take_option(|reader| {
            Ok(Sweep {
                cursor: reader.take_bytes()?,
                deleted: KeyRange::take(reader)?,
                waiting: reader.take_option(KeyRange::take)?,
            })
        })?;
        reader.finish()?;
        Ok(Self { rows, build, sweep })
    }
}

impl Sweep {
    const fn new(deleted: KeyRange) -> Self {
        Self { cursor: Bytes::new(), deleted, waiting: None }
    }

    /// Whether a range deletion may have removed the row with this key.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        *self.deleted.from <= *key && self.deleted.to.as_deref().is_none_or(|to| key < to)
    }

    /// Returns what remains after a step that ends at `cursor`, or at the end of the index.
    pub(super) fn advance(self, cursor: Option<Bytes>) -> Option<Self> {
        match cursor {
            Some(cursor) => Some(Self { cursor, ..self }),
            None => self.waiting.map(Self::new),
        }
    }
}

impl KeyRange {
    /// Returns the smallest range that contains both ranges.
    fn extended_to(self, other: Option<Self>) -> Self {
        let Some(other) = other else { return self };
        let to = self.to.zip(other.to).map(|(one, other)| one.max(other));
        Self { from: self.from.min(other.from), to }
    }

    fn put(&self, writer: &mut Writer<'_>) {
        writer.put_bytes(&self.from);
        writer.put_option(self.to.as_deref(), Writer::put_bytes);
    }

    fn take(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { from: reader.take_bytes()?, to: reader.take_option(Reader::take_bytes)? })
    }
}

/// Returns the raw key of an index's state.
pub(crate) fn state_key(index: IndexId) -> Vec<u8> {
    key::own(&record_name(index))
}

fn record_name(index: IndexId) -> Vec<u8> {
    [PREFIX, &index.get().to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_has_a_stable_format() {
        let deleted = KeyRange { from: "f".into(), to: None };
        let waiting = Some(KeyRange { from: "w".into(), to: Some("x".into()) });
        let sweep = Sweep { cursor: "c".into(), deleted, waiting };
        let state = BuildState { rows: 7, build: Some("b".into()), sweep: Some(sweep) };
        let stored = b"\x01\x07\x01\x01b\x01\x01c\x01f\x00\x01\x01w\x01\x01x";
        assert_eq!(state.encode(), stored);
        assert_eq!(BuildState::of_record(Bytes::from_static(stored)), Ok(state));
        assert_eq!(record_name(IndexId::new(17)), b"Is\0\0\0\x11");
    }
}
