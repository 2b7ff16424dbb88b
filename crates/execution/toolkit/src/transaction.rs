//! The view of a write function: its rows, including the call's own writes.

use std::ops::ControlFlow;

use breccia_ring::key::{shown, split_first};
use breccia_shard::commit::find_timer;
use breccia_shard::commit::later::LaterCall;
use breccia_shard::commit::pending::{CallId, PendingCall, TimerName};
use breccia_shard::{DroppedTables, kv};
use breccia_store::Transaction as Work;
use breccia_types::condition::Condition;
use breccia_types::kv::KvWrite;
use breccia_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use breccia_types::version::too_far_ahead;
use breccia_types::{Table, Timestamp};
use bytes::Bytes;

use crate::Result;
use crate::limits::CALL_WRITTEN_BYTES_MAX;
use crate::sends::{Inputs, Unsent};
use crate::table::UnknownFields;
use crate::view::sealed::{Look, Row};
use crate::view::{Failure, Guard, Scope, View};

/// Read and write access to the rows of a call's partition.
///
/// A call sees its own writes. They are committed together when the function returns. Nothing is
/// committed if the function returns an error, panics or accesses the rows of another key.
pub struct Transaction<'t> {
    work: Work<'t>,
    writes: Vec<KvWrite>,
    later: Vec<LaterCall>,
    unsent: Unsent,
    inputs: Inputs,
    /// The service of the function, which owns the names of its timers.
    service: &'static str,
    /// The one-time timer that made this call.
    fired: Option<CallId>,
    bytes: usize,
    guard: Guard,
    unknown: UnknownFields,
}

/// The size of a write in the log apart from its key and value, in bytes.
const WRITE_OVERHEAD: usize = 16;

/// The effects of a call.
pub(crate) struct Written<'t> {
    /// The rows including the call's writes, for the next call in the group.
    pub(crate) work: Work<'t>,
    /// The call's writes.
    pub(crate) writes: Vec<KvWrite>,
    /// The calls that the function scheduled.
    pub(crate) later: Vec<LaterCall>,
    /// The function's sends and timers.
    pub(crate) unsent: Unsent,
    /// The reason why the call fails, regardless of what its function returned.
    pub(crate) failure: Option<Failure>,
}

impl<'t> Transaction<'t> {
    /// Starts a call. `work` includes the writes of earlier calls. Every table is assumed to exist
    /// unless it is in `dropped`.
    pub(crate) fn new(work: Work<'t>, scope: Scope, dropped: DroppedTables) -> Self {
        let unknown = UnknownFields::default();
        let (writes, later, guard) = (Vec::new(), Vec::new(), Guard::new(scope, dropped));
        let (unsent, service, fired) = (Unsent::default(), "", None);
        Self {
            work,
            writes,
            later,
            unsent,
            inputs: Inputs::default(),
            service,
            fired,
            bytes: 0,
            guard,
            unknown,
        }
    }

    /// Sets the service of the function, the pending call that invokes it, and that call's inputs.
    pub(crate) fn of(
        self,
        service: &'static str,
        cause: Option<&PendingCall>,
        inputs: Inputs,
    ) -> Self {
        let is_last =
            |call: &&PendingCall| call.timer.as_ref().is_some_and(|it| it.every.is_none());
        Self { service, inputs, fired: cause.filter(is_last).map(|call| call.id), ..self }
    }

