//! Requests that result in several calls: request streams, and requests that are split by key. The
//! responses are combined.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use breccia_ring::Placement;
use breccia_shard::commit::CallName;
use breccia_types::{ShardId, Slot};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use tokio::time::Instant;
use tonic::Status;

use crate::calls::{CallError, Caller, Calls, Encoded, reply_of};
use crate::identity::numbered;
use crate::limits::{PIECE_BYTES, PIECE_CALLS_MAX};
use crate::reads::caught;
use crate::registry::{AnyService, Place};
use crate::wire::Call;

/// The number of parts of a split read request that run concurrently.
const READS_AT_ONCE: usize = 64;

/// A batch of a stream's calls, grouped by shard. Calls with the same key keep their order.
#[derive(Default)]
struct Piece {
    /// The placement by which all calls are grouped, even if a shard is split meanwhile.
    placement: Option<Arc<Placement>>,
    shards: BTreeMap<ShardId, ShardCalls>,
    bytes: usize,
    calls: usize,
}

/// The calls to a shard, with the slot and the other accepted name of each.
type ShardCalls = (Vec<Slot>, Vec<Call>, Vec<Option<CallName>>);

impl Calls {
    /// Calls a method for each request of a stream, or for each part of a split request, and
    /// combines the responses.
    ///
    /// If one call fails, others may have been applied. A stream with a request ID can be sent
    /// again, and each of its calls is then applied once.
    ///
    /// # Errors
    /// The first [`CallError`] of any call.
    pub async fn call_each(
        &self,
        (service, method): (&str, &str),
        requests: impl Stream<Item = Result<Bytes, Status>>,
        caller: Caller,
    ) -> Result<Bytes, CallError> {
        let encoded = requests.map_ok(|request| Encoded {
            identity: self.identity_of((service, method), &request, caller),
            request,
        });
        self.answer_each((service, method), encoded, caller).await
    }

    pub(crate) async fn answer_each(
        &self,
        asked @ (service, method): (&str, &str),
        requests: impl Stream<Item = Result<Encoded, Status>>,
        caller: Caller,
    ) -> Result<Bytes, CallError> {
        let unknown = || CallError::unknown(asked);
        let known = self.callable(asked)?;
        let mut ready = pin!(requests.ready_chunks(PIECE_CALLS_MAX));
        let (mut replies, mut number) = (Vec::new(), 0_u64);
        while let Some(requests) = ready.next().await {
            let (mut piece, mut reads) = (Piece::default(), Vec::new());
            for request in requests {
                let Encoded { request, identity } = request.map_err(CallError::Refused)?;
                // The request identifies each of its parts. It may be long, so it is hashed.
                let identity = identity.hashed();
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
                    let names =
                        self.names_of(asked, &partition, Caller { id, ..caller }, &identity);
                    number += 1;
                    let slot = partition.slot();
                    let (service, method) = (service.to_owned(), method.to_owned());
                    piece.bytes += request.len();
                    let (name, by) = (Some(names.stored), self.by.clone());
                    let placement = piece.placement.get_or_insert_with(|| self.node().placement());
                    let (slots, calls, accepted) =
                        piece.shards.entry(placement.shard_of(slot)).or_default();
                    slots.push(slot);
                    calls.push(Call { service, method, request, name, by, trace: self.trace });
                    accepted.push(names.accepted);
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
            replies = vec![self.join(known, asked, replies).await?];
        }
        Ok(replies.pop().unwrap_or_default())
    }

    /// Runs a batch of calls with one request per shard, and returns their responses.
    async fn run(
        &self,
        piece: Piece,
        method: (&str, &str),
        caller: Caller,
    ) -> Result<Vec<Bytes>, CallError> {
        let deadline = Instant::now() + caller.within();
        let asked = piece.shards.into_values().map(async |(slots, calls, accepted)| {
            let answers = self.write_named(&slots, (&calls, &accepted), deadline).await?;
            let replies = answers.into_iter().map(|answer| reply_of(answer, method));
            replies.collect::<Result<Vec<_>, CallError>>()
        });
        Ok(try_join_all(asked).await?.concat())
    }

    /// Combines responses on a thread of their method.
    async fn join(
        &self,
        known: &Arc<dyn AnyService>,
        asked @ (_, method): (&str, &str),
        replies: Vec<Bytes>,
    ) -> Result<Bytes, CallError> {
        let (known, name) = (Arc::clone(known), method.to_owned());
        let joining = move || caught(|| known.join(&name, replies));
        self.registry().wait_until_open().await;
        reply_of(self.registry().isolation.run_combine(asked, joining).await?.encode(), asked)
    }
}
