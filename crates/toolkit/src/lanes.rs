//! Execution of write calls on the node that leads their shard.
//!
//! A shard's slots are divided among lanes. Calls accumulate while a commit is in flight. The calls
//! of all lanes then run one after another on one snapshot, each seeing the writes of the earlier
//! ones, and are committed together. A hot key thus handles a whole group of calls per round of the
//! log. If a group takes long to run, the other lanes continue in parallel.
//!
//! Responses are sent only after the commit. This includes rejections, because they may depend on
//! what the group wrote. If the leader acts on outdated information, for example after losing
//! leadership, the lane counters detect it (see [`breccia_service::commit`]).
//!
//! A new leader's first group is committed even if it writes nothing, and so is the group after a
//! commit whose outcome is unknown. An earlier entry may still be in flight, and a call that is
//! rejected now may be a retry of a call in that entry. For the same reason, a former leader
//! decides nothing more: its successor may already have responded to its calls.

mod decide;
mod later;
mod queues;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use breccia_node::{Lead, LeadError};
use breccia_service::Route;
use breccia_service::commit::later::LaterId;
use breccia_service::commit::{Commit, Committed, Lane};
use breccia_types::{Rejected, RequestError, ShardId, Slot, TableId};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tonic::Status;

use crate::limits::{CALL_BYTES_WAITING_MAX, GROUP_CALLS_MAX, GROUP_TRIES_MAX, WRITE_TIME_MAX};
use crate::registry::{Method, Registry};
use crate::wire::{Answer, Call, encode_answers};
use decide::Decision;
use later::Alarm;
use queues::{Group, QueuedCall, Queues, Turn};
use watch::GroupResult;

/// The delay before retrying a group that did not fit in a log entry.
const PAUSE: Duration = Duration::from_millis(5);

/// The lanes of a shard that this node leads.
pub(crate) struct Lanes(Arc<LaneState>);

/// The resources that all write functions on a node share.
pub(crate) struct WriteResources {
    /// One permit for each thread that may run write functions.
    threads: Arc<Semaphore>,
    /// One permit for each byte of the waiting calls.
    waiting: Arc<Semaphore>,
}

impl WriteResources {
    pub(crate) fn new(threads: usize) -> Self {
        let threads = Arc::new(Semaphore::new(threads.clamp(1, Semaphore::MAX_PERMITS)));
        Self { threads, waiting: Arc::new(Semaphore::new(CALL_BYTES_WAITING_MAX)) }
    }
}

/// The state that all lanes of a shard share while this node leads it.
struct LaneState {
    lead: Lead,
    registry: Arc<Registry>,
    room: Arc<WriteResources>,
    queues: Mutex<Queues>,
    /// Fires when a scheduled call is due.
    alarm: Alarm,
    /// The response channels of scheduled calls whose functions never returned. They get no
    /// response, so that the next leader retries the calls rather than this one, whose threads they
    /// still occupy.
    stuck: Mutex<Vec<oneshot::Sender<Result<Bytes, RequestError>>>>,
}

/// A call together with the partition key of its request.
pub(crate) struct PlacedCall {
    call: Call,
    partition: Vec<u8>,
    /// The ID of the scheduled call, if this is one.
    was: Option<LaterId>,
}

impl Route for Lanes {
    const NAME: &'static str = "service";

    async fn answer(&self, request: Bytes) -> Result<Bytes, RequestError> {
        let calls = Call::decode_all(request).map_err(RequestError::internal)?;
        // The calls are queued in order, regardless of their lanes.
        let begun: Vec<_> =
            calls.into_iter().map(|call| self.begin(call)).collect::<Result<_, _>>()?;
        let mut answers = Vec::with_capacity(begun.len());
        for call in begun {
            answers.push(match call {
                AcceptedCall::Answered(answer) => answer,
                AcceptedCall::Waiting(answer) => answer.await.unwrap_or(Err(LOST))?,
            });
        }
        Ok(encode_answers(&answers))
    }

    fn may_repeat(_: &[u8]) -> bool {
        true
    }

    fn is_recognised(_: &[u8]) -> bool {
        true
    }

    /// Scheduled calls must run even if no request arrives.
    fn begins_with_lead() -> bool {
        true
    }
}

/// A call that has been accepted.
enum AcceptedCall {
    Answered(Bytes),
    Waiting(oneshot::Receiver<Result<Bytes, RequestError>>),
}

