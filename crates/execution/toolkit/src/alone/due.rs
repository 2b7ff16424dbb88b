//! Runs the pending calls of a test as its clock advances.

use std::collections::BTreeSet;
use std::time::Duration;

use breccia_shard::commit::envelope::{Address, Outcome, Target};
use breccia_shard::commit::later::{self, LaterCall, LaterId};
use breccia_shard::commit::pending::{self, CallId, PendingCall, Queue};
use breccia_shard::commit::{self, Operation};
use breccia_store::{StoreError, Transaction as Work};
use breccia_types::Timestamp;
use bytes::Bytes;
use tonic::Status;

use super::Alone;
use crate::Result;
use crate::called_by::CalledBy;
use crate::registry::{AnyService, Method, Opened};
use crate::sends::{outcome_of, success};
use crate::view::Scope;
use crate::wire::Answer;

/// The number of calls that may run without the clock advancing, before the test is assumed to send
/// in an endless cycle.
const CALLS_AT_ONE_TIME_MAX: usize = 100_000;

/// A call that is ready to run.
enum Due {
    Pending(Box<PendingCall>),
    /// A call that a function scheduled while its key was not known.
    Unrouted(LaterCall),
}

impl<S: Send + Sync + 'static> Alone<S> {
    /// Advances the clock, and runs the sends, timers, effects and scheduled calls that become due,
    /// including their retries and `or_else` calls. Calls to other services are skipped.
    ///
    /// # Panics
    /// If one of these functions panics, accesses the rows of another key or exceeds a limit, or if
    /// 100,000 sends follow one another without a delay.
    pub fn advance(&mut self, by: Duration) {
        let until = self.now.saturating_add(by);
        let advanced = self.run_due(until);
        let reason = advanced.as_ref().err().map_or("", Status::message);
        assert!(advanced.is_ok(), "{reason}");
        self.now = self.now.max(until);
    }

    /// Lists the dead letters and the parked calls, each as `Method: error`.
    #[must_use]
    pub fn dead_letters(&self) -> Vec<String> {
        let all =
            |queue| self.records(|work| pending::first(work, CallId::first(queue), usize::MAX));
        let calls = Queue::ALL.into_iter().flat_map(all).flatten();
        let failures = calls.filter_map(|call| Some((call.envelope.target.method, call.failure?)));
        let dead = failures.filter(|(_, failure)| failure.retry_at.is_none());
        dead.map(|(method, failure)| format!("{method}: {}", failure.error)).collect()
    }

    fn run_due(&mut self, until: Timestamp) -> Result<()> {
        let mut undelayed = 0;
        while let Some((at, due)) = self.records(|work| next_due(work, until))? {
            undelayed = if at == Timestamp::MIN { undelayed + 1 } else { 0 };
            self.now = self.now.next().max(at);
            let (service, method, made) = match &due {
                Due::Pending(call) => {
                    let Target { service, method, .. } = &call.envelope.target;
                    (service, method, CalledBy::Service.run(|| self.attempt(call)))
                }
                Due::Unrouted(call) => {
                    let made = CalledBy::Service.run(|| self.attempt_unrouted(call));
                    (&call.service, &call.method, made)
                }
            };
            let failed = |reason: &str| {
                Status::internal(format!(
                    "the scheduled call to {service}/{method} failed: {reason}"
                ))
            };
            self.commit(made.map_err(|status| failed(status.message()))?)?;
            if undelayed > CALLS_AT_ONE_TIME_MAX {
                return Err(failed("it is part of an endless cycle of sends"));
            }
        }
        Ok(())
    }

    /// Runs a pending call, and returns the changes to commit.
    fn attempt(&self, call: &PendingCall) -> Result<commit::Call> {
        let (id, target) = (call.id, &call.envelope.target);
        let (outcome, mut changes) = match &target.address {
            _ if target.service != self.service.name() => (Ok(Outcome::Done), Default::default()),
            // Only a timer for its own key runs directly. Any other becomes a send or an effect.
            _ if id.queue == Queue::Timers && target.key() != Some(&call.envelope.from) => {
                let operations = vec![Operation::Fire { id, key: None }];
                return Ok(commit::Call { operations, ..commit::Call::default() });
            }
            Address::Key(key) => self.attempt_write(call, key)?,
            Address::Effect(effect) => self.attempt_effect(call, *effect)?,
        };
        let end = match outcome {
            Ok(outcome) => Operation::End { id, outcome },
            Err(error) if id.queue == Queue::Effects => {
                let failure = self.policy_of(&target.method).failure_of(call, &error, self.now);
                Operation::Fail { id, failure }
            }
            Err(error) => Operation::Fail { id, failure: call.failed(&error, self.now) },
        };
        // The call ends first, so that its function can set or cancel the timer that made it.
        changes.operations.insert(0, end);
        Ok(changes)
    }

    /// Runs a write function. The inner error is a failure, after which the call is retried.
    fn attempt_write(
        &self,
        call: &PendingCall,
        key: &Bytes,
    ) -> Result<(Result<Outcome, String>, commit::Call)> {
        let Target { method, request, .. } = &call.envelope.target;
        let scope = Scope::Partition(key.to_vec());
        let ran = self.run(scope, Some(call), |open, tx| match open.method(method) {
            Some(Method::Write { run, .. }) => run(tx, request.clone()),
            _ => Err(Status::internal("the method is not a write method")),
        })?;
        let context = call.envelope.context.as_deref();
        match ran {
            Ok((reply, changes)) => {
                self.check_workflows(method, &changes)?;
                Ok((Ok(success(reply, context).map_err(Status::internal)?), changes))
            }
            Err(status) => {
                let outcome = outcome_of(Answer::Refused(status), context);
                Ok((outcome, commit::Call::default()))
            }
        }
    }

    fn attempt_unrouted(&self, call: &LaterCall) -> Result<commit::Call> {
        let is_own = call.service == self.service.name();
        let ran = self.run(Scope::First, None, |open, tx| match open.method(&call.method) {
            Some(Method::Write { run, .. }) if is_own => run(tx, call.request.clone()).map(drop),
            _ => Ok(()),
        })?;
        let changes = ran.map(|((), changes)| changes).unwrap_or_default();
        Ok(commit::Call { was: Some(call.id), ..changes })
    }
}

