//! The state of a connection that queries can read or change.

use std::sync::Arc;
use std::time::Duration;

use breccia_postgres_values::{Result, Timestamp, Type};
pub use breccia_types::Right;
use breccia_types::User;
use breccia_types::connection::{Connections, Signal};
use breccia_types::lock::LockCall;
use breccia_types::sql_name::DEFAULT_DATABASE;

use super::UserTable;

/// The connection on which a statement runs.
pub trait Session: Send + Sync {
    /// Returns the name of the signed-in user.
    fn user(&self) -> &str;

    /// Returns the name by which the client opened the database.
    fn database(&self) -> &str;

    /// Returns the database's name as tables store it. `postgres` stands for the default database.
    fn stored_database(&self) -> &str {
        Some(self.database()).filter(|name| *name != "postgres").unwrap_or(DEFAULT_DATABASE)
    }

    /// Returns the name of the connection's temporary schema, which need not exist yet.
    fn temporary_schema(&self) -> Option<&str> {
        None
    }

    /// Returns the users that the connection's user may see, ordered by name.
    fn users(&self) -> Arc<[User]> {
        Arc::default()
    }

    /// Estimates the size of a table, if it is known.
    ///
    /// # Errors
    /// The statement was canceled or timed out.
    fn size(&self, _table: &UserTable) -> Result<Option<TableSize>> {
        Ok(None)
    }

    /// Returns the process id in the connection's cancel key.
    fn process_id(&self) -> i32;

    /// Returns a setting as `show` displays it, or `None` if it is unknown. Case is ignored.
    ///
    /// Names are resolved with the setting `search_path`, or in `public` if that is unknown.
    fn setting(&self, name: &str) -> Option<String>;

    /// Changes a setting, or resets it if `value` is `None`. A local change ends with the
    /// transaction.
    ///
    /// # Errors
    /// The setting is unknown or read-only, or the value is not supported.
    fn set_setting(&self, name: &str, value: Option<&str>, is_local: bool) -> Result<()>;

    /// Returns the rows of `pg_settings`.
    fn settings(&self) -> Vec<SettingEntry>;

    /// Blocks the calling thread for `duration`.
    ///
    /// # Errors
    /// The statement was canceled or timed out.
    fn sleep(&self, duration: Duration) -> Result<()>;

    /// Returns whether the user has a permission on all keys of a table.
    fn may(&self, _right: Right, _table: &str) -> bool {
        false
    }

    /// Returns the size of the node's cache of system tables.
    fn catalog_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// Exports the snapshot of the transaction, if it has one, and returns its identifier.
    fn export_snapshot(&self) -> Option<String> {
        None
    }

    /// Returns the connections that the user may see. They do not change during a statement.
    ///
    /// # Errors
    /// The statement was canceled, or the user has been signed out.
    fn connections(&self) -> Result<Arc<Connections>> {
        Ok(Arc::default())
    }

    /// Interrupts a connection to any node, and returns whether it exists.
    ///
    /// # Errors
    /// The user may not do that, or the connection's node does not respond.
    fn signal(&self, _process_id: i32, _signal: Signal) -> Result<bool> {
        Ok(false)
    }

    /// Takes or releases advisory locks, and returns whether it has.
    ///
    /// # Errors
    /// The wait was canceled, has timed out, or is part of a deadlock.
    fn lock(&self, _call: LockCall) -> Result<bool> {
        Ok(false)
    }

    /// Returns the named prepared statements.
    fn prepared_statements(&self) -> Vec<PreparedEntry> {
        Vec::new()
    }

    /// Returns the open cursors.
    fn cursors(&self) -> Vec<CursorEntry> {
        Vec::new()
    }
}

/// The estimated size of a table, without replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableSize {
    /// The number of rows.
    pub rows: u64,
    /// The size of the rows.
    pub table_bytes: u64,
    /// The size of all indexes.
    pub index_bytes: u64,
}

/// A row of `pg_settings`.
#[derive(Debug, Clone, Default)]
pub struct SettingEntry {
    /// The name, with PostgreSQL's capitalization.
    pub name: String,
    /// The current value. A quantity is a bare number of `unit`s.
    pub value: String,
    /// The value that `reset` restores, in the same form as `value`.
    pub reset_value: String,
    /// The unit of a quantity, such as `ms`.
    pub unit: Option<&'static str>,
    /// The kind of value: `bool`, `enum`, `integer`, `real` or `string`.
    pub kind: &'static str,
    /// A one-line description.
    pub description: &'static str,
    /// Whether `set` rejects the setting.
    pub is_read_only: bool,
}

/// A row of `pg_prepared_statements`.
#[derive(Debug, Clone, Default)]
pub struct PreparedEntry {
    /// The name of the statement.
    pub name: String,
    /// The text that the client sent.
    pub statement: String,
    /// The time at which the statement was prepared.
    pub prepared_at: Timestamp,
    /// The types of the parameters.
    pub parameter_types: Vec<Type>,
    /// The types of the result's columns, if the statement returns rows.
    pub result_types: Option<Vec<Type>>,
    /// Whether `prepare` created the statement, rather than a Parse message.
    pub is_from_sql: bool,
}

/// A row of `pg_cursors`.
#[derive(Debug, Clone, Default)]
pub struct CursorEntry {
    /// The name of the cursor.
    pub name: String,
    /// The text that the client sent.
    pub statement: String,
    /// The time at which the cursor was declared.
    pub created_at: Timestamp,
    /// Whether the cursor outlives its transaction.
    pub is_holdable: bool,
    /// Whether the cursor was declared `binary`.
    pub is_binary: bool,
}
