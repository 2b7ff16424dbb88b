//! Adds a statement to a transaction, and reads the rows on which its result depends.

use std::sync::Arc;

use breccia_node::Identity;
use breccia_postgres_values::{Error, SqlState};
use breccia_schema::{UniqueValue, violation};
use breccia_shard::typed::RowCodec;
use breccia_types::edit::{Changed, Edit, IfPresent};
use breccia_types::kv::Row;
use breccia_types::limits::{TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX};
use breccia_types::lock::RowMode;
use breccia_types::{RequestError, Table};
use bytes::Bytes;

use super::commit::conflict;
use super::locks::mode_of;
use super::log::Log;
use super::trial::Trial;
use super::{Size, Transaction};
use crate::Request;
use crate::duplicates::describe_row;
use crate::errors::definite;

/// The edits that are evaluated before other tasks get the thread.
const EDITS_PER_TURN: usize = 64;

type Result<T> = std::result::Result<T, RequestError>;

impl Transaction {
    /// Buffers all edits of a statement or none, and returns what committing them would. The rows
    /// stay locked after an error, so that a statement which is planned again finds them unchanged.
    pub(crate) async fn apply(
        &self,
        table: &Arc<Table>,
        edits: Vec<Edit>,
        codec: Option<RowCodec>,
        request: Request<'_>,
    ) -> Result<Vec<Changed>> {
        self.node.transactions().admit(table, &edits).await.map_err(failed_read)?;
        self.apply_admitted(table, edits, codec, request).await
    }

    /// Like [`Transaction::apply`], for edits that need no permission.
    pub(crate) async fn apply_admitted(
        &self,
        table: &Arc<Table>,
        edits: Vec<Edit>,
        codec: Option<RowCodec>,
        request: Request<'_>,
    ) -> Result<Vec<Changed>> {
        let revision = codec.as_ref().map(|codec| codec.schema().revision);
        if edits.iter().any(|edit| edit.action.revision != revision) {
            return Err(RequestError::SchemaChanged { id: table.id });
        }
        self.follow_rewrites();
        self.check_revision(table, revision)?;
        self.take_snapshot().await.map_err(rejection)?;
        let mark = self.mark();
        let mut trial = Trial::new(table.id, codec, request.lock_options(self.tick()));
        let is_upsert = |edit: &Edit| {
            mode_of(edit) == RowMode::Upsert && edit.action.if_present == IfPresent::Update
        };
        let keeps_all = edits.iter().any(is_upsert);
        let result = self.try_edits(table, edits, &mut trial).await;
        if result.is_err() {
            self.undo_edits(mark);
        } else if let Some(watch) = trial.watch.take() {
            self.buffer.lock().suspects.add(watch.suspects);
        }
        let releasing = {
            let buffer = self.buffer.lock();
            let latest = |key: &Bytes| buffer.logs.get(&table.id)?.latest(key).map(|it| it.stamp);
            let keeps = |of, key: &Bytes| match &result {
                Ok(()) => of != table.id || keeps_all || latest(key) > Some(mark),
                Err(RequestError::TransactionTooLarge { .. }) => false,
                Err(_) => of == table.id,
            };
            self.locks.release_from(trial.options.stamp, keeps)
        };
        releasing.done().await;
        result.map(|()| trial.changed)
    }

    /// Keeps buffered rows valid after the end of a rewrite, which changes only the revision.
    pub(super) fn follow_rewrites(&self) {
        let buffer = &mut *self.buffer.lock();
        for log in buffer.logs.values_mut() {
            if let Some(earlier) = &log.rewritten
                && let Some(present) = self.node.catalog().schema_of(log.table.id)
                && log.revision() == Some(earlier.revision)
                && present.revision != earlier.revision
                && *present == earlier.advanced()
            {
                log.set_revision(present.revision, &mut buffer.overlay);
            }
        }
    }

