//! The byte format of the transaction service's commands.
//!
//! Each consists of a version byte, a tag, and its fields in the order of their declaration. A
//! command that needs typed tables has a marker before its tag, which a lock timeout may follow.

use std::time::Duration;

use breccia_types::kv::KvWrite;
use breccia_types::table::TableRef;
use breccia_types::transaction::Step;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Command, NodeId, RequestId, ShardId, Slot, TableId, Timestamp, Violation};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::edit_codec::{put_changed, put_edit, take_changed, take_edit};
use super::spills::{SpillCommand, SpillRef};
use super::{
    Attempt, Decide, Decision, Finish, Intent, Participant, PlacedStep, Prepare, Request,
    SERVICE_ID, Verdict,
};
use crate::edits::LastAction;
use crate::kv::codec::{put_write, take_step_write};

pub(super) const VERSION: u8 = 1;
pub(super) const ATTEMPT_BYTES: usize = 26;
/// The usual sizes of the fixed fields, by which a buffer is allocated only once.
pub(super) const HEAD_BYTES: usize = 64;
pub(super) const STEP_BYTES: usize = 32;

const PREPARE: u8 = 1;
const DECIDE: u8 = 2;
const RESOLVE: u8 = 3;
const FINISH: u8 = 4;
const SETTLE: u8 = 5;
const TYPED: u8 = 6;
const LOCK_TIMEOUT: u8 = 7;
const PREPARE_SPILLS: u8 = 8;
const SPILL: u8 = 9;

const CHECK: u8 = 1;
const WRITE: u8 = 2;
const EDIT: u8 = 3;

const COMMIT: u8 = 1;
const ABORT: u8 = 2;
const FAIL: u8 = 3;
const COMMIT_EDITS: u8 = 4;
const VIOLATION: u8 = 5;
const COMMIT_VALIDATED: u8 = 6;

/// A hash of a whole transaction, which detects a request id that is reused by mistake.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Identity(pub u64);

impl Identity {
    /// Hashes all steps in the client's order, each with the name of its table. The table's id does
    /// not count, because a publish may replace the table before a retry.
    pub fn of<'s>(steps: impl IntoIterator<Item = (&'s str, &'s Step)>) -> Self {
        let mut encoded = Vec::with_capacity(HEAD_BYTES + STEP_BYTES);
        Self(steps.into_iter().fold(0, |hash, (table, step)| {
            encoded.clear();
            let mut to = Writer::new(&mut encoded);
            to.put_bytes(table.as_bytes());
            put_step(&mut to, &without_table_id(step.clone()), &mut LastAction::default());
            xxh3_64_with_seed(&encoded, hash)
        }))
    }

    /// Returns a hash that also covers these bytes.
    #[must_use]
    pub fn including(self, bytes: &[u8]) -> Self {
        Self(xxh3_64_with_seed(bytes, self.0))
    }
}

fn without_table_id(mut step: Step) -> Step {
    if let Step::Check { table, .. }
    | Step::Write(
        KvWrite::Put { table, .. }
        | KvWrite::Delete { table, .. }
        | KvWrite::CompareAndSet { table, .. }
        | KvWrite::Merge { table, .. },
    ) = &mut step
    {
        table.id = TableId::default();
    }
    step
}

/// Whether a command only ends work that a shard has accepted. The limits of an entry do not apply
/// to it, because the limit on parts bounds what it writes.
pub(crate) fn is_cleanup(command: &Command) -> bool {
    command.service == SERVICE_ID
        && matches!(*command.payload, [VERSION, RESOLVE | FINISH | SETTLE, ..])
}

/// Whether a command drains a spill, and so writes far more than its size suggests.
#[must_use]
pub fn is_drain(command: &Command) -> bool {
    command.service == SERVICE_ID
        && command.payload.starts_with(&[VERSION, SPILL, SpillCommand::DRAIN_TAG])
}

