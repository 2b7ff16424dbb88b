//! Moves a workflow from stage to stage as its calls end.

use std::ops::RangeInclusive;
use std::sync::Arc;

use breccia_store::{StoreError, Transaction};
use breccia_types::RequestId;

use super::PendingCalls;
use crate::commit::context::{CallContext, StepRef, StepResponse};
use crate::commit::envelope::{Envelope, Outcome, Rejection, Target};
use crate::commit::pending::slot_of_key;
use crate::commit::replies;
use crate::commit::workflow::{
    Phase, Progress, RESPONSES_BYTES_MAX, STEP_RESPONSE_BYTES_MAX, Workflow, WorkflowId,
};

/// The number of a stage and its calls, unless no stage remains.
type NextStage = Option<(usize, Vec<Envelope>)>;

/// A stored workflow, which determines the calls of each stage.
struct Stages<'w> {
    id: WorkflowId,
    plan: &'w Workflow,
    /// Whether the plan has an undo or an `or_else` call.
    handles_rejections: bool,
}

impl PendingCalls<'_, '_> {
    /// Stores a workflow and the calls of its first stage.
    pub(super) fn start(
        &mut self,
        plan: &Workflow,
        waiter: Option<RequestId>,
    ) -> Result<(), StoreError> {
        let number = self.counts.next_number(self.transaction.timestamp());
        let id = WorkflowId { home: slot_of_key(&plan.from), number };
        id.store_plan(self.transaction, plan);
        let stages = Stages::new(id, plan);
        let first = stages.steps_from(self.transaction, 0)?;
        self.enter(&stages, first, Phase::Running, waiter)
    }

    /// Records the outcome of a call of a workflow. The call's record has been removed.
    pub(super) fn end_step(
        &mut self,
        mut envelope: Envelope,
        step: StepRef,
        outcome: &Outcome,
    ) -> Result<(), StoreError> {
        // Calls of a join can end in concurrent commits, none of which foresees that it is the last.
        (self.changes.has_sends, self.changes.has_effects) = (true, true);
        let id = WorkflowId { home: envelope.home(), number: step.workflow };
        let Some(mut progress) = id.progress(self.transaction)? else { return Ok(()) };
        let becomes_dead = match outcome {
            Outcome::Rejected(_) => !step.is_handled,
            other => *other == Outcome::Unknown,
        };
        match outcome.error(&envelope.target) {
            // The other undos must not wait for an operator, so this one leaves the workflow.
            Some(error) if becomes_dead && step.is_undo => {
                if let Some(context) = &mut envelope.context {
                    Arc::make_mut(context).step = None;
                }
                self.store_dead(envelope, error);
            }
            _ if step.is_undo => {}
            // The step stays open until an operator retries or drops it. The client does not wait.
            Some(error) if becomes_dead => {
                self.note_end(progress.waiter.take(), true, Some(&error))?;
                self.store_dead(envelope, error);
                id.store_progress(self.transaction, &progress);
                return Ok(());
            }
            Some(error) if *outcome == (Outcome::Dropped { compensates: false }) => {
                progress.phase = Phase::Abandoned(error);
            }
            Some(error) if matches!(progress.phase, Phase::Running) => {
                progress.phase = Phase::Rejected(error);
            }
            Some(_) => {}
            None => id.store_response(self.transaction, step.index, outcome.response()),
        }
        progress.open = progress.open.saturating_sub(1);
        if progress.open > 0 {
            id.store_progress(self.transaction, &progress);
            return Ok(());
        }
        self.advance(id, progress)
    }

    /// Continues a workflow whose stage has ended.
    fn advance(&mut self, id: WorkflowId, progress: Progress) -> Result<(), StoreError> {
        let Some(plan) = id.plan(self.transaction)? else { return Ok(()) };
        let (stages, following) = (Stages::new(id, &plan), progress.stage.saturating_add(1));
        let (next, phase) = match progress.phase {
            Phase::Running => (stages.steps_from(self.transaction, following)?, Phase::Running),
            Phase::Rejected(error) => {
                (stages.undos_below(self.transaction, following, &error)?, Phase::Undoing(error))
            }
            Phase::Undoing(error) => {
                let undos = stages.undos_below(self.transaction, progress.stage, &error)?;
                (undos, Phase::Undoing(error))
            }
            abandoned @ Phase::Abandoned(_) => (None, abandoned),
        };
        self.enter(&stages, next, phase, progress.waiter)
    }

