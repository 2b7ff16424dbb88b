//! The state of each index in a shard, and the commands that repair an index.
//!
//! A commit names the indexes that it maintains, each with its [function](IndexFunction). A commit
//! that writes to a table makes each of its indexes stale that it does not name, or names with
//! another function. A leader that has the index then repairs it in two passes: it removes the
//! entries that no row accounts for, and then adds the missing entries.
//!
//! A [`Repair`] is computed from a snapshot and needs no lane. It is applied only if the index's
//! state has not changed since the snapshot, so every write in between has maintained the index.
//! An entry is added only if its row is unchanged; otherwise the row's writer has added the right
//! entry. An entry is removed unconditionally; if a writer has made it valid in the meantime, the
//! second pass adds it again.
//!
//! The record does not depend on the shard's slots, so it remains valid for any part of the shard.
//!
//! ```text
//! record   `indexes`: version u8 | count, each: index | function | revision varint | phase
//! repair   version u8 | index | function | revision varint | phase | count, removed key ...
//!          | count, each: added key | digest of the row's value, 16 bytes
//! function in version 1, nothing; in version 2, which requires level 28: flag [16 bytes]
//! index    table id varint | index id varint
//! phase    1: stale | 3: ready
//!          | 2: building | pass u8 | cursor bytes | rows varint | is readable | flag [problem]
//! reply    1 if the repair was applied, otherwise 0
//! ```

use breccia_ring::key::split_first;
use breccia_store::{Reader as Shard, StoreError, Transaction, key};
use breccia_types::id::digest;
use breccia_types::table::{RowKind, TableRef};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Command, Level, ServiceId, TableId, Timestamp};
use bytes::Bytes;

use crate::service::{ReadError, Service, ServiceContext, WriteError};

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(7);

const RECORD: &[u8] = b"indexes";
const WITHOUT_FUNCTIONS: u8 = 1;
const WITH_FUNCTIONS: u8 = 2;
const STALE: u8 = 1;
const BUILDING: u8 = 2;
const READY: u8 = 3;
const ENTRIES: u8 = 1;
const ROWS: u8 = 2;

/// The service that applies repairs. Its only read returns the shard's [`IndexStates`].
#[derive(Debug, Clone, Copy, Default)]
pub struct IndexService;

/// Identifies an index, together with the table that it covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexRef {
    /// The table whose rows are indexed.
    pub table: TableId,
    /// The table that holds the entries.
    pub index: TableId,
}

/// Identifies the code that computes the entries of an index. Entries from one function say nothing
/// about what another would return.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexFunction([u8; 16]);

/// An index, and the function with which a release maintains it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaintainedIndex {
    /// The index.
    pub of: IndexRef,
    /// The function, or `None` below [`Level::SAFE_DEFAULTS`].
    pub function: Option<IndexFunction>,
}

/// The states of a shard's indexes. An index has no state until a leader starts to build it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IndexStates(Vec<IndexState>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct IndexState {
    index: MaintainedIndex,
    /// Increases with every change of the state.
    revision: u64,
    phase: Phase,
}

/// Whether an index matches the rows of its table in one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// Rows have been written without their entries.
    Stale,
    /// A leader is repairing the index.
    Building(Build),
    /// The index is complete.
    Ready,
}

/// The progress of an index's repair.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Build {
    /// The current pass.
    pub pass: Pass,
    /// The last key that the pass has checked; empty at its start.
    pub cursor: Bytes,
    /// The number of entries and rows that both passes have checked.
    pub checked: u64,
    /// Whether version 0.4.0 reads the index during the repair. Later versions never do.
    pub is_readable: bool,
    /// The reason why the repair cannot get past the cursor.
    pub problem: Option<String>,
}

/// One of the two passes of a repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Pass {
    /// Scans the index, and removes the entries that do not match a row.
    #[default]
    Entries,
    /// Scans the table, and adds the missing entries.
    Rows,
}

/// One step of an index's repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// The index, and the function that has computed the step.
    pub index: MaintainedIndex,
    /// The [revision](IndexStates::revision) in the snapshot from which the step was computed.
    pub revision: u64,
    /// The phase after the step.
    pub next: Phase,
    /// The keys of the entries to remove.
    pub removed: Vec<Bytes>,
    /// The keys of the entries to add, each with the [`digest`] of its row's value.
    pub added: Vec<(Bytes, [u8; 16])>,
}

