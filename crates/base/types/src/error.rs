//! The errors that a request can fail with, and who must act on each.
//!
//! Every front end maps these errors to its own codes in a single table. The node translates the
//! errors of the lower layers (store, consensus, catalog) into them.

mod codec;
mod parts;
mod words;

use thiserror::Error;

pub use self::parts::join_parts;
use crate::access::{Denial, Right};
use crate::function::FunctionKind;
use crate::id::{ShardId, TableId};
use crate::limits::{
    BATCH_BYTES_MAX, BATCH_COMMANDS_MAX, KEY_BYTES_MAX, MULTI_GET_KEYS_MAX, TRANSACTION_BYTES_MAX,
    TRANSACTION_COMMANDS_MAX, VALUE_BYTES_MAX,
};
use crate::table::{STAGED_SUFFIX, TableError, live_name};
use crate::violation::Violation;

/// The party that must act so that a failed request can succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Actor {
    /// The client must retry the same request after a short wait.
    Retry,
    /// The client must correct the request.
    Fix,
    /// An operator must attend to the cluster.
    Operator,
}

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The table does not exist.
    #[error("{}", unknown_table(name))]
    UnknownTable {
        /// The name of the table.
        name: String,
    },
    /// A table with this name already exists.
    #[error("table {name:?} already exists")]
    TableExists {
        /// The name of the table.
        name: String,
    },
    /// The table is a system table, which cannot be dropped.
    #[error("table {name:?} is a system table and cannot be dropped or renamed")]
    TableProtected {
        /// The name of the table.
        name: String,
    },
    /// The table was dropped or replaced while the request was in progress.
    #[error("table {id} was dropped or replaced")]
    TableDropped {
        /// The id of the dropped table.
        id: TableId,
    },
    /// A scan cannot continue, because its table was dropped or replaced. The code is that of
    /// [`RequestError::TableDropped`].
    #[error(
        "table {name:?} was dropped or replaced since the scan began; restart the scan without a \
         cursor"
    )]
    ScanOutdated {
        /// The id of the dropped table.
        id: TableId,
        /// The name of the table.
        name: String,
    },
    /// The cluster already has the maximum number of tables.
    #[error("the cluster already has the maximum of {max} tables")]
    TooManyTables {
        /// The limit.
        max: usize,
    },
    /// The table's name or options are not valid.
    #[error(transparent)]
    InvalidTable(#[from] TableError),
    /// The table's kind does not support the operation.
    #[error("{operation} requires a {needed} table, but {table:?} is a {kind} table")]
    WrongKind {
        /// The name of the table.
        table: String,
        /// The kind of the table.
        kind: &'static str,
        /// The requested operation.
        operation: &'static str,
        /// The kind of table that the operation requires.
        needed: &'static str,
    },
    /// The key exceeds [`KEY_BYTES_MAX`].
    #[error("the key has {bytes} bytes; at most {KEY_BYTES_MAX} are allowed")]
    KeyTooLong {
        /// The length of the key.
        bytes: usize,
    },
    /// The value exceeds [`VALUE_BYTES_MAX`].
    #[error("the value has {bytes} bytes; at most {VALUE_BYTES_MAX} are allowed")]
    ValueTooLong {
        /// The length of the value.
        bytes: usize,
    },
    /// The atomic batch exceeds [`BATCH_COMMANDS_MAX`] or [`BATCH_BYTES_MAX`].
    #[error(
        "the batch has {commands} commands and {bytes} bytes; at most {BATCH_COMMANDS_MAX} \
         commands and {BATCH_BYTES_MAX} bytes are allowed"
    )]
    BatchTooLarge {
        /// The number of commands in the batch.
        commands: usize,
        /// The total size of the batch's keys and values.
        bytes: usize,
    },
    /// The transaction exceeds [`TRANSACTION_COMMANDS_MAX`] or [`TRANSACTION_BYTES_MAX`].
    #[error(
        "the transaction has {commands} commands and {bytes} bytes; at most \
         {TRANSACTION_COMMANDS_MAX} commands and {TRANSACTION_BYTES_MAX} bytes are allowed"
    )]
    TransactionTooLarge {
        /// The number of commands in the transaction.
        commands: usize,
        /// The total size of the transaction's keys and values.
        bytes: usize,
    },
    /// A command of a transaction has a key or value that is too long, or does not suit its table.
    /// The code is that of the cause.
    #[error("command {index}: {cause}")]
    InCommand {
        /// The position of the command, from 0.
        index: usize,
        /// The problem with the command.
        cause: Box<Self>,
    },
    /// The request has more than [`MULTI_GET_KEYS_MAX`] keys.
    #[error("the request has {keys} keys; at most {MULTI_GET_KEYS_MAX} are allowed")]
    TooManyKeys {
        /// The number of keys in the request.
        keys: usize,
    },
    /// The keys of an atomic request are not all in the same slot.
    #[error(
        "all keys of an atomic batch must have the same partition key, so that they are in the \
         same slot; a transaction has no such limit"
    )]
    CrossSlot,
    /// The operand is not valid for the table's monoid.
    #[error("the operand is not valid for the table's monoid: {reason}")]
    InvalidOperand {
        /// The problem with the operand.
        reason: String,
    },
    /// The cursor was not returned by this scan.
    #[error("the cursor is not valid for this scan; restart the scan without a cursor")]
    InvalidCursor,
    /// A change feed no longer has, or never had, the changes that follow a cursor or a time.
    #[error("{reason}; start again with an initial copy of the table")]
    CursorTooOld {
        /// The changes that the feed has.
        reason: String,
    },
    /// The change feed that a cursor or a stream belongs to has ended.
    #[error("{reason}; start again with an initial copy of the table")]
    FeedChanged {
        /// What has ended the feed.
        reason: String,
    },
    /// An argument is not valid, and no more specific error applies.
    #[error("{argument}{}{reason}", if argument.is_empty() { "" } else { " is not valid: " })]
    InvalidArgument {
        /// The name of the argument; empty if the request is valid, but cannot be carried out.
        argument: &'static str,
        /// The problem with the argument.
        reason: String,
    },
    /// A row does not fit the columns of a query, or the input of a reduction.
    #[error(
        "row {key:?} does not fit: {reason}; correct the row or the type, or skip such rows with \
         --skip-unfit-rows (skip_unfit_rows in the APIs)"
    )]
    UnfitRow {
        /// The row's key. Bytes that are not valid UTF-8 are replaced.
        key: String,
        /// The problem with the row.
        reason: String,
    },
    /// The query cannot be planned, or failed on a row.
    #[error("{reason}")]
    InvalidQuery {
        /// The problem and its location.
        reason: String,
    },
    /// The function does not exist.
    #[error("function {name:?} does not exist; list the functions with `breccia fn list`")]
    UnknownFunction {
        /// The name of the function.
        name: String,
    },
    /// The request requires a different kind of function.
    #[error("{name:?} is a {kind} function, but this request requires a {needed} function")]
    WrongFunctionKind {
        /// The name of the function.
        name: String,
        /// The kind of the function.
        kind: FunctionKind,
        /// The kind of function that the request requires.
        needed: FunctionKind,
    },
    /// The cluster already has the maximum number of functions.
    #[error("the cluster already has the maximum of {max} functions")]
    TooManyFunctions {
        /// The limit.
        max: usize,
    },
    /// The WebAssembly module cannot be deployed.
    #[error("the module cannot be deployed: {reason}")]
    InvalidModule {
        /// The problem with the module.
        reason: String,
    },
    /// A function returned an error, exceeded a limit or trapped. Its writes were discarded.
    #[error("function {name:?}: {reason}")]
    FunctionFailed {
        /// The name of the function.
        name: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The request id was already used for a different request. This request had no effect.
    #[error(
        "the request id was recently used for a different request, so this request was not \
         applied; give each request its own id"
    )]
    RequestIdReused,
    /// A guard of an atomic batch or a transaction failed, so nothing was written.
    #[error(
        "command {index} (counting from 0) did not find the expected value; nothing was written"
    )]
    GuardFailed {
        /// The position of the guard among the commands, from 0.
        index: usize,
    },
    /// A row does not fit the schema of its typed table, so nothing was written.
    #[error("{0}")]
    Violation(Box<Violation>),
    /// A statement was planned for another revision of a table's schema, and had no effect.
    #[error("the schema of table {id} has changed; nothing was written, so retry the statement")]
    SchemaChanged {
        /// The id of the table.
        id: TableId,
    },
    /// The client is not authenticated.
    #[error("{reason}")]
    Unauthenticated {
        /// The problem with the client's credentials.
        reason: String,
    },
    /// The user does not have a permission. See also [`RequestError::KeysNotPermitted`].
    #[error("{}", not_permitted(user, *right, table.as_deref()))]
    NotPermitted {
        /// The name of the user.
        user: String,
        /// The missing permission.
        right: Right,
        /// The table or service for which the permission is missing, or `None` if the user does not
        /// have the permission in any scope.
        table: Option<String>,
    },
    /// The user has permissions on the table, but not for these keys. Its code is that of
    /// [`RequestError::NotPermitted`].
    #[error("{0}")]
    KeysNotPermitted(Box<Denial>),
    /// A limit on waiting requests was reached.
    #[error("too many requests are waiting for shard {shard}; retry after a short wait")]
    Busy {
        /// The shard.
        shard: ShardId,
    },
    /// The request waited too long for rows that transactions have locked, and had no effect.
    #[error(
        "timed out waiting for rows of shard {shard} that a transaction has locked; nothing was \
         written, so retry after a short wait"
    )]
    LockTimeout {
        /// The shard.
        shard: ShardId,
    },
    /// The node is not accepting writes.
    #[error("the node is read-only: {reason}")]
    ReadOnly {
        /// The cause and its remedy.
        reason: String,
    },
    /// The shard cannot serve requests.
    #[error("shard {shard} is unavailable: {reason}")]
    ShardUnavailable {
        /// The shard.
        shard: ShardId,
        /// The cause and its remedy.
        reason: String,
    },
    /// The request's deadline has passed. A write may or may not have been applied.
    #[error("the request timed out; if it was a write, it may or may not have been applied")]
    DeadlineExceeded,
    /// The connection to the shard's leader was lost, or the leader was replaced, while the write
    /// was in flight. The write may have been applied or may be applied later, but at most once.
    #[error(
        "lost contact with the leader of shard {shard}, so the write may or may not have been \
         applied; a retry is safe only if both attempts have the same request id"
    )]
    OutcomeUnknown {
        /// The shard.
        shard: ShardId,
    },
    /// The node is shutting down. A write in flight may or may not have been applied.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The request needs a feature level that the cluster has not reached.
    #[error(
        "SQL is unavailable until the cluster's upgrade is finished; `breccia upgrade` shows the \
         next step"
    )]
    UpgradeUnfinished,
    /// A storage operation failed. This error is never used for data that simply does not exist.
    #[error("storage error: {reason}")]
    Storage {
        /// The underlying error.
        reason: String,
    },
    /// An unexpected error, which indicates a bug.
    #[error("internal error, please report it: {reason}")]
    Internal {
        /// A description of the error.
        reason: String,
    },
}

