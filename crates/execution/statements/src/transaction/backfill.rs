//! Decides whether the buffered writes of a live table may commit ahead of its schema change.

use std::sync::Arc;

use breccia_postgres_values::{Result, Value};
use breccia_schema::{Schema, error_of};
use breccia_shard::typed::RowCodec;
use breccia_types::TableId;
use bytes::Bytes;

use super::Transaction;
use super::log::{Entry, Log};
use crate::Request;

/// A committed row that the transaction has changed.
struct Update {
    key: Bytes,
    old: Bytes,
    new: Bytes,
}

impl Transaction {
    /// Whether a table's writes only add rows, replace nulls, or set columns that the transaction
    /// has added. To know those columns, this must be called before every change of the schema.
    pub(crate) async fn only_fills(&self, table: TableId, request: Request<'_>) -> Result<bool> {
        let Some(schema) = self.node.catalog().schema_of(table) else {
            return Ok(!self.has_written(table));
        };
        let first = self.first_schema(table, &schema);
        if self.buffer.lock().spilled.get(&table).is_some_and(|spilled| !spilled.only_fills) {
            return Ok(false);
        }
        let Some(updates) = self.updates(table) else { return Ok(false) };
        if updates.is_empty() {
            return Ok(true);
        }
        let comparing = request.compute(move |_, budget| {
            let columns = schema.columns.iter();
            let added = Vec::from_iter(columns.map(|it| first.position_of(it.id).is_none()));
            let mut codec = RowCodec::new(schema);
            for Update { key, old, new } in updates {
                budget.check()?;
                let old = codec.decode(&key, &old).map_err(|it| error_of(&it))?;
                let new = codec.decode(&key, &new).map_err(|it| error_of(&it))?;
                for ((old, new), &is_added) in old.iter().zip(&new).zip(&added) {
                    if !is_added && *old != Value::Null && old != new {
                        return Ok(false);
                    }
                }
            }
            Ok(true)
        });
        comparing.await
    }

    fn first_schema(&self, table: TableId, present: &Arc<Schema>) -> Arc<Schema> {
        let mut definitions = self.definitions.lock();
        Arc::clone(definitions.first_schemas.entry(table).or_insert_with(|| Arc::clone(present)))
    }

    /// Returns `None` if a committed row is deleted.
    fn updates(&self, table: TableId) -> Option<Vec<Update>> {
        let buffer = self.buffer.lock();
        let mut updates = Vec::new();
        for Entry { edit, row, stored, .. } in
            buffer.logs.get(&table).into_iter().flat_map(Log::rows)
        {
            if let Some(old) = stored.as_ref().map(|it| it.value.clone()) {
                updates.push(Update { key: edit.key.clone(), old, new: row.value.clone()? });
            }
        }
        Some(updates)
    }
}
