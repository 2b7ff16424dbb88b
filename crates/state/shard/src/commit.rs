//! Commits: the results of service functions, which are written only if no conflicting commit came
//! first.
//!
//! A service's write function runs on the shard's leader, against a snapshot. The commit lists the
//! rows to write, and the commit counts that its lanes had in the snapshot. Every replica compares
//! these with the lanes' current counts. If any count differs, the replica writes nothing;
//! otherwise it writes the rows and increments each count. A result computed from outdated rows
//! therefore has no effect, even if the node wrongly assumed that it was still the leader or that
//! an earlier commit was lost.
//!
//! Version 3 requires [`Level::DURABLE_CALLS`](breccia_types::Level::DURABLE_CALLS). Version 4 has
//! the same layout, but operations that require
//! [`Level::WORKFLOWS`](breccia_types::Level::WORKFLOWS). Version 5 adds the functions of
//! indexes, and requires [`Level::SAFE_DEFAULTS`](breccia_types::Level::SAFE_DEFAULTS). A commit is
//! encoded in the lowest version that can hold it.
//!
//! ```text
//! commit   version u8 = 2 to 5 | lanes: count, each varint and its commit count varint
//!          | calls: count, call ... | from version 3: maintained indexes: count, index ...
//! call     flag [name] | writes: count, write ... | reply bytes | scheduled calls: count, each its
//!          id, service, method and request | flag [the id of the scheduled call that it executed]
//!          | from version 3: operations: count, operation ... | whether it waits for its sends
//! name     whether a node generated it | request id, 16 bytes | digest, 8 bytes
//! write    a put, a deletion or a merge, in the encoding of the key-value service
//! reply    version u8 = 1 | 1: done; 2: a commit count differs; 3 | table varint: it was dropped
//! record   `c`: the commit count of each lane, varints
//! ```

pub mod context;
pub mod envelope;
pub mod history;
pub mod hold;
pub mod indexes;
mod lanes;
pub mod later;
mod operation;
pub mod outbox;
pub mod pending;
pub mod receipts;
mod replies;
mod transitions;
pub mod workflow;

use breccia_store::{StoreError, Transaction};
use breccia_types::kv::KvWrite;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Command, ServiceId, Slot, TableId};
use bytes::Bytes;

use crate::kv;
use crate::service::{DroppedTables, Service, ServiceContext, WriteError};
use indexes::MaintainedIndex;
use later::{LaterCall, LaterId};

pub use lanes::{CommitCounts, LANES, Lane};
pub use operation::Operation;
pub use replies::{CallName, NameReused, Remembered, find_last_reply};
pub(crate) use transitions::keep_pending_calls;
pub use transitions::{Changes, find_timer};

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(5);

/// The format versions of commits. Version 1 had one lane and was never released.
const WITHOUT_OPERATIONS: u8 = 2;
const WITH_OPERATIONS: u8 = 3;
const WITH_WORKFLOWS: u8 = 4;
const WITH_FUNCTIONS: u8 = 5;
/// The format version of replies.
const VERSION: u8 = 1;
const DONE: u8 = 1;
const OVERTAKEN: u8 = 2;
const TABLE_DROPPED: u8 = 3;

/// The service that applies commits.
#[derive(Debug, Clone, Copy, Default)]
pub struct CommitService;

/// The results of a group of calls, which are written together.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Commit {
    /// The distinct lanes of the calls, each with its commit count in the snapshot that the calls
    /// read.
    pub lanes: Vec<(Lane, u64)>,
    /// The calls, in order.
    pub calls: Vec<Call>,
    /// The indexes that the calls' functions maintain. Any other index of a table that the calls
    /// write becomes stale.
    pub indexes: Vec<MaintainedIndex>,
}

/// The result of one call.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Call {
    /// The idempotency key, which lets a retry of the call receive this reply.
    pub name: Option<CallName>,
    /// The call's writes. They do not depend on the time at which they are applied.
    pub writes: Vec<KvWrite>,
    /// The call's reply.
    pub reply: Bytes,
    /// The calls that this call schedules below
    /// [`Level::DURABLE_CALLS`](breccia_types::Level::DURABLE_CALLS).
    pub later: Vec<LaterCall>,
    /// The scheduled call that this call executed, which the commit removes.
    pub was: Option<LaterId>,
    /// The call's changes to pending calls and receipts, in order.
    pub operations: Vec<Operation>,
    /// Whether the reply is withheld until the call's sends have ended. Requires a name.
    pub waits: bool,
}

