//! Workflows: stages of calls that one function declares, and that the shard then sends in turn.
//!
//! A workflow is stored in the home of its sender. Only the calls of its current stage exist as
//! pending calls. The commit that ends the last of them also stores those of the next stage, so
//! each call is stored once and no function is replayed. The plan, the progress and each response
//! are separate records, so that the end of a call in a large join writes little.
//!
//! ```text
//! W | `p` | home u16 BE | number u64 BE         -> version u8 = 1 | workflow
//! W | `s` | home | number                       -> version u8 = 1 | progress
//! W | `r` | home | number | step varint         -> version u8 = 1 | response
//! workflow  sender's key | steps: count, step ... | or_else: count, target ...
//!           | flag [the step that responds] | flag [trace]
//! step      stage | whether it is joined | target | flag [undo target]
//! progress  flag [waiter, 16 bytes] | stage | open calls
//!           | 1: running; 2 | error: rejected; 3 | error: undoing; 4 | error: abandoned
//! ```

use breccia_store::{StoreError, Transaction};
use breccia_types::Trace;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{RequestId, Slot};
use bytes::Bytes;

use super::envelope::{Rejection, Target};
use super::pending::decode_record;

/// The maximum size of the response of one step, in bytes.
pub const STEP_RESPONSE_BYTES_MAX: usize = 64 << 10;
/// The maximum size of all responses of a workflow, in bytes. Its steps get equal shares.
pub const RESPONSES_BYTES_MAX: usize = 1 << 20;

const VERSION: u8 = 1;
const PLAN: &[u8] = b"Wp";
const PROGRESS: &[u8] = b"Ws";
const RESPONSE: &[u8] = b"Wr";
/// The number of workflows that are listed at a time.
const READ_TOGETHER: usize = 256;

const RUNNING: u8 = 1;
const REJECTED: u8 = 2;
const UNDOING: u8 = 3;
const ABANDONED: u8 = 4;

/// The plan of a workflow, which never changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workflow {
    /// The partition key of the function that started the workflow.
    pub from: Bytes,
    /// The steps, ordered by stage. There is at least one.
    pub steps: Vec<Step>,
    /// The calls to make after a rejection and the undos. Each is sent if the one before it is
    /// rejected.
    pub or_else: Vec<Target>,
    /// The position of the step whose response a waiting client receives.
    pub responder: Option<usize>,
    /// The trace of the request that started the workflow.
    pub trace: Option<Trace>,
}

/// One call of a workflow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The steps of a stage run concurrently, after all those of lower stages have succeeded.
    pub stage: usize,
    /// Whether the step is a member of a join. It then receives no earlier responses, because the
    /// copies would grow with the square of the number of steps.
    pub is_joined: bool,
    /// The call.
    pub target: Target,
    /// The call to make if this step has succeeded and another one is rejected.
    pub undo: Option<Target>,
}

/// Identifies the records of a workflow.
#[derive(Debug, Clone, Copy)]
pub(super) struct WorkflowId {
    pub(super) home: Slot,
    pub(super) number: u64,
}

/// How far a workflow has come.
pub(super) struct Progress {
    /// The client's call whose response waits for the workflow.
    pub(super) waiter: Option<RequestId>,
    pub(super) stage: usize,
    /// The number of calls of the stage that have not ended.
    pub(super) open: usize,
    pub(super) phase: Phase,
}

/// What a workflow does when the calls of its stage have ended.
pub(super) enum Phase {
    /// The next stage starts.
    Running,
    /// A step was rejected, so the undos start with the current stage.
    Rejected(Rejection),
    /// The undos continue with the previous stage.
    Undoing(Rejection),
    /// An operator dropped a step, so nothing follows.
    Abandoned(Rejection),
}

/// Returns the plan of an open workflow.
///
/// # Errors
/// Any error from reading the shard.
pub fn find(
    transaction: &Transaction<'_>,
    home: Slot,
    number: u64,
) -> Result<Option<Workflow>, StoreError> {
    WorkflowId { home, number }.plan(transaction)
}

/// Passes every call of every open workflow to `visit`, including the steps that have ended.
///
/// # Errors
/// Any error from reading the shard.
pub fn visit_targets(
    transaction: &Transaction<'_>,
    mut visit: impl FnMut(&Target),
) -> Result<(), StoreError> {
    for id in WorkflowId::all(transaction)? {
        id.plan(transaction)?.iter().flat_map(Workflow::targets).for_each(&mut visit);
    }
    Ok(())
}