/// Marks the indexes that a commit bypasses as stale. `written` lists the tables that the commit
/// writes to.
///
/// # Errors
/// Any error from reading the shard.
pub fn note_writes<T: Iterator<Item = TableId>>(
    transaction: &mut Transaction<'_>,
    maintained: &[MaintainedIndex],
    written: impl Fn() -> T,
) -> Result<(), StoreError> {
    let mut states = IndexStates::of_record(transaction.get_own(RECORD)?)?;
    let mut has_changed = false;
    for state in &mut states.0 {
        let IndexRef { table, index } = state.index.of;
        // A release may also use the index's name for an index of another table.
        let is_bypassed =
            !maintained.contains(&state.index) && written().any(|id| id == table || id == index);
        if is_bypassed && state.phase != Phase::Stale {
            (state.phase, state.revision) = (Phase::Stale, state.revision.saturating_add(1));
            has_changed = true;
        }
    }
    if has_changed {
        transaction.put_own(RECORD, states.encode());
    }
    Ok(())
}

impl IndexStates {
    /// Reads the states from a shard.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn read(shard: &dyn Shard) -> Result<Self, StoreError> {
        Self::of_record(shard.get(&key::own(RECORD))?)
    }

    /// The phase of an index, or `None` if the shard has never built it.
    #[must_use]
    pub fn phase(&self, of: IndexRef) -> Option<&Phase> {
        let state = self.find(of)?;
        Some(if state.index.of == of { &state.phase } else { &Phase::Stale })
    }

    /// The number of times that the state of an index has changed.
    #[must_use]
    pub fn revision(&self, of: IndexRef) -> u64 {
        self.find(of).map_or(0, |state| state.revision)
    }

    /// The phase of an index for a release, which cannot use the entries of another function.
    #[must_use]
    pub fn phase_for(&self, index: MaintainedIndex) -> &Phase {
        let state = self.0.iter().find(|state| state.index == index);
        state.map_or(&Phase::Stale, |state| &state.phase)
    }

    fn find(&self, of: IndexRef) -> Option<&IndexState> {
        self.0.iter().find(|state| state.index.of.index == of.index)
    }

    fn of_record(stored: Option<Bytes>) -> Result<Self, StoreError> {
        let Some(stored) = stored else { return Ok(Self::default()) };
        let found = stored.first().copied().unwrap_or_default();
        let what = "the record of index states";
        let known = WITH_FUNCTIONS;
        Self::decode(stored).map_err(|_| StoreError::UnknownFormat { what, found, known })
    }

    fn encode(&self) -> Vec<u8> {
        let has_functions = self.0.iter().any(|state| state.index.function.is_some());
        let mut out = vec![if has_functions { WITH_FUNCTIONS } else { WITHOUT_FUNCTIONS }];
        Writer::new(&mut out).put_many(&self.0, |to, state| {
            state.index.put(to, has_functions);
            to.put_varint(state.revision);
            state.phase.put(to);
        });
        out
    }

    /// Decodes the response to a read of [`IndexService`].
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let (mut from, has_functions) = open(bytes)?;
        let states = from.take_many(4, |from| {
            let index = MaintainedIndex::take(from, has_functions)?;
            Ok(IndexState { index, revision: from.take_varint()?, phase: Phase::take(from)? })
        })?;
        from.finish()?;
        Ok(Self(states))
    }
}

/// Reads the version of a record or a repair, and returns whether it has functions.
fn open(bytes: Bytes) -> Result<(Reader, bool), DecodeError> {
    let found = bytes.first().copied().unwrap_or_default();
    let version = found.clamp(WITHOUT_FUNCTIONS, WITH_FUNCTIONS);
    Ok((Reader::versioned(bytes, version)?, version == WITH_FUNCTIONS))
}

impl Service for IndexService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        let is_applied = Repair::decode(command)?.apply(context)?;
        Ok(vec![u8::from(is_applied)].into())
    }

    fn knows(&self, command: &Bytes) -> bool {
        Repair::decode(command.clone()).is_ok()
    }

    fn frees_space(&self, command: &Bytes) -> bool {
        Repair::decode(command.clone()).is_ok_and(|repair| repair.added.is_empty())
    }

    fn read(&self, shard: &dyn Shard, _now: Timestamp, _: Bytes) -> Result<Bytes, ReadError> {
        Ok(IndexStates::read(shard)?.encode().into())
    }
}

