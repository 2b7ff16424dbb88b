//! One attempt across shards: the prepares, the decision, and the release of locks after an abort.

use std::ops::RangeInclusive;
use std::time::Duration;

use breccia_shard::edits::check_returned;
use breccia_shard::transactions::{
    Attempt, Decision, Finish, Intent, Participant, PlacedStep, Prepare, Reply, Request, Verdict,
    with_lock_timeout,
};
use breccia_types::edit::{Changed, Guard, IfPresent, Report};
use breccia_types::transaction::Step;
use breccia_types::{Rejected, RequestError, ShardId, Slot, Timestamp};
use futures::future::join_all;

use crate::coordinator::{Coordinator, Failure};
use crate::delivery::{exchange, finish_part, reply_of, unavailable};
use crate::groups::Group;
use crate::resolver::ask_home;
use crate::{Cluster, is_unknown};

/// An attempt on which this node is working.
pub(crate) struct Phases<'a, 'c, C: Cluster> {
    coordinator: &'a mut Coordinator<'c, C>,
    attempt: Attempt,
    participants: Vec<Participant>,
    /// The slots of the parts that may exist, and that the coordinator may discard.
    discardable: Vec<RangeInclusive<u16>>,
    /// The reports of the edits that are prepared.
    changed: Vec<Changed>,
    returned_bytes: usize,
}

/// A participant's response to a prepare.
struct Vote {
    shard: ShardId,
    slots: RangeInclusive<u16>,
    has_edits: bool,
    deadline: Duration,
    reply: Result<Reply, RequestError>,
}

impl<'a, 'c, C: Cluster> Phases<'a, 'c, C> {
    pub(crate) fn begin(coordinator: &'a mut Coordinator<'c, C>) -> Self {
        let attempt = coordinator.new_attempt();
        coordinator.cluster.begin(&attempt);
        let changed = Vec::from_iter(coordinator.transaction.spilled.summary.clone());
        Self {
            coordinator,
            attempt,
            participants: Vec::new(),
            discardable: Vec::new(),
            changed,
            returned_bytes: 0,
        }
    }

    /// Returns the decision of this attempt, or of an earlier one with the same request id.
    pub(crate) async fn run(mut self, groups: Vec<Group>) -> Result<Decision, Failure> {
        let result = self.prepare_and_decide(groups).await;
        if result.as_ref().is_ok_and(|decision| decision.attempt == self.attempt) {
            self.coordinator.changed = std::mem::take(&mut self.changed);
            return result;
        }
        let cluster = self.coordinator.cluster;
        let deadline = self.coordinator.cleanup_deadline();
        let discard = Finish { attempt: self.attempt, verdict: Verdict::Discard };
        let parts = std::mem::take(&mut self.discardable);
        // From here on, leaders may resolve the parts that the discards do not reach.
        drop(self);
        join_all(parts.iter().map(|slots| finish_part(cluster, slots, discard, deadline))).await;
        result
    }

    async fn prepare_and_decide(&mut self, mut groups: Vec<Group>) -> Result<Decision, Failure> {
        let home = groups.iter_mut().find(|it| it.slots.contains(&self.attempt.home.get()));
        let home = home.ok_or_else(|| RequestError::internal("a transaction has no home"))?;
        let shard = home.shard;
        // A decision does not keep reports, so the coordinator must have all of them before it.
        let transaction = &self.coordinator.transaction;
        let has_id = transaction.request_id.is_some();
        let has_reports = transaction.steps.iter().any(|placed| match &placed.step {
            Step::Edit(edit) => has_id || edit.action.report != Report::Nothing,
            _ => false,
        }) || !self.changed.is_empty();
        let has_spills = !transaction.spilled.spills.is_empty();
        let validator = transaction.validator.clone();
        let home_prepares = has_reports
            || has_spills
            || validator.is_some()
            || (self.coordinator.waits && !self.coordinator.spares_home)
            || transaction.steps.iter().any(rejects_duplicate);
        let steps = if home_prepares { Vec::new() } else { std::mem::take(&mut home.steps) };
        groups.retain(|group| has_spills || !group.steps.is_empty());
        let mut failures = Vec::new();
        if self.coordinator.waits {
            // An attempt waits only for slots above those that it holds, so no cycle can form.
            for group in groups {
                let vote = self.prepare(group).await;
                match self.count(vote) {
                    Err(failure) if self.is_duplicate(&failure) => failures.push(failure),
                    counted => counted?,
                }
            }
        } else {
            let votes = join_all(groups.into_iter().map(|group| self.prepare(group))).await;
            failures.extend(votes.into_iter().filter_map(|vote| self.count(vote).err()));
        }
        let rank = |failure: &Failure| (self.is_duplicate(failure), precedence(failure));
        failures.into_iter().min_by_key(rank).map_or(Ok(()), Err)?;
        let participants = std::mem::take(&mut self.participants);
        self.changed.sort_by_key(|changed| changed.index);
        let mut validated_at = None;
        if let Some(validator) = validator {
            let validating = validator.validate(self.attempt, &participants);
            validated_at = validating.await.map_err(Failure::Rejected)?;
        }
        let intent = if let Some(at) = validated_at {
            Intent::CommitValidated { participants, at }
        } else if has_reports && has_id {
            Intent::CommitEdits { participants, changed: self.changed.clone() }
        } else {
            Intent::Commit { steps, participants }
        };
        self.decide(shard, intent).await
    }

    /// Whether a row has a unique value that another is forecast to gain. That is an error only if
    /// no shard reports anything else, because the other row's shard verifies the forecast.
    fn is_duplicate(&self, failure: &Failure) -> bool {
        let Failure::Violated { index, .. } = failure else { return false };
        self.coordinator.transaction.steps.get(*index as usize).is_some_and(rejects_duplicate)
    }

