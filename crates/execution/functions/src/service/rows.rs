//! The rows that a call can access: those of one table in the slot of the call's keys.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_ring::{slot_of, slot_of_prefix};
use breccia_shard::ReadError;
use breccia_shard::typed::{Shown, decided_in, shown_within};
use breccia_shard::upgrade::level_of;
use breccia_store::{Reader, ScanRange, StoreError, TableReader, Transaction};
use breccia_types::limits::KEY_BYTES_MAX;
use breccia_types::{Level, Slot, Table, TableKind, Timestamp};
use bytes::Bytes;

use crate::{FunctionError, Shard, Visit};

/// Bytes of a key that an error shows.
const KEY_BYTES_SHOWN: usize = 64;

/// The table and slot of a call.
#[derive(Clone, Copy)]
pub(super) struct Place<'t> {
    pub(super) table: &'t Table,
    pub(super) slot: Slot,
}

impl Place<'_> {
    fn check_key(&self, key: &[u8]) -> Result<(), FunctionError> {
        if key.len() > KEY_BYTES_MAX {
            let reason =
                format!("a key is {} bytes long; at most {KEY_BYTES_MAX} are allowed", key.len());
            return Err(FunctionError::Forbidden { reason });
        }
        let slot = slot_of(self.table.options.partition, key);
        if slot == self.slot {
            return Ok(());
        }
        let reason = format!(
            "the key {} is in slot {slot}, but the call's keys are in slot {}; a call can access \
             only rows in its own slot, so use a partition rule for the table to keep rows \
             together",
            shown(key),
            self.slot
        );
        Err(FunctionError::Forbidden { reason })
    }

    fn check_prefix(&self, prefix: &[u8]) -> Result<(), FunctionError> {
        match slot_of_prefix(self.table.options.partition, prefix) {
            Some(slot) if slot == self.slot => Ok(()),
            Some(_) => self.check_key(prefix),
            None => {
                let reason = format!(
                    "keys that start with {} can be in any shard; scan a prefix that contains the \
                     whole partition key, as defined by the table's partition rule",
                    shown(prefix)
                );
                Err(FunctionError::Forbidden { reason })
            }
        }
    }
}

fn shown(key: &[u8]) -> String {
    let (start, rest) = key.split_at(key.len().min(KEY_BYTES_SHOWN));
    let more = if rest.is_empty() { "" } else { "…" };
    format!("{:?}{more}", String::from_utf8_lossy(start))
}

/// The value of a row as functions see it. In a monoid table, this is the readable form of the
/// state, as JSON text.
pub(crate) fn presented<'v>(
    kind: &TableKind,
    value: &'v [u8],
) -> Result<Cow<'v, [u8]>, FunctionError> {
    match kind.presented(value) {
        Ok(Some(presented)) => Ok(presented.to_string().into_bytes().into()),
        Ok(None) => Ok(value.into()),
        Err(error) => Err(FunctionError::Storage { reason: error.to_string() }),
    }
}

/// The rows of a shard as a function sees them.
pub(super) struct CallRows<'s, 't> {
    source: Source<'s, 't>,
    place: Place<'s>,
    level: Level,
    shown: Option<Arc<Shown>>,
    failure: Option<StoreError>,
}

enum Source<'s, 't> {
    Snapshot(TableReader<'s>),
    Transaction(&'s Transaction<'t>),
}

impl<'s, 't> CallRows<'s, 't> {
    /// For a read function, or a trial: the shard at one moment.
    pub(super) fn at(
        shard: &'s dyn Reader,
        now: Timestamp,
        place: Place<'s>,
    ) -> Result<Self, ReadError> {
        let source = Source::Snapshot(TableReader::new(shard, place.table.view(), now));
        let shown = decided_in(shard, place.table.to_ref())?;
        Ok(Self { source, place, level: level_of(shard)?, shown, failure: None })
    }

    /// For a write function: the shard with everything that was written before it.
    pub(super) fn within(
        transaction: &'s Transaction<'t>,
        place: Place<'s>,
        level: Level,
    ) -> Result<Self, StoreError> {
        let shown = shown_within(transaction, place.table.id)?;
        Ok(Self { source: Source::Transaction(transaction), place, level, shown, failure: None })
    }

    /// Returns a stored value as functions see it.
    fn show<'v>(&self, key: &[u8], value: &'v [u8]) -> Result<Cow<'v, [u8]>, FunctionError> {
        let Some(shown) = &self.shown else {
            return presented(&self.place.table.options.kind, value);
        };
        shown.value(key, value).map_err(|it| FunctionError::Storage { reason: it.to_string() })
    }

    /// Why the shard could not be read, if that happened.
    pub(super) fn into_failure(self) -> Option<StoreError> {
        self.failure
    }

    /// Saves a storage error for the caller, and returns the error that aborts the function.
    fn broken(&mut self, error: StoreError) -> FunctionError {
        FunctionError::Storage { reason: self.failure.insert(error).to_string() }
    }
}

impl Shard for CallRows<'_, '_> {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, FunctionError> {
        let table = self.place.table;
        let found = match &self.source {
            Source::Snapshot(reader) => reader.get(key).map(|row| row.map(|row| row.value)),
            Source::Transaction(work) => {
                work.get(table.to_ref(), key).map(|row| row.map(|row| row.value))
            }
        };
        let found = found.map_err(|error| self.broken(error))?;
        let Some(value) = found else { return Ok(None) };
        Ok(Some(owned(self.show(key, &value)?, &value)))
    }

    fn scan(
        &mut self,
        prefix: &[u8],
        after: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), FunctionError> {
        let (table, mut end) = (self.place.table, Ok(()));
        let mut step = |key: &[u8], value: &[u8]| match self.show(key, value) {
            Ok(value) => visit(key, &value),
            Err(error) => {
                end = Err(error);
                ControlFlow::Break(())
            }
        };
        let visited = match &self.source {
            Source::Snapshot(reader) => {
                let (prefix, after) =
                    (Bytes::copy_from_slice(prefix), after.map(Bytes::copy_from_slice));
                let range = ScanRange { prefix, after, ..ScanRange::default() };
                reader.visit(&range, |row| step(row.key, row.value)).map(drop)
            }
            Source::Transaction(work) => work.visit(table.to_ref(), prefix, after, step),
        };
        visited.map_err(|error| self.broken(error)).and(end)
    }

    /// Below feature level 3, a function reads back exactly the bytes that it put.
    fn after_put(&self, value: &Bytes) -> Result<Bytes, FunctionError> {
        let kind = &self.place.table.options.kind;
        match kind {
            TableKind::Monoid(monoid) if self.level >= Level::BIT_OPERATIONS => {
                // An invalid operand fails the call when it ends.
                let Ok(state) = monoid.parse_operand(value) else { return Ok(value.clone()) };
                Ok(presented(kind, &state)?.into_owned().into())
            }
            _ => Ok(value.clone()),
        }
    }

    fn check_key(&self, key: &[u8]) -> Result<(), FunctionError> {
        self.place.check_key(key)
    }

    fn check_prefix(&self, prefix: &[u8]) -> Result<(), FunctionError> {
        self.place.check_prefix(prefix)
    }
}

fn owned(shown: Cow<'_, [u8]>, stored: &Bytes) -> Bytes {
    match shown {
        Cow::Borrowed(_) => stored.clone(),
        Cow::Owned(shown) => shown.into(),
    }
}
