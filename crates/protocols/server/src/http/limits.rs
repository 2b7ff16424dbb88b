//! The limits that apply only to gRPC and REST. The limits that all front ends share are in
//! `breccia_types::limits`.

use std::time::Duration;

/// The maximum number of rows in one batch of an import. A batch is not atomic.
pub const IMPORT_BATCH_ROWS_MAX: usize = 16_384;
/// The number of unwritten rows at which an import waits.
pub(crate) const IMPORT_PENDING_ROWS_MAX: usize = 32_768;
/// The maximum number of rows in a direct import, whose summary may list all of them.
pub(crate) const IMPORT_DIRECT_ROWS_MAX: u64 = 1 << 20;
/// Bytes of keys and values after which an import waits for its rows to be written.
pub const IMPORT_BATCH_BYTES: usize = 4 << 20;
/// The number of rejected rows that an import reports in detail. All rejected rows are counted.
pub const IMPORT_FAILURES_REPORTED_MAX: usize = 100;
/// How many times an import retries a row whose shard was busy or lost its leader.
pub const IMPORT_BUSY_RETRIES_MAX: u32 = 8;
/// How long a batch of an import waits for a busy shard before its retries are counted.
pub(crate) const IMPORT_BUSY_WAIT_MAX: Duration = Duration::from_secs(300);
/// How long the client may pause before an import writes its pending rows.
pub const IMPORT_PAUSE: Duration = Duration::from_secs(1);
/// How long an import waits for its client to send more before it gives up.
pub const IMPORT_SILENCE_MAX: Duration = Duration::from_secs(300);
/// How often an import reports its progress.
pub const IMPORT_PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Bytes of rows in one message of a streamed scan, unless one row is larger by itself.
pub const SCAN_MESSAGE_BYTES: usize = 1 << 20;
/// The number of messages that are queued for a slow client.
pub const STREAM_MESSAGES_WAITING_MAX: usize = 4;
/// Bytes of unread input that requests may hold while they wait for memory. Beyond this limit a
/// request gets `busy` instead of waiting.
pub(crate) const WAITING_BYTES_MAX: usize = 48 << 20;
/// Bytes of a body that an HTTP/2 client may send before the node has read them.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The flow-control window for all streams of a connection together. It exceeds what waiting
/// requests can hold: otherwise they would block the request that they are waiting for.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
const _: () = assert!(WAITING_BYTES_MAX < CONNECTION_WINDOW_BYTES as usize);
/// Bytes of the path and the headers of an HTTP/1.1 request.
pub const HEAD_BYTES_MAX: usize = 128 << 10;
/// How long a new connection may send nothing.
pub const FIRST_REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a client may take from the first byte of a request to the end of its headers.
pub const HEADERS_TIME_MAX: Duration = Duration::from_secs(10);
/// How long an HTTP/1.1 client may leave a response unread while it has more requests queued.
pub const PIPELINE_BLOCKED_MAX: Duration = Duration::from_secs(10);
/// Reductions that may run at a time before clients get `busy`.
pub const SCANS_OPEN_MAX: usize = 128;
/// Bytes of rows in an SQL result that is one JSON document. Larger results must be streamed.
pub const QUERY_JSON_BYTES_MAX: usize = 32 << 20;
/// How often a watch of the health service checks for changes.
pub const HEALTH_WATCH_INTERVAL: Duration = Duration::from_millis(500);
