//! Timers, which the leader of their shard fires when they are due.
//!
//! A named timer fires in the lane of the key that set it, where it is also canceled, so only one
//! of the two happens. If the call is for that key, it runs in the same commit; otherwise the timer
//! becomes a send or an effect. An unnamed timer cannot be canceled, so it runs directly if its key
//! is anywhere in the shard. After a failure, a timer is stored under the time of its retry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::LeadError;
use breccia_shard::commit::Operation;
use breccia_shard::commit::outbox::Pair;
use breccia_shard::commit::pending::{CallId, PendingCall, Queue, first, slot_of_key};
use breccia_shard::commit::receipts::Attempt;
use breccia_types::RequestError;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};

use super::LaneState;
use super::sends::{READ_EVERY, until};
use super::task::{DueTimer, Response, Task, attempt_of};
use crate::limits::LATER_CALLS_AT_ONCE;
use crate::reads::caught;
use crate::registry::Method;
use crate::sends::failure_of;
use crate::wire::Answer;

/// The delay before a timer is queued again because its lane was busy.
const DEFERRED_FOR: Duration = Duration::from_millis(100);

/// Fires the timers that are due.
struct Timers {
    shared: Arc<LaneState>,
    /// The position of the scan. All earlier timers have fired or are in `held`.
    next: CallId,
    /// The timers that are firing.
    held: BTreeSet<(Pair, CallId)>,
    /// Each future yields its timer, and whether the timer must be queued again.
    firing: FuturesUnordered<BoxFuture<'static, (Pair, CallId, bool)>>,
}

/// Fires a shard's timers.
pub(super) async fn run(shared: Arc<LaneState>) {
    let (next, held) = (CallId::first(Queue::Timers), BTreeSet::new());
    let firing = FuturesUnordered::new();
    let mut timers = Timers { shared: Arc::clone(&shared), next, held, firing };
    loop {
        let wait = timers.begin().await.unwrap_or_else(|error| {
            tracing::debug!(%error, "timers are delayed");
            READ_EVERY
        });
        let mut fired = tokio::select! {
            Some(fired) = timers.firing.next() => Some(fired),
            () = shared.timers.is_earlier() => None,
            () = tokio::time::sleep(wait) => None,
        };
        while let Some((pair, id, is_deferred)) = fired {
            timers.held.remove(&(pair, id));
            if is_deferred {
                timers.next = timers.next.min(id);
            }
            fired = timers.firing.next().now_or_never().flatten();
        }
    }
}

impl Timers {
    /// Queues as many due timers as the limit allows. Returns the time until the next one is due.
    async fn begin(&mut self) -> Result<Duration, LeadError> {
        // Start timers in batches, not one by one.
        if self.firing.len() > LATER_CALLS_AT_ONCE / 2 {
            return Ok(READ_EVERY);
        }
        let wake = self.shared.timers.take();
        self.next = self.next.min(CallId { wake, ..CallId::first(Queue::Timers) });
        let (from, now) = (self.next, self.shared.now()?);
        let found = self.shared.read(move |work| {
            let earliest = first(work, from, 1)?;
            match earliest.first().is_some_and(|call| call.id.wake <= now) {
                true => first(work, from, LATER_CALLS_AT_ONCE),
                false => Ok(earliest),
            }
        });
        let found = found.await?;
        let has_more = found.len() == LATER_CALLS_AT_ONCE;
        for call in found {
            if call.id.wake > now || self.firing.len() >= LATER_CALLS_AT_ONCE {
                self.shared.timers.set(call.id.wake);
                return Ok(until(call.id.wake, now));
            }
            let id = call.id;
            self.fire(call)?;
            self.next = id.next();
        }
        Ok(if has_more { Duration::ZERO } else { READ_EVERY })
    }

    /// Queues a timer in its lane, unless it is firing already.
    fn fire(&mut self, call: PendingCall) -> Result<(), RequestError> {
        let (shared, pair, id) = (Arc::clone(&self.shared), Pair::of(&call), call.id);
        if self.held.contains(&(pair, id)) {
            return Ok(());
        }
        let key = shared.changed_key(&call);
        let to = key.as_ref().or(call.envelope.target.key());
        let slot = match (to, call.timer.as_ref().is_some_and(|timer| timer.name.is_some())) {
            (Some(to), true) => (*to == call.envelope.from).then_some(id.home),
            (Some(to), false) => {
                let slot = slot_of_key(to);
                (shared.shard_of(slot)? == shared.lead.shard()).then_some(slot)
            }
            (None, _) => None,
        };
        let earlier = self.held.range(..(pair, id)).next_back();
        let after = earlier.filter(|(other, _)| *other == pair).map(|(_, id)| *id);
        let timer = DueTimer { call: call.clone(), key, runs: slot.is_some(), after };
        let response = shared.begin(slot.unwrap_or(id.home), Task::Timer(Box::new(timer)));
        self.held.insert((pair, id));
        self.firing.push(Box::pin(async move {
            let running = shared.attempts.begin([id]);
            let is_deferred = !shared.note_tick(&call, slot.is_some(), response.await).await;
            drop(running);
            if is_deferred {
                tokio::time::sleep(DEFERRED_FOR).await;
            }
            (pair, id, is_deferred)
        }));
        Ok(())
    }
}

impl LaneState {
    /// The key of a timer's call in this release, if it differs from the stored one.
    fn changed_key(&self, call: &PendingCall) -> Option<Bytes> {
        let target = &call.envelope.target;
        let method = self.registry.opened(&target.service)?.method(&target.method)?;
        let (Method::Write { place, .. }, Some(stored)) = (method, target.key()) else {
            return None;
        };
        match caught(|| Ok(Bytes::copy_from_slice(place(&target.request)?.as_bytes()))) {
            Answer::Reply(key) if key != stored => Some(key),
            _ => None,
        }
    }

    /// Handles the response to a timer. Returns whether its record has been removed or moved.
    async fn note_tick(
        self: &Arc<Self>,
        call: &PendingCall,
        has_function: bool,
        response: Result<Response, RequestError>,
    ) -> bool {
        let is_committed = response.is_ok();
        let attempt = attempt_of(response);
        if has_function {
            self.report(call, &attempt);
        }
        match attempt {
            Attempt::Deferred => false,
            Attempt::Failed(error) if !is_committed => {
                let Ok(now) = self.now() else { return false };
                let fail = Operation::Fail { id: call.id, failure: failure_of(call, &error, now) };
                self.operate(call.id.home, vec![fail]).await.is_ok()
            }
            Attempt::Ended(_) | Attempt::Failed(_) => true,
        }
    }
}