    pub(super) fn check_revision(&self, table: &Table, revision: Option<u64>) -> Result<()> {
        let buffer = self.buffer.lock();
        let spilled = buffer.spilled.get(&table.id).map(|spilled| spilled.revision);
        let first = spilled.or_else(|| buffer.logs.get(&table.id).map(Log::revision));
        if first.is_none_or(|first| super::spill::is_same_base(first, revision)) {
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
        let committed = self.lock_edited(table, &edits, trial).await?;
        // The holder of a lock may have altered the table.
        let revision = trial.codec.as_ref().map(|codec| codec.schema().revision);
        if self.schema_of(table.id).map(|schema| schema.revision) != revision {
            return Err(RequestError::SchemaChanged { id: table.id });
        }
        for (index, (edit, row)) in edits.into_iter().zip(committed).enumerate() {
            self.try_edit(table, edit, row, trial)?;
            if (index + 1).is_multiple_of(EDITS_PER_TURN) {
                self.reserve(0).await.map_err(rejection)?;
                tokio::task::yield_now().await;
            }
        }
        if !(trial.gained.is_empty() && trial.lost.is_empty()) {
            Box::pin(self.check_unique(table, trial)).await?;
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
        let log = buffer.logs.entry(table.id).or_insert_with(|| {
            Log::new(Arc::clone(table), trial.codec.as_ref().map(RowCodec::schema))
        });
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

    /// Fails if one of these rows of the snapshot is gone, so that its key is no duplicate.
    pub(crate) async fn check_present(&self, table: &Table, rows: &[Option<Row>]) -> Result<()> {
        if !self.has_snapshot() || self.is_private(table.id) {
            return Ok(());
        }
        let keys = Vec::from_iter(rows.iter().flatten().map(|row| row.key.clone()));
        let node = self.with_spills(&self.node.asked_by(Identity::Internal));
        let present = node.scans().get_latest(table, &keys, TRANSACTION_BYTES_MAX).await;
        if present.map_err(failed_read)?.iter().all(Option::is_some) {
            return Ok(());
        }
        Err(rejection(conflict("a concurrent delete")))
    }

    /// Reads as a shard does for an admitted edit, which need not have the permission to read.
    pub(super) async fn fetch(&self, table: &Table, keys: &[Bytes]) -> Result<Vec<Option<Row>>> {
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

    /// Locks the unique values that a statement changes, and reports a duplicate among them.
    async fn check_unique(&self, table: &Arc<Table>, trial: &mut Trial) -> Result<()> {
        let Trial { codec: Some(codec), options, gained: values, lost, rekeyed, .. } = trial else {
            return Ok(());
        };
        self.lock_rekeyed(table, rekeyed, *options).await?;
        self.lock_values(table.id, &[&values[..], lost].concat(), *options).await?;
        if values.is_empty() {
            return Ok(());
        }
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
                *row = entry.to_row();
            }
        }
        Ok(rows)
    }

    /// Returns the key of the row that has each unique value now, regardless of the snapshot and of
    /// the user's permissions.
    pub(crate) async fn latest_holders(
        &self,
        table: &Arc<Table>,
        values: &[UniqueValue],
    ) -> Result<Vec<Option<Bytes>>> {
        let node = self.node.asked_by(Identity::Internal);
        let transactions = node.transactions().holding(&self.locks, false);
        let stored = transactions.holders(table, values).await.map_err(failed_read)?;
        let buffer = self.buffer.lock();
        let log = buffer.logs.get(&table.id);
        let holder = |(value, stored): (&UniqueValue, Option<Row>)| {
            let buffered = log.and_then(|log| log.holders(*value).next());
            let stored = stored.filter(|row| buffer.overlay.get(table.id, &row.key).is_none());
            buffered.map(|entry| entry.edit.key.clone()).or(stored.map(|row| row.key))
        };
        Ok(values.iter().zip(stored).map(holder).collect())
    }

    async fn unbuffered_holders(
        &self,
        table: &Arc<Table>,
        values: &[UniqueValue],
    ) -> Result<Vec<Option<Row>>> {
        let transactions = self.node.transactions().holding(&self.locks, false);
        let mut rows = transactions.holders(table, values).await.map_err(failed_read)?;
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
    pub(crate) fn substitute(&self, table: &Table, keys: &[Bytes], rows: &mut [Option<Row>]) {
        let buffer = self.buffer.lock();
        let log = buffer.logs.get(&table.id);
        for (key, row) in keys.iter().zip(rows) {
            if let Some(entry) = log.and_then(|log| log.latest(key)) {
                *row = entry.to_row();
            }
        }
    }
}

/// Keeps a read's timeout from being taken for the unknown outcome of a write.
pub(super) fn failed_read(error: RequestError) -> RequestError {
    match error {
        RequestError::TableDropped { .. } | RequestError::SchemaChanged { .. } => error,
        error => rejection(definite(error)),
    }
}

/// Carries an error to the client with its SQLSTATE.
pub(super) fn rejection(error: Error) -> RequestError {
    violation(&error, &[]).into()
}