impl Call {
    /// Writes the call's rows, and then [records](Call::note) its other effects.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        dropped: &mut DroppedTables,
    ) -> Result<(), StoreError> {
        self.apply_with(transaction, dropped, &mut Changes::default())
    }

    fn apply_with(
        &self,
        transaction: &mut Transaction<'_>,
        dropped: &mut DroppedTables,
        changes: &mut Changes,
    ) -> Result<(), StoreError> {
        for write in &self.writes {
            kv::apply(transaction, dropped, write)?;
        }
        self.note(transaction, changes)
    }

    /// Stores the calls that this call schedules, removes the scheduled call that it executed,
    /// applies its operations, and stores its reply if it has a name.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn note(
        &self,
        transaction: &mut Transaction<'_>,
        changes: &mut Changes,
    ) -> Result<(), StoreError> {
        later::apply(transaction, &self.later, self.was)?;
        let awaited = self.awaited();
        let waiter = awaited.and(self.name).map(CallName::id);
        transitions::apply(transaction, &self.operations, waiter, changes)?;
        match (self.name, awaited) {
            (None, _) => Ok(()),
            (Some(name), None) => name.remember(transaction, &self.reply),
            (Some(name), Some(sends)) => name.remember_waiting(transaction, &self.reply, sends),
        }
    }

    /// The home and the number of the sends and workflows that the reply waits for, if any.
    #[must_use]
    pub fn awaited(&self) -> Option<(Slot, u64)> {
        self.name.filter(|_| self.waits)?;
        let mut sends = self.operations.iter().filter_map(|operation| match operation {
            Operation::Send(envelope) => Some(&envelope.from),
            Operation::Start(workflow) => Some(&workflow.from),
            _ => None,
        });
        let home = pending::slot_of_key(sends.next()?);
        Some((home, sends.fold(1, |count, _| count + 1)))
    }

    /// Whether the call changes nothing.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.writes.is_empty()
            && self.later.is_empty()
            && self.was.is_none()
            && self.operations.is_empty()
    }
}

/// The outcome of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Committed {
    /// The commit was written.
    Done,
    /// A lane's commit count has changed, or a pending call has already ended. Nothing was written.
    Overtaken,
    /// The commit writes to a dropped table. Nothing was written.
    TableDropped {
        /// The dropped table.
        table: TableId,
    },
}

impl Service for CommitService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        self.write_counted(context, &mut CommitCounts::default(), command)
    }

    fn write_counted(
        &self,
        context: &mut ServiceContext<'_, '_>,
        commits: &mut CommitCounts,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        let commit = Commit::decode(command)?;
        Ok(commit.apply(context, commits)?.encode())
    }

    fn knows(&self, command: &Bytes) -> bool {
        Commit::decode(command.clone()).is_ok()
    }

    fn frees_space(&self, command: &Bytes) -> bool {
        let frees = |call: &Call| {
            call.later.is_empty()
                && !call.operations.iter().any(Operation::adds_call)
                && call.writes.iter().all(kv::frees_space)
        };
        Commit::decode(command.clone()).is_ok_and(|commit| commit.calls.iter().all(frees))
    }
}

impl Commit {
    /// Creates a commit that maintains no indexes.
    #[must_use]
    pub const fn new(lanes: Vec<(Lane, u64)>, calls: Vec<Call>) -> Self {
        Self { lanes, calls, indexes: Vec::new() }
    }

    fn apply(
        &self,
        context: &mut ServiceContext<'_, '_>,
        commits: &mut CommitCounts,
    ) -> Result<Committed, StoreError> {
        let ServiceContext { transaction, dropped, .. } = context;
        if self.lanes.iter().any(|(lane, number)| commits.of(*lane) != *number) {
            return Ok(Committed::Overtaken);
        }
        for made in self.calls.iter().filter_map(|call| call.was) {
            if !made.is_waiting(transaction)? {
                return Ok(Committed::Overtaken);
            }
        }
        for operation in self.calls.iter().flat_map(|call| &call.operations) {
            if !operation.is_possible(transaction)? {
                return Ok(Committed::Overtaken);
            }
        }
        if let Some(table) = self.tables().find(|table| dropped.contains(*table)) {
            return Ok(Committed::TableDropped { table });
        }
        let mut changes = Changes { history: history::Recorder::enabled(), ..Changes::default() };
        for call in &self.calls {
            call.apply_with(transaction, dropped, &mut changes)?;
        }
        changes.history.store(transaction)?;
        indexes::note_writes(transaction, &self.indexes, || self.tables())?;
        commits.add(transaction, self.lanes.iter().map(|(lane, _)| *lane));
        Ok(Committed::Done)
    }

