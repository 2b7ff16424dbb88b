//! The rows of the table of advisory locks, and their updates by compare-and-set.

use std::sync::{Arc, LazyLock};

use breccia_ring::slot_of;
use breccia_transactions::is_unknown;
use breccia_types::lock::{LockKey, LockKind, LockMode};
use breccia_types::table::ADVISORY_LOCKS_TABLE_ID;
use breccia_types::transaction::Step;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{NodeId, Partition, RequestError, Table, TableOptions, Timestamp};
use bytes::Bytes;
use tokio::time::timeout_at;

use super::Host;
use crate::base::context;
use crate::transactions::TableStep;
use crate::transactions::unique::Retries;

const VERSION: u8 = 1;
const CLAIM_BYTES_MIN: usize = 19;

static TABLE: LazyLock<Arc<Table>> = LazyLock::new(|| {
    let name = "(advisory locks)".to_owned();
    Arc::new(Table::new(ADVISORY_LOCKS_TABLE_ID, name, TableOptions::default()))
});

/// A request in the queue of a lock. It is granted once no conflicting claim precedes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) node: NodeId,
    /// The claim is void unless the row of its node has this value.
    pub(super) epoch: u64,
    pub(super) token: u64,
    pub(super) mode: LockMode,
    pub(super) since: Timestamp,
}

pub(super) fn queue_key(key: LockKey) -> Bytes {
    [&[1 + u8::from(key.kind == LockKind::Pair)][..], &key.bits.to_be_bytes()].concat().into()
}

pub(super) fn epoch_key(node: NodeId) -> Bytes {
    [&[0][..], &node.get().to_be_bytes()].concat().into()
}

pub(super) fn epoch_value(epoch: u64) -> Bytes {
    Bytes::copy_from_slice(&epoch.to_be_bytes())
}

/// Returns the step that fails once an epoch has ended.
pub(super) fn epoch_check(node: NodeId, epoch: u64) -> TableStep {
    let expected = Some(epoch_value(epoch));
    let step = Step::Check { table: TABLE.to_ref(), key: epoch_key(node), expected };
    TableStep { table: Arc::clone(&TABLE), step }
}

pub(super) fn encode(claims: &[Claim]) -> Option<Bytes> {
    let mut value = vec![VERSION];
    Writer::new(&mut value).put_many(claims, |to, claim| {
        to.put_varint(claim.node.get());
        to.put_array(&claim.epoch.to_be_bytes());
        to.put_array(&claim.token.to_be_bytes());
        to.put_bool(claim.mode == LockMode::Exclusive);
        to.put_zigzag(claim.since.as_micros());
    });
    (!claims.is_empty()).then(|| value.into())
}

pub(super) fn decode(value: Option<Bytes>) -> Result<Vec<Claim>, DecodeError> {
    let Some(value) = value else { return Ok(Vec::new()) };
    let mut from = Reader::versioned(value, VERSION)?;
    let claims = from.take_many(CLAIM_BYTES_MIN, |from| {
        Ok(Claim {
            node: NodeId::new(from.take_varint()?),
            epoch: u64::from_be_bytes(from.take_array()?),
            token: u64::from_be_bytes(from.take_array()?),
            mode: if from.take_bool()? { LockMode::Exclusive } else { LockMode::Shared },
            since: Timestamp::from_micros(from.take_zigzag()?),
        })
    })?;
    from.finish().map(|()| claims)
}

pub(super) async fn read(node: &Host, key: &[u8]) -> Result<Option<Bytes>, RequestError> {
    Ok(node.get(&TABLE, key).await?.map(|row| row.value))
}

/// Replaces a row until `change` has nothing left to do, or until a replacement has succeeded. A
/// write with an unknown outcome may take effect later, if the row has the same value again.
pub(super) async fn update(
    node: &Host,
    key: Bytes,
    mut change: impl FnMut(Option<Bytes>) -> Result<Option<Bytes>, RequestError> + Send,
) -> Result<(), RequestError> {
    let handle = node.handle();
    let deadline = context::write_deadline();
    // The requests of one node take turns, so that only those of different nodes can conflict.
    let turn = handle.locks.advisory.turn(slot_of(Partition::WholeKey, &key));
    let _turn = timeout_at(deadline, turn).await.or(Err(RequestError::DeadlineExceeded))?;
    let mut retries = Retries::until(deadline);
    loop {
        let old = read(node, &key).await?;
        let new = change(old.clone())?;
        if new == old {
            return Ok(());
        }
        let step = Step::Write(TABLE.compare_and_set(key.clone(), old, new));
        let steps = vec![TableStep { table: Arc::clone(&TABLE), step }];
        match handle.coordinators.run(steps, None, deadline).await {
            Err(RequestError::GuardFailed { .. }) => retries.pause().await?,
            Err(error) if is_unknown(&error) => retries.pause().await?,
            result => return result.map(drop),
        }
    }
}

/// Changes the queue of a lock, and returns it as it was at some moment during the call.
pub(super) async fn update_queue(
    node: &Host,
    key: LockKey,
    mut change: impl FnMut(&mut Vec<Claim>) + Send,
) -> Result<Vec<Claim>, RequestError> {
    let mut claims = Vec::new();
    let updating = update(node, queue_key(key), |old| {
        claims = decode(old).map_err(RequestError::internal)?;
        change(&mut claims);
        Ok(encode(&claims))
    });
    updating.await.map(|()| claims)
}

/// Makes all claims of an epoch void, and keeps its connections from committing.
pub(super) async fn end_epoch(node: &Host, of: NodeId, epoch: u64) -> Result<(), RequestError> {
    // Deleting the row would let a delayed copy of the write that has started the epoch revive it.
    let end = |it| if it == epoch_value(epoch) { epoch_value(rand::random()) } else { it };
    update(node, epoch_key(of), |old| Ok(old.map(end))).await
}
