//! The limits of backups.

use std::time::Duration;

/// The version of the format that this build writes, and the highest that it reads.
pub const FORMAT: u32 = 1;

/// The largest piece of a file that one object holds, before encryption.
pub const PIECE_BYTES_MAX: u64 = 8 << 20;

/// The number of backups within which every piece that they reuse is read again.
pub const REREAD_WITHIN_BACKUPS: u64 = 24;

/// The size up to which retention reads all of a backup before it deletes older ones.
pub(crate) const REREAD_ALL_BYTES_MAX: u64 = 1 << 30;

/// The smallest slice in which a throttled upload reads a piece, or writes it to a directory. A
/// sync of the Raft log waits for whatever the disk is transferring: tens of milliseconds for a
/// whole piece, but about one for a slice.
pub(crate) const THROTTLED_SLICE_BYTES: u64 = 256 << 10;

/// How much faster than its bandwidth a throttled upload may read. Reading must stay ahead of
/// sending, and pieces that turn out to be in the store are read but not sent.
pub(crate) const READ_RATE_FACTOR: u64 = 4;

/// The rate at which an upload may always read, in bytes per second.
pub(crate) const READ_RATE_MIN: u64 = 16 << 20;

/// How many pieces an uploader holds in memory at once. A repository has the same limit for the
/// pieces that it fetches.
pub(crate) const PIECES_IN_FLIGHT_MAX: usize = 3;

/// How many small requests, such as those for an object's length, one operation sends at once.
pub(crate) const REQUESTS_IN_FLIGHT_MAX: usize = 16;

/// The largest `done` object or shard list. A list of this size describes about a terabyte.
pub(crate) const RECORD_BYTES_MAX: u64 = 32 << 20;

/// The largest key file, which leaves room for white space.
pub(crate) const KEY_FILE_BYTES_MAX: u64 = 4096;

/// How long one request to S3 may take, unless `AWS_TIMEOUT` is set.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a request to S3 is retried, unless `AWS_MAX_ATTEMPTS` is set. The pauses add up to
/// about 45 seconds, which outlasts a restart of the server.
pub(crate) const RETRIES_MAX: usize = 25;

/// The longest pause before a retry.
pub(crate) const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The factor by which a random pause may exceed the previous one. With the library's factor of 2,
/// pauses shrink as often as they grow, and their sum is unpredictable.
pub(crate) const RETRY_PAUSE_GROWTH: f64 = 10.0;

/// How often the request that tests an endpoint is retried, after short pauses.
pub(crate) const PROBE_RETRIES_MAX: usize = 5;

/// The time after which the request that tests an endpoint is no longer retried.
pub(crate) const PROBE_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The time after which a request to S3 is no longer retried. A longer `AWS_TIMEOUT` extends it.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

/// How long an operation on a store may take, including retries. This also bounds the wait for a
/// network file system that hangs. For S3, a longer `AWS_TIMEOUT` extends it.
pub(crate) const OPERATION_TIMEOUT: Duration = Duration::from_secs(300);

/// How often a conditional write is tried. The S3 client does not retry it after a timeout.
pub(crate) const CREATE_TRIES_MAX: usize = 2;

/// How old a file must be before its hashes are remembered. File systems round modification times,
/// so the successor of a younger file could have the same inode, length and time.
pub(crate) const REMEMBERED_AGE_MIN: Duration = Duration::from_secs(2);
