//! Requests that come to several calls: those of a stream, and those that are divided among keys. The replies
//! are combined.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use breccia_types::id::digest;
use breccia_types::{RequestError, RequestId, ShardId, Slot};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use tokio::time::Instant;
use tonic::Status;

use crate::calls::{CallError, Caller, Calls, Encoded, reply_of};
use crate::limits::{PIECE_BYTES, PIECE_CALLS_MAX};
use crate::reads::caught;
use crate::registry::{AnyService, Place};
use crate::wire::Call;

/// How many parts of a request are read at a time.
const READS_AT_ONCE: usize = 64;

/// Calls of a stream on their way together, by shard: those of one key keep their order.
#[derive(Default)]
struct Piece {
    shards: BTreeMap<ShardId, (Slot, Vec<Call>)>,
    bytes: usize,
    calls: usize,
}

impl Calls {
    /// Calls a method for each request of a stream, or each part of them, and combines the replies. If one call
    /// fails, others may have counted; a stream with a request id can be sent again, and then counts once.
    ///
    /// # Errors
    /// [`CallError`], the first of any call.
    pub async fn call_each(
        &self,
        (service, method): (&str, &str),
        requests: impl Stream<Item = Result<Bytes, Status>>,
        caller: Caller,
    ) -> Result<Bytes, CallError> {
        let encoded = requests.map_ok(|request| Encoded { identity: request.clone(), request });
        self.answer_each((service, method), encoded, caller).await
    }

    pub(crate) async fn answer_each(
        &self,
        asked @ (service, method): (&str, &str),
        requests: impl Stream<Item = Result<Encoded, Status>>,
        caller: Caller,
    ) -> Result<Bytes, CallError> {
        let unknown =
            || CallError::Unknown { service: service.to_owned(), method: method.to_owned() };
        let known = self.registry().services.get(service).ok_or_else(unknown)?;
        let mut ready = pin!(requests.ready_chunks(PIECE_CALLS_MAX));
        let (mut replies, mut number) = (Vec::new(), 0_u64);
        while let Some(requests) = ready.next().await {
            let (mut piece, mut reads) = (Piece::default(), Vec::new());
            for request in requests {
                let Encoded { request, identity } = request.map_err(CallError::Refused)?;
                // Each of its parts is named by it, and it may be long.
                let identity = digest(&identity);
                for request in known.divide(method, request).map_err(CallError::Refused)? {
                    let place = known.place(method, &request).ok_or_else(unknown)?;
                    let partition = match place.map_err(CallError::Refused)? {
                        Place::Write(partition) => partition,
                        Place::Read(partition) => {
                            reads.push(self.read(asked, partition, request, caller));
                            continue;
                        }
                        _ => return Err(unknown()),
                    };
                    let id = caller.id.map(|id| numbered(id, number));
                    let name = self.name_of(asked, &partition, Caller { id, ..caller }, &identity);
                    number += 1;
                    let slot = partition.slot();
                    let (service, method) = (service.to_owned(), method.to_owned());
                    piece.bytes += request.len();
                    let call =
                        Call { service, method, request, name: Some(name), by: self.by.clone() };
                    let shard = self.node().placement().shard_of(slot);
                    piece.shards.entry(shard).or_insert_with(|| (slot, Vec::new())).1.push(call);
                    piece.calls += 1;
                    if piece.bytes >= PIECE_BYTES || piece.calls >= PIECE_CALLS_MAX {
                        let piece = std::mem::take(&mut piece);
                        replies.extend(self.run(piece, asked, caller).await?);
                    }
                }
            }
            replies.extend(self.run(piece, asked, caller).await?);
            let read = stream::iter(reads).buffered(READS_AT_ONCE);
            replies.extend(read.try_collect::<Vec<_>>().await?);
            replies = vec![join(known, asked, replies).await?];
        }
        Ok(replies.pop().unwrap_or_default())
    }

    /// Runs the calls of a piece, those of each shard together. Returns their replies.
    async fn run(
        &self,
        piece: Piece,
        method: (&str, &str),
        caller: Caller,
    ) -> Result<Vec<Bytes>, CallError> {
        let deadline = Instant::now() + caller.within();
        let asked = piece.shards.into_values().map(async |(slot, calls)| {
            let answers = self.write(slot, &calls, deadline).await?;
            let replies = answers.into_iter().map(|answer| reply_of(answer, method));
            replies.collect::<Result<Vec<_>, CallError>>()
        });
        Ok(try_join_all(asked).await?.concat())
    }
}

/// The id of one call of a stream.
fn numbered(id: RequestId, number: u64) -> RequestId {
    RequestId::new(digest(&[&id.as_bytes()[..], &number.to_be_bytes()].concat()))
}

/// Combines replies. What users wrote may take its time.
async fn join(
    known: &Arc<dyn AnyService>,
    (service, method): (&str, &str),
    replies: Vec<Bytes>,
) -> Result<Bytes, CallError> {
    let (known, name) = (Arc::clone(known), method.to_owned());
    let joining = move || caught(|| known.join(&name, replies));
    let joined = tokio::task::spawn_blocking(joining).await;
    let joined = joined.map_err(RequestError::internal)?;
    reply_of(joined.encode(), (service, method))
}
