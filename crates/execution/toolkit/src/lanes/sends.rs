//! The delivery of a shard's sends by its leader, and their acceptance by the receiver's leader.
//!
//! The protocol is in [`breccia_shard::commit::outbox`] and
//! [`breccia_shard::commit::receipts`]. This module moves its messages. Deliveries and
//! completions are queued in the lanes, so they share commits with each other and with clients'
//! calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_node::LeadError;
use breccia_shard::commit::envelope::{Outcome, Target};
use breccia_shard::commit::outbox::{Batch, Outbox, Progress};
use breccia_shard::commit::pending::{CallId, PendingCall, Queue};
use breccia_shard::commit::receipts::{Attempt, Delivery, Origin};
use breccia_shard::commit::{CallName, Changes, Operation, Remembered, find_last_reply};
use breccia_store::{StoreError, Transaction as Work};
use breccia_types::limits::REQUEST_DEADLINE_DEFAULT;
use breccia_types::{RequestError, ShardId, Timestamp, Trace};
use bytes::Bytes;
use futures::future::{FutureExt, join_all};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::task::{Response, Task, attempt_of};
use super::{LOST, LaneState, Lanes};
use crate::metrics::Attempted;
use crate::sends::failure_of;
use crate::wire::{decode_attempts, encode_deliveries};

/// The maximum time between reads of the queue. A new leader may start before its predecessor's
/// commits are applied, and is not notified of them.
pub(super) const READ_EVERY: Duration = Duration::from_secs(1);

/// For each send of a batch, the waiting call that it completes if it succeeds, and its reply.
type LastReplies = Vec<Option<(CallName, Bytes)>>;

/// Tells the task that delivers sends what commits have changed.
#[derive(Default)]
pub(super) struct SendSignal {
    changed: Notify,
    resolved: Mutex<Vec<CallId>>,
    is_outdated: AtomicBool,
}

impl SendSignal {
    pub(super) fn notify(&self, changes: &Changes) {
        if !changes.resolved.is_empty() {
            self.resolved.lock().extend(&changes.resolved);
        } else if !changes.has_sends {
            return;
        }
        self.changed.notify_one();
    }

    /// Signals that any send may have changed.
    pub(super) fn recheck(&self) {
        self.is_outdated.store(true, Ordering::Release);
        self.changed.notify_one();
    }
}

/// Delivers a shard's sends.
pub(super) async fn run(shared: Arc<LaneState>) {
    loop {
        if let Err(error) = deliver_all(&shared).await {
            tracing::debug!(%error, "sends are delayed");
        }
        tokio::time::sleep(READ_EVERY).await;
    }
}

/// Delivers sends with one outbox, until the shard cannot be read.
async fn deliver_all(shared: &Arc<LaneState>) -> Result<(), LeadError> {
    let (mut outbox, mut in_flight) = (Outbox::default(), JoinSet::new());
    loop {
        let resolved = std::mem::take(&mut *shared.sends.resolved.lock());
        resolved.into_iter().for_each(|id| outbox.revisit(id));
        if shared.sends.is_outdated.swap(false, Ordering::AcqRel) {
            outbox.revisit_all();
        }
        let (now, placement) = (shared.now()?, shared.lead.node()?.placement());
        let own = shared.lead.shard();
        let planning = shared.read(move |work| {
            let plan = outbox.plan(work, now, |slot| placement.shard_of_seen_by(own, slot))?;
            let replies = plan.batches.iter().map(|batch| last_replies(work, batch));
            let replies = replies.collect::<Result<Vec<_>, _>>()?;
            Ok((outbox, plan, replies))
        });
        let (plan, replies);
        (outbox, plan, replies) = planning.await?;
        for (batch, replies) in plan.batches.into_iter().zip(replies) {
            in_flight.spawn(Arc::clone(shared).deliver(batch, replies));
        }
        let mut delivered = None;
        if plan.again_at > now {
            tokio::select! {
                Some(ended) = in_flight.join_next() => delivered = Some(ended),
                () = shared.sends.changed.notified() => {}
                () = tokio::time::sleep(until(plan.again_at, now)) => {}
            }
        }
        while let Some(ended) = delivered.take().or_else(|| in_flight.try_join_next()) {
            let (batch, progress) = ended.map_err(RequestError::internal)?;
            outbox.finish(batch, &progress, shared.now()?);
        }
    }
}

fn last_replies(work: &Work<'_>, batch: &Batch) -> Result<LastReplies, StoreError> {
    let reply = |call: &PendingCall| call.waiter.map_or(Ok(None), |id| find_last_reply(work, id));
    batch.calls.iter().map(reply).collect()
}

