//! The limits of a connection, beyond those on values and queries.

use std::time::Duration;

/// The size of a message with a statement or with parameters. A longer one closes the connection.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The size of any other message, including those of a client that has not signed in.
pub const SHORT_MESSAGE_BYTES_MAX: usize = 10_000;
/// The size of the rows that a write returns through REST or gRPC, as JSON.
pub const RETURNED_JSON_BYTES_MAX: usize = 32 << 20;
/// The statements in one request through REST or gRPC.
pub const CALL_STATEMENTS_MAX: usize = 1_000;
/// The size of one encoded row.
pub const ROW_BYTES_MAX: usize = 64 << 20;
/// The memory of a connection's statements, portals, savepoints and catalog queries together.
pub const CONNECTION_BYTES_MAX: usize = 1 << 30;
/// A connection is also limited to the size of the node's pool, but not to less than this.
pub const CONNECTION_BYTES_MIN: usize = 128 << 20;
/// The cached rows of system tables, for all connections together.
pub const CATALOG_BYTES_MAX: usize = 256 << 20;
/// The cache is also limited to the size of the node's pool, but not to less than this.
pub const CATALOG_BYTES_MIN: usize = 64 << 20;
/// The plans that the connections of a node share.
pub const PLAN_CACHE_BYTES_MAX: usize = 64 << 20;
/// The plans are also limited to a quarter of the node's pool, but not to less than this.
pub const PLAN_CACHE_BYTES_MIN: usize = 8 << 20;
/// The memory that a connection holds without drawing on the node's pool.
pub const ALLOWANCE_BYTES: usize = 24 << 10;
/// The size of the settings that a connection has changed.
pub const SETTINGS_BYTES_MAX: usize = 64 << 10;
/// The length of an error's message, detail or hint, which may quote a long input.
pub const ERROR_FIELD_CHARS_MAX: usize = 4_000;
/// The length of a statement's text in system views. Thousands of statements can share a long script.
pub const EXCERPT_CHARS_MAX: usize = 4 << 10;
/// The rows of a node's `pg_stat_statements`.
pub const COUNTED_STATEMENTS_MAX: usize = 5_000;
/// How long `drop database` waits for other connections to end.
pub const VACATE_TIMEOUT: Duration = Duration::from_secs(5);
/// The open portals and cursors of a connection.
pub const PORTALS_MAX: usize = 256;
/// The threads of a node that analyze long statements and run queries without user tables.
pub const WORKERS_MAX: usize = 128;
/// The threads that slow statements may occupy, so that short statements always get a turn.
pub const SLOW_WORKERS_MAX: usize = 96;
/// The further threads of statements that take advisory locks, and may wait for them.
pub const LOCK_WAITERS_MAX: usize = 1_024;

/// The time on a thread after which a statement is slow, and must yield memory that others need.
pub const SLOW_AFTER: Duration = Duration::from_secs(5);
/// How long a statement waits for a thread before it fails.
pub const WORKER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a canceled write may take to learn its outcome, which is then reported as unknown.
pub const CANCEL_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a write waits for the next message, which tells whether it can commit by itself.
pub const LOOKAHEAD_TIMEOUT: Duration = Duration::from_secs(1);
/// The time in which a client must sign in.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a connection is closed if its client reads none of its pending responses.
pub const UNREAD_TIMEOUT: Duration = Duration::from_secs(300);
/// The time that a client has to read the last responses of a closing connection.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that an open transaction has to finish once the node is stopping.
pub const STOP_GRACE: Duration = Duration::from_secs(5);
