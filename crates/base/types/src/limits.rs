//! The limits that a client can reach, with their units. `docs/limits.md` describes what happens
//! when each is exceeded.

use std::time::Duration;

/// The longest key of a row, in bytes.
pub const KEY_BYTES_MAX: usize = 65_535;
/// The longest value of a row, in bytes.
pub const VALUE_BYTES_MAX: usize = 64 << 20;
/// The largest timestamp of a version, in microseconds since the Unix epoch: about 146,000 years
/// from now. The rest of the range is left for versions that must be dated after it.
pub const VERSION_MICROS_MAX: i64 = i64::MAX / 2;
/// The maximum number of commands in an atomic batch.
pub const BATCH_COMMANDS_MAX: usize = 100_000;
/// The maximum total size of the keys and values in an atomic batch, in bytes.
pub const BATCH_BYTES_MAX: usize = 64 << 20;
/// The maximum number of commands in a transaction.
pub const TRANSACTION_COMMANDS_MAX: usize = 100_000;
/// The maximum total size of the keys and values in a transaction, in bytes.
pub const TRANSACTION_BYTES_MAX: usize = 16 << 20;
/// The total size of the unfinished transactions that a shard holds before clients get `Busy`, in
/// bytes. Replicas must agree on this limit, so a change needs a feature level.
pub const TRANSACTION_PARTS_BYTES_MAX: usize = 32 << 20;
/// The time within which one attempt of a transaction must be decided.
pub const TRANSACTION_ATTEMPT_LIFETIME: Duration = Duration::from_secs(2 * 60);
/// The longest name of a table, in bytes.
pub const TABLE_NAME_BYTES_MAX: usize = 224;
/// The maximum number of tables in a cluster.
pub const TABLES_MAX: usize = 10_000;
/// The total size of the schemas of typed tables at which no more can be created or changed.
pub const SCHEMAS_BYTES_MAX: usize = 16 << 20;
/// The maximum number of columns in an index.
pub const INDEX_COLUMNS_MAX: usize = 16;
/// The longest name of an index, and its longest list of columns, in bytes.
pub const INDEX_NAME_BYTES_MAX: usize = 1_024;
/// The maximum number of indexes on a table.
pub const TABLE_INDEXES_MAX: usize = 64;
/// The number of indexes in a cluster at which no more can be created. Staged copies still inherit
/// theirs.
pub const INDEXES_MAX: usize = 16_384;

/// The shortest retention of a change feed.
pub const FEED_RETENTION_MIN: Duration = Duration::from_secs(1);
/// The longest retention of a change feed, and the longest time for which a replaced table is kept.
pub const KEPT_FOR_MAX: Duration = Duration::from_secs(3_660 * 24 * 60 * 60);
/// The default time for which a replaced table is kept for a rollback.
pub const PREVIOUS_KEPT_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);

/// How often a request is retried because its table was replaced or rolled back meanwhile.
pub const SWITCHES_MAX: usize = 20;

/// The default number of rows in a page of a scan or history.
pub const PAGE_ROWS_DEFAULT: usize = 1_000;
/// The maximum number of rows in a page.
pub const PAGE_ROWS_MAX: usize = 100_000;
/// The size of keys and values at which a page ends even if it is below its row limit, in bytes.
pub const PAGE_BYTES_MAX: usize = 4 << 20;
/// The maximum number of locks on rows and unique values that one transaction holds.
pub const TRANSACTION_LOCKS_MAX: usize = 500_000;
/// The maximum number of such locks that all transactions hold in one shard.
pub const SHARD_LOCKS_MAX: usize = 1_000_000;
/// The maximum number of advisory locks that one connection holds.
pub const CONNECTION_LOCKS_MAX: usize = 10_000;
/// The maximum number of advisory locks that the connections of one node hold.
pub const NODE_LOCKS_MAX: usize = 50_000;
/// The maximum number of connections that hold or wait for one advisory lock.
pub const LOCK_QUEUE_MAX: usize = 4_096;
/// The maximum number of keys in a multi-get.
pub const MULTI_GET_KEYS_MAX: usize = 100_000;
/// The maximum size of the rows that a multi-get returns. More must be requested in parts.
pub const MULTI_GET_BYTES_MAX: usize = 64 << 20;

/// The maximum size of the commands that are proposed together, in bytes. A proposal is never
/// split, so this must fit the largest encoded batch. Messages between nodes are slightly larger.
pub const PROPOSAL_BYTES_MAX: usize = 72 << 20;
/// The number of commands that may wait for one shard's log before clients get `Busy`.
pub const PROPOSALS_WAITING_MAX: usize = 65_536;
/// The total size of the rows that one entry may write, in bytes. The command that exceeds the
/// limit is applied, but later commands are not.
pub const ENTRY_WRITTEN_BYTES_MAX: usize = 64 << 20;
/// The total size of the replies that one entry may produce, in bytes. The command that exceeds the
/// limit is applied, but later commands are not.
pub const ENTRY_REPLY_BYTES_MAX: usize = 8 << 20;
/// The total size of the commands that may wait on a node before clients get `Busy`, in bytes.
pub const PROPOSAL_BYTES_WAITING_MAX: usize = 256 << 20;
/// The maximum number of commands in an entry.
pub const ENTRY_COMMANDS_MAX: usize = 4_096;
/// The size at which an entry takes no more commands, in bytes.
pub const ENTRY_BYTES_MAX: usize = 4 << 20;

