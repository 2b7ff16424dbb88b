//! The requests for snapshots, which travel between nodes as a reduction.

use std::time::Duration;

use breccia_shard::transactions::Attempt;
use breccia_shard::transactions::spills::SpillRef;
use breccia_types::reduce::{KeyRange, Order};
use breccia_types::validity::Validity;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{NodeId, ReductionId, RequestError, ShardId, TableId, Timestamp};
use bytes::Bytes;

use super::reads::ShardReads;
use crate::requests::spills::OwnSpills;

/// The reduction whose request is a [`SnapshotRequest`].
pub(crate) const REDUCTION: ReductionId = ReductionId::new(100);
const VERSION: u8 = 2;

/// The client's limit on each wait for a transaction.
pub(crate) type LockTimeout = Option<Duration>;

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
    /// Takes a snapshot for reading these ranges. A partial is a concatenation of [`Grant`]s.
    Take(Vec<(TableId, KeyRange)>, LockTimeout, OwnSpills),
    /// Runs another reduction over snapshots.
    Read {
        leases: Vec<Lease>,
        reduction: ReductionId,
        request: Bytes,
    },
    Renew(Vec<Lease>),
    Release(Vec<Lease>),
    /// Gives snapshots exactly the commits before a time. A partial is a concatenation of
    /// [`Grant`]s, which omits the snapshots for which that is no longer possible.
    Advance(Vec<Lease>, Timestamp),
    /// Answers an encoded request for selections. A partial has the reply of each shard, as bytes.
    Select(Vec<Lease>, Bytes),
    /// Answers an encoded get or scan from the snapshot of one shard.
    Rows(Vec<Lease>, Bytes),
    /// Runs another reduction over a snapshot of a single shard, which needs no lease.
    Once {
        reduction: ReductionId,
        request: Bytes,
        lock_timeout: LockTimeout,
        own: OwnSpills,
    },
    /// Like `Take`, for a transaction, which may read any table. The list has the versioned ones.
    TakeAll(Vec<TableId>, LockTimeout),
    /// Looks for conflicts in one shard. The partial is a [`Verdict`].
    Validate(Lease, Validation),
    /// Asks a node about a snapshot that it has exported. The partial is empty if there is none.
    Describe(u64),
    /// Grants further leases on the same states, with some spills laid over them. A partial is a
    /// concatenation of [`Grant`]s.
    Share(Vec<Lease>, OwnSpills),
}

/// The part of a prepared transaction that one shard validates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Validation {
    /// The attempt whose part has the locked rows.
    pub(super) attempt: Attempt,
    /// The timestamp before which all commands count.
    pub(super) until: Timestamp,
    pub(super) reads: ShardReads,
    /// The locked rows that only have to exist, and so may have changed since the snapshot.
    pub(super) referenced: Vec<(TableId, Bytes)>,
}

/// The result of a [`Validation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Valid = 0,
    Conflict = 1,
    /// The holder has not seen all writes since the snapshot.
    Unknown = 2,
}

/// The response of one shard.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    pub(crate) lease: Lease,
    pub(crate) validity: Validity,
}

