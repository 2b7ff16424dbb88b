//! The view of its connection that a statement has while it is analyzed or evaluated.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use breccia_postgres_dialect::catalog::{CursorEntry, PreparedEntry, Right, SettingEntry};
use breccia_postgres_dialect::{Budget, Session};
use breccia_postgres_values::{Error, Result, SqlState, meter};
use breccia_resources::memory::Reservation;
use breccia_types::connection::{Connections, Signal};
use breccia_types::lock::LockCall;
use parking_lot::Mutex;

use crate::portal::Cursor;
use crate::prepared::Statements;
use crate::settings::Settings;
use crate::startup::Client;
use crate::transaction::late_isolation;
use crate::workers::Waiter;

/// A budget reserves at least this much at a time, so that few rows lock the account.
const STEP_BYTES: usize = 16 << 10;

/// A copy of a connection's state. The connection adopts the settings if the work succeeds, so a
/// worker that outlives its canceled statement changes nothing.
pub(crate) struct SessionView {
    pub(crate) client: Arc<Client>,
    pub(crate) settings: Mutex<Settings>,
    pub(crate) statements: Arc<Statements>,
    pub(crate) cursors: Vec<Arc<Cursor>>,
    /// The connections that the statement has seen.
    pub(crate) connections: Arc<OnceLock<Arc<Connections>>>,
    /// `None` on the connection's own task, which must not block.
    pub(crate) waiter: Option<Waiter>,
}

/// Charges the memory of an evaluation to the connection, until this is dropped.
pub(crate) struct SessionBudget<'a> {
    waiter: Option<&'a Waiter>,
    memory: Reservation,
    used_bytes: Cell<usize>,
}

impl SessionView {
    fn connection_waiter(&self, feature: &str) -> Result<&Waiter> {
        if self.client.is_connection {
            return self.waiter(feature);
        }
        Err(Error::unsupported(format_args!("{feature} through this interface"))
            .with_hint("Use the PostgreSQL port."))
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
        self.client.database_name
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
        if let Some(seen) = self.connections.get() {
            return Ok(Arc::clone(seen));
        }
        let listed =
            self.waiter("pg_stat_activity")?.block_on(self.client.database.connections())??;
        Ok(Arc::clone(self.connections.get_or_init(|| Arc::new(listed))))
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

    fn prepared_statements(&self) -> Vec<PreparedEntry> {
        let named = self.statements.iter().filter(|(name, _)| !name.is_empty());
        named.map(|(name, statement)| statement.entry(name)).collect()
    }

    fn cursors(&self) -> Vec<CursorEntry> {
        self.cursors.iter().map(|cursor| cursor.entry()).collect()
    }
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
