//! Execution of write calls on the node that leads their shard.
//!
//! A shard's slots are divided among lanes. Calls accumulate while a commit is in flight. The calls
//! of all lanes then run one after another on one snapshot, each seeing the writes of the earlier
//! ones, and are committed together. A hot key thus handles a whole group of calls per round of the
//! log. If a call takes long to run, the calls with other keys continue in parallel.
//!
//! Responses are sent only after the commit. This includes rejections, because they may depend on
//! what the group wrote. If the leader acts on outdated information, for example after losing
//! leadership, the lane counters detect it (see [`breccia_shard::commit`]).
//!
//! A new leader's first group is committed even if it writes nothing, and so is the group after a
//! commit whose outcome is unknown. An earlier entry may still be in flight, and a call that is
//! rejected now may be a retry of a call in that entry. For the same reason, a former leader
//! decides nothing more: its successor may already have responded to its calls.

mod decide;
mod effects;
mod groups;
mod indexes;
mod invoke;
mod later;
pub(crate) mod manage;
mod queues;
mod sends;
mod task;
mod timers;
mod waits;
mod watch;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use breccia_node::{Lead, LeadError};
use breccia_shard::Route;
use breccia_shard::commit::pending::slot_of_key;
use breccia_shard::commit::receipts::Origin;
use breccia_shard::commit::{Lane, Operation};
use breccia_store::{StoreError, Transaction as Work};
use breccia_types::{RequestError, ShardId, Slot, Timestamp};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tonic::Status;

use crate::limits::{CALL_BYTES_WAITING_MAX, WRITE_TIME_MAX};
use crate::registry::{Method, Registry};
use crate::wire::{Answer, Call, DELIVERIES, decode_deliveries, encode_answers, encode_attempts};
use later::Alarm;
use queues::{QueuedCall, Queues};
use sends::SendSignal;
use task::{PlacedCall, Responder, Response, Task};
use waits::Waiters;

/// The service name of the write functions that the toolkit itself provides. It is not a valid name
/// in a `.proto` file.
pub(crate) const BUILT_IN: &str = "$breccia";
/// The built-in function that imports a row.
pub(crate) const IMPORT: &str = "Import";

/// The interval between checks of whether the node's services are open.
const LOOKED_EVERY: Duration = Duration::from_millis(20);
/// The delay before retrying a group that did not fit in a log entry.
const PAUSE: Duration = Duration::from_millis(5);

/// The number of threads that slow groups can occupy, for each group that may run.
const THREADS_PER_GROUP: usize = 64;

/// The lanes of a shard that this node leads.
pub(crate) struct Lanes(Arc<LaneState>);

/// The resources that all write functions on a node share.
pub(crate) struct WriteResources {
    /// One permit for each group that may run. A slow group returns its permit early.
    groups: Semaphore,
    /// One permit for each thread. Methods have lower limits, so only a hung disk reaches this one.
    threads: Arc<Semaphore>,
    /// One permit for each byte of the waiting calls.
    waiting: Arc<Semaphore>,
    effects: effects::Permits,
}

impl WriteResources {
    pub(crate) fn new(groups: usize) -> Self {
        let permits = |count: usize| Semaphore::new(count.clamp(1, Semaphore::MAX_PERMITS));
        let threads = Arc::new(permits(groups.max(1).saturating_mul(THREADS_PER_GROUP)));
        let waiting = Arc::new(Semaphore::new(CALL_BYTES_WAITING_MAX));
        Self { groups: permits(groups), threads, waiting, effects: effects::Permits::default() }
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
    failures: later::Failures,
    /// The response channels of scheduled calls whose functions never returned. They get no
    /// response, so that the next leader retries the calls rather than this one, whose threads they
    /// still occupy.
    stuck: Mutex<Vec<Responder>>,
    /// The homes and numbers of the sends and timers whose abandoned functions still occupy a
    /// thread. Their retries fail at once, so that each occupies at most one.
    still_running: Mutex<BTreeSet<(Slot, u64)>>,
    /// Fires when a timer is due.
    timers: Alarm,
    sends: SendSignal,
    effects: effects::Effects,
    waiters: Waiters,
    attempts: manage::Attempts,
    /// Whether a commit may have been applied, or may still be, without a notification of its
    /// changes: one of an earlier leader, or one whose outcome is unknown.
    has_missed_changes: AtomicBool,
}

impl Route for Lanes {
    const NAME: &'static str = "service";

