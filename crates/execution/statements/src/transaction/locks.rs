//! Locks the rows, unique values and tables that a transaction's statements use.

use std::collections::HashSet;
use std::sync::Arc;

use breccia_node::{LockError, LockOptions, LockedRow, Releasing};
use breccia_postgres_dialect::write::Isolation;
use breccia_postgres_values::{Error, SqlState};
use breccia_reader::overlay::BufferedRow;
use breccia_schema::{Key, UniqueValue};
use breccia_shard::unique::{ENTRIES, EntryId, Location};
use breccia_types::access::Keys;
use breccia_types::edit::{Edit, IfAbsent, IfPresent};
use breccia_types::kv::Row;
use breccia_types::lock::{RowMode, TableMode};
use breccia_types::sql_name::SqlName;
use breccia_types::{RequestError, Right, Table, TableId, TableKind};
use bytes::Bytes;
use futures::FutureExt;

use super::commit::{conflict, placeholder};
use super::statement::{failed_read, rejection};
use super::trial::Trial;
use super::{Transaction, outgrown};
use crate::errors::{definite, error_of_lock};
use crate::{Request, Statements};

type Result<T, E = RequestError> = std::result::Result<T, E>;

/// Decides whether to wait for a row that is taken, given its position and its committed value.
type Waits<'a> = dyn FnMut(usize, Option<&Row>) -> bool + Send + 'a;

