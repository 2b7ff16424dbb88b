//! The requests of the gate, which travel between nodes as a reduction.

use std::time::Duration;

use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{ReductionId, ShardId};
use bytes::Bytes;

/// The reduction whose request is a [`GateRequest`]. A partial is a concatenation of [`ShardMark`]s.
pub(crate) const REDUCTION: ReductionId = ReductionId::new(101);
const VERSION: u8 = 1;

/// A round of the gate. The token is random, and identifies one attempt to close it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GateRequest {
    /// Respond, if this replica is the leader.
    Probe,
    /// Hold back decisions for at most `lease`, and report the mark if none remains open.
    Close { token: u64, lease: Duration },
    /// Open the gate.
    Open { token: u64 },
}

/// The response of one shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ShardMark {
    pub(crate) shard: ShardId,
    pub(crate) mark: Option<u64>,
}

impl GateRequest {
    pub(super) fn encode(self) -> Bytes {
        let mut out = vec![VERSION];
        let mut to = Writer::new(&mut out);
        match self {
            Self::Probe => to.put_u8(0),
            Self::Close { token, lease } => {
                to.put_u8(1);
                to.put_varint(token);
                to.put_duration(lease);
            }
            Self::Open { token } => {
                to.put_u8(3);
                to.put_varint(token);
            }
        }
        out.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let request = match from.take_u8()? {
            0 => Self::Probe,
            1 => Self::Close { token: from.take_varint()?, lease: from.take_duration()? },
            3 => Self::Open { token: from.take_varint()? },
            tag => return Err(from.unknown("gate request", tag)),
        };
        from.finish()?;
        Ok(request)
    }
}

impl ShardMark {
    pub(crate) fn encode_all(marks: &[Self]) -> Bytes {
        let mut out = Vec::new();
        let mut to = Writer::new(&mut out);
        for Self { shard, mark } in marks {
            to.put_varint(shard.get().into());
            to.put_option(*mark, Writer::put_varint);
        }
        out.into()
    }

    pub(super) fn decode_all(bytes: Bytes) -> Result<Vec<Self>, DecodeError> {
        let mut from = Reader::new(bytes);
        let mut marks = Vec::new();
        while from.remaining() > 0 {
            let shard = ShardId::take(&mut from)?;
            marks.push(Self { shard, mark: from.take_option(Reader::take_varint)? });
        }
        Ok(marks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_marks_keep_their_encoding() {
        for (request, bytes) in [
            (GateRequest::Probe, &[1, 0][..]),
            (GateRequest::Close { token: 7, lease: Duration::from_micros(9) }, &[1, 1, 7, 9]),
            (GateRequest::Open { token: 7 }, &[1, 3, 7]),
        ] {
            assert_eq!(request.encode(), bytes);
            assert_eq!(GateRequest::decode(request.encode()), Ok(request));
        }
        let marks = [None, Some(9)].map(|mark| ShardMark { shard: ShardId::new(5), mark });
        let encoded = ShardMark::encode_all(&marks);
        assert_eq!(encoded, [5, 0, 5, 1, 9][..]);
        assert_eq!(ShardMark::decode_all(encoded), Ok(marks.to_vec()));
    }
}