/// Limits how long the leader lets a command with edits wait for locks. An earlier deadline would
/// also limit its replication, and so leave its outcome unknown.
#[must_use]
pub fn with_lock_timeout(mut command: Command, timeout: Option<Duration>) -> Command {
    if let Some(timeout) = timeout
        && let Some(rest) = command.payload.strip_prefix(&[VERSION, TYPED])
    {
        let millis = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).to_be_bytes();
        command.payload =
            [[VERSION, TYPED, LOCK_TIMEOUT].as_slice(), &millis, rest].concat().into();
    }
    command
}

/// Returns the limit that [`with_lock_timeout`] has set.
#[must_use]
pub fn lock_timeout_of(command: &Command) -> Option<Duration> {
    let millis =
        command.payload.strip_prefix(&[VERSION, TYPED, LOCK_TIMEOUT])?.first_chunk::<4>()?;
    Some(Duration::from_millis(u32::from_be_bytes(*millis).into()))
}

impl Request {
    /// Returns the command for a shard's log.
    #[must_use]
    pub fn command(&self, request_id: Option<RequestId>) -> Command {
        Command { service: SERVICE_ID, request_id, payload: self.encode() }
    }

    /// Encodes the request as the payload of a command.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let steps: usize = self.steps().iter().map(|it| it.step.bytes() + STEP_BYTES).sum();
        let mut out = Vec::with_capacity(HEAD_BYTES + steps);
        let to = &mut Writer::new(&mut out);
        to.put_u8(VERSION);
        if self.is_typed() {
            to.put_u8(TYPED);
        }
        match self {
            Self::Prepare(Prepare { attempt, shard, waits, steps, spills }) => {
                to.put_u8(if spills.is_some() { PREPARE_SPILLS } else { PREPARE });
                attempt.put(to);
                to.put_varint(shard.get().into());
                to.put_bool(*waits);
                put_steps(to, steps);
                if let Some((spills, slot)) = spills {
                    SpillRef::put_all(to, spills);
                    put_slot(to, *slot);
                }
            }
            Self::Decide(Decide { attempt, shard, identity, intent }) => {
                to.put_u8(DECIDE);
                attempt.put(to);
                to.put_varint(shard.get().into());
                to.put_array(&identity.0.to_be_bytes());
                put_intent(to, intent);
            }
            Self::Resolve(attempt) => {
                to.put_u8(RESOLVE);
                attempt.put(to);
            }
            Self::Finish(finishes) => {
                to.put_u8(FINISH);
                to.put_many(finishes, put_finish);
            }
            Self::Settle(attempts) => {
                to.put_u8(SETTLE);
                to.put_many(attempts, |to, attempt| attempt.put(to));
            }
            Self::Spill(command) => {
                to.put_u8(SPILL);
                command.put(to);
            }
        }
        out.into()
    }

    /// Decodes the payload of a command. Keys and values are slices of it.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a request that this build supports.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let first = from.take_u8()?;
        let mut tag = if first == TYPED { from.take_u8()? } else { first };
        if first == TYPED && tag == LOCK_TIMEOUT {
            from.take_array::<4>()?;
            tag = from.take_u8()?;
        }
        let request = match tag {
            PREPARE | PREPARE_SPILLS => Self::Prepare(Prepare {
                attempt: Attempt::take(&mut from)?,
                shard: ShardId::take(&mut from)?,
                waits: from.take_bool()?,
                steps: take_steps(&mut from)?,
                spills: if tag == PREPARE_SPILLS {
                    Some((SpillRef::take_all(&mut from)?, take_slot(&mut from)?))
                } else {
                    None
                },
            }),
            DECIDE => Self::Decide(Decide {
                attempt: Attempt::take(&mut from)?,
                shard: ShardId::take(&mut from)?,
                identity: Identity(u64::from_be_bytes(from.take_array()?)),
                intent: take_intent(&mut from)?,
            }),
            RESOLVE => Self::Resolve(Attempt::take(&mut from)?),
            FINISH => Self::Finish(from.take_many(ATTEMPT_BYTES, take_finish)?),
            SETTLE => Self::Settle(from.take_many(ATTEMPT_BYTES, Attempt::take)?),
            SPILL => Self::Spill(SpillCommand::take(&mut from)?),
            tag => return Err(from.unknown("transaction command", tag)),
        };
        if request.is_typed() != (first == TYPED) {
            return Err(from.unknown("transaction command", first));
        }
        from.finish()?;
        Ok(request)
    }
}

