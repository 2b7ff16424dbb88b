//! The view of its connection that a statement has while it is analyzed or evaluated.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use breccia_postgres_dialect::catalog::{
    Counter, CursorEntry, OnCommit, PreparedEntry, Right, SequenceState, SettingEntry,
    StatementEntry, TableSize,
};
use breccia_postgres_dialect::{Budget, Session, UserTable};
use breccia_postgres_values::{Error, Result, SqlState, meter};
use breccia_resources::memory::Reservation;
use breccia_types::User;
use breccia_types::connection::{Connections, Signal};
use breccia_types::lock::LockCall;
use parking_lot::Mutex;

use crate::limits::VACATE_TIMEOUT;
use crate::portal::Cursor;
use crate::prepared::Statements;
use crate::sequences::Reserves;
use crate::settings::Settings;
use crate::startup::{Client, Interface};
use crate::transaction::late_isolation;
use crate::workers::Waiter;

/// A budget reserves at least this much at a time, so that few rows lock the account.
const STEP_BYTES: usize = 16 << 10;
/// The pause between the checks whether a database is still in use.
const VACATE_POLL: Duration = Duration::from_millis(50);

/// A copy of a connection's state. The connection adopts the settings if the work succeeds, so a
/// worker that outlives its canceled statement changes nothing.
pub(crate) struct SessionView {
    pub(crate) client: Arc<Client>,
    pub(crate) settings: Mutex<Settings>,
    pub(crate) statements: Arc<Statements>,
    pub(crate) cursors: Vec<Arc<Cursor>>,
    pub(crate) seen: Arc<Seen>,
    /// `None` on the connection's own task, which must not block.
    pub(crate) waiter: Option<Waiter>,
}

/// The state that all workers of one statement share.
#[derive(Default)]
pub(crate) struct Seen {
    connections: OnceLock<Arc<Connections>>,
    users: OnceLock<Arc<[User]>>,
    reserves: Mutex<Reserves>,
}

/// Charges the memory of an evaluation to the connection, until this is dropped.
pub(crate) struct SessionBudget<'a> {
    waiter: Option<&'a Waiter>,
    memory: Reservation,
    used_bytes: Cell<usize>,
}

impl SessionView {
    fn connection_waiter(&self, feature: &str) -> Result<&Waiter> {
        if matches!(self.client.interface, Interface::Connection(_)) {
            return self.waiter(feature);
        }
        Err(Error::unsupported(format_args!("{feature} through this interface"))
            .with_hint("Use the PostgreSQL port."))
    }

    /// Returns the means to wait for a function that changes a sequence.
    fn writer(&self, function: &str) -> Result<&Waiter> {
        if matches!(self.client.interface, Interface::Query)
            || self.settings.lock().values().is_read_only()
        {
            let message = format!("cannot execute {function}() in a read-only transaction");
            return Err(Error::new(SqlState::READ_ONLY_SQL_TRANSACTION, message));
        }
        self.waiter(function)
    }

    fn waiter(&self, feature: &str) -> Result<&Waiter> {
        let unsupported = || Error::unsupported(format_args!("{feature} in this position"));
        self.waiter.as_ref().ok_or_else(unsupported)
    }
}

impl Session for SessionView {
    fn user(&self) -> &str {
        self.client.database.user()
    }

    fn may(&self, right: Right, table: &str) -> bool {
        self.client.database.may(right, table)
    }

    fn database(&self) -> &str {
        &self.client.database_name
    }

    fn temporary_schema(&self) -> Option<&str> {
        self.client.database.temporary_schema()
    }

    fn users(&self) -> Arc<[User]> {
        Arc::clone(self.seen.users.get_or_init(|| self.client.database.users()))
    }

    fn size(&self, table: &UserTable) -> Result<Option<TableSize>> {
        self.waiter("measuring a table")?.block_on(self.client.database.size(table))
    }

    fn process_id(&self) -> i32 {
        self.client.key.process_id
    }

    fn setting(&self, name: &str) -> Option<String> {
        self.settings.lock().show(name).ok()
    }

    fn set_setting(&self, name: &str, value: Option<&str>, is_local: bool) -> Result<()> {
        let mut settings = self.settings.lock();
        let was_read_only = settings.values().is_read_only();
        let before = settings.clone();
        settings.set(name, value, is_local)?;
        if settings.values().isolation() != before.values().isolation() {
            *settings = before;
            return Err(late_isolation());
        }
        if was_read_only && !settings.values().is_read_only() {
            settings.set("transaction_read_only", Some("on"), true)?;
            let message = "the read-write mode must be set before any query or savepoint";
            return Err(Error::new(SqlState::ACTIVE_SQL_TRANSACTION, message));
        }
        Ok(())
    }

    fn settings(&self) -> Vec<SettingEntry> {
        self.settings.lock().entries()
    }

    fn sleep(&self, duration: Duration) -> Result<()> {
        let waiter = self.waiter("pg_sleep")?;
        // The block delays creating the timer until the connection's runtime is current.
        waiter.block_on(async { tokio::time::sleep(duration).await })
    }

    fn catalog_bytes_max(&self) -> usize {
        self.client.catalog_bytes_max
    }

    fn export_snapshot(&self) -> Option<String> {
        self.client.database.export_snapshot()
    }

    fn connections(&self) -> Result<Arc<Connections>> {
        if let Some(seen) = self.seen.connections.get() {
            return Ok(Arc::clone(seen));
        }
        let listed =
            self.waiter("pg_stat_activity")?.block_on(self.client.database.connections())??;
        Ok(Arc::clone(self.seen.connections.get_or_init(|| Arc::new(listed))))
    }

