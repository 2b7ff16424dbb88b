//! Limits that apply only to the Redis front end. Shared limits are in `breccia_types::limits`.

use std::time::Duration;

/// The size of buffered replies, in bytes, at which they are sent even though more follow. While a
/// client does not read its replies, its further commands are queued and not executed.
pub const REPLY_BYTES_HELD_MAX: usize = 1 << 20;
/// The number of values of one MGET that are read together. Those in the same shard are read at the
/// same point in time.
pub const VALUES_READ_TOGETHER_MAX: usize = 1_024;
/// The size of a pipeline's batched writes, in bytes, at which they are passed to the node even
/// though more follow.
pub const WRITE_BYTES_GATHERED_MAX: usize = 4 << 20;
/// The maximum size of one read from a connection, in bytes, unless it is loading data.
pub const READ_BYTES_MAX: usize = 64 << 10;
/// The maximum size of one read from a connection that keeps filling its buffer, in bytes.
pub const BULK_READ_BYTES_MAX: usize = 1 << 20;
/// Bytes of requests that one connection may have sent without completing a command. The
/// client sees a protocol error, and the connection is closed.
pub const QUERY_BYTES_MAX: usize = (512 << 20) + (1 << 20);
/// Bytes of commands that a client may send while its replies are unread. Beyond this limit the
/// client receives the replies so far and then an error, and the connection is closed.
pub const PIPELINE_BYTES_MAX: usize = 256 << 20;
/// The time after which a connection is closed if its client reads none of its pending replies.
pub const UNREAD_PATIENCE: Duration = Duration::from_secs(300);
/// The maximum size of the keys in a reply to KEYS, in bytes. Beyond this limit the client receives
/// an error that recommends SCAN.
pub const KEYS_REPLY_BYTES_MAX: usize = 64 << 20;
/// Keys that KEYS and SCAN visit at a time.
pub const KEYS_PAGE_ROWS: usize = 1_000;
/// The number of sketches that PFCOUNT merges at a time.
pub const SKETCHES_TOGETHER_MAX: usize = 64;
/// Bytes of working memory of one LCS; one runs at a time.
pub const LCS_BYTES_MAX: usize = 64 << 20;
/// The longest name of a client, in bytes.
pub const CLIENT_NAME_BYTES_MAX: usize = 1_024;
/// The maximum length of client input that an error quotes, in bytes.
pub const ECHOED_BYTES_MAX: usize = 128;

/// The maximum number of members that a collection stores in a single row.
pub const SMALL_MEMBERS_MAX: usize = 128;
/// The maximum size of the members that a collection stores in a single row, in bytes. A single
/// member may be longer.
pub const SMALL_BYTES_MAX: usize = 2 << 10;
/// The number of rows that a command, a transaction or a script may read and write in total.
pub const WORK_MAX: usize = 3_000_000;
/// A row counts toward [`WORK_MAX`] once more for each this many bytes.
pub const BYTES_PER_WORK: usize = 64;
/// The number of rows that one RESTORE may create. A short compressed payload can describe millions.
pub const RESTORED_ROWS_MAX: usize = 1_000_000;
/// The number of rows that a read may access on a thread that serves connections.
pub const WORK_AT_ONCE_MAX: usize = 2_000;
/// Reads that access more rows run one at a time, because each holds its rows in memory.
pub const CONCURRENT_READ_WORK_MAX: usize = 100_000;
/// The time for which such a read waits for the previous one before it is rejected.
pub const LARGE_READ_WAIT_MAX: Duration = Duration::from_secs(4);
/// The maximum size of a cached reply to a range read, in bytes.
pub const CACHED_RANGE_BYTES_MAX: usize = 4 << 10;
/// The total size of a node's cached replies to range reads, in bytes.
pub const CACHED_RANGES_BYTES_MAX: usize = 4 << 20;
/// The maximum size of the reply to a command on collections, a transaction or a script, in bytes.
pub const REPLY_BYTES_MAX: usize = 64 << 20;
/// The total size of the scripts that a shard keeps, in bytes. The oldest are evicted first.
pub const SCRIPT_BYTES_PER_SHARD_MAX: usize = 16 << 20;
/// The size of a subscriber's unread messages at which its connection is closed, in bytes.
pub const SUBSCRIBER_BACKLOG_BYTES_MAX: usize = 32 << 20;
/// The size of all unread messages on a node at which the subscribers that are furthest behind are
/// disconnected, in bytes.
pub const BACKLOG_BYTES_MAX: usize = 128 << 20;
/// The maximum size of a message together with its channel, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The total size of the patterns in a user's channel rules, in bytes. Each of the user's command
/// lists carries them.
pub const CHANNEL_RULE_BYTES_MAX: usize = 4 << 10;
/// The maximum number of subscriptions on a node, and of keys that its blocked clients wait for.
pub const SUBSCRIPTIONS_MAX: usize = 1_000_000;
/// The maximum total size of the channels and patterns of a node's subscriptions, in bytes.
pub const SUBSCRIPTION_BYTES_MAX: usize = 128 << 20;

const _: () = assert!(QUERY_BYTES_MAX > breccia_types::limits::RESP_BULK_BYTES_MAX);

/// The maximum staleness of reads on a connection that has sent READONLY.
pub const STALENESS_MAX: Duration = Duration::from_secs(10);

/// The number of arguments of a command that MONITOR shows, including its name.
pub const MONITORED_ARGUMENTS_MAX: usize = 128;
/// The length up to which MONITOR shows an argument, in bytes.
pub const MONITORED_ARGUMENT_BYTES_MAX: usize = 1_024;

/// The size of the source of a Lua library, in bytes. It is part of a script, which may have 256 KiB.
pub const LIBRARY_BYTES_MAX: usize = 250 << 10;
/// The length of the name of a Lua library or function, in bytes.
pub const LIBRARY_NAME_BYTES_MAX: usize = 256;
/// The number of Lua libraries in a cluster.
pub const LIBRARIES_MAX: usize = 256;
/// The total size of the Lua libraries in a cluster, in bytes.
pub const LIBRARIES_BYTES_MAX: usize = 2 << 20;

/// The memory for the tracked keys of one database on a node, in bytes. At this limit, its clients
/// are told to flush.
pub const TRACKED_BYTES_MAX: usize = 32 << 20;
/// The size of the invalidations that wait for one client, in bytes. A flush replaces any more.
pub const INVALIDATION_BYTES_MAX: usize = 1 << 20;
/// The number of prefixes that one client can track.
pub const TRACKED_PREFIXES_MAX: usize = 1_024;
/// The total length of the prefixes that one client can track, in bytes.
pub const TRACKED_PREFIX_BYTES_MAX: usize = 64 << 10;