impl Repair {
    /// Applies the step, unless the state has changed or a table has been dropped.
    fn apply(self, context: &mut ServiceContext<'_, '_>) -> Result<bool, StoreError> {
        let ServiceContext { transaction, dropped, .. } = context;
        let Self { index: maintained, revision, next, removed, added } = self;
        let of = maintained.of;
        let mut states = IndexStates::of_record(transaction.get_own(RECORD)?)?;
        if states.revision(of) != revision
            || dropped.contains(of.table)
            || dropped.contains(of.index)
        {
            return Ok(false);
        }
        let [table, index] = [of.table, of.index].map(|id| TableRef::new(id, RowKind::Plain));
        for entry in removed {
            transaction.delete(index, &entry)?;
        }
        for (entry, expected) in added {
            let Some((_, key)) = split_first(&entry) else { continue };
            let row = transaction.get(table, key)?;
            if let Some(row) = row.filter(|row| digest(&row.value) == expected) {
                transaction.put(index, &entry, &[], row.expires_at)?;
            }
        }
        states.0.retain(|state| {
            let id = state.index.of.index;
            id != of.index && !dropped.contains(id)
        });
        let revision = revision.saturating_add(1);
        states.0.push(IndexState { index: maintained, revision, phase: next });
        transaction.put_own(RECORD, states.encode());
        Ok(true)
    }

    /// Encodes the step as a log command.
    #[must_use]
    pub fn command(&self) -> Command {
        let has_function = self.index.function.is_some();
        let mut payload = vec![if has_function { WITH_FUNCTIONS } else { WITHOUT_FUNCTIONS }];
        let mut to = Writer::new(&mut payload);
        self.index.put(&mut to, has_function);
        to.put_varint(self.revision);
        self.next.put(&mut to);
        to.put_many(&self.removed, |to, entry| to.put_bytes(entry));
        to.put_many(&self.added, |to, (entry, digest)| {
            to.put_bytes(entry);
            to.put_array(digest);
        });
        Command { service: SERVICE_ID, request_id: None, payload: payload.into() }
    }

    /// Whether a step was applied, given the reply to its command.
    #[must_use]
    pub fn was_applied(reply: &[u8]) -> bool {
        reply == [1]
    }

    fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let (mut from, has_function) = open(payload)?;
        let index = MaintainedIndex::take(&mut from, has_function)?;
        let revision = from.take_varint()?;
        let next = Phase::take(&mut from)?;
        let removed = from.take_many(1, Reader::take_bytes)?;
        let added = from.take_many(17, |from| Ok((from.take_bytes()?, from.take_array()?)))?;
        from.finish()?;
        Ok(Self { index, revision, next, removed, added })
    }
}

impl IndexFunction {
    /// Identifies a function by anything that changes whenever the function does.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self(digest(name.as_bytes()))
    }
}

impl MaintainedIndex {
    /// Describes an index to a shard, which records the function only if its level allows.
    #[must_use]
    pub fn at(level: Level, of: IndexRef, function: IndexFunction) -> Self {
        Self { of, function: (level >= Level::SAFE_DEFAULTS).then_some(function) }
    }

    pub(super) fn put(self, to: &mut Writer<'_>, has_functions: bool) {
        to.put_varint(u64::from(self.of.table.get()));
        to.put_varint(u64::from(self.of.index.get()));
        if has_functions {
            to.put_option(self.function, |to, function| to.put_array(&function.0));
        }
    }

    pub(super) fn take(from: &mut Reader, has_functions: bool) -> Result<Self, DecodeError> {
        let table = TableId::new(from.take_number()?);
        let of = IndexRef { table, index: TableId::new(from.take_number()?) };
        let function = if has_functions { from.take_option(Reader::take_array)? } else { None };
        Ok(Self { of, function: function.map(IndexFunction) })
    }
}

impl Phase {
    fn put(&self, to: &mut Writer<'_>) {
        match self {
            Self::Stale => to.put_u8(STALE),
            Self::Ready => to.put_u8(READY),
            Self::Building(Build { pass, cursor, checked, is_readable, problem }) => {
                to.put_u8(BUILDING);
                to.put_u8(if *pass == Pass::Entries { ENTRIES } else { ROWS });
                to.put_bytes(cursor);
                to.put_varint(*checked);
                to.put_bool(*is_readable);
                to.put_option(problem.as_ref(), |to, problem| to.put_bytes(problem.as_bytes()));
            }
        }
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        match from.take_u8()? {
            STALE => Ok(Self::Stale),
            READY => Ok(Self::Ready),
            BUILDING => Ok(Self::Building(Build {
                pass: match from.take_u8()? {
                    ENTRIES => Pass::Entries,
                    ROWS => Pass::Rows,
                    tag => return Err(from.unknown("pass of a repair", tag)),
                },
                cursor: from.take_bytes()?,
                checked: from.take_varint()?,
                is_readable: from.take_bool()?,
                problem: from.take_option(Reader::take_text)?,
            })),
            tag => Err(from.unknown("phase of an index", tag)),
        }
    }
}
