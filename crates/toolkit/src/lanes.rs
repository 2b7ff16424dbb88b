//! Calls that write, at the node that leads their shard.
//!
//! A shard's slots share lanes. While a commit is on its way calls gather; then those of all lanes run one
//! after the other on one snapshot, each seeing what those before it wrote, and are committed together. So
//! a busy key takes a group of calls per round of the log. If a group takes long to run, the other lanes go on
//! beside it.
//!
//! All are answered after the commit, refusals too: they may rest on what the group wrote. What a leader
//! misjudges, such as a lead that it has lost, the lanes' numbers catch (see [`breccia_service::commit`]).
//! The first group of a lead is committed even if it writes nothing, and so is the one after a commit whose
//! outcome is unknown: an entry of before may still be on its way, and a call that is refused now may be the
//! second try of one that it holds. For the same reason a lead that has ended decides nothing more: the next
//! may have answered its calls.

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
use queues::{Group, Queues, Turn, Waiting};
use watch::Ended;

/// How long to wait before a group is tried again that found no room in the log.
const PAUSE: Duration = Duration::from_millis(5);

/// The lanes of a shard that this node leads.
pub(crate) struct Lanes(Arc<Shared>);

/// What the write functions of a node share.
pub(crate) struct Room {
    /// One permit per thread that may run them at a time.
    threads: Arc<Semaphore>,
    /// One permit per byte of the calls that wait.
    waiting: Arc<Semaphore>,
}

impl Room {
    pub(crate) fn new(threads: usize) -> Self {
        let threads = Arc::new(Semaphore::new(threads.clamp(1, Semaphore::MAX_PERMITS)));
        Self { threads, waiting: Arc::new(Semaphore::new(CALL_BYTES_WAITING_MAX)) }
    }
}

/// What all lanes of a lead share.
struct Shared {
    lead: Lead,
    registry: Arc<Registry>,
    room: Arc<Room>,
    queues: Mutex<Queues>,
    /// Rings when a call for later is due.
    alarm: Alarm,
    /// Whoever waits for calls for later whose functions do not end. They have no answer, so that the next lead
    /// makes them again, and not this one, whose threads they hold.
    stuck: Mutex<Vec<oneshot::Sender<Result<Bytes, RequestError>>>>,
}

/// A call with the partition key that its request gives.
pub(crate) struct Placed {
    call: Call,
    partition: Vec<u8>,
    /// The call for later that it is.
    was: Option<LaterId>,
}

impl Route for Lanes {
    const NAME: &'static str = "service";

