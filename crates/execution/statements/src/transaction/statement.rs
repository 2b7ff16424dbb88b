//! Adds a statement to a transaction, and reads the rows on which its result depends.

use std::sync::Arc;

use breccia_node::Identity;
use breccia_postgres_values::{Error, SqlState};
use breccia_schema::{Key, UniqueValue, violation};
use breccia_shard::typed::RowCodec;
use breccia_types::edit::{Changed, Edit, IfAbsent, IfPresent};
use breccia_types::kv::Row;
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use breccia_types::{RequestError, Table};
use bytes::Bytes;

use super::commit::conflict;
use super::log::Log;
use super::trial::Trial;
use super::{Size, Transaction};
use crate::duplicates::describe_row;
use crate::errors::definite;

/// The edits that are evaluated before other tasks get the thread.
const EDITS_PER_TURN: usize = 64;

type Result<T> = std::result::Result<T, RequestError>;

impl Transaction {
    /// Buffers all edits of a statement or none, and returns what committing them would.
    pub(crate) async fn apply(&self, table: &Arc<Table>, edits: Vec<Edit>) -> Result<Vec<Changed>> {
        let codec =
            self.node.catalog().schema_of(table.id).map(|it| RowCodec::named(&table.name, it));
        self.apply_with(table, edits, codec, false).await
    }

    /// Like [`Transaction::apply`]. With `reveals_rows`, the values of changed rows are guarded.
    pub(crate) async fn apply_with(
        &self,
        table: &Arc<Table>,
        edits: Vec<Edit>,
        codec: Option<RowCodec>,
        reveals_rows: bool,
    ) -> Result<Vec<Changed>> {
        let revision = codec.as_ref().map(|codec| codec.schema().revision);
        if edits.iter().any(|edit| edit.action.revision != revision) {
            return Err(RequestError::SchemaChanged { id: table.id });
        }
        self.check_revision(table, revision)?;
        self.take_snapshot().await.map_err(rejection)?;
        self.node.transactions().admit(table, &edits).await.map_err(failed_read)?;
        let mark = self.mark();
        let mut trial = Trial::new(codec, reveals_rows, self.tick());
        self.try_edits(table, edits, &mut trial).await.inspect_err(|_| self.undo_edits(mark))?;
        Ok(trial.changed)
    }

    fn check_revision(&self, table: &Table, revision: Option<u64>) -> Result<()> {
        let buffer = self.buffer.lock();
        let first = buffer.logs.get(&table.id).and_then(|log| log.edits().next());
        if first.is_none_or(|edit| edit.action.revision == revision) {
            return Ok(());
        }
        let message = format!("table \"{}\" was altered during the transaction", table.name);
        Err(rejection(Error::new(SqlState::SERIALIZATION_FAILURE, message)))
    }

    async fn try_edits(
        &self,
        table: &Arc<Table>,
        edits: Vec<Edit>,
        trial: &mut Trial,
    ) -> Result<()> {
        let committed = self.committed_rows(table, &edits, trial).await?;
        for (index, (edit, row)) in edits.into_iter().zip(committed).enumerate() {
            self.try_edit(table, edit, row, trial)?;
            if (index + 1).is_multiple_of(EDITS_PER_TURN) {
                self.reserve(0).await.map_err(rejection)?;
                tokio::task::yield_now().await;
            }
        }
        if let Some(codec) = trial.codec.as_ref().filter(|_| !trial.gained.is_empty()) {
            Box::pin(self.check_unique(table, codec, &trial.gained)).await?;
        }
        self.reserve(0).await.map_err(rejection)
    }

    fn try_edit(
        &self,
        table: &Arc<Table>,
        edit: Edit,
        committed: Option<Row>,
        trial: &mut Trial,
    ) -> Result<()> {
        let buffer = &mut *self.buffer.lock();
        let log = buffer.logs.entry(table.id).or_insert_with(|| Log::new(Arc::clone(table)));
        trial.edit(edit, committed, log, &mut buffer.overlay)?;
        if log.is_empty() {
            buffer.logs.remove(&table.id);
        }
        let Size { steps, bytes } = buffer.size();
        if steps > TRANSACTION_COMMANDS_MAX || bytes > TRANSACTION_BYTES_MAX {
            return Err(RequestError::TransactionTooLarge { commands: steps, bytes });
        }
        Ok(())
    }

    /// Returns the committed row for each edit, except for rows that are buffered.
    async fn committed_rows(
        &self,
        table: &Arc<Table>,
        edits: &[Edit],
        trial: &Trial,
    ) -> Result<Vec<Option<Row>>> {
        let only_inserts = edits.iter().all(|edit| edit.action.if_present == IfPresent::Fail);
        if only_inserts
            && trial.codec.as_ref().is_some_and(|it| matches!(it.schema().key, Key::Generated))
        {
            return Ok(vec![None; edits.len()]);
        }
        let overlay = self.overlay();
        let is_new = |key: &Bytes| overlay.get(table.id, key).is_none();
        let keys = Vec::from_iter(edits.iter().map(|edit| edit.key.clone()).filter(is_new));
        let rows = self.fetch(table, &keys).await?;
        if edits.iter().any(is_insert) {
            self.check_present(table, &rows).await?;
        }
        let mut rows = rows.into_iter();
        Ok(edits
            .iter()
            .map(|edit| if is_new(&edit.key) { rows.next().flatten() } else { None })
            .collect())
    }

