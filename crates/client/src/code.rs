//! The error codes with which a server rejects requests.

use std::fmt;

/// Generates [`Code`] from one table of names.
macro_rules! codes {
    ($($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        /// The reason why a server rejected a request, from its metadata `breccia-code`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Code {
            $($(#[$doc])* $variant,)*
            /// A code that this version of the client does not know.
            Other,
        }

        impl Code {
            /// Returns the code in kebab case, as the server's front ends report it.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                    Self::Other => "other",
                }
            }

            pub(crate) fn of_name(name: &str) -> Self {
                match name {
                    $($name => Self::$variant,)*
                    _ => Self::Other,
                }
            }
        }
    };
}

codes! {
    /// No table has this name.
    UnknownTable = "unknown-table",
    /// A table with this name already exists.
    TableExists = "table-exists",
    /// The table belongs to the system.
    TableProtected = "table-protected",
    /// The table was dropped or replaced during the request.
    TableDropped = "table-dropped",
    /// The cluster has the maximum number of tables.
    TooManyTables = "too-many-tables",
    /// The table's name or options are not valid.
    InvalidTable = "invalid-table",
    /// This kind of table does not support the operation.
    WrongKind = "wrong-kind",
    /// The key exceeds the size limit.
    KeyTooLong = "key-too-long",
    /// The value exceeds the size limit.
    ValueTooLong = "value-too-long",
    /// The batch exceeds the limits of an atomic batch.
    BatchTooLarge = "batch-too-large",
    /// The request has too many keys.
    TooManyKeys = "too-many-keys",
    /// The keys of a batch have different partition keys.
    CrossSlot = "cross-slot",
    /// The operand is not valid for the table's monoid.
    InvalidOperand = "invalid-operand",
    /// The cursor does not belong to this scan.
    InvalidCursor = "invalid-cursor",
    /// A change feed does not have all changes after the requested start.
    CursorTooOld = "cursor-too-old",
    /// The table of a change feed was dropped or replaced, or the feed was restarted.
    FeedChanged = "feed-changed",
    /// The request id was already used for a different write.
    RequestIdReused = "request-id-reused",
    /// Some other argument is not valid.
    InvalidArgument = "invalid-argument",
    /// A row does not fit the columns of a query, or the input of a reduction.
    UnfitRow = "unfit-row",
    /// A query cannot be planned, or fails on some row.
    InvalidQuery = "invalid-query",
    /// No function has this name.
    UnknownFunction = "unknown-function",
    /// The function's kind does not match the type of call.
    WrongFunctionKind = "wrong-function-kind",
    /// The cluster has the maximum number of functions.
    TooManyFunctions = "too-many-functions",
    /// The module cannot be deployed.
    InvalidModule = "invalid-module",
    /// A function returned an error, exceeded a limit or trapped. Nothing was written.
    FunctionFailed = "function-failed",
    /// A function of an application's own service returned an error; see
    /// [`Error::Status`](crate::Error::Status).
    Refused = "refused",
    /// A function of an application's own service panicked, timed out or accessed the rows of
    /// another key. Nothing was written.
    ServiceFailed = "service-failed",
    /// The service has no such method, or the server is not a Breccia node of this version.
    UnknownMethod = "unknown-method",
    /// A check or compare-and-set failed, so its batch or transaction wrote nothing.
    GuardFailed = "guard-failed",
    /// The credentials are missing or wrong; see
    /// [`ClientBuilder::token`](crate::ClientBuilder::token).
    Unauthenticated = "unauthenticated",
    /// The user does not have a required permission.
    NotPermitted = "not-permitted",
    /// The server is overloaded.
    Busy = "busy",
    /// The node is currently rejecting writes.
    ReadOnly = "read-only",
    /// The shard cannot be reached, or is out of service.
    ShardUnavailable = "shard-unavailable",
    /// The deadline passed on the server.
    DeadlineExceeded = "deadline-exceeded",
    /// The server lost contact with the shard's leader while the write was in flight.
    OutcomeUnknown = "outcome-unknown",
    /// The node is shutting down.
    ShuttingDown = "shutting-down",
    /// The node's storage failed.
    Storage = "storage",
    /// The server encountered a bug.
    Internal = "internal",
    /// The transaction has too many commands or bytes.
    TransactionTooLarge = "transaction-too-large",
    /// The request waited too long for rows that a transaction has locked. Nothing was written.
    LockTimeout = "lock-timeout",
    /// An SQL write failed; see [`Error::sqlstate`](crate::Error::sqlstate).
    StatementFailed = "statement-failed",
    /// A row does not fit the schema of its typed table, and was not written.
    SchemaViolation = "schema-violation",
    /// The schema of a table changed during a statement. Nothing was written.
    SchemaChanged = "schema-changed",
    /// SQL is unavailable until the upgrade of the cluster is finished.
    UpgradeUnfinished = "upgrade-unfinished",
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_is_read_back_and_unknown_ones_are_other() {
        for name in ["unknown-table", "guard-failed", "outcome-unknown", "internal"] {
            assert_eq!(Code::of_name(name).name(), name);
        }
        assert_eq!(Code::of_name("of-a-later-version"), Code::Other);
    }
}
