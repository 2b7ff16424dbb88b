//! The frames of a connection, and their encoding.
//!
//! After the handshake (see `greeting`), each direction of a connection is a sequence of frames,
//! each with a 32-byte header and a body. Integers are big-endian.
//!
//! ```text
//! at  bytes
//!  0  1   version: 1
//!  1  1   kind, below
//!  2  1   method (calls and opens; otherwise 0)
//!  3  1   verdict (replies and resets; otherwise 0)
//!  4  4   epoch: a random number that the accepting side chose in the handshake
//!  8  8   id of the call or stream, counted from 1 by the side that dialed (0: neither)
//! 16  4   length of the body, in bytes
//! 20  4   amount: the call's timeout in milliseconds, or the credit's bytes (otherwise 0)
//! 24  4   CRC-32C of the body
//! 28  4   CRC-32C of the preceding 28 bytes
//! ```
//!
//! | kind | name | sent by | body |
//! |---|---|---|---|
//! | 1 | call | dialing side | the message |
//! | 2 | reply | accepting side | the reply, or the rejection |
//! | 3 | cancel | dialing side | |
//! | 4 | open | dialing side | the stream's header |
//! | 5 | message | both | a message of a stream |
//! | 6 | end | both: no more messages will come | |
//! | 7 | stop | both: no more messages are wanted | |
//! | 8 | reset | both: the stream is lost, for the reason that the verdict gives | |
//! | 9 | credit | both: the window has space for more messages | |
//! | 10 | ping | dialing side | |
//! | 11 | pong | accepting side | |
//! | 12 | goodbye | accepting side: use a new connection for new calls and streams | |
//!
//! Verdicts: 0 done, 1 rejected, 2 busy, 3 not served, 4 not a member, 5 too large, 6 failed, 7
//! closing.
//!
//! A frame that violates these rules closes the connection, and no part of it is delivered. The
//! epoch ensures that a frame is never mistaken for one of another connection, even if a lower
//! layer misbehaves.

use breccia_types::NodeId;
use bytes::{Buf, BufMut, Bytes};
use thiserror::Error;

use crate::transport::{Method, Refusal, TransportError};

use super::limits::FRAME_BODY_BYTES_MAX;

/// The version of frames that this build writes and reads.
const FRAME_VERSION: u8 = 1;
/// The length of a frame header, in bytes.
pub(crate) const HEAD_BYTES: usize = 32;

/// An encoded frame. The body is shared rather than copied.
pub(crate) struct EncodedFrame {
    pub(crate) head: [u8; HEAD_BYTES],
    pub(crate) body: Bytes,
}

/// A decoded frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Frame {
    Call { id: u64, method: Method, timeout_ms: u32, body: Bytes },
    Reply { id: u64, verdict: Verdict, body: Bytes },
    Cancel { id: u64 },
    Open { id: u64, method: Method, header: Bytes },
    Message { id: u64, body: Bytes },
    End { id: u64 },
    Stop { id: u64 },
    Reset { id: u64, verdict: Verdict },
    Credit { id: u64, charge: u32 },
    Ping,
    Pong,
    Goodbye,
}

/// The outcome of a call or stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Done,
    Refused,
    Busy,
    NotServed,
    NotAMember,
    TooLarge,
    /// The handler panicked, or its reply was dropped because too many reply bytes were waiting.
    Failed,
    /// The peer is shutting down.
    Closing,
}

/// Why a frame is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum FrameError {
    #[error("a frame header is corrupted")]
    Head,
    #[error("a frame body is corrupted")]
    Body,
    #[error("unknown frame version {version}")]
    Version { version: u8 },
    #[error("received a frame with epoch {theirs} on a connection with epoch {ours}")]
    Epoch { ours: u32, theirs: u32 },
    #[error("a frame declares {bytes} bytes, but the limit is {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    #[error("unknown frame of kind {kind} with verdict {verdict}")]
    Unknown { kind: u8, verdict: u8 },
    #[error("the connection closed in the middle of a frame")]
    Truncated,
}

/// A frame header whose checksum has been verified.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FrameHeader {
    kind: u8,
    method: u8,
    verdict: u8,
    id: u64,
    pub(crate) body_bytes: usize,
    amount: u32,
    body_crc: u32,
}

/// The header fields whose values depend on the kind of frame.
#[derive(Default)]
struct HeaderFields {
    kind: u8,
    method: u8,
    verdict: u8,
    id: u64,
    amount: u32,
}

impl Frame {
    /// Encodes the frame for a connection with this epoch.
    pub(crate) fn encode(self, epoch: u32) -> EncodedFrame {
        let (fields, body) = self.into_fields();
        let mut head = [0; HEAD_BYTES];
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
        let (covered, mut last) = head.split_at_mut(HEAD_BYTES - 4);
        let mut to = &mut *covered;
        to.put_slice(&[FRAME_VERSION, fields.kind, fields.method, fields.verdict]);
        to.put_u32(epoch);
        to.put_u64(fields.id);
        to.put_u32(length);
        to.put_u32(fields.amount);
        to.put_u32(crc32c::crc32c(&body));
        last.put_u32(crc32c::crc32c(covered));
        EncodedFrame { head, body }
    }