/// The maximum number of nodes that a request passes after the node that received it.
pub const FORWARD_HOPS_MAX: u8 = 4;
/// The total size of the forwarded requests that may await a response before clients get `Busy`, in
/// bytes.
pub const FORWARD_BYTES_WAITING_MAX: usize = 256 << 20;
/// The maximum size of a route method's request or response, in bytes: a value and its metadata.
pub const ROUTE_BYTES_MAX: usize = 72 << 20;

/// The number of nodes that one node queries at a time for a reduction. Those nodes query the rest.
pub const REDUCE_FAN_IN: usize = 8;
/// The maximum size of a reduction's partial result, in bytes.
pub const REDUCE_STATE_BYTES_MAX: usize = 16 << 20;
/// The longest path to a field of a JSON value, in bytes.
pub const FIELD_PATH_BYTES_MAX: usize = 1_024;
/// The interval between progress reports of a reduction.
pub const REDUCE_PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// The time for which a shard remembers the reply to a request id.
pub const REQUEST_ID_REMEMBERED: Duration = Duration::from_secs(15 * 60);
/// The maximum number of request ids that a shard remembers. The oldest are evicted first.
pub const REQUEST_IDS_PER_SHARD_MAX: usize = 1_000_000;
/// The maximum total size of the replies that a shard remembers for request ids, in bytes. The
/// oldest are evicted first.
pub const REQUEST_REPLY_BYTES_PER_SHARD_MAX: u64 = 1 << 30;

/// The maximum number of shards that a cluster can be bootstrapped with.
pub const SHARDS_MAX: u32 = 1_024;
/// The default size on disk above which a shard is split, in bytes.
pub const SPLIT_ABOVE_BYTES_DEFAULT: u64 = 32 << 30;
/// The smallest size that can be chosen instead, in bytes.
pub const SPLIT_ABOVE_BYTES_MIN: u64 = 1 << 20;
/// The default rate at which a node sends copies of shards to other nodes, in bytes per second.
pub const COPY_BYTES_PER_SECOND_DEFAULT: u64 = 128 << 20;
/// The default for `--shards`.
pub const SHARDS_DEFAULT: u32 = 8;
/// The most shards with which the command line starts a cluster by default, on many cores.
pub const SHARDS_DEFAULT_MAX: u32 = 64;
/// The default number of replicas per shard in a new cluster.
pub const REPLICAS_DEFAULT: u8 = 3;
/// The maximum number of replicas of a shard.
pub const REPLICAS_MAX: u8 = 9;
/// The longest maintenance period of a node or a zone.
pub const MAINTENANCE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The maximum number of connections to each front end.
pub const CONNECTIONS_MAX: usize = 10_000;
/// The time that a client may stay silent before it has signed in, if signing in is required.
pub const STRANGER_SILENCE_MAX: Duration = Duration::from_secs(10);
/// The maximum number of arguments of a RESP command.
pub const RESP_ARGUMENTS_MAX: usize = 1_048_576;
/// The longest argument of a RESP command, in bytes (Redis's `proto-max-bulk-len`).
pub const RESP_BULK_BYTES_MAX: usize = 512 << 20;
/// The longest inline command or protocol line, in bytes.
pub const RESP_INLINE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of pipelined commands in flight on one connection.
pub const RESP_PIPELINE_COMMANDS_MAX: usize = 1_024;
/// The number of SCAN cursors that a node remembers. The least recently used are evicted first.
pub const RESP_CURSORS_MAX: usize = 65_536;
/// The longest body of a gRPC message or a REST request, in bytes.
pub const HTTP_BODY_BYTES_MAX: usize = 72 << 20;
/// How long after its start a direct import may begin writes. This is part of the protocol: a
/// client whose call breaks waits this long before it sends the rows again.
pub const DIRECT_IMPORT_LEASE: Duration = Duration::from_secs(10);
/// The timeout of a request whose client sets no deadline.
pub const REQUEST_DEADLINE_DEFAULT: Duration = Duration::from_secs(30);
/// The time that a node waits for requests in flight when it shuts down.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

