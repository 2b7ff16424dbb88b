//! The rows that a call may see: those of one table, with the partition key of the call.

use std::borrow::Cow;
use std::ops::ControlFlow;

use breccia_ring::{slot_of, slot_of_prefix};
use breccia_service::upgrade::level_of;
use breccia_store::{Reader, ScanRange, StoreError, TableReader, Transaction};
use breccia_types::limits::KEY_BYTES_MAX;
use breccia_types::{Level, Slot, Table, TableKind, Timestamp};
use bytes::Bytes;

use crate::{FunctionError, Shard, Visit};

/// Bytes of a key that an error shows.
const KEY_BYTES_SHOWN: usize = 64;

/// Where a call works.
#[derive(Clone, Copy)]
pub(super) struct Place<'t> {
    pub(super) table: &'t Table,
    pub(super) slot: Slot,
}

impl Place<'_> {
    fn check_key(&self, key: &[u8]) -> Result<(), FunctionError> {
        if key.len() > KEY_BYTES_MAX {
            let reason =
                format!("a key has {} bytes; at most {KEY_BYTES_MAX} are allowed", key.len());
            return Err(FunctionError::Forbidden { reason });
        }
        let slot = slot_of(self.table.options.partition, key);
        if slot == self.slot {
            return Ok(());
        }
        let reason = format!(
            "the key {} lies in slot {slot}, and the call's keys in slot {}: a call touches only \
             rows of its own slot; a partition rule of the table keeps rows together",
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
                    "keys that start with {} may lie in any shard: scan a prefix that holds the \
                     whole partition key, by the rule of the table",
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

/// The value of a row as functions see it: of a monoid table what people see of the state, as
/// JSON text.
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

/// What a function sees of a shard.
pub(super) struct CallRows<'s, 't> {
    source: Source<'s, 't>,
    place: Place<'s>,
    level: Level,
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
    ) -> Result<Self, StoreError> {
        let source = Source::Snapshot(TableReader::new(shard, place.table.view(), now));
        Ok(Self { source, place, level: level_of(shard)?, failure: None })
    }

    /// For a write function: the shard with everything that was written before it.
    pub(super) const fn within(
        transaction: &'s Transaction<'t>,
        place: Place<'s>,
        level: Level,
    ) -> Self {
        Self { source: Source::Transaction(transaction), place, level, failure: None }
    }

    /// Why the shard could not be read, if that happened.
    pub(super) fn into_failure(self) -> Option<StoreError> {
        self.failure
    }

    /// Keeps why the shard cannot be read, for whoever runs the call; the function just ends.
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
        found.map(|value| own(&table.options.kind, value)).transpose()
    }

    fn scan(
        &mut self,
        prefix: &[u8],
        after: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), FunctionError> {
        let (table, mut end) = (self.place.table, Ok(()));
        let mut step = |key: &[u8], value: &[u8]| match presented(&table.options.kind, value) {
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

    /// Below the third level a function sees what it has put.
    fn after_put(&self, value: &Bytes) -> Result<Bytes, FunctionError> {
        let kind = &self.place.table.options.kind;
        match kind {
            TableKind::Monoid(monoid) if self.level >= Level::BIT_OPERATIONS => {
                // One that does not fit fails the call at its end.
                let state = monoid.parse_operand(value);
                state.map_or_else(|_| Ok(value.clone()), |state| own(kind, state.into()))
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

fn own(kind: &TableKind, value: Bytes) -> Result<Bytes, FunctionError> {
    match presented(kind, &value)? {
        Cow::Borrowed(_) => Ok(value),
        Cow::Owned(presented) => Ok(presented.into()),
    }
}