    fn into_fields(self) -> (HeaderFields, Bytes) {
        let of = |kind, id| HeaderFields { kind, id, ..HeaderFields::default() };
        match self {
            Self::Call { id, method, timeout_ms, body } => {
                (HeaderFields { method: method.0, amount: timeout_ms, ..of(1, id) }, body)
            }
            Self::Reply { id, verdict, body } => {
                (HeaderFields { verdict: verdict.to_u8(), ..of(2, id) }, body)
            }
            Self::Cancel { id } => (of(3, id), Bytes::new()),
            Self::Open { id, method, header } => {
                (HeaderFields { method: method.0, ..of(4, id) }, header)
            }
            Self::Message { id, body } => (of(5, id), body),
            Self::End { id } => (of(6, id), Bytes::new()),
            Self::Stop { id } => (of(7, id), Bytes::new()),
            Self::Reset { id, verdict } => {
                (HeaderFields { verdict: verdict.to_u8(), ..of(8, id) }, Bytes::new())
            }
            Self::Credit { id, charge } => {
                (HeaderFields { amount: charge, ..of(9, id) }, Bytes::new())
            }
            Self::Ping => (of(10, 0), Bytes::new()),
            Self::Pong => (of(11, 0), Bytes::new()),
            Self::Goodbye => (of(12, 0), Bytes::new()),
        }
    }

    /// Decodes a frame from its header and body.
    pub(crate) fn decode(head: FrameHeader, body: Bytes) -> Result<Self, FrameError> {
        if crc32c::crc32c(&body) != head.body_crc {
            return Err(FrameError::Body);
        }
        let FrameHeader { id, kind, amount, .. } = head;
        let unknown = FrameError::Unknown { kind, verdict: head.verdict };
        let method = Method(head.method);
        let verdict = Verdict::from_u8(head.verdict).ok_or(unknown)?;
        Ok(match kind {
            1 => Self::Call { id, method, timeout_ms: amount, body },
            2 => Self::Reply { id, verdict, body },
            3 => Self::Cancel { id },
            4 => Self::Open { id, method, header: body },
            5 => Self::Message { id, body },
            6 => Self::End { id },
            7 => Self::Stop { id },
            8 => Self::Reset { id, verdict },
            9 => Self::Credit { id, charge: amount },
            10 => Self::Ping,
            11 => Self::Pong,
            12 => Self::Goodbye,
            _ => return Err(unknown),
        })
    }
}

impl FrameHeader {
    /// Decodes and validates a header, for a connection with this epoch whose bodies are limited to
    /// `body_bytes_max`.
    pub(crate) fn decode(
        bytes: &[u8; HEAD_BYTES],
        epoch: u32,
        body_bytes_max: usize,
    ) -> Result<Self, FrameError> {
        let mut from = bytes.as_slice();
        let [version, kind, method, verdict] = from.get_u32().to_be_bytes();
        let (theirs, id, length) = (from.get_u32(), from.get_u64(), from.get_u32());
        let (amount, body_crc, crc) = (from.get_u32(), from.get_u32(), from.get_u32());
        let covered = bytes.first_chunk::<{ HEAD_BYTES - 4 }>().ok_or(FrameError::Head)?;
        if crc32c::crc32c(covered) != crc {
            return Err(FrameError::Head);
        }
        if version != FRAME_VERSION {
            return Err(FrameError::Version { version });
        }
        if theirs != epoch {
            return Err(FrameError::Epoch { ours: epoch, theirs });
        }
        let body_bytes = usize::try_from(length).unwrap_or(usize::MAX);
        if body_bytes > body_bytes_max {
            return Err(FrameError::TooLarge { bytes: body_bytes, bytes_max: body_bytes_max });
        }
        Ok(Self { kind, method, verdict, id, body_bytes, amount, body_crc })
    }
}

impl Verdict {
    const ALL: [Self; 8] = [
        Self::Done,
        Self::Refused,
        Self::Busy,
        Self::NotServed,
        Self::NotAMember,
        Self::TooLarge,
        Self::Failed,
        Self::Closing,
    ];

    const fn to_u8(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Refused => 1,
            Self::Busy => 2,
            Self::NotServed => 3,
            Self::NotAMember => 4,
            Self::TooLarge => 5,
            Self::Failed => 6,
            Self::Closing => 7,
        }
    }

    fn from_u8(raw: u8) -> Option<Self> {
        Self::ALL.get(usize::from(raw)).copied()
    }

    /// Converts the verdict from `node` into the caller's result. `body` is the body of the reply.
    pub(crate) fn outcome(
        self,
        node: NodeId,
        method: Method,
        body: Bytes,
    ) -> Result<Bytes, TransportError> {
        Err(match self {
            Self::Done => return Ok(body),
            Self::Refused => TransportError::Refused { node, refusal: Refusal(body) },
            Self::Busy => TransportError::Busy { node },
            Self::NotServed => TransportError::NotServed { node, method },
            Self::NotAMember => TransportError::NotAMember { node, method },
            Self::TooLarge => TransportError::TooLarge { node, bytes_max: FRAME_BODY_BYTES_MAX },
            Self::Failed => TransportError::Lost { node },
            Self::Closing => {
                TransportError::Unreachable { node, reason: "it is shutting down".to_owned() }
            }
        })
    }
}

#[cfg(test)]
mod tests;
