//! The limits of gRPC and REST alone; those that all front ends share are in
//! `breccia_types::limits`.

use std::time::Duration;

/// Rows that an import writes together at most. They are not atomic together.
pub const IMPORT_BATCH_ROWS_MAX: usize = 4_096;
/// Bytes of keys and values after which an import writes what it has.
pub const IMPORT_BATCH_BYTES: usize = 4 << 20;
/// Refused rows that an import reports; all of them are counted.
pub const IMPORT_FAILURES_REPORTED_MAX: usize = 100;
/// How often an import tries rows again that a shard was too busy for, or whose leader was lost.
pub const IMPORT_BUSY_RETRIES_MAX: u32 = 8;
/// After how long a pause of its client an import writes the rows that it has.
pub const IMPORT_PAUSE: Duration = Duration::from_secs(1);
/// How long an import waits for its client to send more before it gives up.
pub const IMPORT_SILENCE_MAX: Duration = Duration::from_secs(300);
/// How often an import tells how far it has come.
pub const IMPORT_PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Bytes of rows in one message of a streamed scan, unless one row is larger by itself.
pub const SCAN_MESSAGE_BYTES: usize = 1 << 20;
/// Messages that wait for a client that reads slowly.
pub const STREAM_MESSAGES_WAITING_MAX: usize = 4;
/// Bytes of rows that a multi-get returns at most; more must be asked for in parts.
pub const MULTI_GET_BYTES_MAX: usize = 64 << 20;
/// The former limit on the request bodies in memory.
#[deprecated = "requests share a pool whose size follows the memory budget"]
pub const BODY_BYTES_IN_FLIGHT_MAX: usize = 512 << 20;
/// Bytes of unread input that requests may hold while they wait for memory. Beyond this limit a
/// request gets `busy` instead of waiting.
pub(crate) const WAITING_BYTES_MAX: usize = 48 << 20;
/// Bytes of a body that a client of HTTP/2 may send before the node has read them.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The same limit for all streams of a connection together. It exceeds what waiting requests can
/// hold: otherwise they would block the request that they are waiting for.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
const _: () = assert!(WAITING_BYTES_MAX < CONNECTION_WINDOW_BYTES as usize);
/// Bytes of the path and the headers of an HTTP/1.1 request.
pub const HEAD_BYTES_MAX: usize = 128 << 10;
/// How long a new connection may send nothing.
pub const FIRST_REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a client may take from the first byte of a request to the end of its headers.
pub const HEADERS_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a client of HTTP/1.1 may leave a response unread while it has more requests queued.
pub const PIPELINE_BLOCKED_MAX: Duration = Duration::from_secs(10);
/// Reductions that may run at a time before clients get `busy`.
pub const SCANS_OPEN_MAX: usize = 128;
/// Bytes of rows in an answer of SQL that is one JSON document. Longer ones are streamed.
pub const QUERY_JSON_BYTES_MAX: usize = 32 << 20;
/// How long a connection may be silent: for ever.
#[deprecated = "silent connections stay open"]
pub const CONNECTION_IDLE_MAX: Duration = Duration::MAX;
/// How often a watcher of the health service is told of changes.
pub const HEALTH_WATCH_INTERVAL: Duration = Duration::from_millis(500);
