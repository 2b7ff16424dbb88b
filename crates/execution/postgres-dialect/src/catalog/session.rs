//! The state of a connection that queries can read or change.

use std::sync::Arc;
use std::time::Duration;

use breccia_postgres_values::{Error, Result, Timestamp, Type};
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

    /// Returns the next value of a sequence. If `may_skip` is set, a statement that needs very many
    /// values takes some in advance, and skips those that it does not use.
    ///
    /// # Errors
    /// The transaction is read-only, the user may not write the table, or no value is left.
    fn next_value(&self, _counter: Counter<'_>, _may_skip: bool) -> Result<i64> {
        Err(Error::unsupported("nextval in this position"))
    }

    /// Takes the values for the statement's next `count` calls of [`Session::next_value`] at once.
    ///
    /// # Errors
    /// As [`Session::next_value`].
    fn reserve_values(&self, _counter: Counter<'_>, _count: usize) -> Result<()> {
        Ok(())
    }

    /// Makes a sequence continue after this state. No rollback undoes that.
    ///
    /// # Errors
    /// The transaction is read-only, or the user may not manage the table.
    fn set_sequence(&self, _counter: Counter<'_>, _state: SequenceState) -> Result<()> {
        Err(Error::unsupported("setval in this position"))
    }

    /// Returns the state of a sequence.
    ///
    /// # Errors
    /// The user may neither read nor write the table, or the meta shard does not respond.
    fn sequence_state(&self, _counter: Counter<'_>) -> Result<SequenceState> {
        Err(Error::unsupported("reading a sequence in this position"))
    }

    /// Remembers the last value that a write has drawn for an identity column.
    fn note_drawn(&self, _counter: Counter<'_>, _value: i64) {}

    /// Returns the value that the connection has last drawn from a sequence, or else from any.
    fn drawn(&self, _counter: Option<Counter<'_>>) -> Option<i64> {
        None
    }

    /// Sets what each commit does to the temporary table with this stored name, and returns the
    /// previous action. A rollback or the statement's failure undoes the call.
    fn on_commit(&self, _table: &str, _action: OnCommit) -> OnCommit {
        OnCommit::PreserveRows
    }

    /// Returns the canonical name and value with which a setting can be stored for a role.
    ///
    /// # Errors
    /// As [`Session::set_setting`].
    fn check_setting(&self, name: &str, value: &str) -> Result<(String, String)> {
        Ok((name.to_owned(), value.to_owned()))
    }

    /// Waits a few seconds until no other connection uses a database. With `terminates`, it first
    /// closes them.
    ///
    /// # Errors
    /// 55006 if a connection remains, or the user may not close one.
    fn vacate(&self, _database: &str, _terminates: bool) -> Result<()> {
        Ok(())
    }

    /// Returns the rows of `pg_stat_statements` that the user may see.
    fn statement_statistics(&self) -> Vec<StatementEntry> {
        Vec::new()
    }

    /// Empties `pg_stat_statements`.
    ///
    /// # Errors
    /// The user lacks the permission `operate`.
    fn reset_statement_statistics(&self) -> Result<()> {
        Ok(())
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

/// Names a sequence by the identity column that holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counter<'a> {
    /// The stored name of the table.
    pub table: &'a str,
    /// The name of the column.
    pub column: &'a str,
}

/// The position of a sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SequenceState {
    /// The value that was drawn last, or else the next one.
    pub last_value: i64,
    /// Whether that value has been drawn.
    pub is_called: bool,
}

/// What each commit does to a temporary table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnCommit {
    /// Nothing.
    #[default]
    PreserveRows,
    /// It deletes all rows.
    DeleteRows,
    /// It drops the table.
    Drop,
}

/// A row of `pg_stat_statements`. Times are in milliseconds.
#[derive(Debug, Clone, Default)]
pub struct StatementEntry {
    /// The name of the user who has run the statement.
    pub user: String,
    /// The stored name of the database.
    pub database: String,
    /// A hash of the text, and the text without its values, if the user may see them.
    pub query: Option<(i64, String)>,
    /// The number of executions that have succeeded.
    pub calls: i64,
    /// The number of rows that they have returned or changed.
    pub rows: i64,
    /// The sum of their times.
    pub total_millis: f64,
    /// The sum of the squares of their times.
    pub squared_millis: f64,
    /// The shortest time.
    pub min_millis: f64,
    /// The longest time.
    pub max_millis: f64,
    /// The time of the first execution.
    pub since: Timestamp,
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
