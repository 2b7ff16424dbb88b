//! Commits: what the functions of services have decided, written if nothing came between.
//!
//! A service's write function runs at the node that leads the shard, on a snapshot. The commit
//! names the rows to write, and the numbers that its lanes had in the snapshot. Every replica compares them
//! with the lanes' numbers; if one differs it writes nothing, else it adds one to each. So a decision on old
//! rows has no effect, whatever the leader took for true: that it still led, or that an earlier commit was lost.
//!
//! ```text
//! commit   version u8 = 2 | lanes: count, each varint and its number varint | calls: count, call ...
//! call     flag [name] | writes: count, write ... | reply bytes | calls for later: count, each its id, service,
//!          method and request | flag [the id of the one that it was]
//! name     whether a node gave it | request id, 16 bytes | digest, 8 bytes
//! write    a put, a deletion or a merge, as the key-value service writes them
//! reply    version u8 = 1 | 1: done; 2: a number differs; 3 | table varint: it is dropped
//! record   `c`: the number of each lane, varints
//! row      of the table of calls: the id | digest, 8 bytes | reply
//! ```

mod lanes;
pub mod later;

use std::time::Duration;

use breccia_store::{StoreError, Transaction};
use breccia_types::kv::KvWrite;
use breccia_types::limits::REQUEST_ID_REMEMBERED;
use breccia_types::table::{CALLS_TABLE_ID, RowKind, TableRef};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Command, Level, RequestId, ServiceId, TableId};
use bytes::Bytes;

use crate::kv;
use crate::requests::{Digest, digest_of};
use crate::service::{DroppedTables, Service, ServiceContext, WriteError};
use later::{LaterCall, LaterId};

pub use lanes::{CommitCounts, LANES, Lane};

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(5);

/// Of commits. Version 1 had one lane, and was never in a release.
const COMMIT_VERSION: u8 = 2;
/// Of replies.
const VERSION: u8 = 1;
const DONE: u8 = 1;
const OVERTAKEN: u8 = 2;
const TABLE_DROPPED: u8 = 3;
/// Where replies are remembered. They expire, as rows do.
const CALLS: TableRef = TableRef { id: CALLS_TABLE_ID, kind: RowKind::Plain };
/// How long those are remembered whose names nodes gave: longer than they try again.
const BRIEFLY: Duration = Duration::from_secs(2 * 60);

/// Writes what services have decided.
#[derive(Debug, Clone, Copy, Default)]
pub struct CommitService;

/// What some calls come to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// The lanes of the calls, each once, with the numbers that they had in the snapshot that the calls saw.
    pub lanes: Vec<(Lane, u64)>,
    /// The calls, in their order.
    pub calls: Vec<Call>,
}

/// What one call comes to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Call {
    /// Lets a retry of the call get this reply.
    pub name: Option<CallName>,
    /// What it writes. Nothing in it depends on when it is applied.
    pub writes: Vec<KvWrite>,
    /// What it replies.
    pub reply: Bytes,
    /// What it wants to be called later.
    pub later: Vec<LaterCall>,
    /// The call for later that it was, which is done with this.
    pub was: Option<LaterId>,
}

/// Names a call, and tells it from another one that has the same id by mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallName {
    id: RequestId,
    digest: Digest,
    is_brief: bool,
}

/// The id of a call was used for another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NameReused;

impl CallName {
    /// The name of a call: its id, and all that tells it from others.
    #[must_use]
    pub fn new(id: RequestId, identity: &[u8]) -> Self {
        Self { id, digest: digest_of(SERVICE_ID, identity), is_brief: false }
    }

    /// The same of a call to which a node gave its id, for its own tries: it is forgotten sooner.
    #[must_use]
    pub const fn briefly(self) -> Self {
        Self { is_brief: true, ..self }
    }

    /// Writes it.
    pub fn put(self, to: &mut Writer<'_>) {
        to.put_bool(self.is_brief);
        to.put_array(self.id.as_bytes());
        to.put_array(&self.digest);
    }