impl Workflow {
    /// All calls that the workflow can make.
    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        let steps = self.steps.iter().flat_map(|it| std::iter::once(&it.target).chain(&it.undo));
        steps.chain(&self.or_else)
    }

    /// All calls that the workflow can make, for changing them.
    pub fn targets_mut(&mut self) -> impl Iterator<Item = &mut Target> {
        let steps = self.steps.iter_mut();
        let steps = steps.flat_map(|it| std::iter::once(&mut it.target).chain(&mut it.undo));
        steps.chain(&mut self.or_else)
    }

    /// The approximate size of the workflow's calls, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.targets().map(|target| self.from.len() + target.bytes()).sum()
    }

    pub(super) fn put(&self, to: &mut Writer<'_>) {
        to.put_bytes(&self.from);
        to.put_many(&self.steps, |to, step| {
            to.put_count(step.stage);
            to.put_bool(step.is_joined);
            step.target.put(to);
            to.put_option(step.undo.as_ref(), |to, undo| undo.put(to));
        });
        to.put_many(&self.or_else, |to, target| target.put(to));
        to.put_option(self.responder, Writer::put_count);
        to.put_option(self.trace, |to, trace| trace.put(to));
    }

    pub(super) fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            from: from.take_bytes()?,
            steps: from.take_many(8, |from| {
                Ok(Step {
                    stage: from.take_number()?,
                    is_joined: from.take_bool()?,
                    target: Target::take(from)?,
                    undo: from.take_option(Target::take)?,
                })
            })?,
            or_else: from.take_many(5, Target::take)?,
            responder: from.take_option(Reader::take_number)?,
            trace: from.take_option(Trace::take)?,
        })
    }
}

impl WorkflowId {
    /// Lists the open workflows of a shard.
    pub(super) fn all(transaction: &Transaction<'_>) -> Result<Vec<Self>, StoreError> {
        let (mut all, mut from) = (Vec::new(), PROGRESS.to_vec());
        loop {
            let page = transaction.own_from(PROGRESS, &from, READ_TOGETHER)?;
            let Some((last, _)) = page.last() else { return Ok(all) };
            from = [last.as_slice(), &[0]].concat();
            all.extend(page.iter().filter_map(|(name, _)| {
                let (home, number) = name.strip_prefix(PROGRESS)?.split_first_chunk::<2>()?;
                let number = u64::from_be_bytes(number.try_into().ok()?);
                Some(Self { home: Slot::new(u16::from_be_bytes(*home))?, number })
            }));
        }
    }

    pub(super) fn plan(
        self,
        transaction: &Transaction<'_>,
    ) -> Result<Option<Workflow>, StoreError> {
        read(transaction, &self.record(PLAN), Workflow::take)
    }

    pub(super) fn store_plan(self, transaction: &mut Transaction<'_>, plan: &Workflow) {
        write(transaction, &self.record(PLAN), |to| plan.put(to));
    }

    pub(super) fn progress(
        self,
        transaction: &Transaction<'_>,
    ) -> Result<Option<Progress>, StoreError> {
        read(transaction, &self.record(PROGRESS), |from| {
            Ok(Progress {
                waiter: from.take_option(|from| from.take_array().map(RequestId::new))?,
                stage: from.take_number()?,
                open: from.take_number()?,
                phase: match from.take_u8()? {
                    RUNNING => Phase::Running,
                    REJECTED => Phase::Rejected(Rejection::take(from)?),
                    UNDOING => Phase::Undoing(Rejection::take(from)?),
                    ABANDONED => Phase::Abandoned(Rejection::take(from)?),
                    tag => return Err(from.unknown("phase of a workflow", tag)),
                },
            })
        })
    }

    pub(super) fn store_progress(self, transaction: &mut Transaction<'_>, progress: &Progress) {
        write(transaction, &self.record(PROGRESS), |to| {
            to.put_option(progress.waiter, |to, waiter| to.put_array(waiter.as_bytes()));
            to.put_count(progress.stage);
            to.put_count(progress.open);
            let (tag, error) = match &progress.phase {
                Phase::Running => return to.put_u8(RUNNING),
                Phase::Rejected(error) => (REJECTED, error),
                Phase::Undoing(error) => (UNDOING, error),
                Phase::Abandoned(error) => (ABANDONED, error),
            };
            to.put_u8(tag);
            error.put(to);
        });
    }

    /// The response of a step, if the step has succeeded.
    pub(super) fn response(
        self,
        transaction: &Transaction<'_>,
        step: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        read(transaction, &self.response_record(step), Reader::take_bytes)
    }

    pub(super) fn store_response(
        self,
        transaction: &mut Transaction<'_>,
        step: usize,
        response: &[u8],
    ) {
        write(transaction, &self.response_record(step), |to| to.put_bytes(response));
    }

    /// Removes all records of the workflow.
    pub(super) fn remove(self, transaction: &mut Transaction<'_>, plan: &Workflow) {
        transaction.delete_own(&self.record(PLAN));
        transaction.delete_own(&self.record(PROGRESS));
        (0..plan.steps.len()).for_each(|step| transaction.delete_own(&self.response_record(step)));
    }

    fn record(self, kind: &[u8]) -> Vec<u8> {
        [kind, &self.home.get().to_be_bytes(), &self.number.to_be_bytes()].concat()
    }

    fn response_record(self, step: usize) -> Vec<u8> {
        let mut record = self.record(RESPONSE);
        Writer::new(&mut record).put_count(step);
        record
    }
}

fn read<T>(
    transaction: &Transaction<'_>,
    record: &[u8],
    take: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Option<T>, StoreError> {
    transaction.get_own(record)?.map(|it| decode_record("a workflow", it, take)).transpose()
}

fn write(transaction: &mut Transaction<'_>, record: &[u8], put: impl FnOnce(&mut Writer<'_>)) {
    let mut stored = vec![VERSION];
    put(&mut Writer::new(&mut stored));
    transaction.put_own(record, stored);
}
