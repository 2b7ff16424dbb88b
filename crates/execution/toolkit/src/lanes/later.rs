//! Calls that were scheduled below feature level 8, which the leader of their shard runs when they
//! are due. From that level on, new scheduled calls are [timers](super::timers).
//!
//! A scheduled call is a record in its shard. If its key is in the same shard, it is queued in its
//! lane like a client's call. The commit of its result removes the record, and every replica
//! rejects a commit whose record is gone, so the call is applied once regardless of which leader
//! runs it. A call for another shard is sent there with its own request ID, and its record is
//! removed when the response arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_node::LeadError;
use breccia_shard::commit::later::{LaterCall, LaterId, first};
use breccia_shard::commit::{self, CallName, Commit, Committed, Lane};
use breccia_shard::split;
use breccia_store::StoreError;
use breccia_types::id::digest;
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::{RequestError, RequestId, Slot, Timestamp};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::task::{PlacedCall, Response, Task};
use super::{LaneState, Lanes, PAUSE};
use crate::called_by::CalledBy;
use crate::limits::{LATER_CALLS_AT_ONCE, LATER_RETRIED_AFTER, LATER_RETRIED_AFTER_MAX};
use crate::sends::is_transient;
use crate::wire::{Answer, Call, decode_answers};

/// The interval between scans of all records. A commit with an unknown outcome may have added
/// records late.
const LOOKED_EVERY: Duration = Duration::from_secs(60);
/// The maximum time between readings of the clock, which may have been adjusted.
const WAITED_MAX: Duration = Duration::from_secs(10);
/// The number of characters of a call's last error that are kept in memory.
const ERROR_CHARS_MAX: usize = 200;

/// Signals when the next scheduled call is due.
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
    /// Sets the alarm for the calls that `calls` have scheduled.
    pub(super) fn expect(&self, calls: &[commit::Call]) {
        let due = calls.iter().flat_map(|call| &call.later).map(|later| later.id.due()).min();
        self.advance(due);
    }

    /// Wakes the alarm's task if `due` is earlier than the time that it waits for.
    pub(super) fn advance(&self, due: Option<Timestamp>) {
        if due.is_some_and(|due| self.set(due)) {
            self.is_earlier.notify_one();
        }
    }

    /// Waits until the alarm has been advanced.
    pub(super) async fn is_earlier(&self) {
        self.is_earlier.notified().await;
    }

    /// Clears the alarm, and returns the time that it was set to.
    pub(super) fn take(&self) -> Timestamp {
        std::mem::replace(&mut *self.due.lock(), NEVER)
    }

    /// Sets the alarm to fire no later than `due`. Returns whether that is earlier than before.
    pub(super) fn set(&self, due: Timestamp) -> bool {
        let mut first = self.due.lock();
        let is_earlier = due < *first;
        *first = due.min(*first);
        is_earlier
    }
}

/// The failures of a shard's scheduled calls on this leader, which their records do not store.
#[derive(Default)]
pub(super) struct Failures {
    /// The number of failed attempts and the last error of each call.
    errors: Mutex<BTreeMap<LaterId, (u32, String)>>,
    /// The calls that an operator has retried or dropped.
    resolved: Mutex<BTreeSet<LaterId>>,
}

impl Failures {
    /// The number of failed attempts of a call and its last error, if it has failed.
    pub(super) fn of(&self, id: LaterId) -> Option<(u32, String)> {
        self.errors.lock().get(&id).cloned()
    }

    /// Records a failed attempt, and returns the call's number of failures.
    fn add(&self, id: LaterId, error: &str) -> u32 {
        let mut errors = self.errors.lock();
        let (failures, last) = errors.entry(id).or_default();
        (*failures, *last) =
            (failures.saturating_add(1), error.chars().take(ERROR_CHARS_MAX).collect());
        *failures
    }
}

/// Runs a shard's scheduled calls.
pub(super) async fn run(shared: Arc<LaneState>) {
    Scheduler::new(shared).make().await;
}

/// The result of one attempt of a scheduled call: `Ok` if the call is finished.
type AttemptResult = (LaterId, Result<(), String>);