/// The time to sleep before reading the queue again, if the next call is due at `due`.
pub(super) fn until(due: Timestamp, now: Timestamp) -> Duration {
    let micros = due.as_micros().saturating_sub(now.as_micros());
    Duration::from_micros(u64::try_from(micros).unwrap_or_default()).min(READ_EVERY)
}

impl LaneState {
    /// Delivers a batch, and commits the results.
    async fn deliver(
        self: Arc<Self>,
        batch: Batch,
        replies: LastReplies,
    ) -> (Batch, Vec<Progress>) {
        let running = self.attempts.begin(batch.calls.iter().map(|call| call.id));
        let attempts = self.attempt(batch.shard, &batch.deliveries).await;
        drop(running);
        let attempts = attempts.unwrap_or_else(|error| {
            tracing::debug!(%error, receiver = %batch.shard, "a delivery will be retried");
            Vec::new()
        });
        // The receipt is final, so a caller need not also wait for the send to be removed.
        for (attempt, reply) in attempts.iter().zip(replies) {
            if let (Attempt::Ended(Outcome::Done), Some((name, reply))) = (attempt, reply) {
                self.waiters.answer(name, Some(&Remembered::Reply(reply)));
            }
        }
        let origin = self.origin(batch.shard);
        let calls = batch.calls.iter().zip(attempts);
        let completions: Vec<_> = calls.map(|(call, it)| self.complete(call, it, origin)).collect();
        let mut progress = Vec::with_capacity(completions.len());
        for completion in completions {
            progress.push(completion.await.unwrap_or(Progress::Unchanged));
        }
        (batch, progress)
    }

    fn origin(&self, receiver: ShardId) -> Origin {
        if receiver == self.lead.shard() { Origin::SameShard } else { Origin::OtherShard }
    }

    /// Passes deliveries to the leader of their shard, and returns its response to each send.
    async fn attempt(
        self: &Arc<Self>,
        shard: ShardId,
        deliveries: &[Delivery],
    ) -> Result<Vec<Attempt>, RequestError> {
        let Some(first) = deliveries.first() else { return Ok(Vec::new()) };
        if self.origin(shard) == Origin::SameShard {
            return self.receive(deliveries.to_vec(), Origin::SameShard).await;
        }
        let (request, node) = (encode_deliveries(deliveries), self.lead.node()?);
        let deadline = Instant::now() + REQUEST_DEADLINE_DEFAULT;
        let response = node.route_until::<Lanes>(first.slot(), request, deadline).await?;
        decode_attempts(response).map_err(RequestError::internal)
    }

    /// Runs the sends of deliveries in their lanes, and returns the response to each.
    pub(super) async fn receive(
        self: &Arc<Self>,
        deliveries: Vec<Delivery>,
        origin: Origin,
    ) -> Result<Vec<Attempt>, RequestError> {
        if !self.registry.is_open() && deliveries.iter().any(|it| it.imposed.is_none()) {
            return Err(LOST);
        }
        let placement = self.lead.node()?.placement();
        let mut tasks = Vec::new();
        for delivery in deliveries.into_iter().map(Arc::new) {
            let slot = delivery.slot();
            if placement.shard_of_seen_by(self.lead.shard(), slot) != self.lead.shard() {
                return Err(self.unavailable(format!("slot {slot} is in another shard")));
            }
            let task = |at| (slot, Task::Send { delivery: Arc::clone(&delivery), at, origin });
            tasks.extend((0..delivery.sends.len()).map(task));
        }
        let mut attempts = Vec::with_capacity(tasks.len());
        for response in self.begin_all(tasks) {
            attempts.push(attempt_of(response.await));
        }
        Ok(attempts)
    }

    /// Queues the commit that records the result of an attempt in the sender's shard.
    fn complete(
        self: &Arc<Self>,
        call: &PendingCall,
        attempt: Attempt,
        origin: Origin,
    ) -> impl Future<Output = Result<Progress, RequestError>> + use<> {
        self.report(call, &attempt);
        let id = call.id;
        let (operation, progress) = match (attempt, self.now()) {
            (Attempt::Ended(_), _) if origin == Origin::SameShard => (None, Progress::Ended),
            (Attempt::Ended(outcome), _) => (Some(Operation::End { id, outcome }), Progress::Ended),
            (Attempt::Failed(error), Ok(now)) => (
                Some(Operation::Fail { id, failure: failure_of(call, &error, now) }),
                Progress::Failed,
            ),
            (Attempt::Failed(_) | Attempt::Deferred, _) => (None, Progress::Unchanged),
        };
        let committing = operation.map(|operation| self.operate(id.home, vec![operation]));
        async move {
            if let Some(committing) = committing {
                committing.await?;
            }
            Ok(progress)
        }
    }

