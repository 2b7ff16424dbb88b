//! Notices the changes of a statement that concern foreign keys.

use std::collections::VecDeque;
use std::sync::Arc;

use breccia_postgres_values::{Value, order};
use breccia_schema::{ColumnId, Schema};
use breccia_shard::typed::RowCodec;
use breccia_types::edit::{Edit, IfPresent, Report};
use breccia_types::{RequestError, TableId};
use bytes::Bytes;

use super::{Event, Suspect};

/// Observes the edits of one table that has foreign keys or is referenced by some.
pub(super) struct Watch {
    table: TableId,
    stamp: u64,
    codec: RowCodec,
    /// The rows that have left their keys. They arrive in the same order, before any other insert
    /// that fails on a duplicate.
    departed: VecDeque<Vec<Value>>,
    pub(super) suspects: Vec<Suspect>,
}

impl Watch {
    pub(super) fn new(table: TableId, codec: &RowCodec, stamp: u64) -> Option<Self> {
        codec.schema().has_links().then(|| Self {
            table,
            stamp,
            codec: codec.clone(),
            departed: VecDeque::new(),
            suspects: Vec::new(),
        })
    }

    /// Notes an edit that has changed its row.
    pub(super) fn note(
        &mut self,
        edit: &Edit,
        old: Option<&Bytes>,
        new: Option<&Bytes>,
    ) -> Result<(), RequestError> {
        let schema = Arc::clone(self.codec.schema());
        let action = &edit.action;
        let departs = action.if_present == IfPresent::Delete && action.report == Report::Nothing;
        let arrives = action.if_present == IfPresent::Fail && !self.departed.is_empty();
        if old.is_none() && !arrives && schema.foreign_keys.is_empty() {
            return Ok(());
        }
        let mut decode = |row: &Bytes| self.codec.decode(&edit.key, row);
        let mut old = old.map(&mut decode).transpose()?;
        let new = new.map(decode).transpose()?;
        if departs {
            self.departed.extend(old);
            return Ok(());
        }
        if arrives {
            old = self.departed.pop_front();
        }
        if let Some(old) = &old {
            self.note_parent(&schema, old, new.as_deref());
        }
        if let Some(new) = &new {
            // Whoever deletes the parent meanwhile would find a moved row under neither key.
            self.note_child(&schema, old.as_deref().filter(|_| !arrives), new);
        }
        Ok(())
    }

    fn note_parent(&mut self, schema: &Schema, old: &[Value], new: Option<&[Value]>) {
        for referrer in &schema.referrers {
            let columns = &referrer.columns;
            let values = values_of(schema, columns, old);
            let event = match new {
                _ if values.iter().any(Value::is_null) => continue,
                Some(new) if are_equal(schema, columns, old, new) => continue,
                Some(new) => Event::Changed(values_of(schema, columns, new)),
                None => Event::Deleted,
            };
            self.suspects.push(Suspect::new(referrer.id, self.table, self.stamp, event, values));
        }
    }

    fn note_child(&mut self, schema: &Schema, old: Option<&[Value]>, new: &[Value]) {
        for key in &schema.foreign_keys {
            let values = values_of(schema, &key.columns, new);
            let nulls = values.iter().filter(|value| value.is_null()).count();
            let is_exempt = if key.matches_fully { nulls == values.len() } else { nulls > 0 };
            if !is_exempt && old.is_none_or(|old| !are_equal(schema, &key.columns, old, new)) {
                let event = Event::Referenced;
                self.suspects.push(Suspect::new(key.id, self.table, self.stamp, event, values));
            }
        }
    }
}

fn values_of(schema: &Schema, columns: &[ColumnId], row: &[Value]) -> Box<[Value]> {
    let value = |id: &ColumnId| schema.position_of(*id).and_then(|at| row.get(at)).cloned();
    columns.iter().map(|id| value(id).into()).collect()
}

fn are_equal(schema: &Schema, columns: &[ColumnId], old: &[Value], new: &[Value]) -> bool {
    let pairs = schema.columns.iter().zip(old.iter().zip(new));
    pairs.filter(|(column, _)| columns.contains(&column.id)).all(|(column, (old, new))| {
        old == new || order::key(old, column.ty) == order::key(new, column.ty)
    })
}