/// The maximum size of a function's module, in bytes.
pub const FUNCTION_MODULE_BYTES_MAX: usize = 2 << 20;
/// The longest name of a function, in bytes.
pub const FUNCTION_NAME_BYTES_MAX: usize = 64;
/// The longest name of a user, in bytes.
pub const USER_NAME_BYTES_MAX: usize = 64;
/// The maximum number of users in a cluster.
pub const USERS_MAX: usize = 10_000;
/// The maximum number of grants per user.
pub const GRANTS_MAX: usize = 1_000;
/// The maximum number of tokens per user.
pub const TOKENS_MAX: usize = 100;
/// The number of signed-out sessions that are remembered per user. Older sessions end as well.
pub const ENDED_SESSIONS_MAX: usize = 100;
/// The maximum number of functions in a cluster.
pub const FUNCTIONS_MAX: usize = 1_000;
/// The total size of the modules that a shard keeps for write functions, in bytes. The modules that
/// were installed first are evicted first.
pub const FUNCTION_MODULES_BYTES_PER_SHARD: usize = 16 << 20;
/// The default fuel limit for one call of a write function, at about one unit per instruction.
pub const FUNCTION_FUEL_DEFAULT: u64 = 100_000_000;
/// The highest fuel limit that a deployment may set for one call.
pub const FUNCTION_FUEL_MAX: u64 = 1_000_000_000;
/// The fuel that the calls in one log entry may use before the remaining calls are skipped.
pub const ENTRY_FUEL_MAX: u64 = 2_000_000_000;
/// The default time limit for one call of a read or reduce function.
pub const FUNCTION_TIME_DEFAULT: Duration = Duration::from_secs(10);
/// The highest time limit that a deployment may set for one call.
pub const FUNCTION_TIME_MAX: Duration = Duration::from_secs(60);
/// The default memory limit for one call, in bytes.
pub const FUNCTION_MEMORY_BYTES_DEFAULT: u64 = 64 << 20;
/// The lowest memory limit that a deployment may set, in bytes: one WebAssembly page.
pub const FUNCTION_MEMORY_BYTES_MIN: u64 = 64 << 10;
/// The highest memory limit that a deployment may set, in bytes.
pub const FUNCTION_MEMORY_BYTES_MAX: u64 = 256 << 20;
/// The maximum total size of the keys and arguments of one call, in bytes.
pub const FUNCTION_INPUT_BYTES_MAX: usize = 8 << 20;
/// The default output limit for one call, in bytes.
pub const FUNCTION_OUTPUT_BYTES_DEFAULT: u64 = 1 << 20;
/// The highest output limit that a deployment may set, in bytes.
pub const FUNCTION_OUTPUT_BYTES_MAX: u64 = 8 << 20;
/// The default number of rows that one call may read and write.
pub const FUNCTION_ROWS_DEFAULT: u64 = 100_000;
/// The highest row limit that a deployment may set for one call.
pub const FUNCTION_ROWS_MAX: u64 = 10_000_000;

/// The default disk reserve is the size of the disk divided by this number, within the bounds
/// below. A node rejects writes when its free space is below the reserve, because compactions need
/// that space to reclaim the space of deleted rows.
pub const DISK_RESERVE_DIVISOR: u64 = 50;
/// The lower bound of the default disk reserve, in bytes.
pub const DISK_RESERVE_BYTES_MIN: u64 = 128 << 20;
/// The upper bound of the default disk reserve, in bytes: the output of one compaction step.
pub const DISK_RESERVE_BYTES_MAX: u64 = 2 << 30;
/// The default for `--memory`, in bytes.
pub const MEMORY_BYTES_DEFAULT: usize = 1 << 30;
/// The default disk space for the cached columns and spilled rows of queries, in bytes.
pub const QUERY_DISK_BYTES_DEFAULT: u64 = 16 << 30;
/// The smallest memory budget, in bytes.
pub const MEMORY_BYTES_MIN: usize = 64 << 20;

/// The maximum number of threads of one kind that can be configured.
pub const THREADS_MAX: usize = 1_024;

const _: () = assert!(VALUE_BYTES_MAX <= BATCH_BYTES_MAX);
const _: () = assert!(VALUE_BYTES_MAX + KEY_BYTES_MAX < HTTP_BODY_BYTES_MAX);
const _: () = assert!(PROPOSAL_BYTES_MAX < PROPOSAL_BYTES_WAITING_MAX);
const _: () = assert!(ENTRY_REPLY_BYTES_MAX + VALUE_BYTES_MAX <= PROPOSAL_BYTES_MAX);
const _: () = assert!(BATCH_BYTES_MAX < PROPOSAL_BYTES_MAX);
const _: () = assert!(BATCH_BYTES_MAX < FORWARD_BYTES_WAITING_MAX);
const _: () = assert!(TRANSACTION_BYTES_MAX <= BATCH_BYTES_MAX / 2);
const _: () = assert!(ROUTE_BYTES_MAX <= PROPOSAL_BYTES_MAX);
const _: () = assert!(PAGE_ROWS_DEFAULT <= PAGE_ROWS_MAX);
