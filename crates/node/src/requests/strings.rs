//! Redis writes: routed to their shards in batches, with replies in command order.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use std::vec;

use breccia_redis::{batch, codec};
use breccia_ring::{Placement, slot_of};
use breccia_router::{Followed, Router, StartedWrite};
use breccia_shard::strings;
use breccia_types::limits::{BATCH_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use breccia_types::strings::{StringReply, StringWrite};
use breccia_types::{Command, Outcome, RequestError, RequestId, ShardId, join_parts};
use futures::future::{BoxFuture, FutureExt, join_all};
use tokio::time::{Instant, timeout_at};

use crate::base::context;
use crate::base::outcome::{applied, no_reply};
use crate::handles::RedisHandle;
use crate::requests::check::check_key;
use crate::requests::write::ShardCommands;

/// How long a batch waits for this node's replicas one after another, before it also retries the
/// writes that they have rejected.
const LOCAL_PATIENCE: Duration = Duration::from_millis(100);

impl RedisHandle {
    /// Queues string writes in order, and returns a future for their replies in the same order. All
    /// keys of one command must be in one slot.
    ///
    /// For each key, the commands of a later call are applied after those of this call, provided
    /// that this call was awaited first or [is queued](StringsInFlight::is_queued).
    pub fn write_strings(&self, writes: Vec<StringWrite>) -> StringsInFlight {
        // With one placement, all commands for a key are in the same batch even during a split.
        let (placement, mut by_shard) = (self.node.placement(), Vec::new());
        let add = |write| {
            self.route_string(write, &placement, &mut by_shard).unwrap_or_else(ReplySource::Refused)
        };
        let expected = writes.iter().map(add).collect();
        let now = Instant::now();
        let deadline = context::write_deadline_from(now);
        let router = self.node.inner.requests.router.clone();
        let start = |(shard, mut commands): (ShardId, ShardCommands)| {
            self.identify(&mut commands.0);
            commands.1.iter().flatten().for_each(|slot| self.node.count_request(*slot));
            let state = match self.node.check_writable(shard) {
                Ok(()) => WriteState::Started(router.start_write(shard, commands, deadline)),
                Err(error) => WriteState::Done(Err(error)),
            };
            ShardWrite { shard, state }
        };
        let mut shards: Vec<_> = by_shard.into_iter().map(start).collect();
        // A rejected write has no effect, so later writes need not wait for it.
        let is_queued = shards.iter().all(|write| match &write.state {
            WriteState::Started(started) => started.is_queued(),
            WriteState::Done(_) => true,
        });
        let followed = Followed::not_yet();
        let retried = followed.clone();
        let reasons = self.node.access().reasons();
        let replies = async move {
            let patience = deadline.min(now + LOCAL_PATIENCE);
            if !is_queued || timeout_at(patience, await_local(&mut shards)).await != Ok(true) {
                shards = Box::pin(finish_all(&router, shards, &retried)).await;
            }
            let replies = replies_of(expected, shards).into_iter();
            replies.map(|reply| reply.map_err(|error| reasons.of(error))).collect()
        };
        StringsInFlight { is_queued, followed, replies: replies.boxed() }
    }

    /// Gives the commands for a shard request ids if one of them is a command list and the cluster
    /// has other nodes. They are then retried across a change of leader, and applied only once.
    fn identify(&self, commands: &mut [Command]) {
        if commands.iter().any(|command| batch::is_list(&command.payload))
            && !self.node.stands_alone()
        {
            // Ids that grow with time keep the shard's records of them close together.
            let micros = u128::from(self.node.clock().now().as_micros().cast_unsigned());
            for command in commands {
                let id = micros << 72 | rand::random::<u128>() >> 56;
                command.request_id = Some(RequestId::new(id.to_be_bytes()));
            }
        }
    }

    /// Checks a command, and adds it to the batch for its shard, or to those for all shards.
    fn route_string(
        &self,
        write: &StringWrite,
        placement: &Placement,
        by_shard: &mut Vec<(ShardId, ShardCommands)>,
    ) -> Result<ReplySource, RequestError> {
        check_limits(write)?;
        let mut add = |shard, command, slot| {
            let at = by_shard.partition_point(|(of, _)| *of < shard);
            match by_shard.get_mut(at) {
                Some((of, (commands, slots))) if *of == shard => {
                    commands.push(command);
                    slots.push(slot);
                }
                _ => by_shard.insert(at, (shard, (vec![command], vec![slot]))),
            }
        };
        if let StringWrite::Commands(list) = write {
            let (shard, payload) = (placement.shard_of(list.slot), self.encode_commands(list)?);
            let command = Command { service: strings::SERVICE_ID, request_id: None, payload };
            add(shard, command, Some(list.slot));
            return Ok(ReplySource::From(shard));
        }
        self.node.access().check_strings(write)?;
        let payload = codec::encode_write(write);
        let command = Command { service: strings::SERVICE_ID, request_id: None, payload };
        match write.first_key() {
            Some(key) => {
                let partition = self.node.redis_table().options.partition;
                let slot = slot_of(partition, key);
                if write.keys().any(|other| other != key && slot_of(partition, other) != slot) {
                    return Err(RequestError::CrossSlot);
                }
                let shard = placement.shard_of(slot);
                add(shard, command, Some(slot));
                Ok(ReplySource::From(shard))
            }
            None => {
                let shards = || placement.shards().map(|(shard, _)| shard);
                shards().try_for_each(|shard| self.node.check_in_service(shard))?;
                shards().for_each(|shard| add(shard, command.clone(), None));
                Ok(ReplySource::FromAll)
            }
        }
    }
}

/// Where the reply to one string command comes from.
#[derive(Debug)]
enum ReplySource {
    /// The next reply of this shard.
    From(ShardId),
    /// The next reply of every shard.
    FromAll,
    /// No shard, because the command was rejected.
    Refused(RequestError),
}

/// String writes in progress. Await this future to receive their replies.
#[must_use = "the replies are returned only when this future is awaited"]
pub struct StringsInFlight {
    is_queued: bool,
    followed: Followed,
    replies: BoxFuture<'static, Vec<Result<StringReply, RequestError>>>,
}

impl Future for StringsInFlight {
    type Output = Vec<Result<StringReply, RequestError>>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.replies.as_mut().poll(context)
    }
}