impl SnapshotRequest {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        let mut to = Writer::new(&mut out);
        let mut put_leases = |tag, leases: &[Lease]| {
            to.put_u8(tag);
            to.put_many(leases, |to, lease| lease.put(to));
        };
        match self {
            Self::Take(ranges, lock_timeout, own) => {
                to.put_u8(0);
                to.put_many(ranges, put_range);
                to.put_option(*lock_timeout, Writer::put_duration);
                SpillRef::put_all(&mut to, own);
            }
            Self::Read { leases, reduction, request } => {
                put_leases(1, leases);
                to.put_varint(reduction.get().into());
                to.put_bytes(request);
            }
            Self::Renew(leases) => put_leases(2, leases),
            Self::Release(leases) => put_leases(3, leases),
            Self::Advance(leases, until) => {
                put_leases(4, leases);
                to.put_zigzag(until.as_micros());
            }
            Self::Select(leases, request) => {
                put_leases(5, leases);
                to.put_bytes(request);
            }
            Self::Rows(leases, read) => {
                put_leases(7, leases);
                to.put_bytes(read);
            }
            Self::Once { reduction, request, lock_timeout, own } => {
                to.put_u8(6);
                to.put_varint(reduction.get().into());
                to.put_bytes(request);
                to.put_option(*lock_timeout, Writer::put_duration);
                SpillRef::put_all(&mut to, own);
            }
            Self::TakeAll(tables, lock_timeout) => {
                to.put_u8(8);
                to.put_many(tables, |to, table| to.put_varint(table.get().into()));
                to.put_option(*lock_timeout, Writer::put_duration);
            }
            Self::Validate(lease, validation) => {
                to.put_u8(9);
                lease.put(&mut to);
                validation.put(&mut to);
            }
            Self::Describe(token) => {
                to.put_u8(10);
                to.put_varint(*token);
            }
            Self::Share(leases, own) => {
                put_leases(11, leases);
                SpillRef::put_all(&mut to, own);
            }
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
            0 => Self::Take(
                from.take_many(4, take_range)?,
                from.take_option(Reader::take_duration)?,
                SpillRef::take_all(&mut from)?.into(),
            ),
            1 => Self::Read {
                leases: from.take_many(3, Lease::take)?,
                reduction: ReductionId::new(from.take_number()?),
                request: from.take_bytes()?,
            },
            2 => Self::Renew(from.take_many(3, Lease::take)?),
            3 => Self::Release(from.take_many(3, Lease::take)?),
            4 => Self::Advance(
                from.take_many(3, Lease::take)?,
                Timestamp::from_micros(from.take_zigzag()?),
            ),
            5 => Self::Select(from.take_many(3, Lease::take)?, from.take_bytes()?),
            6 => Self::Once {
                reduction: ReductionId::new(from.take_number()?),
                request: from.take_bytes()?,
                lock_timeout: from.take_option(Reader::take_duration)?,
                own: SpillRef::take_all(&mut from)?.into(),
            },
            7 => Self::Rows(from.take_many(3, Lease::take)?, from.take_bytes()?),
            8 => Self::TakeAll(
                from.take_many(1, take_table)?,
                from.take_option(Reader::take_duration)?,
            ),
            9 => Self::Validate(Lease::take(&mut from)?, Validation::take(&mut from)?),
            10 => Self::Describe(from.take_varint()?),
            11 => {
                Self::Share(from.take_many(3, Lease::take)?, SpillRef::take_all(&mut from)?.into())
            }
            tag => return Err(from.unknown("snapshot request", tag)),
        };
        from.finish()?;
        Ok(request)
    }
}

impl Validation {
    fn put(&self, to: &mut Writer<'_>) {
        self.attempt.put(to);
        to.put_zigzag(self.until.as_micros());
        to.put_many(&Vec::from_iter(&self.reads.keys), |to, (table, key)| {
            to.put_varint(table.get().into());
            to.put_bytes(key);
        });
        to.put_many(&self.reads.ranges, put_range);
        to.put_many(&self.reads.searches, |to, search| to.put_bytes(search));
        // Without foreign keys, a node of the previous release can read the request.
        if !self.referenced.is_empty() {
            to.put_many(&self.referenced, |to, (table, key)| {
                to.put_varint(table.get().into());
                to.put_bytes(key);
            });
        }
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let attempt = Attempt::take(from)?;
        let until = Timestamp::from_micros(from.take_zigzag()?);
        let keys = from.take_many(2, |from| Ok((take_table(from)?, from.take_bytes()?)))?;
        let reads = ShardReads {
            keys: keys.into_iter().collect(),
            ranges: from.take_many(4, take_range)?,
            searches: from.take_many(1, Reader::take_bytes)?,
        };
        let mut referenced = Vec::new();
        if from.remaining() > 0 {
            referenced = from.take_many(2, |from| Ok((take_table(from)?, from.take_bytes()?)))?;
        }
        Ok(Self { attempt, until, reads, referenced })
    }
}

