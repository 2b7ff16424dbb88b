//! Preserves the fields of rows that this release does not know, or fails the call.
//!
//! Decoding drops unknown fields, so a write restores them from the stored row. A row has such
//! fields only if its message would be encoded with another length. Until a call reads such a row,
//! its writes do no extra work.

mod merge;
#[cfg(test)]
mod tests;
mod tree;
mod undescribed;

use std::cell::RefCell;
use std::collections::BTreeMap;

use breccia_ring::key::shown;
use breccia_types::{Table, TableId};
use bytes::Bytes;
use prost::Message;
use thiserror::Error;

use super::Declared;
use crate::maps::DEPTH_MAX;
use crate::transaction::Transaction;
use crate::view::sealed::Look;
use merge::Changes;
use tree::UnknownField;

/// What a call has done with rows that have unknown fields.
#[derive(Default)]
pub struct UnknownFields(RefCell<Option<Box<State>>>);

#[derive(Default)]
struct State {
    rows: BTreeMap<(TableId, Vec<u8>), Seen>,
    changes: Changes,
}

/// The state of a row that had unknown fields when the call read it.
enum Seen {
    Present,
    /// The call has removed the row, which had this value.
    Removed(Bytes),
}

/// The reason why a write would lose or misplace data.
#[derive(Debug, Error)]
enum Loss {
    #[error(
        "it would lose or misplace {field}, which this release does not know, because the call \
         {change}. Run a release that declares the field; if the field was removed for good, add \
         `reserved {number};` to its message",
        number = .field.number
    )]
    Ambiguous { field: UnknownField, change: String },
    #[error("{field} has several values. Run a release in which that field is `repeated`")]
    Widened { field: String },
    #[error(
        "the call changes field {number}, which contains fields that this release does not know. \
         Run a release that declares them, or create the service with its descriptors"
    )]
    Undescribed { number: u32 },
    #[error("its message is nested too deeply, or does not match the service's descriptors")]
    Malformed,
    #[error("it has more than {DEPTH_MAX} levels of nested messages, and could not be read again")]
    TooDeep,
}

impl UnknownFields {
    /// Records that the call has read a row with unknown fields.
    pub(super) fn note(&self, table: &Table, key: &[u8]) {
        let mut state = self.0.borrow_mut();
        state.get_or_insert_default().rows.insert((table.id, key.to_vec()), Seen::Present);
    }
}

impl Declared {
    /// Encodes the next value of a row, including the row's unknown fields. If they have no certain
    /// place in `value`, the call fails.
    pub(super) fn encode<V: Message + Default>(
        &self,
        tx: &Transaction<'_>,
        key: &[u8],
        value: &V,
    ) -> Bytes {
        let encoded = value.encode_to_vec();
        if self.is_too_deep(&encoded) {
            self.reject(tx, key, &Loss::TooDeep);
        }
        let known = |bytes: &[u8]| Some(V::decode(bytes).ok()?.encode_to_vec());
        self.restore(tx, key, &encoded, &known).unwrap_or(encoded).into()
    }

    fn restore(
        &self,
        tx: &Transaction<'_>,
        key: &[u8],
        new: &[u8],
        known: undescribed::Reencode<'_>,
    ) -> Option<Vec<u8>> {
        let mut state = tx.unknown_fields()?.0.borrow_mut();
        let State { rows, changes } = state.as_deref_mut()?;
        let table = self.table().ok()?;
        // A failed read fails the call.
        let stored = tx.find(table, key).ok()?;
        let seen = rows.get_mut(&(table.id, key.to_vec()));
        let seen = seen.map(|seen| std::mem::replace(seen, Seen::Present));
        let restored = match (self.message(), seen) {
            (Some(message), Some(Seen::Present)) => {
                changes.update(message, &stored?, new).map(Some)
            }
            (Some(message), Some(Seen::Removed(old))) => {
                Ok(changes.are_equal(message, &old, new).then(|| old.to_vec()))
            }
            (Some(message), None) => {
                changes.replace(message, stored.as_deref(), new).map(|()| None)
            }
            (None, Some(Seen::Present)) => undescribed::update(known, &stored?, new).map(Some),
            (None, Some(Seen::Removed(old))) => Ok((known(&old)? == new).then(|| old.to_vec())),
            (None, None) => Ok(None),
        };
        restored.map_err(|loss| self.reject(tx, key, &loss)).ok()?
    }

    /// Records that a row is about to be removed. If the call may have moved the row's content
    /// without its unknown fields, the call fails.
    pub(super) fn note_removal(&self, tx: &Transaction<'_>, table: &Table, key: &[u8]) {
        if let Some(unknown) = tx.unknown_fields()
            && let Some(State { rows, changes }) = unknown.0.borrow_mut().as_deref_mut()
            && let Some(seen) = rows.get_mut(&(table.id, key.to_vec()))
            && let Ok(Some(stored)) = tx.find(table, key)
        {
            if let Some(Err(loss)) = self.message().map(|it| changes.remove(it, &stored)) {
                self.reject(tx, key, &loss);
            }
            *seen = Seen::Removed(stored);
        }
    }

    fn reject(&self, tx: &Transaction<'_>, key: &[u8], loss: &Loss) {
        tx.misuse(format!("cannot write the row {} in {:?}: {loss}", shown(key), self.name));
    }
}
