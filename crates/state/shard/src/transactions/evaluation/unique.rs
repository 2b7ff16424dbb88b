//! Verifies that a transaction claims every unique value that it leaves in a row.

use breccia_store::{StoredRow, Transaction};
use breccia_types::edit::{Edit, Guard, IfPresent, UniqueValue};
use breccia_types::kv::{Expiry, KvWrite};

use super::{Evaluation, RowId, Stop, check_tag};
use crate::typed::{Enforcer, RowCodec};

/// The unique values of a row that the transaction writes.
pub(super) struct Values {
    /// The values that the row had before the transaction, and those that are claimed for it.
    allowed: Vec<UniqueValue>,
    current: Vec<UniqueValue>,
}

impl Values {
    pub(super) fn lacks_claim(&self) -> bool {
        self.current.iter().any(|value| !self.allowed.contains(value))
    }
}

impl Evaluation {
    pub(super) fn track_edit(
        &mut self,
        typed: &mut Enforcer,
        edit: &Edit,
        old: Option<&[u8]>,
        new: Option<&[u8]>,
    ) {
        let Some(codec) = typed.codec(edit.table.id) else { return };
        let is_update = old.is_some() && edit.action.if_present == IfPresent::Update;
        if !is_update || self.editor.assigns_unique(codec.schema()) {
            self.track(codec, RowId { table: edit.table.id, key: edit.key.clone() }, old, new);
        }
    }

    /// Also makes the write visible to the edits that follow it.
    pub(super) fn track_write(
        &mut self,
        transaction: &Transaction<'_>,
        typed: &mut Enforcer,
        write: &KvWrite,
    ) -> Result<(), Stop> {
        let Some((table, key)) = write.table().zip(write.key()) else { return Ok(()) };
        let Some(codec) = typed.unique_codec(table.id) else { return Ok(()) };
        let stored =
            |value, expiry: Expiry| StoredRow { value, expires_at: transaction.resolve(expiry) };
        let new = match write {
            KvWrite::Put { value, expiry, .. }
            | KvWrite::CompareAndSet { new: Some(value), expiry, .. } => {
                Some(stored(value.clone(), *expiry))
            }
            _ => None,
        };
        let id = RowId { table: table.id, key: key.clone() };
        let old = transaction.get(table, key).map_err(Stop::Store)?.map(|row| row.value);
        self.track(codec, id.clone(), old.as_deref(), new.as_ref().map(|row| &*row.value));
        self.edited.insert(id, new);
        Ok(typed.charge(table.id, key)?)
    }

    fn track(&mut self, codec: &mut RowCodec, id: RowId, old: Option<&[u8]>, new: Option<&[u8]>) {
        let first = || Values { allowed: values_of(codec, old), current: Vec::new() };
        let values = self.unique.entry(id).or_insert_with(first);
        values.current = values_of(codec, new);
    }

    /// Evaluates an edit that consists only of its guard.
    pub(super) fn guard_unique(
        &mut self,
        transaction: &Transaction<'_>,
        typed: &mut Enforcer,
        edit: &Edit,
        row: Option<&[u8]>,
    ) -> Result<(), Stop> {
        let Edit { table, key, .. } = edit;
        let codec = typed.codec(table.id).ok_or(Stop::Revision(table.id))?;
        let written = self.unique.get_mut(&RowId { table: table.id, key: key.clone() });
        let mut has = |value: UniqueValue| match &written {
            Some(values) => values.current.contains(&value),
            None => values_of(codec, row).contains(&value),
        };
        let holds = match edit.guard {
            Guard::Holds(value) => has(value),
            Guard::Lacks(value) => !has(value),
            Guard::Tag(tag) => check_tag(transaction, edit, tag).map(|()| true)?,
            _ => true,
        };
        match edit.guard {
            Guard::Lacks(value) if !holds && edit.action.if_present == IfPresent::Fail => {
                let error = codec.schema().duplicate_value(value);
                return Err(codec.violation(&error, &edit.row).into());
            }
            _ if !holds => return Err(Stop::Guard),
            Guard::Holds(value) => written.into_iter().for_each(|it| it.allowed.push(value)),
            _ => {}
        }
        // The key may be that of a row which the client must not know.
        Ok(typed.charge(table.id, &[])?)
    }
}

fn values_of(codec: &mut RowCodec, row: Option<&[u8]>) -> Vec<UniqueValue> {
    row.map(|row| codec.unique_values(row)).unwrap_or_default()
}