    async fn prepare(&self, group: Group) -> Vote {
        let Group { shard, slots, steps } = group;
        let Coordinator { cluster, waits, deadline, prepare_timeout, .. } = *self.coordinator;
        let deadline = deadline.min(cluster.elapsed().saturating_add(prepare_timeout));
        let has_edits = steps.iter().any(PlacedStep::is_edit);
        let spills = &self.coordinator.transaction.spilled.spills;
        let slot = Slot::new(*slots.start()).filter(|_| !spills.is_empty());
        let spills = slot.map(|slot| (spills.clone(), slot));
        let prepare = Prepare { attempt: self.attempt, shard, waits, steps, spills };
        let command = Request::Prepare(prepare).command(None);
        let command = with_lock_timeout(command, self.coordinator.transaction.lock_timeout);
        let reply = exchange(cluster, shard, command, deadline).await;
        Vote { shard, slots, has_edits, deadline, reply }
    }

    fn count(&mut self, vote: Vote) -> Result<(), Failure> {
        let slots = vote.slots.clone();
        let prepared_at = self.timestamp_of(vote)?;
        self.discardable.push(slots.clone());
        self.participants.push(Participant { slots, prepared_at });
        let Some(last) = self.changed.last() else { return Ok(()) };
        check_returned(self.returned_bytes, &last.key)
            .map_err(|violation| Failure::Violated { index: last.index, violation })
    }

    fn timestamp_of(&mut self, vote: Vote) -> Result<Timestamp, Failure> {
        let error = match vote.reply {
            Ok(Reply::PreparedEdits { at, changed }) => {
                self.returned_bytes += changed.iter().map(Changed::bytes).sum::<usize>();
                self.changed.extend(changed);
                return Ok(at);
            }
            // Another copy of the prepare got the reports, which is as if the reply were lost.
            Ok(Reply::Prepared { .. }) if vote.has_edits => {
                RequestError::OutcomeUnknown { shard: vote.shard }
            }
            Ok(Reply::Prepared { at }) => return Ok(at),
            Ok(reply) => return Err(Failure::of_reply(vote.shard, &reply)),
            Err(error) => error,
        };
        let coordinator = &mut *self.coordinator;
        let has_waited = coordinator.waits && matches!(error, RequestError::LockTimeout { .. });
        let has_lock_timeout = coordinator.transaction.lock_timeout.is_some();
        if has_waited && (has_lock_timeout || vote.deadline == coordinator.deadline) {
            return Err(Failure::Rejected(error));
        }
        if has_waited || error == RequestError::DeadlineExceeded {
            coordinator.prepare_timeout = coordinator.prepare_timeout.saturating_mul(2);
        }
        // An unavailable shard has no part, but the discard delays the next attempt until the shard
        // is back. Otherwise each attempt would lock the other rows again.
        if is_unknown(&error) || matches!(error, RequestError::ShardUnavailable { .. }) {
            self.discardable.push(vote.slots);
        }
        Err(Failure::from(match error {
            // Whatever became of the prepare, nothing is written without a decision.
            RequestError::OutcomeUnknown { .. } | RequestError::DeadlineExceeded => {
                unavailable(vote.shard, "its leader did not respond")
            }
            error => error,
        }))
    }

    async fn decide(&mut self, shard: ShardId, intent: Intent) -> Result<Decision, Failure> {
        let Coordinator { cluster, deadline, .. } = *self.coordinator;
        let command = self.coordinator.command(self.attempt, shard, intent);
        let cause = match cluster.send(shard, command, deadline).await {
            Err(error) if is_unknown(&error) => error,
            Err(error) => return Err(error.into()),
            Ok(Err(Rejected::RequestIdReused { .. })) => {
                return Err(RequestError::RequestIdReused.into());
            }
            Ok(outcome) => match reply_of(shard, outcome) {
                Ok(reply) => return self.coordinator.decision_of(shard, reply),
                Err(error) => error,
            },
        };
        Box::pin(self.resolve(shard, cause)).await
    }

    /// Asks the home after a decision got no reply. A copy of the decision may have been applied,
    /// or may still be under way, so only the home can abort.
    async fn resolve(&mut self, shard: ShardId, cause: RequestError) -> Result<Decision, Failure> {
        let coordinator = &mut *self.coordinator;
        match ask_home(coordinator.cluster, self.attempt, coordinator.cleanup_deadline()).await {
            Ok(Reply::Aborted) if !is_unknown(&cause) => Err(cause.into()),
            Ok(reply @ (Reply::Committed(_) | Reply::Aborted)) => {
                coordinator.decision_of(shard, reply)
            }
            // The home may have forgotten a commit whose parts others have finished.
            Ok(Reply::Expired { .. }) => Err(coordinator.doubt(cause)),
            _ => {
                self.discardable.clear();
                Err(coordinator.doubt(cause))
            }
        }
    }
}

impl<C: Cluster> Drop for Phases<'_, '_, C> {
    fn drop(&mut self) {
        self.coordinator.cluster.end(&self.attempt);
    }
}

fn rejects_duplicate(placed: &PlacedStep) -> bool {
    let Step::Edit(edit) = &placed.step else { return false };
    matches!(edit.guard, Guard::Lacks(_)) && edit.action.if_present == IfPresent::Fail
}

/// Orders the failures of parallel prepares, so that no attempt follows one that cannot succeed.
fn precedence(failure: &Failure) -> u64 {
    match failure {
        Failure::Final(_) | Failure::Rejected(_) => 0,
        Failure::Guard { index } | Failure::Violated { index, .. } => 1 + u64::from(*index),
        Failure::Transient(_) => u64::MAX,
    }
}