impl Attempt {
    /// Writes the attempt as 26 bytes, which sort as attempts do and end with the home slot.
    pub fn put(&self, to: &mut Writer<'_>) {
        put_time(to, self.expires_at);
        to.put_array(&self.id.to_be_bytes());
        to.put_array(&self.coordinator.get().to_be_bytes());
        put_slot(to, self.home);
    }

    /// Reads what [`Attempt::put`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            expires_at: take_time(from)?,
            id: u64::from_be_bytes(from.take_array()?),
            coordinator: NodeId::new(u64::from_be_bytes(from.take_array()?)),
            home: take_slot(from)?,
        })
    }
}

impl Decision {
    /// Writes the decision.
    pub fn put(&self, to: &mut Writer<'_>) {
        self.attempt.put(to);
        self.put_body(to);
    }

    pub(super) fn put_body(&self, to: &mut Writer<'_>) {
        put_time(to, self.at);
        to.put_many(&self.participants, put_participant);
    }

    /// Reads what [`Decision::put`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Self::take_body(Attempt::take(from)?, from)
    }

    pub(super) fn take_body(attempt: Attempt, from: &mut Reader) -> Result<Self, DecodeError> {
        let at = take_time(from)?;
        Ok(Self { attempt, at, participants: from.take_many(1, take_participant)? })
    }
}

fn put_intent(to: &mut Writer<'_>, intent: &Intent) {
    match intent {
        Intent::Commit { steps, participants } => {
            to.put_u8(COMMIT);
            put_steps(to, steps);
            to.put_many(participants, put_participant);
        }
        Intent::GuardFailed { index, table } => {
            put_tagged(to, FAIL, *index);
            to.put_varint(table.get().into());
        }
        Intent::Abort => to.put_u8(ABORT),
        Intent::CommitEdits { participants, changed } => {
            to.put_u8(COMMIT_EDITS);
            to.put_many(participants, put_participant);
            to.put_many(changed, put_changed);
        }
        Intent::Violated { index, table, violation } => {
            put_tagged(to, VIOLATION, *index);
            to.put_varint(table.get().into());
            violation.put(to);
        }
        Intent::CommitValidated { participants, at } => {
            to.put_u8(COMMIT_VALIDATED);
            to.put_many(participants, put_participant);
            put_time(to, *at);
        }
    }
}

fn take_intent(from: &mut Reader) -> Result<Intent, DecodeError> {
    match from.take_u8()? {
        COMMIT => Ok(Intent::Commit {
            steps: take_steps(from)?,
            participants: from.take_many(1, take_participant)?,
        }),
        FAIL => Ok(Intent::GuardFailed {
            index: from.take_number()?,
            table: TableId::new(from.take_number()?),
        }),
        ABORT => Ok(Intent::Abort),
        COMMIT_EDITS => Ok(Intent::CommitEdits {
            participants: from.take_many(1, take_participant)?,
            changed: from.take_many(1, take_changed)?,
        }),
        VIOLATION => Ok(Intent::Violated {
            index: from.take_number()?,
            table: TableId::new(from.take_number()?),
            violation: Box::new(Violation::take(from)?),
        }),
        COMMIT_VALIDATED => Ok(Intent::CommitValidated {
            participants: from.take_many(1, take_participant)?,
            at: take_time(from)?,
        }),
        tag => Err(from.unknown("intent", tag)),
    }
}