    /// Counts an attempt of a send or a timer, and logs it if it needs attention.
    pub(super) fn report(&self, call: &PendingCall, attempt: &Attempt) {
        let Target { service, method, .. } = &call.envelope.target;
        let trace = || call.envelope.trace().map(Trace::id);
        let attempted = match attempt {
            Attempt::Deferred | Attempt::Ended(Outcome::Unknown | Outcome::Dropped { .. }) => {
                return;
            }
            Attempt::Failed(error) => {
                let trace_id = trace();
                tracing::warn!(%service, %method, %error, trace_id, "a pending call failed");
                Attempted::Failed
            }
            Attempt::Ended(Outcome::Rejected(why)) if !call.envelope.is_handled() => {
                let error = &why.message;
                let trace_id = trace();
                tracing::warn!(%service, %method, %error, trace_id, "a pending call was rejected");
                Attempted::Rejected
            }
            Attempt::Ended(Outcome::Rejected(_)) => Attempted::Rejected,
            Attempt::Ended(Outcome::Done | Outcome::Returned(_)) => Attempted::Succeeded,
        };
        self.registry.count_attempt(call, attempted);
        self.registry.counters.made_later(matches!(attempt, Attempt::Failed(_)));
    }

    /// Drops pending calls, and returns for each whether it was dropped rather than ending in
    /// another way. A send is dropped in its receiver's lane, so it cannot also run.
    pub(super) async fn drop_calls(
        self: &Arc<Self>,
        calls: Vec<PendingCall>,
        compensates: bool,
    ) -> Vec<Result<bool, RequestError>> {
        let mut results = vec![Err(LOST); calls.len()];
        let mut by_receiver = BTreeMap::<_, Vec<_>>::new();
        for (call, result) in calls.iter().zip(&mut results) {
            let delivery = Delivery::dropping(call, compensates);
            match (call.id.queue == Queue::Sends)
                .then(|| self.shard_of(delivery.slot()))
                .transpose()
            {
                Ok(receiver) => by_receiver.entry(receiver).or_default().push((call, result)),
                Err(error) => *result = Err(error),
            }
        }
        join_all(by_receiver.into_iter().map(|(receiver, mut calls)| {
            // Dropping the first send of a pair releases the others, so it is dropped last.
            calls.sort_by_key(|(call, _)| std::cmp::Reverse(call.id));
            let (calls, results): (Vec<_>, Vec<_>) = calls.into_iter().unzip();
            self.drop_at(receiver, calls, compensates).map(|dropped| {
                results.into_iter().zip(dropped).for_each(|(result, it)| *result = it);
            })
        }))
        .await;
        results
    }

    /// Drops sends to the shard `receiver`, or other calls if it is `None`.
    async fn drop_at(
        self: &Arc<Self>,
        receiver: Option<ShardId>,
        calls: Vec<&PendingCall>,
        compensates: bool,
    ) -> Vec<Result<bool, RequestError>> {
        let deliveries: Vec<_> =
            calls.iter().map(|it| Delivery::dropping(it, compensates)).collect();
        let attempts = match receiver {
            Some(shard) => self.attempt(shard, &deliveries).await,
            None => Ok(vec![Attempt::Ended(Outcome::Dropped { compensates }); calls.len()]),
        };
        let attempts = match attempts {
            Ok(attempts) => attempts,
            Err(error) => return vec![Err(error); calls.len()],
        };
        let is_removed = receiver == Some(self.lead.shard());
        let ends = calls.iter().zip(attempts).map(|(call, attempt)| {
            let Attempt::Ended(outcome) = attempt else {
                let shard = receiver.unwrap_or(self.lead.shard());
                return std::future::ready(Err(RequestError::Busy { shard })).boxed();
            };
            let is_dropped = outcome == Outcome::Dropped { compensates };
            if is_removed {
                return std::future::ready(Ok(is_dropped)).boxed();
            }
            if call.timer.is_some() {
                let task =
                    Task::DropTimer { call: Box::new(PendingCall::clone(call)), compensates };
                let response = self.begin(call.id.home, task);
                return response.map(|it| Ok(matches!(it?, Response::Applied(true)))).boxed();
            }
            let ending = self.operate(call.id.home, vec![Operation::End { id: call.id, outcome }]);
            // A concurrent delivery may find the receipt and remove the send first.
            let has_receipt = receiver.is_some();
            ending.map(move |was_pending| Ok((was_pending? || has_receipt) && is_dropped)).boxed()
        });
        join_all(ends.collect::<Vec<_>>()).await
    }
}