    async fn answer(&self, request: Bytes) -> Result<Bytes, RequestError> {
        match request.first() {
            Some(&manage::TAG) => manage::answer(&self.0, request).await,
            Some(&DELIVERIES) => {
                let deliveries = decode_deliveries(request).map_err(RequestError::internal)?;
                Ok(encode_attempts(&self.0.receive(deliveries, Origin::OtherShard).await?))
            }
            _ => self.answer_calls(request).await,
        }
    }

    fn may_repeat(request: &[u8]) -> bool {
        manage::may_repeat(request)
    }

    fn is_recognised(request: &[u8]) -> bool {
        manage::may_repeat(request)
    }

    /// Scheduled calls must run even if no request arrives.
    fn begins_with_lead() -> bool {
        true
    }
}

/// A call that has been accepted.
enum AcceptedCall {
    Answered(Bytes),
    Waiting(Receiver),
}

/// The channel on which the result of a task arrives.
type Receiver = oneshot::Receiver<Result<Response, RequestError>>;

/// The error that the router treats as a lost response. It retries on the next leader, which
/// recognizes the call by its name.
const LOST: RequestError = RequestError::ShuttingDown;

impl Lanes {
    pub(crate) fn new(lead: Lead, registry: Arc<Registry>, room: Arc<WriteResources>) -> Self {
        let shared = Arc::new(LaneState {
            lead,
            registry,
            room,
            queues: Mutex::default(),
            alarm: Alarm::default(),
            failures: later::Failures::default(),
            stuck: Mutex::default(),
            still_running: Mutex::default(),
            timers: Alarm::default(),
            sends: SendSignal::default(),
            effects: effects::Effects::default(),
            waiters: Waiters::default(),
            attempts: manage::Attempts::default(),
            has_missed_changes: AtomicBool::new(true),
        });
        shared.while_leading("service-scheduled-calls", later::run);
        shared.while_leading("service-timers", timers::run);
        shared.while_leading("service-sends", sends::run);
        shared.while_leading("service-waits", waits::run);
        shared.while_leading("service-effects", effects::run);
        let indexing = indexes::run(shared.lead.clone(), Arc::clone(&shared.registry));
        shared.spawn_monitored("service-indexes", indexing);
        Self(shared)
    }

    async fn answer_calls(&self, request: Bytes) -> Result<Bytes, RequestError> {
        let calls = Call::decode_all(request).map_err(RequestError::internal)?;
        // The calls are queued in order, regardless of their lanes.
        let begun: Vec<_> =
            calls.into_iter().map(|call| self.begin(call)).collect::<Result<_, _>>()?;
        let mut answers = Vec::with_capacity(begun.len());
        for call in begun {
            answers.push(match call {
                AcceptedCall::Answered(answer) => answer,
                AcceptedCall::Waiting(queued) => response(Ok(queued)).await?.into_answer()?,
            });
        }
        Ok(encode_answers(&answers))
    }

    /// Queues a call.
    fn begin(&self, call: Call) -> Result<AcceptedCall, RequestError> {
        let (slot, placed) = match self.0.place(call)? {
            Ok((slot, placed)) if self.0.shard_of(slot)? == self.0.lead.shard() => (slot, placed),
            Ok(_) => {
                let reason = "the nodes run two versions of the service, which assign the call to \
                              different shards";
                return Err(self.0.unavailable(reason.to_owned()));
            }
            Err(status) => return Ok(AcceptedCall::Answered(Answer::Refused(status).encode())),
        };
        let queued = self.0.with_queues(|queues| self.0.push(queues, slot, Task::Call(placed)));
        Ok(AcceptedCall::Waiting(queued?))
    }
}

/// Waits for the result of a task.
async fn response(queued: Result<Receiver, RequestError>) -> Result<Response, RequestError> {
    queued?.await.unwrap_or(Err(LOST))
}

impl LaneState {
    /// Starts a background task whose panic makes the node unhealthy, unless the node has closed.
    fn spawn_monitored(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        if let Ok(node) = self.lead.node() {
            tokio::spawn(node.reports().task_monitor().watch(name, task));
        }
    }