/// Runs and retries the scheduled calls that are due.
struct Scheduler {
    shared: Arc<LaneState>,
    /// The position of the scan. All earlier calls are finished or in `held`.
    next: LaterId,
    /// When the last scan of all records started.
    looked: Instant,
    /// The calls that are running or waiting for a retry.
    held: BTreeSet<LaterId>,
    making: FuturesUnordered<BoxFuture<'static, AttemptResult>>,
    /// The failed calls, ordered by the time of their retry.
    failed: BTreeSet<(Instant, LaterId)>,
    /// Serializes the removal of records for calls that other shards have completed.
    removing: Arc<tokio::sync::Mutex<()>>,
}

impl Scheduler {
    fn new(shared: Arc<LaneState>) -> Self {
        Self {
            shared,
            next: LaterId::FIRST,
            looked: Instant::now(),
            held: BTreeSet::new(),
            making: FuturesUnordered::new(),
            failed: BTreeSet::new(),
            removing: Arc::default(),
        }
    }

    async fn make(&mut self) {
        loop {
            let wait = match self.begin().await {
                Ok(wait) => wait,
                Err(error) => {
                    tracing::debug!(%error, "scheduled calls are delayed");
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
                () = alarm.alarm.is_earlier() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Starts as many due calls as the limit allows. Returns the time until the next one is due.
    async fn begin(&mut self) -> Result<Duration, LeadError> {
        let room = LATER_CALLS_AT_ONCE.saturating_sub(self.making.len());
        // Start calls in batches, not one by one.
        if room < LATER_CALLS_AT_ONCE / 2 {
            return Ok(WAITED_MAX);
        }
        if self.looked.elapsed() >= LOOKED_EVERY {
            (self.looked, self.next) = (Instant::now(), LaterId::FIRST);
        }
        let now = self.shared.lead.node()?.clock().now();
        let due = self.shared.alarm.take();
        self.next = self.next.min(LaterId::new(due, [0; 8]));
        self.end_resolved_delays();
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
                self.forget(id);
            }
        }
        let is_all = first.len() <= LATER_CALLS_AT_ONCE;
        for call in first {
            if call.id.due() > now || self.making.len() >= LATER_CALLS_AT_ONCE {
                self.shared.alarm.set(call.id.due());
                return Ok(self.wait(call.id.due(), now));
            }
            self.next = call.id;
            if !self.held.contains(&call.id) {
                self.begin_one(call);
            }
        }
        Ok(if is_all { self.wait(NEVER, now) } else { Duration::ZERO })
    }

    /// The time until a call is due or a failed call must be retried.
    fn wait(&self, due: Timestamp, now: Timestamp) -> Duration {
        let micros = due.as_micros().saturating_sub(now.as_micros());
        let due = Duration::from_micros(u64::try_from(micros).unwrap_or_default());
        let again = self.failed.first().map(|(when, _)| when.duration_since(Instant::now()));
        due.min(again.unwrap_or(WAITED_MAX)).min(WAITED_MAX)
    }

    fn begin_one(&mut self, call: LaterCall) {
        let id = call.id;
        self.held.insert(id);
        let making = self.shared.make(call, Arc::clone(&self.removing));
        self.making.push(making.map(move |ended| (id, ended)).boxed());
    }

    fn note(&mut self, (id, ended): AttemptResult) {
        self.shared.registry.counters.made_later(ended.is_err());
        let Err(reason) = ended else { return self.forget(id) };
        let failures = self.shared.failures.add(id, &reason);
        let pause = LATER_RETRIED_AFTER.saturating_mul(1 << (failures - 1).min(16));
        let pause = pause.min(LATER_RETRIED_AFTER_MAX);
        tracing::warn!(%reason, ?pause, "a scheduled call failed and will be retried");
        self.failed.insert((Instant::now() + pause, id));
    }

    fn forget(&mut self, id: LaterId) {
        self.held.remove(&id);
        self.shared.failures.errors.lock().remove(&id);
    }

    /// Makes the failed calls due that an operator has retried or dropped.
    fn end_resolved_delays(&mut self) {
        let (resolved, now) =
            (std::mem::take(&mut *self.shared.failures.resolved.lock()), Instant::now());
        if !resolved.is_empty() {
            let due = |(when, id)| (if resolved.contains(&id) { now } else { when }, id);
            self.failed = std::mem::take(&mut self.failed).into_iter().map(due).collect();
        }
    }
}

impl LaneState {
    /// Starts a scheduled call. A call for this shard is already queued in its lane on return.
    fn make(
        self: &Arc<Self>,
        LaterCall { id, service, method, request }: LaterCall,
        removing: Arc<tokio::sync::Mutex<()>>,
    ) -> BoxFuture<'static, Result<(), String>> {
        let what = format!("{service}/{method}");
        let call =
            Call { service, method, request, name: None, by: CalledBy::Service, trace: None };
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
                    shared.remove(&[id]).await.map(drop).map_err(|error| format!("{what}: {error}"))
                };
                return sending.boxed();
            }
            Err(error) => return failed(format!("{what}: {error}")),
        }
        let response = self.begin(slot, Task::Call(PlacedCall { was: Some(id), ..placed }));
        async move { check(&what, response.await.and_then(Response::into_answer)) }.boxed()
    }

    /// Sends a scheduled call to another shard.
    async fn send(&self, id: LaterId, slot: Slot, call: Call) -> Result<Bytes, RequestError> {
        // The name stays the same across splits, because an earlier attempt may have succeeded.
        let origin = self.read(split::origin).await.map_err(|_| super::LOST)?;
        let origin = origin.unwrap_or(self.lead.shard());
        let of = [&origin.get().to_be_bytes()[..], &id.as_bytes()].concat();
        let name = CallName::new(RequestId::new(digest(&of)), &call.request);
        let asked = Call::encode_all(&[Call { name: Some(name), by: CalledBy::Service, ..call }]);
        let deadline = Instant::now() + REQUEST_DEADLINE_DEFAULT;
        let answers = self.lead.node()?.route_until::<Lanes>(slot, asked, deadline).await?;
        decode_answers(answers)
            .map_err(RequestError::internal)?
            .pop()
            .ok_or_else(|| RequestError::internal("the shard sent no response"))
    }

    /// Ends the delays of calls that are waiting for a retry.
    pub(super) fn revisit_scheduled(&self, ids: &[LaterId]) {
        self.failures.resolved.lock().extend(ids);
        self.alarm.is_earlier.notify_one();
    }

    /// Removes the records of calls that another shard has completed or that an operator drops.
    /// Returns the number of records that still existed.
    pub(super) async fn remove(&self, ids: &[LaterId]) -> Result<usize, LeadError> {
        let lane = Lane::ANSWERED_ELSEWHERE;
        loop {
            let number = self.lead.commits()?.of(lane);
            let ids = ids.to_vec();
            let waiting = self.read(move |work| {
                let mut calls = Vec::new();
                for id in ids {
                    if id.is_waiting(work)? {
                        calls.push(commit::Call { was: Some(id), ..commit::Call::default() });
                    }
                }
                Ok(calls)
            });
            let commit = Commit::new(vec![(lane, number)], waiting.await?);
            if commit.calls.is_empty() || self.commit(&commit).await? == Some(Committed::Done) {
                return Ok(commit.calls.len());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Returns `Ok` if a scheduled call is finished, even if its function rejected it.
fn check(what: &str, answer: Result<Bytes, RequestError>) -> Result<(), String> {
    let answer = answer.map_err(|error| format!("{what}: {error}"))?;
    match Answer::decode(answer).map_err(|error| format!("{what}: {error}"))? {
        Answer::Reply(_) => Ok(()),
        Answer::Refused(status) if is_transient(&status) => {
            Err(format!("{what}: {}", status.message()))
        }
        Answer::Refused(status) => {
            tracing::warn!("a scheduled call to {what} was rejected: {}", status.message());
            Ok(())
        }
        Answer::Failed(reason) => Err(format!("{what}: {reason}")),
    }
}
