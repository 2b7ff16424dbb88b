//! Reads of rows by their keys.

use std::future::Future;
use std::pin::pin;
use std::task::Poll;

use breccia_resources::memory::{retain_reads, try_charge_read};
use breccia_types::RequestError;
use breccia_types::kv::Row;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::redis::Database;
use bytes::Bytes;
use futures::poll;
use tokio::time::timeout;

use crate::arguments::Arguments;
use crate::command::{ReadMany, check_string};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::front::{Backend, Front, emptied};
use crate::hyperloglog::sketch;
use crate::limits::SKETCHES_TOGETHER_MAX;
use crate::strings::lcs::Lcs;

/// A value up to this many bytes is not charged until it is part of a reply.
const UNCHARGED_BYTES_MAX: usize = 16 << 10;

/// The number of pipelined commands whose rows are prefetched together.
pub(crate) const PREFETCHED_COMMANDS: usize = 16;

/// Prefetches the rows that the GETs among the next commands will read.
pub(crate) fn prefetch<'a>(node: &dyn Backend, commands: impl Iterator<Item = Arguments<'a>>) {
    let mut keys: [&[u8]; PREFETCHED_COMMANDS] = Default::default();
    let gets = commands.take(PREFETCHED_COMMANDS).filter(|command| command.is(0, "GET"));
    let count = gets.zip(&mut keys).map(|(get, key)| *key = get.get(1)).count();
    if let Some(keys @ [_, _, ..]) = keys.get(..count) {
        node.prefetch(keys);
    }
}

/// Executes a read of several rows. MGET is handled by the pipeline instead, because its reply may
/// not fit in memory.
///
/// # Errors
/// Any error from the node. Nothing is encoded in that case.
pub(crate) async fn several(
    front: &Front,
    node: &dyn Backend,
    database: Database,
    read: &ReadMany,
    encoder: &mut Encoder,
) -> Result<(), ReplyError> {
    match read {
        ReadMany::Existing { keys } => {
            let mut count = 0;
            for key in keys {
                count += usize::from(emptied::get(node, database, key).await?.is_some());
                retain_reads(0);
                tokio::task::coop::consume_budget().await;
            }
            encoder.count(count);
        }
        ReadMany::Distinct { keys } => {
            let count = distinct(node, keys).await?;
            encoder.integer(i64::try_from(count).unwrap_or(i64::MAX));
        }
        ReadMany::CommonSubsequence { first, second, shown } => {
            let found = common_subsequence(front, node, first, second).await?;
            found.encode(encoder, *shown);
        }
        ReadMany::Values { .. } => {}
    }
    Ok(())
}

/// Reads one row. A row that is in memory is returned without waiting.
///
/// # Errors
/// Any error from the node, or [`RequestError::DeadlineExceeded`].
pub(crate) async fn get(node: &dyn Backend, key: &Bytes) -> Result<Option<Row>, RequestError> {
    if let Some(row) = node.get_at_once(key)? {
        let bytes = row.as_ref().map_or(0, |row| row.value.len());
        if bytes <= UNCHARGED_BYTES_MAX || try_charge_read(bytes) {
            return Ok(row);
        }
    }
    in_time(node.get(key)).await
}

/// Reads the value of a key that must not be a collection.
async fn string(node: &dyn Backend, key: &Bytes) -> Result<Option<Bytes>, ReplyError> {
    let row = get(node, key).await?;
    check_string(row.as_ref()).map(|()| row.map(|row| row.value))
}

/// Applies the default deadline to a request, unless the request completes immediately.
pub(crate) async fn in_time<T>(
    request: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    let mut request = pin!(request);
    match poll!(&mut request) {
        Poll::Ready(result) => result,
        Poll::Pending => timeout(REQUEST_DEADLINE_DEFAULT, request)
            .await
            .unwrap_or(Err(RequestError::DeadlineExceeded)),
    }
}

/// Estimates the number of distinct elements in the union of sketches. Only a few sketches are in
/// memory at a time.
async fn distinct(node: &dyn Backend, keys: &[Bytes]) -> Result<u64, ReplyError> {
    let mut union: Option<Vec<u8>> = None;
    for some in keys.chunks(SKETCHES_TOGETHER_MAX) {
        let mut values = Vec::with_capacity(some.len());
        for key in some {
            values.extend(string(node, key).await?);
        }
        let values: Vec<&[u8]> = values.iter().map(AsRef::as_ref).collect();
        if keys.len() <= SKETCHES_TOGETHER_MAX {
            return Ok(sketch::count(&values)?);
        }
        union = Some(sketch::merge(union.as_deref(), &values)?);
        retain_reads(0);
    }
    Ok(sketch::count(union.as_deref().as_slice())?)
}

async fn common_subsequence(
    front: &Front,
    node: &dyn Backend,
    first: &Bytes,
    second: &Bytes,
) -> Result<Lcs, ReplyError> {
    let first = string(node, first).await?.unwrap_or_default();
    let second = string(node, second).await?.unwrap_or_default();
    let shut_down = |_| ReplyError::from(RequestError::ShuttingDown);
    let _permit = front.shared.lcs.acquire().await.map_err(shut_down)?;
    let found = tokio::task::spawn_blocking(move || Lcs::find(&first, &second)).await;
    found.unwrap_or_else(|error| Err(RequestError::Internal { reason: error.to_string() }.into()))
}