pub(super) fn put_steps(to: &mut Writer<'_>, steps: &[PlacedStep]) {
    let mut last = LastAction::default();
    to.put_many(steps, |to, placed| {
        to.put_varint(placed.index.into());
        put_slot(to, placed.slot);
        put_step(to, &placed.step, &mut last);
    });
}

fn put_step(to: &mut Writer<'_>, step: &Step, last: &mut LastAction) {
    match step {
        Step::Check { table, key, expected } => {
            to.put_u8(CHECK);
            table.put(to);
            to.put_bytes(key);
            to.put_option(expected.as_ref(), |to, value| to.put_bytes(value));
        }
        Step::Write(write) => {
            to.put_u8(WRITE);
            put_write(to, write);
        }
        Step::Edit(edit) => {
            to.put_u8(EDIT);
            put_edit(to, edit, last);
        }
        // No step has this tag, so the leader keeps the command out of its log.
        _ => to.put_u8(0),
    }
}

pub(super) fn take_steps(from: &mut Reader) -> Result<Vec<PlacedStep>, DecodeError> {
    let mut last = LastAction::default();
    from.take_many(1, |from| take_placed(from, &mut last))
}

fn take_placed(from: &mut Reader, last: &mut LastAction) -> Result<PlacedStep, DecodeError> {
    let index = from.take_number()?;
    let slot = take_slot(from)?;
    let step = match from.take_u8()? {
        CHECK => Step::Check {
            table: TableRef::take(from)?,
            key: from.take_bytes()?,
            expected: from.take_option(Reader::take_bytes)?,
        },
        WRITE => Step::Write(take_step_write(from)?),
        EDIT => Step::Edit(take_edit(from, last)?),
        tag => return Err(from.unknown("step", tag)),
    };
    Ok(PlacedStep { index, slot, step })
}

fn put_participant(to: &mut Writer<'_>, participant: &Participant) {
    to.put_varint((*participant.slots.start()).into());
    to.put_varint((*participant.slots.end()).into());
    put_time(to, participant.prepared_at);
}

fn take_participant(from: &mut Reader) -> Result<Participant, DecodeError> {
    let slots = from.take_number()?..=from.take_number()?;
    Ok(Participant { slots, prepared_at: take_time(from)? })
}

fn put_finish(to: &mut Writer<'_>, finish: &Finish) {
    finish.attempt.put(to);
    match finish.verdict {
        Verdict::Commit { prepared_at, decided_at } => {
            to.put_u8(COMMIT);
            put_time(to, prepared_at);
            put_time(to, decided_at);
        }
        Verdict::Discard => to.put_u8(ABORT),
    }
}

fn take_finish(from: &mut Reader) -> Result<Finish, DecodeError> {
    let attempt = Attempt::take(from)?;
    let verdict = match from.take_u8()? {
        COMMIT => Verdict::Commit { prepared_at: take_time(from)?, decided_at: take_time(from)? },
        ABORT => Verdict::Discard,
        tag => return Err(from.unknown("verdict", tag)),
    };
    Ok(Finish { attempt, verdict })
}

pub(super) fn put_tagged(to: &mut Writer<'_>, tag: u8, number: u32) {
    to.put_u8(tag);
    to.put_varint(number.into());
}

/// Writes a timestamp with its sign bit flipped, so that the bytes sort as timestamps do.
pub(super) fn put_time(to: &mut Writer<'_>, time: Timestamp) {
    to.put_array(&(time.as_micros() ^ i64::MIN).to_be_bytes());
}

pub(super) fn take_time(from: &mut Reader) -> Result<Timestamp, DecodeError> {
    Ok(Timestamp::from_micros(i64::from_be_bytes(from.take_array()?) ^ i64::MIN))
}

pub(super) fn put_slot(to: &mut Writer<'_>, slot: Slot) {
    to.put_array(&slot.get().to_be_bytes());
}

pub(super) fn take_slot(from: &mut Reader) -> Result<Slot, DecodeError> {
    let at = from.position();
    Slot::new(u16::from_be_bytes(from.take_array()?)).ok_or(DecodeError::OutOfRange { at })
}