    /// Reads what [`CallName::put`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let is_brief = from.take_bool()?;
        Ok(Self { is_brief, id: RequestId::new(from.take_array()?), digest: from.take_array()? })
    }

    /// Remembers the reply of the call, for as long as somebody may try it again.
    fn remember(self, transaction: &mut Transaction<'_>, reply: &Bytes) -> Result<(), StoreError> {
        let remembered = if self.is_brief { BRIEFLY } else { REQUEST_ID_REMEMBERED };
        let until = transaction.timestamp().saturating_add(remembered);
        let stored = [&self.digest[..], reply].concat();
        transaction.put(CALLS, self.id.as_bytes(), &stored, Some(until))
    }

    /// The reply that the call got when it was committed, if it was.
    ///
    /// # Errors
    /// What reading the shard reports.
    pub fn find_reply(
        self,
        transaction: &Transaction<'_>,
    ) -> Result<Option<Result<Bytes, NameReused>>, StoreError> {
        let Some(row) = transaction.get(CALLS, self.id.as_bytes())? else { return Ok(None) };
        let is_same = row.value.starts_with(&self.digest);
        Ok(Some(if is_same { Ok(row.value.slice(self.digest.len()..)) } else { Err(NameReused) }))
    }
}

impl Call {
    /// Writes the call's rows, and [notes](Call::note) the rest.
    ///
    /// # Errors
    /// What reading the shard reports.
    pub fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        dropped: &mut DroppedTables,
    ) -> Result<(), StoreError> {
        for write in &self.writes {
            kv::apply(transaction, dropped, write)?;
        }
        self.note(transaction)
    }

    /// Notes what it wants to be called later and which call of those it was, and remembers its reply if it
    /// has a name.
    ///
    /// # Errors
    /// What reading the shard reports.
    pub fn note(&self, transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
        later::apply(transaction, &self.later, self.was)?;
        self.name.map_or(Ok(()), |name| name.remember(transaction, &self.reply))
    }

    /// Whether it changes nothing.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.later.is_empty() && self.was.is_none()
    }
}

/// What became of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Committed {
    /// It was written.
    Done,
    /// The number of a lane is another one, or a call for later is done already. Nothing was written.
    Overtaken,
    /// A table that it writes to is dropped. Nothing was written.
    TableDropped {
        /// Which.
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

    fn level(&self, _command: &Bytes) -> Level {
        Level::SERVICES
    }

    fn frees_space(&self, command: &Bytes) -> bool {
        let frees = |call: &Call| call.later.is_empty() && call.writes.iter().all(kv::frees_space);
        Commit::decode(command.clone()).is_ok_and(|commit| commit.calls.iter().all(frees))
    }
}

impl Commit {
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
        if let Some(table) = self.tables().find(|table| dropped.contains(*table)) {
            return Ok(Committed::TableDropped { table });
        }
        for call in &self.calls {
            call.apply(transaction, dropped)?;
        }
        commits.add(transaction, self.lanes.iter().map(|(lane, _)| *lane));
        Ok(Committed::Done)
    }

    fn tables(&self) -> impl Iterator<Item = TableId> {
        let writes = self.calls.iter().flat_map(|call| &call.writes);
        writes.filter_map(|write| Some(write.table()?.id))
    }

    /// The command of the log.
    #[must_use]
    pub fn command(&self) -> Command {
        let bytes: usize = self.calls.iter().map(Call::bytes).sum();
        let mut payload = Vec::with_capacity(bytes + 8 * self.lanes.len() + 32);
        let mut to = Writer::new(&mut payload);
        to.put_u8(COMMIT_VERSION);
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
        });
        Command { service: SERVICE_ID, request_id: None, payload: payload.into() }
    }

    /// Reads the payload of [`Commit::command`].
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(payload, COMMIT_VERSION)?;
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
            Ok(Call { name, writes, reply, later, was: from.take_option(LaterId::take)? })
        })?;
        from.finish()?;
        Ok(Self { lanes, calls })
    }
}

impl Call {
    /// Bytes that it takes in the log, roughly.
    #[must_use]
    pub fn bytes(&self) -> usize {
        /// Of a write, beside its key and value.
        const OVERHEAD: usize = 16;
        let writes = self.writes.iter().map(|write| write.bytes() + OVERHEAD);
        let later: usize = self.later.iter().map(LaterCall::bytes).sum();
        writes.sum::<usize>() + later + self.reply.len() + 2 * OVERHEAD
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

    /// Reads the reply to a commit.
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