impl Statements {
    /// Runs `lock table`.
    pub(crate) async fn lock_tables(
        &self,
        names: &[String],
        (mode, waits): (TableMode, bool),
        request: Request<'_>,
    ) -> Result<(), Error> {
        let Some(transaction) = request.transaction else {
            let message = "LOCK TABLE can only be used in transaction blocks";
            return Err(Error::new(SqlState::NO_ACTIVE_SQL_TRANSACTION, message));
        };
        let right = if mode == TableMode::AccessShare { Right::Read } else { Right::Write };
        for name in names {
            self.node.access().check_right_on(right, name).map_err(definite)?;
            let mut table = self.node.table(name).await.map_err(definite)?;
            // The holder may have replaced the table.
            while self.lock_table(transaction, &table, (mode, waits), request).await? {
                let present = self.node.catalog().table_now(name).await.map_err(definite)?;
                if std::mem::replace(&mut table, present).id == table.id {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Takes the lock that a statement needs before it reads a table. Returns whether it has waited.
    pub(crate) async fn lock_for_use(
        &self,
        transaction: &Transaction,
        table: &Table,
        mode: TableMode,
        request: Request<'_>,
    ) -> Result<bool, Error> {
        if self.node.transactions().check_table(table).is_err() {
            return Ok(false);
        }
        self.lock_table(transaction, table, (mode, true), request).await
    }

    /// Returns whether another transaction has held the table, or has dropped it.
    async fn lock_table(
        &self,
        transaction: &Transaction,
        table: &Table,
        (mode, waits): (TableMode, bool),
        request: Request<'_>,
    ) -> Result<bool, Error> {
        // This mode only waits for another one, which such a table cannot have.
        let lockable = self.node.transactions().check_table(table).map_err(definite);
        if transaction.is_private(table.id)
            || transaction.locks.holds_table(table.id, mode)
            || (mode == TableMode::AccessShare && lockable.is_err())
        {
            return Ok(false);
        }
        lockable?;
        let options = request.lock_options(transaction.tick());
        let locking = transaction.locks.lock_table(table.to_ref(), mode, options, waits);
        match request.interruptible(locking.map(Ok::<_, Error>)).await? {
            Ok(true) if !waits => {
                let message = format!(
                    "could not obtain lock on relation \"{}\"",
                    SqlName::of(&table.name).name
                );
                Err(Error::new(SqlState::LOCK_NOT_AVAILABLE, message))
            }
            Err(LockError::Request(RequestError::TableDropped { .. })) => Ok(true),
            result => result.map_err(error_of_lock),
        }
    }

    /// Fails unless a locking clause can name a table.
    pub(crate) fn check_lockable(&self, table: &Table) -> Result<(), Error> {
        if matches!(table.options.kind, TableKind::Plain | TableKind::Versioned)
            && self.node.transactions().check_table(table).is_ok()
        {
            return Ok(());
        }
        Err(Error::unsupported(format!("locking the rows of \"{}\"", table.name))
            .with_detail("Queries cannot lock the rows of monoid, Redis or service tables."))
    }
}

impl Transaction {
    /// Releases the locks and the drafts that are newer than a savepoint, ahead of the rollback to it.
    pub fn release_after(&self, mark: u64) {
        self.definitions.lock().return_to(mark);
        self.release_locks_after(mark);
    }

    pub(super) fn release_locks_after(&self, mark: u64) {
        self.keep_releasing(self.locks.release_from(mark + 1, |_, _| false));
        self.keep_releasing(self.locks.undo_spills(mark));
        self.note_spills();
    }

    /// Releases all locks of a transaction that has been rolled back.
    pub fn release_all(&self) {
        self.definitions.lock().return_to(0);
        self.keep_releasing(self.locks.release_all(false));
    }

    /// Returns the releases that have begun since the last call.
    #[must_use]
    pub fn take_releases(&self) -> Vec<Releasing> {
        std::mem::take(&mut self.buffer.lock().releases)
    }

    pub(super) fn keep_releasing(&self, releasing: Releasing) {
        if !releasing.is_empty() {
            self.buffer.lock().releases.push(releasing);
        }
    }

    /// Whether the transaction has written a row.
    pub(crate) fn has_row(&self, table: TableId, key: &[u8]) -> bool {
        self.buffer.lock().overlay.get(table, key).is_some()
    }

    /// Whether the transaction has written a row after a mark, given the result of locking it.
    pub(crate) fn has_written_since(
        &self,
        mark: u64,
        table: TableId,
        key: &[u8],
        locked: &LockedRow,
    ) -> bool {
        let buffer = self.buffer.lock();
        let buffered = buffer.logs.get(&table).and_then(|log| log.latest(key)).map(|it| it.stamp);
        buffered.or(locked.spilled_at).is_some_and(|stamp| stamp > mark)
    }

    /// No other transaction can find a row that this one has inserted, or that is in its own table.
    pub(crate) fn needs_lock(&self, table: TableId, key: &Bytes, mode: RowMode) -> bool {
        let is_inserted = || {
            let buffer = self.buffer.lock();
            buffer
                .logs
                .get(&table)
                .and_then(|log| log.latest(key))
                .is_some_and(|it| it.stored.is_none())
        };
        !(self.locks.holds(table, key, mode) || is_inserted() || self.is_private(table))
    }

    /// Locks rows that a query has found, and returns their latest values.
    pub(crate) async fn lock_selected(
        &self,
        table: &Arc<Table>,
        rows: &[(Bytes, RowMode)],
        options: LockOptions,
        waits: &mut Waits<'_>,
    ) -> Result<Vec<LockedRow>, Error> {
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let action = Arc::default();
        let edits =
            Vec::from_iter(rows.iter().map(|(key, _)| placeholder(table, key.clone(), &action)));
        self.node.transactions().admit(table, &edits).await.map_err(definite)?;
        let options = LockOptions { reads: true, ..options };
        let locked = self.lock_rows(table, rows, options, waits).await;
        let locked = locked.map_err(failed_selection)?;
        self.reserve(0).await.map(|()| locked)
    }

    /// Locks and reads a row that a query has not found yet. Returns `None`, and holds nothing new,
    /// if the row is taken, the user may not lock it, or its table has changed.
    pub(crate) async fn lock_if_free(
        &self,
        table: &Arc<Table>,
        row: (Bytes, RowMode),
        options: LockOptions,
    ) -> Result<Option<BufferedRow>, Error> {
        let rights = self.node.access();
        if ![Right::Read, Right::Write]
            .iter()
            .all(|it| rights.may(*it, &table.name, Keys::One(&row.0)))
        {
            return Ok(None);
        }
        let options = LockOptions { reads: true, ..options };
        let locked = match self.lock_rows(table, &[row], options, &mut |_, _| false).await {
            Ok(mut locked) => locked.pop().filter(|it| it.is_granted),
            Err(RequestError::SchemaChanged { .. } | RequestError::TableDropped { .. }) => {
                self.locks.release_from(options.stamp, |_, _| false).done().await;
                None
            }
            Err(error) => return Err(failed_selection(error)),
        };
        self.reserve(0).await?;
        let revision = options.revision;
        Ok(locked.map(|it| BufferedRow { value: it.row.map(|row| row.value), revision }))
    }

    /// Locks the rows of edits, and returns the committed row for each one that is not buffered.
    pub(super) async fn lock_edited(
        &self,
        table: &Arc<Table>,
        edits: &[Edit],
        trial: &mut Trial,
    ) -> Result<Vec<Option<Row>>> {
        let is_generated = edits.iter().all(|edit| edit.action.if_present == IfPresent::Fail)
            && trial.codec.as_ref().is_some_and(|it| matches!(it.schema().key, Key::Generated));
        let is_private = self.is_private(table.id);
        let is_open = |(_, edit): &(usize, &Edit)| {
            !self.has_row(table.id, &edit.key)
                || self.needs_lock(table.id, &edit.key, mode_of(edit))
        };
        let open = Vec::from_iter(edits.iter().enumerate().filter(is_open));
        let mut visible = None;
        if !is_generated && (is_private || self.has_snapshot()) {
            let keys = Vec::from_iter(open.iter().map(|(_, edit)| edit.key.clone()));
            visible = Some(self.fetch(table, &keys).await?);
        }
        let found = if is_private {
            visible.unwrap_or_default()
        } else {
            let options = LockOptions { reads: !is_generated, ..trial.options };
            let edits = Vec::from_iter(open.iter().map(|(_, edit)| *edit));
            self.lock_visible(table, &edits, visible, (trial, options)).await?
        };
        let mut committed = vec![None; edits.len()];
        for ((at, _), row) in open.into_iter().zip(found) {
            if let Some(place) = committed.get_mut(at) {
                *place = row;
            }
        }
        Ok(committed)
    }

    /// `visible` has the rows of the snapshot, if there is one. As in PostgreSQL, an edit does not
    /// wait for a row that it would leave unchanged.
    async fn lock_visible(
        &self,
        table: &Arc<Table>,
        edits: &[&Edit],
        visible: Option<Vec<Option<Row>>>,
        (trial, options): (&mut Trial, LockOptions),
    ) -> Result<Vec<Option<Row>>> {
        let mut matters = |at: usize, latest: Option<&Row>| {
            let Some(edit) = edits.get(at) else { return true };
            let row = visible.as_ref().map_or(latest, |rows| rows.get(at)?.as_ref());
            let mut row = [row.cloned()];
            self.substitute(table, std::slice::from_ref(&edit.key), &mut row);
            trial.may_change(edit, row[0].as_ref())
        };
        let rows = Vec::from_iter(edits.iter().map(|edit| (edit.key.clone(), mode_of(edit))));
        // No holder can undo a change since the snapshot.
        let mut waits = |at: usize, latest: Option<&Row>| {
            let seen = visible.as_ref().and_then(|rows| rows.get(at)?.as_ref());
            let is_outdated = seen.is_some_and(|it| latest.is_none_or(|row| row.value != it.value))
                && edits.get(at).is_some_and(|edit| edit.action.if_absent == IfAbsent::Skip);
            !is_outdated && matters(at, latest)
        };
        let locked = self.lock_rows(table, &rows, options, &mut waits).await?;
        let mut rows = Vec::from_iter(locked.into_iter().map(|it| it.row));
        let pairs = rows.iter_mut().zip(visible.iter().flatten()).zip(edits);
        for (at, ((latest, visible), edit)) in pairs.enumerate() {
            let is_duplicate = edit.action.if_present == IfPresent::Fail
                && latest.is_some()
                && (visible.is_some() || self.isolation != Isolation::Serializable);
            if is_duplicate
                || latest.as_ref().map(|it| &it.value) == visible.as_ref().map(|it| &it.value)
            {
                continue;
            }
            if matters(at, None) {
                return Err(rejection(conflict("a concurrent update")));
            }
            latest.clone_from(visible);
        }
        Ok(rows)
    }

    /// Waits for the other transactions that have written the keys of proposed rows.
    pub(crate) async fn lock_keys(
        &self,
        table: &Arc<Table>,
        proposed: &[Edit],
        request: Request<'_>,
    ) -> Result<()> {
        self.node.transactions().admit(table, proposed).await?;
        let keys = proposed
            .iter()
            .map(|edit| &edit.key)
            .filter(|key| self.needs_lock(table.id, key, RowMode::Insert));
        let rows = Vec::from_iter(keys.map(|key| (key.clone(), RowMode::Insert)));
        self.lock_rows(table, &rows, request.lock_options(self.tick()), &mut |_, _| true)
            .await
            .map(drop)
    }

    /// Waits for the other transactions that take or give up these unique values.
    pub(super) async fn lock_values(
        &self,
        table: TableId,
        values: &[UniqueValue],
        options: LockOptions,
    ) -> Result<()> {
        let entries = values.iter().map(|&value| (EntryId { table, value }.key(), RowMode::Update));
        let is_needed =
            |(key, mode): &(Bytes, RowMode)| !self.locks.holds(ENTRIES.table.id, key, *mode);
        let entries = Vec::from_iter(entries.filter(is_needed));
        if entries.is_empty() || self.is_private(table) {
            return Ok(());
        }
        self.locks
            .lock_rows(ENTRIES, &entries, options, &mut |_, _| true)
            .await
            .map(drop)
            .map_err(failed_lock)
    }

    /// Waits for the holders of `for key share` on rows whose unique values have changed. They may
    /// still write such a row, so the statement gives it up meanwhile, and then fails like a guard.
    pub(super) async fn lock_rekeyed(
        &self,
        table: &Arc<Table>,
        keys: &[Bytes],
        options: LockOptions,
    ) -> Result<()> {
        let keys = keys.iter().filter(|key| self.needs_lock(table.id, key, RowMode::Delete));
        let rows = Vec::from_iter(keys.map(|key| (key.clone(), RowMode::Delete)));
        let locked = self.lock_rows(table, &rows, options, &mut |_, _| false).await?;
        if locked.iter().all(|it| it.is_granted) {
            return Ok(());
        }
        let keys = HashSet::<_>::from_iter(rows.iter().map(|(key, _)| key));
        let keeps = |of, key: &Bytes| of != table.id || !keys.contains(key);
        self.locks.release_from(options.stamp, keeps).done().await;
        self.lock_rows(table, &rows, options, &mut |_, _| true).await?;
        Err(RequestError::GuardFailed { index: 0 })
    }

    pub(super) async fn lock_rows(
        &self,
        table: &Arc<Table>,
        rows: &[(Bytes, RowMode)],
        options: LockOptions,
        waits: &mut Waits<'_>,
    ) -> Result<Vec<LockedRow>> {
        self.buffer.lock().locked_tables.entry(table.id).or_insert_with(|| Arc::clone(table));
        let location = Location { table: table.to_ref(), partition: table.options.partition };
        self.locks.lock_rows(location, rows, options, waits).await.map_err(failed_lock)
    }
}

pub(crate) fn mode_of(edit: &Edit) -> RowMode {
    match (edit.action.if_absent, edit.action.if_present) {
        (IfAbsent::Insert, IfPresent::Fail | IfPresent::Skip) => RowMode::Insert,
        (_, IfPresent::Delete) => RowMode::Delete,
        (IfAbsent::Insert, _) => RowMode::Upsert,
        (IfAbsent::Skip, _) => RowMode::Write,
    }
}

pub(super) fn failed_selection(error: RequestError) -> Error {
    match error {
        RequestError::TransactionTooLarge { .. } => outgrown(),
        RequestError::TableDropped { .. } => conflict("a concurrent change to a table"),
        error => definite(error),
    }
}

fn failed_lock(error: LockError) -> RequestError {
    match error {
        LockError::Request(error @ RequestError::TransactionTooLarge { .. }) => error,
        LockError::Request(error) => failed_read(error),
        error => rejection(error_of_lock(error)),
    }
}
