//! The byte format of edits and their reports.
//!
//! ```text
//! edit     table | key | optional action | row | arguments | guard
//! report   index | key | row
//! ```
//!
//! An edit without an action has that of the preceding edit.

use std::sync::Arc;

use breccia_types::condition::RowTag;
use breccia_types::edit::{Changed, Edit, Guard, UniqueValue};
use breccia_types::table::TableRef;
use breccia_types::wire::{DecodeError, Reader, Writer};

use crate::edits::{LastAction, put_action, take_action};

const NO_GUARD: u8 = 0;
const VALUE: u8 = 1;
const CHANGES: u8 = 2;
const HOLDS: u8 = 3;
const LACKS: u8 = 4;
const TAG: u8 = 5;
const EXISTS: u8 = 6;

pub(super) fn put_edit(to: &mut Writer<'_>, edit: &Edit, last: &mut LastAction) {
    edit.table.put(to);
    to.put_bytes(&edit.key);
    to.put_option(last.advance(edit), put_action);
    to.put_bytes(&edit.row);
    to.put_bytes(&edit.arguments);
    match &edit.guard {
        Guard::None => to.put_u8(NO_GUARD),
        Guard::Exists => to.put_u8(EXISTS),
        Guard::Value(value) => {
            to.put_u8(VALUE);
            to.put_option(value.as_ref(), |to, value| to.put_bytes(value));
        }
        Guard::Changes(changes) => {
            to.put_u8(CHANGES);
            to.put_bool(*changes);
        }
        Guard::Holds(value) => put_unique(to, HOLDS, value),
        Guard::Lacks(value) => put_unique(to, LACKS, value),
        Guard::Tag(tag) => {
            to.put_u8(TAG);
            to.put_array(&tag.0);
        }
    }
}

pub(super) fn take_edit(from: &mut Reader, last: &mut LastAction) -> Result<Edit, DecodeError> {
    let table = TableRef::take(from)?;
    let key = from.take_bytes()?;
    if let Some(action) = from.take_option(take_action)? {
        last.0 = Some(Arc::new(action));
    }
    let action = last.0.clone().ok_or_else(|| from.unknown("action", 0))?;
    let row = from.take_bytes()?;
    let arguments = from.take_bytes()?;
    let guard = match from.take_u8()? {
        NO_GUARD => Guard::None,
        EXISTS => Guard::Exists,
        VALUE => Guard::Value(from.take_option(Reader::take_bytes)?),
        CHANGES => Guard::Changes(from.take_bool()?),
        HOLDS => Guard::Holds(take_unique(from)?),
        LACKS => Guard::Lacks(take_unique(from)?),
        TAG => Guard::Tag(RowTag(from.take_array()?)),
        tag => return Err(from.unknown("guard", tag)),
    };
    Ok(Edit { table, key, action, row, arguments, guard })
}

fn put_unique(to: &mut Writer<'_>, tag: u8, value: &UniqueValue) {
    to.put_u8(tag);
    to.put_varint(value.constraint.into());
    to.put_array(&value.digest);
}

fn take_unique(from: &mut Reader) -> Result<UniqueValue, DecodeError> {
    Ok(UniqueValue { constraint: from.take_number()?, digest: from.take_array()? })
}

pub(super) fn put_changed(to: &mut Writer<'_>, changed: &Changed) {
    to.put_varint(changed.index.into());
    to.put_bytes(&changed.key);
    to.put_bytes(&changed.row);
}

pub(super) fn take_changed(from: &mut Reader) -> Result<Changed, DecodeError> {
    Ok(Changed { index: from.take_number()?, key: from.take_bytes()?, row: from.take_bytes()? })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::unique::ENTRIES;

    #[test]
    fn the_guards_of_unique_constraints_have_a_stable_format() {
        let digest = *b"abcdefghijklmnop";
        let value = UniqueValue { constraint: 2, digest };
        for (guard, expected) in [
            (Guard::Holds(value), "\x03\x02abcdefghijklmnop"),
            (Guard::Lacks(value), "\x04\x02abcdefghijklmnop"),
            (Guard::Exists, "\x06"),
            (Guard::Tag(RowTag(digest)), "\x05abcdefghijklmnop"),
        ] {
            let edit = Edit { guard, ..Edit::new(ENTRIES.table, "k".into(), Arc::default()) };
            let mut encoded = Vec::new();
            put_edit(&mut Writer::new(&mut encoded), &edit, &mut LastAction::default());
            assert!(encoded.ends_with(expected.as_bytes()));
            let mut from = Reader::new(Bytes::from(encoded));
            assert_eq!(take_edit(&mut from, &mut LastAction::default()).unwrap(), edit);
        }
    }
}
