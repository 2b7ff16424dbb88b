//! Calls for later, made when they are due by the node that leads their shard.
//!
//! They are records of the shard. One whose key lies in the same shard takes its place in its lane, like a call
//! of a client; the commit of what it comes to removes the record, and every replica refuses a commit whose
//! record is gone. So it counts once, whoever takes it up. One for another shard is sent there under a name of
//! its own, and its record is removed when the answer is there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_node::LeadError;
use breccia_service::commit::later::{LaterCall, LaterId, first};
use breccia_service::commit::{self, CallName, Commit, Committed, Lane};
use breccia_store::{StoreError, Transaction as Work};
use breccia_types::id::digest;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::{RequestError, RequestId, Slot, Timestamp};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{LOST, Lanes, PAUSE, Placed, Shared};
use crate::called_by::CalledBy;
use crate::limits::{LATER_CALLS_AT_ONCE, LATER_RETRIED_AFTER, LATER_RETRIED_AFTER_MAX};
use crate::wire::{Answer, Call, decode_answers};

/// How often all records are looked through: a commit of unknown outcome may have written some late.
const LOOKED_EVERY: Duration = Duration::from_secs(60);
/// How long to wait at most before the clock is looked at again: it may have been set.
const WAITED_MAX: Duration = Duration::from_secs(10);

/// Tells when the next call for later is due.
pub(super) struct Alarm {
    due: Mutex<Timestamp>,
    is_earlier: Notify,
}

const NEVER: Timestamp = Timestamp::from_micros(i64::MAX);

impl Default for Alarm {
    fn default() -> Self {
        Self { due: Mutex::new(NEVER), is_earlier: Notify::new() }
    }
}

impl Alarm {
    /// Takes note of what calls have left for later.
    pub(super) fn expect(&self, calls: &[commit::Call]) {
        let due = calls.iter().flat_map(|call| &call.later).map(|later| later.id.due()).min();
        if due.is_some_and(|due| self.set(due)) {
            self.is_earlier.notify_one();
        }
    }

    /// Rings at an instant at the latest. Whether that is earlier than before.
    fn set(&self, due: Timestamp) -> bool {
        let mut first = self.due.lock();
        let is_earlier = due < *first;
        *first = due.min(*first);
        is_earlier
    }
}

/// Makes the calls for later of a shard for as long as this node leads it.
pub(super) async fn run(shared: Arc<Shared>) {
    let lead = shared.lead.clone();
    let mut calls = Due::new(shared);
    tokio::select! {
        () = lead.ended() => {}
        () = calls.make() => {}
    }
}

/// How making a call ended: `Ok` if it is done with.
type Ended = (LaterId, Result<(), String>);

/// The calls for later that are due.
struct Due {
    shared: Arc<Shared>,
    /// Those before it are made, or held.
    next: LaterId,
    /// Since when all records were looked through.
    looked: Instant,
    /// Those that are being made or wait to be made again, and how often they have failed.
    held: BTreeMap<LaterId, u32>,
    making: FuturesUnordered<BoxFuture<'static, Ended>>,
    /// Those that have failed, by when they are made again.
    failed: BTreeSet<(Instant, LaterId)>,
    /// Lets the records of calls that other shards have answered be removed one after the other.
    removing: Arc<tokio::sync::Mutex<()>>,
}