    /// Fails if one of these rows of the snapshot is gone, so that its key is no duplicate.
    pub(crate) async fn check_present(&self, table: &Table, rows: &[Option<Row>]) -> Result<()> {
        if !self.has_snapshot() || self.is_private(table.id) {
            return Ok(());
        }
        let keys = Vec::from_iter(rows.iter().flatten().map(|row| row.key.clone()));
        let node = self.node.asked_by(Identity::Internal);
        let present = node.scans().get_latest(table, &keys, TRANSACTION_BYTES_MAX).await;
        if present.map_err(failed_read)?.iter().all(Option::is_some) {
            return Ok(());
        }
        Err(rejection(conflict("a concurrent delete")))
    }

    /// Reads as a shard does for an admitted edit, which need not have the permission to read.
    async fn fetch(&self, table: &Table, keys: &[Bytes]) -> Result<Vec<Option<Row>>> {
        let node = self.node.asked_by(Identity::Internal);
        let rows = self.committed(&node, table, keys).await;
        rows.map_err(|error| match error {
            RequestError::InvalidArgument { argument: "keys", .. } => {
                RequestError::TransactionTooLarge {
                    commands: keys.len(),
                    bytes: TRANSACTION_BYTES_MAX,
                }
            }
            error => failed_read(error),
        })
    }

    /// Reports a duplicate at its statement. Only the commit can rule one out.
    async fn check_unique(
        &self,
        table: &Arc<Table>,
        codec: &RowCodec,
        values: &[UniqueValue],
    ) -> Result<()> {
        let committed = self.unbuffered_holders(table, values).await?;
        let buffer = self.buffer.lock();
        let Some(log) = buffer.logs.get(&table.id) else { return Ok(()) };
        for (&value, other) in values.iter().zip(committed) {
            if let Some(second) = log.holders(value).nth(usize::from(other.is_none())) {
                let error = codec.schema().duplicate_value(value);
                let mut found = codec.violation(&error, &second.edit.key);
                let row = second.row.value.as_deref().unwrap_or_default();
                found.detail = describe_row(&self.node, table, codec, &found, row);
                return Err(found.into());
            }
        }
        Ok(())
    }

    /// Returns the row that has each unique value as this transaction sees it, for `on conflict`.
    pub(crate) async fn holders(
        &self,
        table: &Arc<Table>,
        values: &[UniqueValue],
    ) -> Result<Vec<Option<Row>>> {
        let mut rows = self.unbuffered_holders(table, values).await?;
        let mut buffer = self.buffer.lock();
        buffer.has_arbitrated = true;
        let Some(log) = buffer.logs.get(&table.id) else { return Ok(rows) };
        for (row, &value) in rows.iter_mut().zip(values) {
            if let Some(entry) = log.holders(value).next() {
                *row = entry.read_back(table, &buffer.overlay).map_err(rejection)?;
            }
        }
        Ok(rows)
    }

    async fn unbuffered_holders(
        &self,
        table: &Arc<Table>,
        values: &[UniqueValue],
    ) -> Result<Vec<Option<Row>>> {
        let mut rows =
            self.node.transactions().holders(table, values).await.map_err(failed_read)?;
        let overlay = self.overlay();
        for holder in &mut rows {
            holder.take_if(|row| overlay.get(table.id, &row.key).is_some());
        }
        if let Some(snapshot) = overlay.snapshot_of(table) {
            snapshot.record_unique(table.id, values);
            self.check_visible(table, &rows).await?;
        }
        Ok(rows)
    }

    /// Fails unless the snapshot has these present rows. One that the user may not read is empty.
    async fn check_visible(&self, table: &Table, rows: &[Option<Row>]) -> Result<()> {
        let keys = Vec::from_iter(rows.iter().flatten().map(|row| row.key.clone()));
        let visible = self.fetch(table, &keys).await?;
        let is_same = |(present, visible): (&Row, Option<Row>)| {
            visible.is_some_and(|it| present.value.is_empty() || it.value == present.value)
        };
        if rows.iter().flatten().zip(visible).all(is_same) {
            return Ok(());
        }
        Err(rejection(conflict("a concurrent update")))
    }

    /// Turns the committed rows of `keys` into those that this transaction sees.
    pub(crate) fn substitute(
        &self,
        table: &Arc<Table>,
        keys: &[Bytes],
        rows: &mut [Option<Row>],
    ) -> std::result::Result<(), Error> {
        let buffer = self.buffer.lock();
        let log = buffer.logs.get(&table.id);
        for (key, row) in keys.iter().zip(rows) {
            if let Some(entry) = log.and_then(|log| log.latest(key)) {
                *row = entry.read_back(table, &buffer.overlay)?;
            }
        }
        Ok(())
    }
}

fn is_insert(edit: &Edit) -> bool {
    edit.action.if_absent == IfAbsent::Insert
        && matches!(edit.action.if_present, IfPresent::Fail | IfPresent::Skip)
}

/// Keeps a read's timeout from being taken for the unknown outcome of a write.
fn failed_read(error: RequestError) -> RequestError {
    match error {
        RequestError::TableDropped { .. } | RequestError::SchemaChanged { .. } => error,
        error => rejection(definite(error)),
    }
}

/// Carries an error to the client with its SQLSTATE.
pub(super) fn rejection(error: Error) -> RequestError {
    violation(&error, &[]).into()
}