fn unknown_table(name: &str) -> String {
    match live_name(name) {
        Some(live) if name.ends_with(STAGED_SUFFIX) => format!(
            "table {live:?} has no staged copy; create one with `breccia table stage {live}`"
        ),
        Some(live) => format!(
            "{name:?} cannot be used here; if `breccia table list` shows it, SQL can query it, and \
             `breccia table rollback {live}` brings it back"
        ),
        None => format!(
            "table {name:?} does not exist; create it with `breccia table create {name}`, or list \
             the tables with `breccia table list`"
        ),
    }
}

/// These denials come before the keys of a request are examined, so no prefix is known. A user
/// without any permission on a table is denied `read` on it, whatever the request was.
fn not_permitted(user: &str, right: Right, table: Option<&str>) -> String {
    if let Some(copy) = table
        && let Some(live) = live_name(copy)
    {
        return format!(
            "{user} may not use {copy:?}: the copies of a table are only for users who may manage \
             it, which includes dropping it; use {live:?} itself, or ask such a user"
        );
    }
    let (what, on) = match table {
        Some(table) => (format!("{right} {table:?}"), format!(" {table}")),
        None if right.is_of_tables() => (format!("{right} any table"), " TABLE".to_owned()),
        None if right == Right::Admin => ("administer the cluster".to_owned(), String::new()),
        None => (format!("{right} the cluster"), String::new()),
    };
    let hint = match (right, table) {
        (Right::Read, Some(_)) => {
            " (to write, grant write instead; --prefix PREFIX limits a grant to some keys of a \
             table)"
        }
        (Right::Read | Right::Write, _) => " (--prefix PREFIX limits it to some keys of a table)",
        _ => "",
    };
    format!("{user} may not {what}; an admin can allow it: breccia grant {user} {right}{on}{hint}")
}

