//! The limits of the TCP transport, each with its unit and the behavior when it is reached.

use std::time::Duration;

/// The maximum size of a frame's body, in bytes; it must fit a value of 64 MiB. A larger call fails
/// with `TooLarge`, and a frame that declares a larger body closes its connection.
pub const FRAME_BODY_BYTES_MAX: usize = 80 << 20;
/// The maximum size of a frame's body, in bytes, from a dialing node while either side belongs to
/// no cluster.
pub const STRANGER_BODY_BYTES_MAX: usize = 1 << 20;
/// Calls larger than this, in bytes, use the bulk connection, so that they do not delay small
/// calls.
pub const CONTROL_CALL_BYTES_MAX: usize = 1 << 20;
/// The maximum bytes of calls that wait for replies from one peer. Further calls fail immediately
/// with `Busy`. The peer applies the same limit to each incoming connection.
pub const CALL_BYTES_PER_PEER_MAX: usize = 128 << 20;
/// The minimum charge of a call against [`CALL_BYTES_PER_PEER_MAX`], in bytes, which limits the
/// number of calls to 128 Ki.
pub const CALL_BYTES_CHARGED_MIN: usize = 1 << 10;
/// The bytes of stream messages and replies that one connection queues before senders must wait. A
/// single message may exceed this limit.
pub const QUEUE_BYTES_MAX: usize = 4 << 20;
/// The maximum bytes of large replies that wait to be queued on one connection. A further large
/// reply is replaced by `Failed`, which frees its memory.
pub const REPLY_BYTES_WAITING_MAX: usize = 256 << 20;
/// Replies up to this size, in bytes, do not count against [`REPLY_BYTES_WAITING_MAX`] and are
/// always sent.
pub(crate) const REPLY_BYTES_UNCOUNTED_MAX: usize = 4 << 10;
/// The maximum number of frames that one connection queues, regardless of their size. Exceeding it
/// means that the peer sends requests without reading the responses, and closes the connection.
pub const QUEUE_FRAMES_MAX: usize = 512 << 10;
/// The maximum number of open streams on one connection. Further streams end immediately with
/// `Busy`.
pub const STREAMS_PER_CONNECTION_MAX: usize = 4_096;
/// The maximum number of accepted connections. Further connections are closed immediately.
pub const CONNECTIONS_ACCEPTED_MAX: usize = 1_024;
/// The maximum number of nodes whose incarnations are remembered. At the limit, a node without a
/// connection is evicted.
pub const NODES_SEEN_MAX: usize = 4_096;
/// The maximum size of a greeting, in bytes. A larger greeting closes the connection.
pub const GREETING_BYTES_MAX: usize = 1 << 10;
/// The maximum length of an address, in bytes. Longer addresses are truncated in greetings.
pub const ADDRESS_BYTES_MAX: usize = 255;
/// The maximum number of rejected connections in the status. The oldest are evicted first.
pub const REFUSALS_REMEMBERED: usize = 16;
/// The time for which a rejected connection stays in the status.
pub const REFUSALS_REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// Frames whose bodies are at most this size, in bytes, are batched in one buffer.
pub(crate) const GATHERED_BODY_BYTES_MAX: usize = 16 << 10;
/// The size at which the buffer of batched frames is written, in bytes.
pub(crate) const WRITE_BYTES: usize = 256 << 10;
/// The size of a connection's read buffer, in bytes.
pub(crate) const READ_BYTES: usize = 64 << 10;
/// The maximum memory reserved for a frame's declared length before its bytes arrive.
pub(crate) const RESERVED_BYTES_MAX: usize = 1 << 20;
/// The maximum number of connections that one call tries, if they close before it is sent.
pub(crate) const CONNECTIONS_PER_CALL_MAX: usize = 3;

const _: () = assert!(CALL_BYTES_PER_PEER_MAX >= FRAME_BODY_BYTES_MAX);
/// Each call may queue two frames, itself and its cancellation. The same number again is left for
/// other frames.
const _: () = assert!(QUEUE_FRAMES_MAX >= 4 * CALL_BYTES_PER_PEER_MAX / CALL_BYTES_CHARGED_MIN);
const _: () = assert!(GREETING_BYTES_MAX >= 3 * ADDRESS_BYTES_MAX);