/// The call that runs next and the time at which it is due, unless that is after `until`.
fn next_due(work: &Work<'_>, until: Timestamp) -> Result<Option<(Timestamp, Due)>, StoreError> {
    let (send, effect) = (earliest(work, Queue::Sends)?, earliest(work, Queue::Effects)?);
    let timer = pending::first(work, CallId::first(Queue::Timers), 1)?.pop();
    let calls = [send, effect, timer].into_iter().flatten();
    let calls = calls.map(|call| (call.id.wake.max(call.retry_at()), Due::Pending(Box::new(call))));
    let unrouted = later::first(work, LaterId::FIRST, 1)?.pop();
    let all = calls.chain(unrouted.map(|call| (call.id.due(), Due::Unrouted(call))));
    Ok(all.filter(|(at, _)| *at <= until && *at < Timestamp::MAX).min_by_key(|(at, _)| *at))
}

/// The send or effect that is due first. A failing send delays later ones between the same keys.
fn earliest(work: &Work<'_>, queue: Queue) -> Result<Option<PendingCall>, StoreError> {
    let (mut from, mut delayed) = (CallId::first(queue), BTreeSet::new());
    let mut earliest: Option<PendingCall> = None;
    while let Some(call) = pending::first(work, from, 1)?.pop() {
        from = call.id.next();
        let pair = call.envelope.target.key().map(|to| (call.envelope.from.clone(), to.clone()));
        if pair.as_ref().is_some_and(|pair| delayed.contains(pair)) {
            continue;
        }
        if call.failure.is_none() {
            return Ok(Some(call));
        }
        delayed.extend(pair.filter(|_| !call.envelope.is_lenient));
        if earliest.as_ref().is_none_or(|earliest| call.retry_at() < earliest.retry_at()) {
            earliest = Some(call);
        }
    }
    Ok(earliest)
}
