//! The commands of the transaction service, and its replies.

use std::fmt;
use std::ops::RangeInclusive;

use breccia_types::edit::Changed;
use breccia_types::kv::KvWrite;
use breccia_types::table::RowKind;
use breccia_types::transaction::Step;
use breccia_types::{NodeId, ShardId, Slot, TableId, Timestamp, Violation};

use super::Identity;
use super::spills::{Round, SpillCommand, SpillRef};
use crate::kv;

/// Identifies one attempt to commit a transaction. Attempts sort by their expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Attempt {
    /// The time, by the home's log, from which the attempt cannot commit.
    pub expires_at: Timestamp,
    /// A random number.
    pub id: u64,
    /// The node that coordinates the attempt.
    pub coordinator: NodeId,
    /// The slot whose shard decides.
    pub home: Slot,
}

/// A step with its place in the transaction and in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacedStep {
    /// The position of the step in the client's order.
    pub index: u32,
    /// The slot of the step's row.
    pub slot: Slot,
    /// The step.
    pub step: Step,
}

impl PlacedStep {
    /// Whether the step is an edit.
    #[must_use]
    pub const fn is_edit(&self) -> bool {
        matches!(self.step, Step::Edit(_))
    }
}

/// A command of the transaction service. Only a [`Decide`] uses its command's request id. Every
/// command may be repeated, except a commit with neither participants nor a request id.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Request {
    /// Stores a part.
    Prepare(Prepare),
    /// Ends an attempt at its home.
    Decide(Decide),
    /// Returns the decision of an attempt, or aborts it. Must go to the shard that has the home
    /// slot. The reply is [`Reply::Committed`], [`Reply::Aborted`] or [`Reply::Expired`].
    Resolve(Attempt),
    /// Applies or discards the parts that the shard has. The reply is [`Reply::Done`].
    Finish(Vec<Finish>),
    /// Tells the home that all parts of these attempts are finished. The reply is [`Reply::Done`].
    Settle(Vec<Attempt>),
    /// Changes a spill.
    Spill(SpillCommand),
}

/// Checks guards, and stores locks and pending writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepare {
    /// The attempt.
    pub attempt: Attempt,
    /// The shard for which the steps were grouped. Any other replies with [`Reply::Moved`].
    pub shard: ShardId,
    /// Whether a locked row causes `Rejected::Locked`, so that the leader queues the command,
    /// instead of [`Reply::Conflict`].
    pub waits: bool,
    /// The steps in the client's order. There must be some, unless there are spills.
    pub steps: Vec<PlacedStep>,
    /// The spills that become part of the attempt, with a slot of the shard.
    pub spills: Option<(Vec<SpillRef>, Slot)>,
}

/// Ends an attempt. Must go to the shard that has the home slot.
///
/// If the request id has an outcome, that is the reply, and it may name an earlier attempt. Unless
/// the transaction has only one shard, any [`Reply`] is final, as is `Rejected::RequestIdReused`:
/// an attempt that has not committed by then never will. After any other failure, only
/// [`Request::Resolve`] makes it safe to discard parts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decide {
    /// The attempt.
    pub attempt: Attempt,
    /// The shard for which the steps were grouped. A successor replies with an outcome that it has
    /// inherited, or else with [`Reply::Moved`].
    pub shard: ShardId,
    /// Distinguishes transactions that have the same request id. Unused without a request id.
    pub identity: Identity,
    /// The outcome that the coordinator asks for.
    pub intent: Intent,
}