    fn tables(&self) -> impl Iterator<Item = TableId> {
        let writes = self.calls.iter().flat_map(|call| &call.writes);
        writes.filter_map(|write| Some(write.table()?.id))
    }

    /// Encodes the commit as a log command.
    #[must_use]
    pub fn command(&self) -> Command {
        let bytes: usize = self.calls.iter().map(Call::bytes).sum();
        let mut payload = Vec::with_capacity(bytes + 8 * self.lanes.len() + 32);
        let mut to = Writer::new(&mut payload);
        let has_operations =
            !self.indexes.is_empty() || self.calls.iter().any(|call| !call.operations.is_empty());
        let mut operations = self.calls.iter().flat_map(|call| &call.operations);
        let has_functions = self.indexes.iter().any(|index| index.function.is_some());
        to.put_u8(if has_functions {
            WITH_FUNCTIONS
        } else if operations.any(Operation::needs_workflows) {
            WITH_WORKFLOWS
        } else if has_operations {
            WITH_OPERATIONS
        } else {
            WITHOUT_OPERATIONS
        });
        to.put_many(&self.lanes, |to, (lane, number)| {
            to.put_varint(lane.number());
            to.put_varint(*number);
        });
        to.put_many(&self.calls, |to, call| {
            to.put_option(call.name, |to, name| name.put(to));
            to.put_many(&call.writes, kv::codec::put_write);
            to.put_bytes(&call.reply);
            to.put_many(&call.later, |to, later| later.put(to));
            to.put_option(call.was, |to, made| made.put(to));
            if has_operations {
                to.put_many(&call.operations, |to, operation| operation.put(to));
                to.put_bool(call.waits);
            }
        });
        if has_operations {
            to.put_many(&self.indexes, |to, index| index.put(to, has_functions));
        }
        Command { service: SERVICE_ID, request_id: None, payload: payload.into() }
    }

    /// Decodes the payload of [`Commit::command`].
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let found = payload.first().copied().unwrap_or_default();
        let version = found.clamp(WITHOUT_OPERATIONS, WITH_FUNCTIONS);
        let has_operations = version != WITHOUT_OPERATIONS;
        let mut from = Reader::versioned(payload, version)?;
        let lanes = from.take_many(2, |from| {
            let at = from.position();
            let lane = Lane::from_number(from.take_varint()?);
            Ok((lane.ok_or(DecodeError::OutOfRange { at })?, from.take_varint()?))
        })?;
        let calls = from.take_many(5, |from| {
            let name = from.take_option(CallName::take)?;
            let writes = from.take_many(3, kv::codec::take_row_write)?;
            let reply = from.take_bytes()?;
            let later = from.take_many(4, LaterCall::take)?;
            let was = from.take_option(LaterId::take)?;
            let (operations, waits) = match has_operations {
                true => (from.take_many(1, Operation::take)?, from.take_bool()?),
                false => (Vec::new(), false),
            };
            Ok(Call { name, writes, reply, later, was, operations, waits })
        })?;
        let take_index = |from: &mut Reader| MaintainedIndex::take(from, version == WITH_FUNCTIONS);
        let indexes = if has_operations { from.take_many(2, take_index)? } else { Vec::new() };
        from.finish()?;
        Ok(Self { lanes, calls, indexes })
    }
}

impl Call {
    /// The approximate size of the call in the log, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// The bytes counted for each write in addition to its key and value.
        const OVERHEAD: usize = 16;
        let writes = self.writes.iter().map(|write| write.bytes() + OVERHEAD);
        let later: usize = self.later.iter().map(LaterCall::bytes).sum();
        let operations: usize = self.operations.iter().map(Operation::bytes).sum();
        writes.sum::<usize>() + later + operations + self.reply.len() + 2 * OVERHEAD
    }
}

impl Committed {
    fn encode(self) -> Bytes {
        let mut out = vec![VERSION];
        let mut to = Writer::new(&mut out);
        match self {
            Self::Done => to.put_u8(DONE),
            Self::Overtaken => to.put_u8(OVERTAKEN),
            Self::TableDropped { table } => {
                to.put_u8(TABLE_DROPPED);
                to.put_varint(u64::from(table.get()));
            }
        }
        out.into()
    }

    /// Decodes the reply to a commit.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(reply: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(reply, VERSION)?;
        let committed = match from.take_u8()? {
            DONE => Self::Done,
            OVERTAKEN => Self::Overtaken,
            TABLE_DROPPED => Self::TableDropped { table: TableId::new(from.take_number()?) },
            tag => return Err(from.unknown("reply to a commit", tag)),
        };
        from.finish()?;
        Ok(committed)
    }
}

#[cfg(test)]
mod tests;