/// The error that the router treats as a lost response. It retries on the next leader, which
/// recognizes the call by its name.
const LOST: RequestError = RequestError::ShuttingDown;

impl Lanes {
    pub(crate) fn new(lead: Lead, registry: Arc<Registry>, room: Arc<WriteResources>) -> Self {
        let (queues, alarm) = (Mutex::default(), Alarm::default());
        let stuck = Mutex::default();
        let shared = Arc::new(LaneState { lead, registry, room, queues, alarm, stuck });
        tokio::spawn(later::run(Arc::clone(&shared)));
        Self(shared)
    }

    /// Queues a call.
    fn begin(&self, call: Call) -> Result<AcceptedCall, RequestError> {
        let placed = match self.0.place(call)? {
            Ok((slot, placed)) if self.0.shard_of(slot)? == self.0.lead.shard() => (slot, placed),
            Ok(_) => {
                let reason = "the nodes run two versions of the service, which assign the call to \
                              different shards";
                return Err(self.0.unavailable(reason.to_owned()));
            }
            Err(status) => return Ok(AcceptedCall::Answered(Answer::Refused(status).encode())),
        };
        Ok(AcceptedCall::Waiting(self.0.begin(placed)?))
    }
}

impl LaneState {
    /// Queues a call, and returns the channel for its response.
    fn begin(
        self: &Arc<Self>,
        (slot, call): (Slot, PlacedCall),
    ) -> Result<oneshot::Receiver<Result<Bytes, RequestError>>, RequestError> {
        let lane = Lane::of(slot);
        let busy = || RequestError::Busy { shard: self.lead.shard() };
        let bytes = u32::try_from(call.call.bytes()).map_err(|_| busy())?;
        let room = Arc::clone(&self.room.waiting).try_acquire_many_owned(bytes);
        let (reply, answered) = oneshot::channel();
        let call = Arc::new(call);
        let waiting = QueuedCall { lane, call, reply, _room: room.map_err(|_| busy())? };
        let mut queues = self.queues.lock();
        if !queues.push(waiting) {
            return Err(busy());
        }
        self.begin_serving(&mut queues);
        Ok(answered)
    }

    const fn unavailable(&self, reason: String) -> RequestError {
        RequestError::ShardUnavailable { shard: self.lead.shard(), reason }
    }

    fn shard_of(&self, slot: Slot) -> Result<ShardId, RequestError> {
        Ok(self.lead.node()?.placement().shard_of(slot))
    }

    /// Determines the slot and the key of a call, using this node's version of the service because
    /// that version runs the call.
    fn place(&self, call: Call) -> Result<Result<(Slot, PlacedCall), Status>, RequestError> {
        if !self.registry.is_open() {
            return Err(LOST);
        }
        let opened = self.registry.opened(&call.service);
        let method = opened.and_then(|opened| opened.method(&call.method));
        let Some(Method::Write { place, .. }) = method else {
            let Call { service, method, .. } = &call;
            let reason = format!("the leader does not have the method {service}/{method}");
            return Err(self.unavailable(reason));
        };
        let partition = match place(&call.request) {
            Ok(partition) => partition,
            Err(status) => return Ok(Err(status)),
        };
        let slot = partition.slot();
        let partition = partition.as_bytes().to_vec();
        Ok(Ok((slot, PlacedCall { call, partition, was: None })))
    }

    /// Starts a task that serves the lanes, if one is needed.
    fn begin_serving(self: &Arc<Self>, queues: &mut Queues) {
        if queues.begin() {
            tokio::spawn(Arc::clone(self).serve());
        }
    }

    /// Runs calls group by group, until none are waiting or another task takes over.
    async fn serve(self: Arc<Self>) {
        let mut turn = Turn::HAS;
        loop {
            let group = self.queues.lock().next_group(&mut turn);
            let Some(mut group) = group else { return };
            self.run(&mut turn, &mut group).await;
            self.queues.lock().give_back(&group.lanes, &group.uncertain);
        }
    }

