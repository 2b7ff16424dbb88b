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
/// The maximum run time of a write function, which blocks the later calls with its key.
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
/// The maximum run time of a read function.
pub const READ_TIME_MAX: Duration = Duration::from_secs(30);
/// The number of groups of write calls that run at a time for each of the node's `--threads`, apart
/// from slow calls. One write method can occupy twice as many threads.
pub const THREADS_FOR_EACH: usize = 8;
/// The number of threads that one read method can occupy for each of the node's `--threads`.
pub const READ_THREADS_FOR_EACH: usize = 4;
/// The number of threads that one effect, `here` or `route` method can occupy by blocking.
pub const ASYNC_THREADS_MAX: usize = 64;
/// The time after which an asynchronous function that has not reached an `await` counts as stuck.
pub const ASYNC_STUCK_AFTER: Duration = Duration::from_secs(10);
/// The maximum number of calls that wait for the threads of one method. Further calls get `busy`.
pub const METHOD_CALLS_WAITING_MAX: usize = 65_536;
/// The number of stuck and crashed threads, for each of its `--threads`, at which a node fails its
/// health checks.
pub const LOST_THREADS_FOR_EACH: usize = 64;
/// The number of stuck and crashed threads below which no node fails its health checks.
pub const LOST_THREADS_MIN: usize = 256;
/// The stack that a function can use, in bytes.
pub const STACK_BYTES: usize = 8 << 20;
/// The maximum number of attempts to commit a group of calls that conflicts with other writes.
pub const GROUP_TRIES_MAX: usize = 100;
/// The maximum number of sends, timers and scheduled calls that one call can add or cancel.
pub const LATER_CALLS_MAX: usize = 1_000;
/// The number of pending calls and dead letters in a shard at which clients' calls that add more
/// get `busy`. At twice this number, sends and timers that add more fail.
pub const LATER_CALLS_PER_SHARD_MAX: u64 = 1_000_000;
/// The maximum number of scheduled calls that a shard runs concurrently.
pub const LATER_CALLS_AT_ONCE: usize = 256;
/// The delay before a failed scheduled call is first retried. It doubles with each failure.
pub const LATER_RETRIED_AFTER: Duration = Duration::from_secs(1);
/// The maximum delay before a failed scheduled call is retried.
pub const LATER_RETRIED_AFTER_MAX: Duration = Duration::from_secs(5 * 60);
/// The maximum number of concurrent response streams of one method on a node.
pub const STREAMS_MAX: usize = 64;
/// The maximum duration of a response stream, which holds a snapshot of its rows.
pub const STREAM_TIME_MAX: Duration = Duration::from_secs(10 * 60);
/// The time after which a stream is closed if its client stops reading.
pub const STREAM_IDLE_MAX: Duration = Duration::from_secs(60);
/// The maximum size of the request of a scheduled call, or of the requests of a send and its
/// `or_else` calls together, in bytes.
pub const LATER_REQUEST_BYTES_MAX: usize = 1 << 20;
/// The maximum total size of the parts of a split request, in bytes.
pub const DIVIDED_BYTES_MAX: usize = 64 << 20;
/// The maximum size of the stored schema of one service, in bytes.
pub const SCHEMA_BYTES_MAX: usize = 3 << 20;
/// The maximum number of fields, including nested ones, that are recorded for one message.
pub const SCHEMA_FIELDS_MAX: usize = 500;
/// The maximum number of rows that are read to prove that a changed type misreads none of them.
pub const SCHEMA_ROWS_CHECKED_MAX: usize = 1_000_000;
/// The maximum number of rows or entries that one step of an index's repair checks.
pub const INDEX_STEP_ROWS: u64 = 2_048;
/// The size of keys and values, in bytes, at which a step of an index's repair ends.
pub const INDEX_STEP_BYTES: usize = 1 << 20;
/// The maximum number of steps of index repairs that a node has in progress.
pub const INDEX_STEPS_AT_ONCE: usize = 2;
/// The maximum number of `or_else` calls of one send.
pub const OR_ELSE_CALLS_MAX: usize = 8;
/// The maximum length of the name of a timer, in bytes.
pub const TIMER_NAME_BYTES_MAX: usize = 1_024;
/// The minimum period of a recurring timer.
pub const TIMER_PERIOD_MIN: Duration = Duration::from_millis(10);
/// The maximum number of `here` functions that run on a node. Further calls get `busy`.
pub const HERE_CALLS_MAX: usize = 16_384;
/// The maximum total size of the requests of the `here` functions that run on a node, in bytes.
pub const HERE_BYTES_MAX: usize = 256 << 20;
/// The maximum number of watches that the clients of a node have open. Further watches get `busy`.
pub const WATCHES_MAX: usize = 10_000;
/// The maximum size of the request of a watch, in bytes.
pub const WATCH_REQUEST_BYTES_MAX: usize = 8 << 10;
/// The maximum time between two reads of a watch whose key receives no commit.
pub const WATCH_ROUND_MAX: Duration = Duration::from_secs(10);
/// The time for which a watch retries while its shard is unavailable, before it ends with an error.
pub const WATCH_OUTAGE_MAX: Duration = Duration::from_secs(60);
/// The maximum number of reads of one method that watches run concurrently on a node.
pub const WATCH_READS_AT_ONCE: usize = 64;
/// The default limit on concurrent attempts of one effect method on a node.
pub const EFFECTS_AT_ONCE: usize = 64;
/// The default time after which an attempt of an effect is canceled and counts as a failure.
pub const EFFECT_TIME_MAX: Duration = Duration::from_secs(60);
/// The number of stored calls in a list whose request names no limit.
pub const CALLS_LISTED_DEFAULT: usize = 100;
/// The maximum number of stored calls in a list.
pub const CALLS_LISTED_MAX: usize = 1_000;
/// The maximum size of a stored call's request that a list includes, in bytes.
pub const CALLS_REQUEST_SHOWN_BYTES_MAX: usize = 4 << 10;
/// The maximum number of stored calls that one request retries or drops in each shard.
pub const CALLS_CHANGED_MAX: usize = 10_000;
/// The maximum time that a shard spends on one request to retry or drop calls.
pub const CALLS_CHANGE_TIME: Duration = Duration::from_secs(15);
/// The highest concurrency that the policy of an effect method can set.
pub const EFFECT_CONCURRENCY_MAX: usize = 4_096;
