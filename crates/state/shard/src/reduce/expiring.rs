//! The reduction that counts the rows that have an expiry time.

use breccia_types::ReductionId;
use breccia_types::redis::Expiring;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::{Reduce, ReduceError, Rows};

/// Counts the rows that expire, and adds their times to live. The partial is encoded as two varints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CountExpiring;

impl Reduce for CountExpiring {
    const ID: ReductionId = ReductionId::new(7);
    const NAME: &'static str = "count-expiring";
    type Partial = Expiring;

    fn encode(&self) -> Vec<u8> {
        Vec::new()
    }

    fn decode(request: Bytes) -> Result<Self, DecodeError> {
        Reader::new(request).finish()?;
        Ok(Self)
    }

    fn partial(&self, rows: &mut Rows<'_>) -> Result<Expiring, ReduceError> {
        let (now_ms, mut found) = (rows.shard().1.as_millis(), Expiring::default());
        rows.visit_expiries(|at| {
            found = add(found, Expiring { keys: 1, ttl_sum_ms: at.as_millis().abs_diff(now_ms) });
        })?;
        Ok(found)
    }

    fn combine(&self, left: Expiring, right: Expiring) -> Result<Expiring, ReduceError> {
        Ok(add(left, right))
    }

    fn encode_partial(&self, partial: &Expiring) -> Vec<u8> {
        let mut out = Vec::new();
        let mut to = Writer::new(&mut out);
        to.put_varint(partial.keys);
        to.put_varint(partial.ttl_sum_ms);
        out
    }

    fn decode_partial(&self, partial: Bytes) -> Result<Expiring, ReduceError> {
        let mut from = Reader::new(partial);
        let found = Expiring { keys: from.take_varint()?, ttl_sum_ms: from.take_varint()? };
        from.finish()?;
        Ok(found)
    }
}

const fn add(left: Expiring, right: Expiring) -> Expiring {
    Expiring {
        keys: left.keys.saturating_add(right.keys),
        ttl_sum_ms: left.ttl_sum_ms.saturating_add(right.ttl_sum_ms),
    }
}