    /// Stores the calls of the next stage, or ends the workflow if there is none.
    fn enter(
        &mut self,
        Stages { id, plan, .. }: &Stages<'_>,
        next: NextStage,
        phase: Phase,
        waiter: Option<RequestId>,
    ) -> Result<(), StoreError> {
        if let Some((stage, calls)) = next {
            let progress = Progress { waiter, stage, open: calls.len(), phase };
            id.store_progress(self.transaction, &progress);
            for call in calls {
                self.send(call, None);
            }
            return Ok(());
        }
        match phase {
            Phase::Running => {
                if let Some((waiter, step)) = waiter.zip(plan.responder)
                    && let Some(response) = id.response(self.transaction, step)?
                {
                    replies::replace(self.transaction, waiter, response)?;
                }
                self.note_end(waiter, true, None)?;
            }
            Phase::Rejected(error) | Phase::Undoing(error) => {
                self.note_end(waiter, plan.or_else.is_empty(), Some(&error))?;
                if let Some(call) = Envelope::chain(&plan.from, &plan.or_else) {
                    let context = CallContext::of(plan.trace, Some(error));
                    self.send(Envelope { context, ..call }, waiter);
                }
            }
            Phase::Abandoned(error) => self.note_end(waiter, true, Some(&error))?,
        }
        id.remove(self.transaction, plan);
        Ok(())
    }
}

impl<'w> Stages<'w> {
    fn new(id: WorkflowId, plan: &'w Workflow) -> Self {
        let has_undo = plan.steps.iter().any(|step| step.undo.is_some());
        Self { id, plan, handles_rejections: has_undo || !plan.or_else.is_empty() }
    }

    /// The steps of the first stage that is not below `lowest`.
    fn steps_from(&self, shard: &Transaction<'_>, lowest: usize) -> Result<NextStage, StoreError> {
        let steps = self.plan.steps.iter();
        let Some(first) = steps.clone().find(|step| step.stage >= lowest) else { return Ok(None) };
        let mut calls = Vec::new();
        for (index, step) in steps.enumerate().filter(|(_, step)| step.stage == first.stage) {
            let earlier = 0..if step.is_joined { 0 } else { index };
            let results = earlier.filter_map(|earlier| self.result(shard, earlier).transpose());
            calls.push(self.call(index, &step.target, None, results.collect::<Result<_, _>>()?));
        }
        Ok(Some((first.stage, calls)))
    }

    /// The undos of the last stage below `end` that has something to undo.
    fn undos_below(
        &self,
        shard: &Transaction<'_>,
        end: usize,
        error: &Rejection,
    ) -> Result<NextStage, StoreError> {
        let (mut stage, mut calls) = (None, Vec::new());
        for (index, step) in self.plan.steps.iter().enumerate().rev() {
            if stage.map_or(step.stage < end, |stage| step.stage == stage)
                && let Some(undo) = &step.undo
                && let Some(result) = self.result(shard, index)?
            {
                stage = Some(step.stage);
                calls.push(self.call(index, undo, Some(error.clone()), vec![result]));
            }
        }
        Ok(stage.map(|stage| (stage, calls)))
    }

    fn result(
        &self,
        shard: &Transaction<'_>,
        index: usize,
    ) -> Result<Option<StepResponse>, StoreError> {
        let found = self.id.response(shard, index)?.zip(self.plan.steps.get(index));
        Ok(found.map(|(response, step)| {
            let Target { service, method, .. } = &step.target;
            StepResponse { service: service.clone(), method: method.clone(), response }
        }))
    }

    /// The call of a step or, with an error, of its undo.
    fn call(
        &self,
        index: usize,
        target: &Target,
        error: Option<Rejection>,
        results: Vec<StepResponse>,
    ) -> Envelope {
        let share = RESPONSES_BYTES_MAX / self.plan.steps.len().max(1);
        let step = Some(StepRef {
            workflow: self.id.number,
            index,
            is_undo: error.is_some(),
            is_handled: error.is_none() && self.handles_rejections,
            response_bytes_max: share.min(STEP_RESPONSE_BYTES_MAX),
        });
        let context = Some(Arc::new(CallContext { trace: self.plan.trace, step, error, results }));
        Envelope { context, ..Envelope::new(self.plan.from.clone(), target.clone()) }
    }
}

/// Removes the workflows whose homes are not among `slots`.
pub(super) fn keep_workflows(
    transaction: &mut Transaction<'_>,
    slots: &RangeInclusive<u16>,
) -> Result<(), StoreError> {
    let all = WorkflowId::all(transaction)?;
    for id in all.into_iter().filter(|id| !slots.contains(&id.home.get())) {
        if let Some(Progress { waiter: Some(waiter), .. }) = id.progress(transaction)? {
            replies::forget(transaction, waiter)?;
        }
        if let Some(plan) = id.plan(transaction)? {
            id.remove(transaction, &plan);
        }
    }
    Ok(())
}