    pub(crate) fn end(self) -> Written<'t> {
        let Self { work, writes, later, unsent, guard, .. } = self;
        Written { work, writes, later, unsent, failure: guard.into_failure() }
    }

    /// The timestamp of the call, in microseconds since 1970. Later calls on the same key have
    /// later timestamps.
    #[must_use]
    pub const fn now(&self) -> i64 {
        self.work.timestamp().as_micros()
    }

    /// Checks a timestamp that a caller supplied for
    /// [`Versioned::put_at`](crate::Versioned::put_at).
    ///
    /// # Errors
    /// `InvalidArgument`, with the likely cause, if the timestamp is more than 366 days in the
    /// future.
    pub fn check_version(&self, micros: i64) -> Result<()> {
        let problem = too_far_ahead(Timestamp::from_micros(micros), self.timestamp());
        problem.map_or(Ok(()), |problem| Err(crate::Status::invalid_argument(problem)))
    }

    /// The bucket of the call, if its method has `buckets`. This is the first component of the keys
    /// that the call can access. In [`Alone`](crate::Alone), there is only bucket 0.
    #[must_use]
    pub fn bucket(&self) -> u64 {
        self.guard.bucket()
    }

    pub(crate) const fn timestamp(&self) -> Timestamp {
        self.work.timestamp()
    }

    /// The timestamp for a version that supersedes the newest one.
    pub(crate) fn next_instant(&self, table: &Table, key: &[u8]) -> Result<Timestamp> {
        let next = kv::next_instant(&self.work, table.to_ref(), key);
        next.map_err(|error| self.guard.fail(Failure::Store(error)))
    }

    /// Whether the row that `write` would change satisfies a condition.
    pub(crate) fn satisfies(&self, condition: &Condition, write: &KvWrite) -> Result<bool> {
        let holds = kv::condition::holds(&self.work, condition, write);
        holds.map_err(|error| self.guard.fail(Failure::Store(error)))
    }

    /// Removes the entries of a row that cannot be computed from its value, by scanning the whole
    /// index of this shard.
    pub(crate) fn remove_entries(&mut self, index: &Table, key: &[u8]) {
        let mut found = Vec::new();
        let visited = self.work.visit(index.to_ref(), &[], None, |entry, _| {
            if split_first(entry).is_some_and(|(_, row)| row == key) {
                found.push(Bytes::copy_from_slice(entry));
            }
            ControlFlow::Continue(())
        });
        if let Err(error) = visited {
            self.guard.fail(Failure::Store(error));
        }
        for entry in found {
            self.write_row(index, &entry, index.delete(entry.clone()));
        }
    }

    /// Writes a row. An invalid write fails the call.
    pub(crate) fn write(&mut self, table: &Table, key: &[u8], write: KvWrite) {
        if self.guard.check_key(table, key).is_ok() {
            self.write_row(table, key, write);
        }
    }

    /// Writes a row that is known to belong to the call, without checking its partition.
    pub(crate) fn write_row(&mut self, table: &Table, key: &[u8], write: KvWrite) {
        if !self.guard.is_whole() {
            return;
        }
        let value = write.bytes() - key.len();
        let too_long = match (key.len(), value) {
            (key, _) if key > KEY_BYTES_MAX => Some(("the key", key, KEY_BYTES_MAX)),
            (_, value) if value > VALUE_BYTES_MAX => Some(("the value", value, VALUE_BYTES_MAX)),
            _ => None,
        };
        if let Some((what, bytes, most)) = too_long {
            self.misuse(format!(
                "{what} of row {} in {:?} has {bytes} bytes; at most {most} are allowed",
                shown(key),
                table.name
            ));
            return;
        }
        if !self.has_room(write.bytes() + WRITE_OVERHEAD) {
            return;
        }
        match kv::apply(&mut self.work, &mut DroppedTables::default(), &write) {
            Ok(_) => self.writes.push(write),
            Err(error) => {
                self.guard.fail(Failure::Store(error));
            }
        }
    }

    /// The calls that the function has scheduled so far.
    pub(crate) fn later(&self) -> &[LaterCall] {
        &self.later
    }

    /// Adds a scheduled call.
    pub(crate) fn leave(&mut self, call: LaterCall) {
        if self.guard.is_whole() && self.has_room(call.bytes()) {
            self.later.push(call);
        }
    }

    pub(crate) const fn inputs(&self) -> &Inputs {
        &self.inputs
    }

    pub(crate) const fn unsent(&self) -> &Unsent {
        &self.unsent
    }

    /// The partition key of the call, once it is known.
    pub(crate) fn partition(&self) -> Option<Vec<u8>> {
        self.guard.partition()
    }

    /// Whether the call's key had a pending timer with this name when the call started.
    pub(crate) fn has_timer(&self, name: &str) -> bool {
        let name = TimerName { service: self.service.to_owned(), name: name.to_owned() };
        let found = find_timer(&self.work, &self.partition().unwrap_or_default(), &name);
        let found = found.map_err(|error| self.guard.fail(Failure::Store(error)));
        found.is_ok_and(|id| id.is_some() && id != self.fired)
    }

    /// Counts bytes toward the call's limit on written data. Exceeding the limit fails the call.
    fn has_room(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        let has_room = self.bytes <= CALL_WRITTEN_BYTES_MAX;
        if !has_room {
            let (bytes, most) = (self.bytes, CALL_WRITTEN_BYTES_MAX);
            self.misuse(format!("the call writes {bytes} bytes; at most {most} are allowed"));
        }
        has_room
    }

    pub(crate) fn misuse(&self, reason: String) {
        self.guard.fail(Failure::Misuse(reason));
    }
}

impl View for Transaction<'_> {}

impl Look for Transaction<'_> {
    fn find(&self, table: &Table, key: &[u8]) -> Result<Option<Bytes>> {
        self.guard.check_key(table, key)?;
        self.guard.check_table(table)?;
        let found = self.work.get(table.to_ref(), key);
        let found = found.map_err(|error| self.guard.fail(Failure::Store(error)))?;
        Ok(found.map(|row| row.value))
    }

    fn page(
        &self,
        table: &Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        rows: usize,
    ) -> Result<Vec<Row>> {
        self.guard.check_prefix(table, prefix)?;
        self.guard.check_table(table)?;
        let mut page = Vec::new();
        let visited = self.work.visit(table.to_ref(), prefix, after, |key, value| {
            page.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            if page.len() < rows { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        visited.map_err(|error| self.guard.fail(Failure::Store(error)))?;
        Ok(page)
    }

    fn unknown_fields(&self) -> Option<&UnknownFields> {
        Some(&self.unknown)
    }
}