    /// Runs a background task from when the services are open until the node loses leadership.
    fn while_leading<F>(self: &Arc<Self>, name: &'static str, run: fn(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let shared = Arc::clone(self);
        self.spawn_monitored(name, async move {
            let running = async {
                while !shared.registry.is_open() {
                    tokio::time::sleep(LOOKED_EVERY).await;
                }
                run(Arc::clone(&shared)).await;
            };
            tokio::select! {
                () = shared.lead.ended() => {}
                () = running => {}
            }
        });
    }

    /// Commits operations together in the lane of a slot. They are already queued on return. The
    /// result is `false`, and nothing is written, if a call that they refer to has ended.
    fn operate(
        self: &Arc<Self>,
        slot: Slot,
        operations: Vec<Operation>,
    ) -> impl Future<Output = Result<bool, RequestError>> + use<> {
        let response = self.begin(slot, Task::Operations(operations));
        async move { Ok(matches!(response.await?, Response::Applied(true))) }
    }

    /// Queues a task in the lane of a slot, and returns its future result.
    fn begin(
        self: &Arc<Self>,
        slot: Slot,
        task: Task,
    ) -> impl Future<Output = Result<Response, RequestError>> + use<> {
        response(self.with_queues(|queues| self.push(queues, slot, task)))
    }

    /// Queues tasks in order and at once, so that they can share a commit.
    fn begin_all(
        self: &Arc<Self>,
        tasks: Vec<(Slot, Task)>,
    ) -> Vec<impl Future<Output = Result<Response, RequestError>> + use<>> {
        self.with_queues(|queues| {
            tasks.into_iter().map(|(slot, task)| response(self.push(queues, slot, task))).collect()
        })
    }

    fn push(&self, queues: &mut Queues, slot: Slot, task: Task) -> Result<Receiver, RequestError> {
        let busy = || RequestError::Busy { shard: self.lead.shard() };
        let bytes = u32::try_from(task.bytes()).map_err(|_| busy())?;
        let room = Arc::clone(&self.room.waiting).try_acquire_many_owned(bytes);
        let is_running = task
            .pending_id()
            .is_some_and(|id| self.still_running.lock().contains(&(id.home, id.number)));
        let abandoned = is_running.then(|| {
            format!("an earlier attempt is still running after more than {WRITE_TIME_MAX:?}").into()
        });
        let (reply, answered) = oneshot::channel();
        let (lane, task) = (Lane::of(slot), Arc::new(task));
        let waiting = QueuedCall { lane, task, abandoned, reply, _room: room.map_err(|_| busy())? };
        queues.push(waiting).then_some(answered).ok_or_else(busy)
    }

    /// Reads the shard on a blocking thread.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Work<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, LeadError> {
        let (rows, lead) = (self.lead.rows()?, self.lead.clone());
        let reading = move || {
            let snapshot = rows.snapshot();
            read(&Work::new(snapshot.as_ref())).map_err(|error| lead.on_read_error(&error))
        };
        Ok(tokio::task::spawn_blocking(reading).await.map_err(RequestError::internal)??)
    }

    fn now(&self) -> Result<Timestamp, RequestError> {
        Ok(self.lead.node()?.clock().now())
    }

    const fn unavailable(&self, reason: String) -> RequestError {
        RequestError::ShardUnavailable { shard: self.lead.shard(), reason }
    }

    /// After a split, this shard must not pass a stored call to its own child, which has a copy of
    /// it. It tries to run the call itself instead, and its seal rejects the commit.
    fn shard_of(&self, slot: Slot) -> Result<ShardId, RequestError> {
        Ok(self.lead.node()?.placement().shard_of_seen_by(self.lead.shard(), slot))
    }

    /// Determines the slot and the key of a call, using this node's version of the service because
    /// that version runs the call.
    fn place(&self, call: Call) -> Result<Result<(Slot, PlacedCall), Status>, RequestError> {
        if !self.registry.is_open() {
            return Err(LOST);
        }
        if (call.service.as_str(), call.method.as_str()) == (BUILT_IN, IMPORT) {
            return Ok(crate::import::place(&call.request).map(|partition| {
                (slot_of_key(&partition), PlacedCall { call, partition, was: None })
            }));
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
}