    async fn answer(&self, request: Bytes) -> Result<Bytes, RequestError> {
        let calls = Call::decode_all(request).map_err(RequestError::internal)?;
        // They queue in their order, whatever lanes they are for.
        let begun: Vec<_> =
            calls.into_iter().map(|call| self.begin(call)).collect::<Result<_, _>>()?;
        let mut answers = Vec::with_capacity(begun.len());
        for call in begun {
            answers.push(match call {
                Begun::Answered(answer) => answer,
                Begun::Waiting(answer) => answer.await.unwrap_or(Err(LOST))?,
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

    /// For the calls for later.
    fn begins_with_lead() -> bool {
        true
    }
}

/// A call that was taken in.
enum Begun {
    Answered(Bytes),
    Waiting(oneshot::Receiver<Result<Bytes, RequestError>>),
}

/// What the router takes for an answer that was lost: it asks the next leader, who knows the call by name.
const LOST: RequestError = RequestError::ShuttingDown;

impl Lanes {
    pub(crate) fn new(lead: Lead, registry: Arc<Registry>, room: Arc<Room>) -> Self {
        let (queues, alarm) = (Mutex::default(), Alarm::default());
        let stuck = Mutex::default();
        let shared = Arc::new(Shared { lead, registry, room, queues, alarm, stuck });
        tokio::spawn(later::run(Arc::clone(&shared)));
        Self(shared)
    }

    /// Queues a call.
    fn begin(&self, call: Call) -> Result<Begun, RequestError> {
        let placed = match self.0.place(call)? {
            Ok((slot, placed)) if self.0.shard_of(slot)? == self.0.lead.shard() => (slot, placed),
            Ok(_) => {
                let reason = "the nodes have two versions of the service, which run the call in \
                              different shards";
                return Err(self.0.unavailable(reason.to_owned()));
            }
            Err(status) => return Ok(Begun::Answered(Answer::Refused(status).encode())),
        };
        Ok(Begun::Waiting(self.0.begin(placed)?))
    }
}

impl Shared {
    /// Queues a call, and returns what will have its answer.
    fn begin(
        self: &Arc<Self>,
        (slot, call): (Slot, Placed),
    ) -> Result<oneshot::Receiver<Result<Bytes, RequestError>>, RequestError> {
        let lane = Lane::of(slot);
        let busy = || RequestError::Busy { shard: self.lead.shard() };
        let bytes = u32::try_from(call.call.bytes()).map_err(|_| busy())?;
        let room = Arc::clone(&self.room.waiting).try_acquire_many_owned(bytes);
        let (reply, answered) = oneshot::channel();
        let call = Arc::new(call);
        let waiting = Waiting { lane, call, reply, _room: room.map_err(|_| busy())? };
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

    /// The slot and the key of a call, by this node's own version of the service, which runs it.
    fn place(&self, call: Call) -> Result<Result<(Slot, Placed), Status>, RequestError> {
        if !self.registry.is_open() {
            return Err(LOST);
        }
        let opened = self.registry.opened(&call.service);
        let method = opened.and_then(|opened| opened.method(&call.method));
        let Some(Method::Write { place, .. }) = method else {
            let Call { service, method, .. } = &call;
            let reason = format!("the node that leads it has no {service}/{method}");
            return Err(self.unavailable(reason));
        };
        let partition = match place(&call.request) {
            Ok(partition) => partition,
            Err(status) => return Ok(Err(status)),
        };
        let slot = partition.slot();
        let partition = partition.as_bytes().to_vec();
        Ok(Ok((slot, Placed { call, partition, was: None })))
    }

    /// Begins a task that serves the lanes, if one is to.
    fn begin_serving(self: &Arc<Self>, queues: &mut Queues) {
        if queues.begin() {
            tokio::spawn(Arc::clone(self).serve());
        }
    }

    /// Runs calls, group by group, until none waits, or another task does so.
    async fn serve(self: Arc<Self>) {
        let mut turn = Turn::HAS;
        loop {
            let group = self.queues.lock().next_group(&mut turn);
            let Some(mut group) = group else { return };
            self.run(&mut turn, &mut group).await;
            self.queues.lock().give_back(&group.lanes, &group.uncertain);
        }
    }

    /// Runs a group and commits it. Afterwards all are answered, and the group is certain if all that was put into
    /// the log for its lanes is known to be applied.
    async fn run(self: &Arc<Self>, turn: &mut Turn, group: &mut Group) {
        let (mut tries, mut most) = (0, GROUP_CALLS_MAX);
        while tries < GROUP_TRIES_MAX {
            // Whoever went away took what becomes of the call for unknown.
            group.calls.retain(|waiting| !waiting.reply.is_closed());
            if group.calls.is_empty() {
                return;
            }
            tries += 1;
            let decision = match self.decide(turn, group, most).await {
                Ok(Ended::Decided(decision)) => decision,
                Ok(Ended::Stuck(at)) => {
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
            // Whatever became of it: what is not known to be written may be.
            self.alarm.expect(&commit.calls);
            let committed = match committed {
                Ok(Some(committed)) => committed,
                Ok(None) => {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                // What one call writes may be too much, or need room on the disk that another makes. So each
                // is committed alone.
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
                    // All that was put into the log before has been applied, or never will be.
                    group.uncertain.clear();
                }
                // Decided anew, on what came between.
                Committed::Overtaken => {
                    tracing::debug!(shard = %self.lead.shard(), "a group of calls was overtaken");
                }
                Committed::TableDropped { table } => refuse_writers(group, &decision, table),
            }
        }
        fail(group, &LeadError::Failed(RequestError::Busy { shard: self.lead.shard() }));
    }

    /// Answers a call whose function takes too long. The lane goes on without it.
    fn give_up(&self, Waiting { call, reply, .. }: Waiting, is_certain: bool) {
        let Call { service, method, .. } = &call.call;
        tracing::error!(%service, %method, "a function takes too long: its call is given up");
        if call.was.is_some() {
            return self.stuck.lock().push(reply);
        }
        let reason = format!("the function ran for more than {WRITE_TIME_MAX:?}");
        drop(reply.send(match is_certain {
            true => Ok(Answer::Failed(reason).encode()),
            // An earlier try of the call may still count.
            false => Err(RequestError::DeadlineExceeded),
        }));
    }

    /// Puts a commit into the log; `None` if the entry had no room for it.
    async fn commit(&self, commit: &Commit) -> Result<Option<Committed>, LeadError> {
        match self.lead.propose(commit.command()).await? {
            Ok(reply) => Ok(Some(Committed::decode(reply).map_err(RequestError::internal)?)),
            Err(Rejected::TooMuch { .. }) => Ok(None),
            Err(rejected) => Err(RequestError::internal(rejected).into()),
        }
    }
}

/// Answers the calls that were decided. The others stay.
fn answer(group: &mut Group, mut decision: Decision) {
    for (at, waiting) in std::mem::take(&mut group.calls).into_iter().enumerate() {
        match decision.answers.remove(&at) {
            // Whoever has asked may be gone.
            Some(answer) => drop(waiting.reply.send(answer)),
            None => group.calls.push(waiting),
        }
    }
}

/// Refuses the calls that write to a dropped table. The others stay.
fn refuse_writers(group: &mut Group, decision: &Decision, table: TableId) {
    for (at, waiting) in std::mem::take(&mut group.calls).into_iter().enumerate() {
        match decision.writers_of(table).any(|writer| writer == at) {
            true => drop(waiting.reply.send(Err(RequestError::TableDropped { id: table }))),
            false => group.calls.push(waiting),
        }
    }
}

/// Tells all of a group that it failed.
fn fail(group: &mut Group, error: &LeadError) {
    let told = match error {
        LeadError::Lost => LOST,
        LeadError::Failed(error) => error.clone(),
    };
    for waiting in group.calls.drain(..) {
        drop(waiting.reply.send(Err(told.clone())));
    }
}