/// The outcome that a coordinator asks the home for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Intent {
    /// Commits, if the guards among `steps` hold.
    ///
    /// Without participants, this is a whole transaction: it stores no decision, never expires, and
    /// waits for locks like any write. With participants, a lock causes [`Reply::Conflict`].
    Commit {
        /// The home's steps in the client's order, or none if the home has prepared them.
        steps: Vec<PlacedStep>,
        /// The shards that have prepared. If the home is among them, its part is finished at once,
        /// and the decision omits it.
        participants: Vec<Participant>,
    },
    /// Aborts, and stores under the request id that a participant's guard has failed.
    GuardFailed {
        /// The position of the guard in the client's order.
        index: u32,
        /// The table of the first step. If it was replaced, nothing is stored, because the request
        /// id may have committed in another home.
        table: TableId,
    },
    /// Aborts, and leaves the request id unused. The reply shows whether the id has an outcome.
    Abort,
    /// Commits prepared edits, and stores their reports under the request id.
    CommitEdits {
        /// The shards that have prepared, including the home if it has steps.
        participants: Vec<Participant>,
        /// The reports of all participants.
        changed: Vec<Changed>,
    },
    /// Aborts, and stores a participant's [`Reply::Violated`] under the request id.
    Violated {
        /// The position of the step in the client's order.
        index: u32,
        /// The table of the first step, as in [`Intent::GuardFailed`].
        table: TableId,
        /// The violation.
        violation: Box<Violation>,
    },
    /// Commits prepared edits at the timestamp for which their reads were validated. The decision
    /// also lists the home's part, so that a snapshot finds every part in a finish.
    CommitValidated {
        /// The shards that have prepared, including the home.
        participants: Vec<Participant>,
        /// The timestamp of the commit, which follows those of all prepares.
        at: Timestamp,
    },
}

/// A shard that has prepared a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Participant {
    /// The slots that the shard had.
    pub slots: RangeInclusive<u16>,
    /// The timestamp from [`Reply::Prepared`].
    pub prepared_at: Timestamp,
}

/// The record that an attempt has committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The attempt that has committed.
    pub attempt: Attempt,
    /// The timestamp of the commit.
    pub at: Timestamp,
    /// The participants that may be unfinished. If there are none, nothing remains to be settled.
    pub participants: Vec<Participant>,
}

/// Ends the part of one attempt, if the shard has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Finish {
    /// The attempt.
    pub attempt: Attempt,
    /// What happens to the pending writes.
    pub verdict: Verdict,
}

/// What happens to the pending writes of a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The writes are applied.
    Commit {
        /// The timestamp that the decision lists for the part. A part with another timestamp was
        /// recreated by a duplicate message, and is discarded.
        prepared_at: Timestamp,
        /// The timestamp of the decision.
        decided_at: Timestamp,
    },
    /// The writes are discarded.
    Discard,
}

/// The reply to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// The shard holds the part.
    Prepared {
        /// The timestamp at which the part was stored.
        at: Timestamp,
    },
    /// The transaction has committed, possibly in an earlier attempt with the same request id.
    Committed(Decision),
    /// A guard has failed.
    GuardFailed {
        /// The position of the guard in the client's order.
        index: u32,
    },
    /// Another transaction has locked a row.
    Conflict,
    /// The shard holds too many bytes of parts to prepare this one.
    Busy,
    /// A table was dropped or replaced.
    TableDropped {
        /// The table.
        table: TableId,
    },
    /// The command was meant for another shard, which has been split.
    Moved,
    /// The attempt has not committed, and never will.
    Aborted,
    /// The attempt can no longer commit, and its remaining parts may be discarded. **It may have
    /// committed** and been settled, if the home received a [`Decide`] for it before.
    Expired {
        /// The home's time.
        now: Timestamp,
    },
    /// The parts are finished, or the decisions settled.
    Done {
        /// The shard that applied the command. A successor covers only its own slots.
        shard: ShardId,
    },
    /// The shard has evaluated edits, and holds their part. A part does not keep the reports, so a
    /// copy of the prepare gets [`Reply::Prepared`].
    PreparedEdits {
        /// The timestamp at which the part was stored.
        at: Timestamp,
        /// The reports of this shard's edits.
        changed: Vec<Changed>,
    },
    /// Like [`Reply::Committed`], if the home has reports.
    CommittedEdits {
        /// The decision.
        decision: Decision,
        /// The reports of all edits.
        changed: Vec<Changed>,
    },
    /// A step violates its table's schema, or its program has failed.
    Violated {
        /// The position of the step in the client's order.
        index: u32,
        /// The violation.
        violation: Box<Violation>,
    },
    /// The guard of an edit has failed, which leaves the request id unused.
    RowChanged {
        /// The position of the edit in the client's order.
        index: u32,
    },
    /// An edit was planned for another revision of its table's schema.
    SchemaChanged {
        /// The table.
        table: TableId,
    },
    /// The rows of this shard alone exceed the size of a transaction.
    TooLarge {
        /// The number of steps in this shard.
        commands: usize,
        /// The size at which the shard stopped.
        bytes: usize,
    },
    /// Some writes of a spill remain to be drained.
    Draining,
}