    fn signal(&self, process_id: i32, signal: Signal) -> Result<bool> {
        let waiter = self.connection_waiter("signaling a connection")?;
        waiter.block_on(self.client.database.signal(process_id, signal))?
    }

    fn lock(&self, call: LockCall) -> Result<bool> {
        let waiter = self.connection_waiter("using advisory locks")?;
        let timeout = self.settings.lock().values().write.lock_timeout;
        let locking = self.client.database.lock(self.process_id(), call, timeout);
        match call {
            LockCall::Lock { waits: true, .. } => waiter.await_lock(locking)?,
            _ => waiter.block_on(locking)?,
        }
    }

    fn next_value(&self, counter: Counter<'_>, may_skip: bool) -> Result<i64> {
        loop {
            let mut reserves = self.seen.reserves.lock();
            if let Some(value) = reserves.take(counter) {
                self.note_drawn(counter, value);
                return Ok(value);
            }
            let count = reserves.shortage(counter, may_skip);
            drop(reserves);
            self.reserve_values(counter, count)?;
        }
    }

    fn reserve_values(&self, counter: Counter<'_>, count: usize) -> Result<()> {
        let drawing = self.client.database.next_values(counter, count);
        let values = self.writer("nextval")?.block_on(drawing)??;
        self.seen.reserves.lock().add(counter, values);
        Ok(())
    }

    fn set_sequence(&self, counter: Counter<'_>, state: SequenceState) -> Result<()> {
        self.writer("setval")?.block_on(self.client.database.set_sequence(counter, state))??;
        self.seen.reserves.lock().clear(counter);
        if state.is_called {
            self.client.drawn.lock().set(counter, state.last_value);
        }
        Ok(())
    }

    fn sequence_state(&self, counter: Counter<'_>) -> Result<SequenceState> {
        self.waiter("reading a sequence")?.block_on(self.client.database.sequence_state(counter))?
    }

    fn note_drawn(&self, counter: Counter<'_>, value: i64) {
        self.client.drawn.lock().note(counter, value);
    }

    fn drawn(&self, counter: Option<Counter<'_>>) -> Option<i64> {
        self.client.drawn.lock().get(counter)
    }

    fn on_commit(&self, table: &str, action: OnCommit) -> OnCommit {
        self.settings.lock().on_commit(table, action)
    }

    fn check_setting(&self, name: &str, value: &str) -> Result<(String, String)> {
        self.client.initial_settings.check(name, value)
    }

    fn vacate(&self, database: &str, terminates: bool) -> Result<()> {
        let waiter = self.waiter("DROP DATABASE")?;
        let deadline = Instant::now() + VACATE_TIMEOUT;
        loop {
            let mut others = waiter.block_on(self.client.database.connected_to(database))??;
            others.retain(|process_id| *process_id != self.process_id());
            if others.is_empty() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(database_in_use(database, others.len()));
            }
            for process_id in others.into_iter().filter(|_| terminates) {
                waiter.block_on(self.client.database.signal(process_id, Signal::Terminate))??;
            }
            self.sleep(VACATE_POLL)?;
        }
    }

    fn statement_statistics(&self) -> Vec<StatementEntry> {
        match &self.client.interface {
            Interface::Connection(statistics) => statistics.visible_to(&self.client),
            Interface::Write | Interface::Query => Vec::new(),
        }
    }

    fn reset_statement_statistics(&self) -> Result<()> {
        self.connection_waiter("pg_stat_statements_reset")?;
        if !self.client.database.has(Right::Operate) {
            let message = "permission denied for function pg_stat_statements_reset";
            return Err(Error::new(SqlState::INSUFFICIENT_PRIVILEGE, message)
                .with_hint("The user needs the permission `operate`."));
        }
        if let Interface::Connection(statistics) = &self.client.interface {
            statistics.reset();
        }
        Ok(())
    }

    fn prepared_statements(&self) -> Vec<PreparedEntry> {
        let named = self.statements.iter().filter(|(name, _)| !name.is_empty());
        named.map(|(name, statement)| statement.entry(name)).collect()
    }

    fn cursors(&self) -> Vec<CursorEntry> {
        self.cursors.iter().map(|cursor| cursor.entry()).collect()
    }
}

fn database_in_use(database: &str, connections: usize) -> Error {
    let message = format!("database \"{database}\" is being accessed by other users");
    let detail = match connections {
        1 => "There is 1 other session using the database.".to_owned(),
        count => format!("There are {count} other sessions using the database."),
    };
    Error::new(SqlState::OBJECT_IN_USE, message).with_detail(detail)
}

impl<'a> SessionBudget<'a> {
    pub(crate) fn new(session: &'a SessionView, memory: Reservation) -> Self {
        Self { waiter: session.waiter.as_ref(), memory, used_bytes: Cell::new(0) }
    }
}

impl Budget for SessionBudget<'_> {
    fn charge(&self, bytes: usize) -> Result<()> {
        let used = self.used_bytes.get().saturating_add(bytes);
        let missing = used.saturating_sub(self.memory.bytes());
        match self.waiter {
            Some(waiter) if missing > 0 => waiter.grow(&self.memory, missing.max(STEP_BYTES))?,
            Some(_) => {}
            None => meter::need(used)?,
        }
        self.used_bytes.set(used);
        Ok(())
    }

    fn release(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get().saturating_sub(bytes));
    }

    fn check(&self) -> Result<()> {
        self.waiter.map_or(Ok(()), Waiter::check)
    }
}