impl Verdict {
    pub(crate) fn encode(self) -> Bytes {
        vec![self as u8].into()
    }

    pub(super) fn decode(partial: Option<Bytes>) -> Result<Self, RequestError> {
        let all = [Self::Valid, Self::Conflict, Self::Unknown];
        let found = all.into_iter().find(|it| partial.as_deref() == Some(&[*it as u8]));
        found.ok_or_else(|| RequestError::internal("a validation has no verdict"))
    }
}

fn put_range(to: &mut Writer<'_>, (table, keys): &(TableId, KeyRange)) {
    to.put_varint(table.get().into());
    keys.put(to);
}

fn take_range(from: &mut Reader) -> Result<(TableId, KeyRange), DecodeError> {
    Ok((take_table(from)?, KeyRange::take(from)?))
}

fn take_table(from: &mut Reader) -> Result<TableId, DecodeError> {
    Ok(TableId::new(from.take_number()?))
}

impl Grant {
    pub(crate) fn encode(self) -> Bytes {
        let mut out = Vec::new();
        let to = &mut Writer::new(&mut out);
        self.lease.put(to);
        self.validity.put(to);
        out.into()
    }

    pub(super) fn decode_all(partial: Option<Bytes>) -> Result<Vec<Self>, RequestError> {
        let take = |from: &mut Reader| {
            Ok(Self { lease: Lease::take(from)?, validity: Validity::take(from)? })
        };
        take_all(partial, take)
    }
}

/// Decodes the concatenated responses of several shards.
pub(super) fn take_all<T>(
    partial: Option<Bytes>,
    take: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, RequestError> {
    let mut from = Reader::new(partial.unwrap_or_default());
    let items = std::iter::from_fn(|| (from.remaining() > 0).then(|| take(&mut from)));
    items.collect::<Result<_, _>>().map_err(RequestError::internal)
}

impl Lease {
    pub(super) fn put(self, to: &mut Writer<'_>) {
        to.put_varint(self.shard.get().into());
        to.put_varint(self.node.get());
        to.put_varint(self.token);
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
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
        let (reduction, nine) = (ReductionId::new(4), || Bytes::from_static(&[9]));
        let own = OwnSpills::default;
        let lock_timeout = Some(Duration::from_micros(3));
        let range = (TableId::new(8), KeyRange { from: Some(nine()), ..KeyRange::default() });
        let read = SnapshotRequest::Read { leases: leases(), reduction, request: nine() };
        for (request, bytes) in [
            (
                SnapshotRequest::Take(vec![range], None, own()),
                &[2, 0, 1, 8, 0, 1, 1, 9, 0, 0, 0][..],
            ),
            (read, &[2, 1, 1, 5, 6, 7, 4, 1, 9]),
            (SnapshotRequest::Renew(leases()), &[2, 2, 1, 5, 6, 7]),
            (SnapshotRequest::Release(leases()), &[2, 3, 1, 5, 6, 7]),
            (SnapshotRequest::Advance(leases(), Timestamp::from_micros(4)), &[2, 4, 1, 5, 6, 7, 8]),
            (SnapshotRequest::Select(leases(), nine()), &[2, 5, 1, 5, 6, 7, 1, 9]),
            (
                SnapshotRequest::Once { reduction, request: nine(), lock_timeout, own: own() },
                &[2, 6, 4, 1, 9, 1, 3, 0],
            ),
            (SnapshotRequest::Rows(leases(), nine()), &[2, 7, 1, 5, 6, 7, 1, 9]),
            (SnapshotRequest::TakeAll(vec![TableId::new(4)], None), &[2, 8, 1, 4, 0]),
            (SnapshotRequest::Describe(4), &[2, 10, 4]),
            (SnapshotRequest::Share(leases(), own()), &[2, 11, 1, 5, 6, 7, 0]),
        ] {
            assert_eq!(request.encode(), bytes);
            assert_eq!(SnapshotRequest::decode(request.encode()), Ok(request));
        }
    }
}