impl RequestError {
    /// The error for a valid request that the state of the cluster does not allow.
    #[must_use]
    pub fn rejected(reason: impl Into<String>) -> Self {
        Self::InvalidArgument { argument: "", reason: reason.into() }
    }

    /// Creates a [`RequestError::Internal`].
    pub fn internal(reason: impl std::fmt::Display) -> Self {
        Self::Internal { reason: reason.to_string() }
    }

    /// Returns the party that must act on the error.
    #[must_use]
    pub const fn actor(&self) -> Actor {
        match self {
            Self::Busy { .. }
            | Self::LockTimeout { .. }
            | Self::SchemaChanged { .. }
            | Self::DeadlineExceeded
            | Self::OutcomeUnknown { .. }
            // A shard without a leader elects one within seconds, if it has a majority.
            | Self::ShardUnavailable { .. }
            | Self::ShuttingDown => Actor::Retry,
            Self::ReadOnly { .. }
            | Self::UpgradeUnfinished
            | Self::Storage { .. }
            | Self::Internal { .. } => Actor::Operator,
            _ => Actor::Fix,
        }
    }

    /// Returns the stable, machine-readable error code, in kebab case.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::UnknownTable { .. } => "unknown-table",
            Self::TableExists { .. } => "table-exists",
            Self::TableProtected { .. } => "table-protected",
            Self::TableDropped { .. } | Self::ScanOutdated { .. } => "table-dropped",
            Self::TooManyTables { .. } => "too-many-tables",
            Self::InvalidTable(_) => "invalid-table",
            Self::WrongKind { .. } => "wrong-kind",
            Self::KeyTooLong { .. } => "key-too-long",
            Self::ValueTooLong { .. } => "value-too-long",
            Self::BatchTooLarge { .. } => "batch-too-large",
            Self::TransactionTooLarge { .. } => "transaction-too-large",
            Self::InCommand { cause, .. } => cause.code(),
            Self::TooManyKeys { .. } => "too-many-keys",
            Self::CrossSlot => "cross-slot",
            Self::InvalidOperand { .. } => "invalid-operand",
            Self::InvalidCursor => "invalid-cursor",
            Self::CursorTooOld { .. } => "cursor-too-old",
            Self::FeedChanged { .. } => "feed-changed",
            Self::InvalidArgument { .. } => "invalid-argument",
            Self::UnfitRow { .. } => "unfit-row",
            Self::InvalidQuery { .. } => "invalid-query",
            Self::UnknownFunction { .. } => "unknown-function",
            Self::WrongFunctionKind { .. } => "wrong-function-kind",
            Self::TooManyFunctions { .. } => "too-many-functions",
            Self::InvalidModule { .. } => "invalid-module",
            Self::FunctionFailed { .. } => "function-failed",
            Self::RequestIdReused => "request-id-reused",
            Self::GuardFailed { .. } => "guard-failed",
            Self::Violation(_) => "schema-violation",
            Self::SchemaChanged { .. } => "schema-changed",
            Self::Unauthenticated { .. } => "unauthenticated",
            Self::NotPermitted { .. } | Self::KeysNotPermitted(_) => "not-permitted",
            Self::Busy { .. } => "busy",
            Self::LockTimeout { .. } => "lock-timeout",
            Self::ReadOnly { .. } => "read-only",
            Self::ShardUnavailable { .. } => "shard-unavailable",
            Self::DeadlineExceeded => "deadline-exceeded",
            Self::OutcomeUnknown { .. } => "outcome-unknown",
            Self::ShuttingDown => "shutting-down",
            Self::UpgradeUnfinished => "upgrade-unfinished",
            Self::Storage { .. } => "storage",
            Self::Internal { .. } => "internal",
        }
    }
}