impl Request {
    /// Returns the timestamp past which the leader must advance its clock before it proposes the
    /// command, so that prepares, decisions and finishes are in order across shards.
    #[must_use]
    pub fn after(&self) -> Option<Timestamp> {
        let decided_at = |finish: &Finish| match finish.verdict {
            Verdict::Commit { decided_at, .. } => Some(decided_at),
            Verdict::Discard => None,
        };
        match self {
            Self::Finish(finishes) => finishes.iter().filter_map(decided_at).max(),
            _ => self.participants().iter().map(|it| it.prepared_at).max(),
        }
    }

    /// Whether the command may wait for locks. Any other could deadlock in a queue.
    #[must_use]
    pub fn waits(&self) -> bool {
        match self {
            Self::Prepare(prepare) => prepare.waits,
            Self::Decide(decide) => decide.is_single_shard(),
            Self::Spill(SpillCommand::Write(_)) => true,
            _ => false,
        }
    }

    /// Returns the steps that the command carries.
    #[must_use]
    pub fn steps(&self) -> &[PlacedStep] {
        match self {
            Self::Prepare(Prepare { steps, .. })
            | Self::Spill(SpillCommand::Write(Round { steps, .. }))
            | Self::Decide(Decide { intent: Intent::Commit { steps, .. }, .. }) => steps,
            _ => &[],
        }
    }

    /// Returns the parts that the command commits.
    #[must_use]
    pub fn participants(&self) -> &[Participant] {
        match self {
            Self::Decide(Decide {
                intent:
                    Intent::Commit { participants, .. }
                    | Intent::CommitEdits { participants, .. }
                    | Intent::CommitValidated { participants, .. },
                ..
            }) => participants,
            _ => &[],
        }
    }

    /// Whether the command needs the feature level of typed tables.
    pub(super) fn is_typed(&self) -> bool {
        match self {
            Self::Decide(Decide {
                intent:
                    Intent::CommitEdits { .. }
                    | Intent::Violated { .. }
                    | Intent::CommitValidated { .. },
                ..
            }) => true,
            _ => self.steps().iter().any(PlacedStep::is_edit),
        }
    }

    /// Whether the command may run when the disk is full.
    pub(crate) fn frees_space(&self) -> bool {
        if let Self::Spill(SpillCommand::Write(_) | SpillCommand::Drain(_))
        | Self::Prepare(Prepare { spills: Some(_), .. }) = self
        {
            return false;
        }
        self.steps().iter().all(|placed| match &placed.step {
            // Clients send this for a row that they have read and deleted.
            Step::Write(KvWrite::CompareAndSet { table, new: None, .. }) => {
                table.kind != RowKind::Versioned
            }
            Step::Write(write) => kv::frees_space(write),
            Step::Edit(edit) => !edit.action.stores() && edit.table.kind != RowKind::Versioned,
            step => matches!(step, Step::Check { .. }),
        })
    }
}

impl Decide {
    pub(super) fn is_single_shard(&self) -> bool {
        matches!(&self.intent, Intent::Commit { participants, .. } if participants.is_empty())
    }
}

impl Decision {
    /// Returns the finish for the shards that now cover a participant's slots.
    #[must_use]
    pub const fn finish(&self, participant: &Participant) -> Finish {
        let verdict = Verdict::Commit { prepared_at: participant.prepared_at, decided_at: self.at };
        Finish { attempt: self.attempt, verdict }
    }

    /// Returns the finish for the part of this attempt that has a row in `slot`.
    #[must_use]
    pub fn finish_at(&self, slot: Slot) -> Finish {
        let listed = self.participants.iter().find(|it| it.slots.contains(&slot.get()));
        let discard = Finish { attempt: self.attempt, verdict: Verdict::Discard };
        listed.map_or(discard, |participant| self.finish(participant))
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.id)
    }
}