impl StringsInFlight {
    /// Whether all commands were queued on this node's own replicas, so that commands queued later
    /// take effect after them. If not, await this future before sending further commands.
    #[must_use]
    pub const fn is_queued(&self) -> bool {
        self.is_queued
    }

    /// Call this before queuing later commands of the same client. The queued commands are then no
    /// longer retried, because a retry could take effect after the later commands.
    pub fn on_followed(&mut self) {
        self.followed.set();
    }
}

impl breccia_redis::front::InFlight for StringsInFlight {
    fn let_follow(&mut self) -> bool {
        self.is_queued.then(|| self.on_followed()).is_some()
    }
}

/// The part of a batch that belongs to one shard.
struct ShardWrite {
    shard: ShardId,
    state: WriteState,
}

enum WriteState {
    Started(StartedWrite),
    /// The outcomes of the commands, in their order.
    Done(Result<vec::IntoIter<Outcome>, RequestError>),
}

/// Waits for this node's replicas, and returns whether all writes are done.
async fn await_local(shards: &mut [ShardWrite]) -> bool {
    // The shards that were asked last tend to finish last, so the task is woken less often.
    for write in shards.iter_mut().rev() {
        if let WriteState::Started(started) = &mut write.state {
            let Some(outcomes) = started.local_outcomes().await else { return false };
            write.state = WriteState::Done(outcomes.map(Vec::into_iter));
        }
    }
    true
}

/// Lets the router finish the remaining writes concurrently.
async fn finish_all(
    router: &Router,
    shards: Vec<ShardWrite>,
    followed: &Followed,
) -> Vec<ShardWrite> {
    let finish = |ShardWrite { shard, state }| async move {
        let outcomes = match state {
            WriteState::Done(outcomes) => outcomes,
            WriteState::Started(started) => {
                router.finish_write(started, followed.clone()).await.map(Vec::into_iter)
            }
        };
        ShardWrite { shard, state: WriteState::Done(outcomes) }
    };
    join_all(shards.into_iter().map(finish)).await
}

/// Decodes the shards' outcomes into replies, in the order of the commands.
fn replies_of(
    expected: Vec<ReplySource>,
    mut shards: Vec<ShardWrite>,
) -> Vec<Result<StringReply, RequestError>> {
    let reply_of = |expected| match expected {
        ReplySource::Refused(error) => Err(error),
        ReplySource::From(shard) => {
            let at = shards.partition_point(|write| write.shard < shard);
            shards.get_mut(at).map_or_else(|| Err(no_reply()), ShardWrite::next_reply)
        }
        ReplySource::FromAll => {
            let replies = shards.iter_mut().map(|write| (write.shard, write.next_reply()));
            join_parts(replies, |_, last| last).unwrap_or_else(|| Err(no_reply()))
        }
    };
    expected.into_iter().map(reply_of).collect()
}

impl ShardWrite {
    fn next_reply(&mut self) -> Result<StringReply, RequestError> {
        let WriteState::Done(outcomes) = &mut self.state else { return Err(no_reply()) };
        let outcomes = outcomes.as_mut().map_err(|error| error.clone())?;
        codec::decode_reply(applied(self.shard, outcomes.next())?).map_err(RequestError::internal)
    }
}

fn check_limits(write: &StringWrite) -> Result<(), RequestError> {
    for key in write.keys() {
        check_key(key)?;
    }
    let bytes = write.value_bytes();
    let (commands, is_batch) = match write {
        StringWrite::SetMany { pairs, .. } => (pairs.len(), true),
        StringWrite::SketchAdd { .. } | StringWrite::Commands(_) => (1, true),
        _ => (1, false),
    };
    if is_batch && bytes > BATCH_BYTES_MAX {
        return Err(RequestError::BatchTooLarge { commands, bytes });
    }
    if bytes > VALUE_BYTES_MAX {
        return Err(RequestError::ValueTooLong { bytes });
    }
    match write.bytes() {
        bytes if bytes > BATCH_BYTES_MAX + KEY_BYTES_MAX => {
            Err(RequestError::BatchTooLarge { commands, bytes })
        }
        _ => Ok(()),
    }
}