impl Due {
    fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            next: LaterId::FIRST,
            looked: Instant::now(),
            held: BTreeMap::new(),
            making: FuturesUnordered::new(),
            failed: BTreeSet::new(),
            removing: Arc::default(),
        }
    }

    async fn make(&mut self) {
        while !self.shared.registry.is_open() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        loop {
            let wait = match self.begin().await {
                Ok(wait) => wait,
                Err(error) => {
                    tracing::debug!(%error, "calls for later wait");
                    LATER_RETRIED_AFTER
                }
            };
            let alarm = Arc::clone(&self.shared);
            tokio::select! {
                Some(ended) = self.making.next() => {
                    self.note(ended);
                    while let Some(Some(ended)) = self.making.next().now_or_never() {
                        self.note(ended);
                    }
                }
                () = alarm.alarm.is_earlier.notified() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Begins to make the calls that are due, as many as there is room for. Returns when the next is.
    async fn begin(&mut self) -> Result<Duration, LeadError> {
        let room = LATER_CALLS_AT_ONCE.saturating_sub(self.making.len());
        // A few at a time, not each alone.
        if room < LATER_CALLS_AT_ONCE / 2 {
            return Ok(WAITED_MAX);
        }
        if self.looked.elapsed() >= LOOKED_EVERY {
            (self.looked, self.next) = (Instant::now(), LaterId::FIRST);
        }
        let now = self.shared.lead.node()?.clock().now();
        let due = std::mem::replace(&mut *self.shared.alarm.due.lock(), NEVER);
        self.next = self.next.min(LaterId::new(due, [0; 8]));
        let mut again = Vec::new();
        while again.len() < room
            && self.failed.first().is_some_and(|(when, _)| *when <= Instant::now())
        {
            again.extend(self.failed.pop_first().map(|(_, id)| id));
        }
        let (from, ids) = (self.next, again.clone());
        let found = self.shared.read(move |work| {
            let again = ids.into_iter().map(|id| Ok((id, id.find(work)?)));
            let again = again.collect::<Result<Vec<_>, StoreError>>()?;
            Ok((again, first(work, from, LATER_CALLS_AT_ONCE + 1)?))
        });
        let (again, first) = match found.await {
            Ok(found) => found,
            Err(error) => {
                self.next = LaterId::FIRST;
                self.failed.extend(again.into_iter().map(|id| (Instant::now(), id)));
                return Err(error);
            }
        };
        for (id, call) in again {
            if let Some(call) = call {
                self.begin_one(call);
            } else {
                self.held.remove(&id);
            }
        }
        let is_all = first.len() <= LATER_CALLS_AT_ONCE;
        for call in first {
            if call.id.due() > now || self.making.len() >= LATER_CALLS_AT_ONCE {
                self.shared.alarm.set(call.id.due());
                return Ok(self.wait(call.id.due(), now));
            }
            self.next = call.id;
            if !self.held.contains_key(&call.id) {
                self.begin_one(call);
            }
        }
        Ok(if is_all { self.wait(NEVER, now) } else { Duration::ZERO })
    }

    /// How long until a call is due, or one that failed is made again.
    fn wait(&self, due: Timestamp, now: Timestamp) -> Duration {
        let micros = due.as_micros().saturating_sub(now.as_micros());
        let due = Duration::from_micros(u64::try_from(micros).unwrap_or_default());
        let again = self.failed.first().map(|(when, _)| when.duration_since(Instant::now()));
        due.min(again.unwrap_or(WAITED_MAX)).min(WAITED_MAX)
    }

    fn begin_one(&mut self, call: LaterCall) {
        let id = call.id;
        self.held.entry(id).or_default();
        let making = self.shared.make(call, Arc::clone(&self.removing));
        self.making.push(making.map(move |ended| (id, ended)).boxed());
    }

    fn note(&mut self, (id, ended): Ended) {
        self.shared.registry.counters.made_later(ended.is_err());
        let Err(reason) = ended else {
            self.held.remove(&id);
            return;
        };
        let failures = self.held.entry(id).or_default();
        *failures = failures.saturating_add(1);
        let pause = LATER_RETRIED_AFTER.saturating_mul(1 << (*failures - 1).min(16));
        let pause = pause.min(LATER_RETRIED_AFTER_MAX);
        tracing::warn!(%reason, ?pause, "a call for later failed, and is made again");
        self.failed.insert((Instant::now() + pause, id));
    }
}

impl Shared {
    /// Reads the shard on a thread that may wait.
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

    /// Makes a call. It has its place in its lane when this returns.
    fn make(
        self: &Arc<Self>,
        LaterCall { id, service, method, request }: LaterCall,
        removing: Arc<tokio::sync::Mutex<()>>,
    ) -> BoxFuture<'static, Result<(), String>> {
        let what = format!("{service}/{method}");
        let call = Call { service, method, request, name: None, by: CalledBy::Service };
        let failed = |reason: String| std::future::ready(Err(reason)).boxed();
        let (slot, placed) = match self.place(call) {
            Ok(Ok(placed)) => placed,
            Ok(Err(status)) => return failed(format!("{what}: {}", status.message())),
            Err(error) => return failed(format!("{what}: {error}")),
        };
        match self.shard_of(slot) {
            Ok(shard) if shard == self.lead.shard() => {}
            Ok(_) => {
                let shared = Arc::clone(self);
                let sending = async move {
                    check(&what, shared.send(id, slot, placed.call).await)?;
                    let _alone = removing.lock().await;
                    shared.remove(id).await.map_err(|error| format!("{what}: {error}"))
                };
                return sending.boxed();
            }
            Err(error) => return failed(format!("{what}: {error}")),
        }
        match self.begin((slot, Placed { was: Some(id), ..placed })) {
            Ok(answer) => async move { check(&what, answer.await.unwrap_or(Err(LOST))) }.boxed(),
            Err(error) => failed(format!("{what}: {error}")),
        }
    }

    /// Has another shard make a call.
    async fn send(&self, id: LaterId, slot: Slot, call: Call) -> Result<Bytes, RequestError> {
        let of = [&self.lead.shard().get().to_be_bytes()[..], &id.as_bytes()].concat();
        let name = CallName::new(RequestId::new(digest(&of)), &call.request);
        let by = CalledBy::service_at(&self.lead.node()?);
        let asked = Call::encode_all(&[Call { name: Some(name), by, ..call }]);
        let deadline = Instant::now() + REQUEST_DEADLINE_DEFAULT;
        let answers = self.lead.node()?.route_until::<Lanes>(slot, asked, deadline).await?;
        decode_answers(answers)
            .map_err(RequestError::internal)?
            .pop()
            .ok_or_else(|| RequestError::internal("no answer"))
    }

    /// Removes the record of a call that another shard has answered.
    async fn remove(&self, id: LaterId) -> Result<(), LeadError> {
        let lane = Lane::ANSWERED_ELSEWHERE;
        loop {
            let number = self.lead.commits()?.of(lane);
            if !self.read(move |work| id.is_waiting(work)).await? {
                return Ok(());
            }
            let calls = vec![commit::Call { was: Some(id), ..commit::Call::default() }];
            if let Some(Committed::Done) =
                self.commit(&Commit { lanes: vec![(lane, number)], calls }).await?
            {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Whether a call is done with: it is also if the function refused it.
fn check(what: &str, answer: Result<Bytes, RequestError>) -> Result<(), String> {
    let answer = answer.map_err(|error| format!("{what}: {error}"))?;
    match Answer::decode(answer).map_err(|error| format!("{what}: {error}"))? {
        Answer::Reply(_) => Ok(()),
        Answer::Refused(status) => {
            tracing::warn!("a call for later was refused, {what}: {}", status.message());
            Ok(())
        }
        Answer::Failed(reason) => Err(format!("{what}: {reason}")),
    }
}
