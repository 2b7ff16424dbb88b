//! Determines the schema with which a table is restored, and brings its rows into that form.
//!
//! A schema change that was still checking rows is left out, because it had not been acknowledged
//! and might have failed. One that was rewriting rows is completed as they are read.

use std::borrow::Cow;
use std::sync::Arc;

use breccia_meta::ClusterState;
use breccia_meta::rules::typed::identities::{self, Counter};
use breccia_meta::rules::typed::{RestoredSchema, history, mirrored, renamed_columns};
use breccia_schema::{Change, Error, PackedRow, Schema, SqlState, Value};
use breccia_shard::machine::read_applied;
use breccia_shard::typed::RowCodec;
use breccia_store::Engine;
use breccia_types::{Index, IndexColumn, ShardId, Table, TableId, Timestamp, Violation};
use bytes::Bytes;

use super::blocking::Blocking;
use super::error::RestoreError;
use super::scratch::Scratch;
use super::source::Fetcher;

/// What the meta shards of backups say about the schema of one table.
pub(super) struct RecordedSchema {
    table: TableId,
    family: TableId,
    schema: Option<Schema>,
    counters: Vec<Counter>,
    /// The timestamp of the meta shard in the earlier backup.
    applied: Timestamp,
}

/// The rows of a typed table in a backup.
pub(super) struct TypedRows {
    codec: RowCodec,
    pub(super) restored: RestoredSchema,
}

impl RecordedSchema {
    /// Reads the meta shard with this state, which `scratch` must have loaded.
    pub(super) async fn read(
        scratch: &Blocking<Scratch>,
        fetcher: &Fetcher,
        state: &ClusterState,
        table: TableId,
    ) -> Result<Self, RestoreError> {
        let schema = state.schema(table).map(|schema| Schema::clone(schema));
        let family = state.rules.typed.family(table);
        let of = fetcher.shard(ShardId::META);
        let reading = scratch.run(move |scratch| {
            let meta = scratch.engine.open_shard(ShardId::META)?;
            let counters =
                identities::read(meta.as_ref(), family).map_err(|it| of.meta_error(it))?;
            Ok(Self {
                table,
                family,
                schema,
                counters,
                applied: read_applied(meta.as_ref())?.timestamp,
            })
        });
        reading.await
    }

    /// Follows the schema changes up to a moment. `scratch` must have the meta shard of a later
    /// backup.
    pub(super) async fn advance(
        mut self,
        scratch: &Blocking<Scratch>,
        later: &Fetcher,
        moment: Timestamp,
    ) -> Result<Self, RestoreError> {
        let of = later.shard(ShardId::META);
        let reading = scratch.run(move |scratch| {
            let meta = scratch.engine.open_shard(ShardId::META)?;
            let changes = history::last_changes(meta.as_ref(), self.applied, moment);
            if let Some(change) = changes.map_err(|it| of.meta_error(it))?.remove(&self.table) {
                self.schema = change.schema;
            }
            // Rows that were deleted by the moment may have used further values.
            let counters =
                identities::read(meta.as_ref(), self.family).map_err(|it| of.meta_error(it))?;
            if !counters.is_empty() {
                self.counters = counters;
            }
            Ok(self)
        });
        reading.await
    }

    /// Returns `None` if the table is restored without a schema.
    pub(super) fn into_rows(self) -> Option<TypedRows> {
        let recorded = self.schema?;
        let of_rows = match recorded.change {
            None | Some(Change::Rewrite(_)) => recorded,
            Some(_) => recorded.abandoned()?,
        };
        let schema = of_rows.renewed();
        let counters =
            schema.columns.iter().filter_map(|it| Counter::of(it, &self.counters)).collect();
        let restored = RestoredSchema { schema, counters };
        Some(TypedRows { codec: RowCodec::new(Arc::new(of_rows.validated_only())), restored })
    }
}

impl TypedRows {
    /// Returns the table with the restored columns.
    pub(super) fn describe(&self, table: &Table) -> Table {
        Table { options: mirrored(table.options.clone(), &self.restored.schema), ..table.clone() }
    }

    /// Returns the indexes in `state` whose columns are restored, under their restored names.
    pub(super) fn indexes(&self, state: &ClusterState, table: &Table) -> Vec<Index> {
        let earlier = state.schema(table.id).map(Arc::as_ref);
        let declared = state.rules.indexes(table.id).iter().filter(|index| !index.is_implied());
        let renamed = declared.filter_map(|index| {
            let names = renamed_columns(index, earlier, Some(&self.restored.schema))?;
            let columns = names.iter().map(|name| IndexColumn::of(name, &table.options.columns));
            Some(Index { columns: columns.collect(), ..index.clone() })
        });
        renamed.collect()
    }

    /// Converts a row or a version to the JSON that clients see, and raises the counters to its
    /// identities. With `must_fit`, a row that violates the schema is an error.
    pub(super) fn restore(
        &mut self,
        key: &[u8],
        row: &mut Bytes,
        must_fit: bool,
    ) -> Result<(), Box<Violation>> {
        if must_fit {
            let last_id = self.codec.schema().last_column_id;
            if PackedRow::parse(row).is_ok_and(|row| row.highest_id() > last_id) {
                let message = "the row has more columns than its table";
                let error = Error::new(SqlState::UNDEFINED_COLUMN, message);
                return Err(self.codec.violation(&error, key));
            }
            self.codec.admit(key, row)?;
        }
        if let Ok(Some(rewritten)) = self.codec.rewrite(key, row) {
            *row = rewritten.into();
        }
        self.raise_counters(key, row);
        if let Cow::Owned(json) = self.codec.show(key, row)? {
            *row = json.into();
        }
        Ok(())
    }

    fn raise_counters(&mut self, key: &[u8], row: &[u8]) {
        let RestoredSchema { schema, counters } = &mut self.restored;
        if counters.is_empty() {
            return;
        }
        let values = self.codec.decode(key, row).unwrap_or_default();
        let identities = schema.columns.iter().zip(values).filter(|(it, _)| it.identity.is_some());
        for (counter, (column, value)) in counters.iter_mut().zip(identities) {
            if let (Value::Int(used), Some(identity)) = (value, column.identity) {
                counter.last = identity.steps.later(counter.last, used);
            }
        }
    }
}