    /// Runs a group and commits it. On return, every call has its response, and the group is
    /// certain if everything proposed for its lanes is known to be applied.
    async fn run(self: &Arc<Self>, turn: &mut Turn, group: &mut Group) {
        let (mut tries, mut most) = (0, GROUP_CALLS_MAX);
        while tries < GROUP_TRIES_MAX {
            // A caller that has gone away treats the outcome as unknown, so its call can be
            // dropped.
            group.calls.retain(|waiting| !waiting.reply.is_closed());
            if group.calls.is_empty() {
                return;
            }
            tries += 1;
            let decision = match self.decide(turn, group, most).await {
                Ok(GroupResult::Decided(decision)) => decision,
                Ok(GroupResult::Stuck(at)) => {
                    self.give_up(group.calls.remove(at), group.is_certain());
                    continue;
                }
                Err(error) => return fail(group, &error),
            };
            if decision.calls.is_empty() && group.is_certain() {
                answer(group, decision);
                tries = 0;
                continue;
            }
            let commit = Commit { lanes: decision.lanes.clone(), calls: decision.calls.clone() };
            let committed = self.commit(&commit).await;
            // Set the alarm regardless of the result: a commit with an unknown outcome may be
            // applied.
            self.alarm.expect(&commit.calls);
            let committed = match committed {
                Ok(Some(committed)) => committed,
                Ok(None) => {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                // One call may write too much, or need disk space that another call frees, so each
                // call is now committed separately.
                Err(LeadError::Failed(
                    error @ (RequestError::ReadOnly { .. } | RequestError::BatchTooLarge { .. }),
                )) => {
                    group.set_uncertain();
                    if std::mem::replace(&mut most, 1) == 1 || group.calls.len() == 1 {
                        drop(group.calls.remove(0).reply.send(Err(error)));
                        tries = 0;
                    }
                    continue;
                }
                Err(error) => {
                    group.set_uncertain();
                    return fail(group, &error);
                }
            };
            let was_overtaken = matches!(committed, Committed::Overtaken);
            self.registry.counters.committed(was_overtaken);
            match committed {
                Committed::Done => {
                    answer(group, decision);
                    tries = 0;
                    // Everything proposed earlier has been applied, or never will be.
                    group.uncertain.clear();
                }
                // The group runs again, on a snapshot that includes the conflicting writes.
                Committed::Overtaken => {
                    tracing::debug!(shard = %self.lead.shard(), "a group of calls had a conflict");
                }
                Committed::TableDropped { table } => refuse_writers(group, &decision, table),
            }
        }
        fail(group, &LeadError::Failed(RequestError::Busy { shard: self.lead.shard() }));
    }

    /// Fails a call whose function takes too long. The lane continues without it.
    fn give_up(&self, QueuedCall { call, reply, .. }: QueuedCall, is_certain: bool) {
        let Call { service, method, .. } = &call.call;
        tracing::error!(%service, %method, "abandoning a call whose function takes too long");
        if call.was.is_some() {
            return self.stuck.lock().push(reply);
        }
        let reason = format!("the function ran for more than {WRITE_TIME_MAX:?}");
        drop(reply.send(match is_certain {
            true => Ok(Answer::Failed(reason).encode()),
            // An earlier attempt of the call may still be applied.
            false => Err(RequestError::DeadlineExceeded),
        }));
    }

    /// Proposes a commit. Returns `None` if it did not fit in the log entry.
    async fn commit(&self, commit: &Commit) -> Result<Option<Committed>, LeadError> {
        match self.lead.propose(commit.command()).await? {
            Ok(reply) => Ok(Some(Committed::decode(reply).map_err(RequestError::internal)?)),
            Err(Rejected::TooMuch { .. }) => Ok(None),
            Err(rejected) => Err(RequestError::internal(rejected).into()),
        }
    }
}

/// Responds to the calls that were decided. The others remain in the group.
fn answer(group: &mut Group, mut decision: Decision) {
    for (at, waiting) in std::mem::take(&mut group.calls).into_iter().enumerate() {
        match decision.answers.remove(&at) {
            // The caller may be gone.
            Some(answer) => drop(waiting.reply.send(answer)),
            None => group.calls.push(waiting),
        }
    }
}

/// Rejects the calls that write to a dropped table. The others remain in the group.
fn refuse_writers(group: &mut Group, decision: &Decision, table: TableId) {
    for (at, waiting) in std::mem::take(&mut group.calls).into_iter().enumerate() {
        match decision.writers_of(table).any(|writer| writer == at) {
            true => drop(waiting.reply.send(Err(RequestError::TableDropped { id: table }))),
            false => group.calls.push(waiting),
        }
    }
}

/// Fails every call in a group.
fn fail(group: &mut Group, error: &LeadError) {
    let told = match error {
        LeadError::Lost => LOST,
        LeadError::Failed(error) => error.clone(),
    };
    for waiting in group.calls.drain(..) {
        drop(waiting.reply.send(Err(told.clone())));
    }
}
