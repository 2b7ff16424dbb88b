//! Limits that apply only to services. Those for keys, values and nodes are in
//! `breccia_types::limits`.

use std::time::Duration;

/// The maximum number of calls that are committed together.
pub const GROUP_CALLS_MAX: usize = 256;
/// The size of rows and responses, in bytes, at which a group of calls is closed.
pub const GROUP_BYTES: usize = 4 << 20;
/// The run time after which a group of calls is closed.
pub const GROUP_TIME: Duration = Duration::from_millis(100);
/// The maximum size of the keys and values that one call writes, in bytes.
pub const CALL_WRITTEN_BYTES_MAX: usize = 64 << 20;
/// The maximum size of the response to a write, in bytes.
pub const WRITE_REPLY_BYTES_MAX: usize = 1 << 20;
/// The maximum number of calls waiting in a lane. Further calls get `busy`.
pub const LANE_CALLS_WAITING_MAX: usize = 4_096;
/// The maximum total size of the calls waiting on a node, in bytes.
pub const CALL_BYTES_WAITING_MAX: usize = 256 << 20;
/// The maximum run time of a write function, which blocks the calls queued behind it.
pub const WRITE_TIME_MAX: Duration = Duration::from_secs(10);
/// The maximum number of calls of a stream that are sent in one batch.
pub const PIECE_CALLS_MAX: usize = 1_000;
/// The size of requests, in bytes, at which a batch of a stream's calls is closed.
pub const PIECE_BYTES: usize = 1 << 20;
/// The maximum timeout of a call. Shards remember request IDs for longer than this.
pub const CALL_TIME_MAX: Duration = Duration::from_secs(5 * 60);
/// If a call's timeout is at most this long, a request ID that the node generated for the call is
/// remembered only briefly.
pub const BRIEF_CALL_TIME_MAX: Duration = Duration::from_secs(60);
/// The maximum time for which a read function can continue its scans.
pub const READ_TIME_MAX: Duration = Duration::from_secs(30);
/// The number of threads for write functions per apply thread. There are several because functions
/// may block.
pub const THREADS_FOR_EACH: usize = 8;
/// The maximum number of attempts to commit a group of calls that conflicts with other writes.
pub const GROUP_TRIES_MAX: usize = 100;
/// The maximum number of calls that one call can schedule.
pub const LATER_CALLS_MAX: usize = 1_000;
/// The maximum number of pending scheduled calls in a shard.
pub const LATER_CALLS_PER_SHARD_MAX: u64 = 1_000_000;
/// The maximum number of scheduled calls that a shard runs concurrently.
pub const LATER_CALLS_AT_ONCE: usize = 256;
/// The delay before a failed scheduled call is first retried. It doubles with each failure.
pub const LATER_RETRIED_AFTER: Duration = Duration::from_secs(1);
/// The maximum delay before a failed scheduled call is retried.
pub const LATER_RETRIED_AFTER_MAX: Duration = Duration::from_secs(5 * 60);
/// The maximum number of concurrent response streams on a node.
pub const STREAMS_MAX: usize = 64;
/// The maximum duration of a response stream, which holds a snapshot of its rows.
pub const STREAM_TIME_MAX: Duration = Duration::from_secs(10 * 60);
/// The time after which a stream is closed if its client stops reading.
pub const STREAM_IDLE_MAX: Duration = Duration::from_secs(60);
/// The maximum size of the request of a scheduled call, in bytes.
pub const LATER_REQUEST_BYTES_MAX: usize = 1 << 20;
/// The maximum total size of the parts of a split request, in bytes.
pub const DIVIDED_BYTES_MAX: usize = 64 << 20;
