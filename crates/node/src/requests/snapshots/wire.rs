//! The requests for snapshots, which travel between nodes as a reduction.

use breccia_types::reduce::Order;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{NodeId, ReductionId, RequestError, ShardId, TableId};
use bytes::Bytes;

/// The reduction whose request is a [`SnapshotRequest`].
pub(super) const REDUCTION: ReductionId = ReductionId::new(100);
const VERSION: u8 = 1;

/// Identifies a snapshot that a node holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Lease {
    pub(crate) shard: ShardId,
    pub(super) node: NodeId,
    /// Random, so that no other snapshot has the same lease, even after a restart.
    pub(super) token: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SnapshotRequest {
    /// Takes a snapshot for reading these tables. A partial is a concatenation of leases.
    Take(Vec<TableId>),
    /// Runs another reduction over snapshots.
    Read {
        leases: Vec<Lease>,
        reduction: ReductionId,
        request: Bytes,
    },
    Renew(Vec<Lease>),
    Release(Vec<Lease>),
}

impl SnapshotRequest {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        let mut to = Writer::new(&mut out);
        let mut put_leases = |tag, leases: &[Lease]| {
            to.put_u8(tag);
            to.put_many(leases, |to, lease| lease.put(to));
        };
        match self {
            Self::Take(tables) => {
                to.put_u8(0);
                to.put_many(tables, |to, table| to.put_varint(table.get().into()));
            }
            Self::Read { leases, reduction, request } => {
                put_leases(1, leases);
                to.put_varint(reduction.get().into());
                to.put_bytes(request);
            }
            Self::Renew(leases) => put_leases(2, leases),
            Self::Release(leases) => put_leases(3, leases),
        }
        out.into()
    }

    /// Returns the request of an order, or `None` if the order is for an ordinary reduction.
    pub(crate) fn of(order: &Order) -> Result<Option<Self>, RequestError> {
        let request = (order.reduction == REDUCTION).then(|| Self::decode(order.request.clone()));
        request.transpose().map_err(RequestError::internal)
    }

    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let request = match from.take_u8()? {
            0 => Self::Take(from.take_many(1, |from| from.take_number().map(TableId::new))?),
            1 => Self::Read {
                leases: from.take_many(3, Lease::take)?,
                reduction: ReductionId::new(from.take_number()?),
                request: from.take_bytes()?,
            },
            2 => Self::Renew(from.take_many(3, Lease::take)?),
            3 => Self::Release(from.take_many(3, Lease::take)?),
            tag => return Err(from.unknown("snapshot request", tag)),
        };
        from.finish()?;
        Ok(request)
    }
}

impl Lease {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = Vec::new();
        self.put(&mut Writer::new(&mut out));
        out.into()
    }

    pub(super) fn decode_all(bytes: Bytes) -> Result<Vec<Self>, DecodeError> {
        let (end, mut from, mut leases) = (bytes.len(), Reader::new(bytes), Vec::new());
        while from.position() < end {
            leases.push(Self::take(&mut from)?);
        }
        Ok(leases)
    }

    fn put(self, to: &mut Writer<'_>) {
        to.put_varint(self.shard.get().into());
        to.put_varint(self.node.get());
        to.put_varint(self.token);
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let (shard, node) = (ShardId::take(from)?, NodeId::new(from.take_varint()?));
        Ok(Self { shard, node, token: from.take_varint()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_keep_their_encoding() {
        let leases = || vec![Lease { shard: ShardId::new(5), node: NodeId::new(6), token: 7 }];
        let (reduction, request) = (ReductionId::new(4), Bytes::from_static(&[9]));
        let read = SnapshotRequest::Read { leases: leases(), reduction, request };
        for (request, bytes) in [
            (SnapshotRequest::Take(vec![TableId::new(8)]), &[1, 0, 1, 8][..]),
            (read, &[1, 1, 1, 5, 6, 7, 4, 1, 9]),
            (SnapshotRequest::Renew(leases()), &[1, 2, 1, 5, 6, 7]),
            (SnapshotRequest::Release(leases()), &[1, 3, 1, 5, 6, 7]),
        ] {
            assert_eq!(request.encode(), bytes);
            assert_eq!(SnapshotRequest::decode(request.encode()), Ok(request));
        }
    }
}
