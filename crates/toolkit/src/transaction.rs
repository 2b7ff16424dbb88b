//! What functions that write see: their rows, with all that the call has written.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use breccia_ring::key::shown;
use breccia_service::commit::later::LaterCall;
use breccia_service::{DroppedTables, kv};
use breccia_store::Transaction as Work;
use breccia_types::kv::KvWrite;
use breccia_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use breccia_types::version::too_far_ahead;
use breccia_types::{Table, TableId, Timestamp};
use bytes::Bytes;
use prost::Message;

use crate::Result;
use crate::limits::CALL_WRITTEN_BYTES_MAX;
use crate::view::sealed::{Look, Row};
use crate::view::{Failure, Guard, Scope, View};

/// The rows of a call's partition, to be read and written.
///
/// What the call has written it sees. All of it is committed together when the function returns, and
/// nothing if it returns an error, panics, or touches rows that are not its own.
pub struct Transaction<'t> {
    work: Work<'t>,
    writes: Vec<KvWrite>,
    later: Vec<LaterCall>,
    bytes: usize,
    guard: Guard,
    unknown: RefCell<Unknown>,
}

/// Of rows that were read, by table and key, the fields that their messages do not know.
type Unknown = BTreeMap<(TableId, Vec<u8>), Vec<u8>>;

/// Bytes that a write takes in the log beside its key and value.
const WRITE_OVERHEAD: usize = 16;

/// What a call came to.
pub(crate) struct Written<'t> {
    /// The rows with what the call wrote, for the next one.
    pub(crate) work: Work<'t>,
    /// What it wrote.
    pub(crate) writes: Vec<KvWrite>,
    /// What it wants to be called later.
    pub(crate) later: Vec<LaterCall>,
    /// Why it fails, whatever its function returned.
    pub(crate) failure: Option<Failure>,
}

impl<'t> Transaction<'t> {
    /// A call on a shard that has seen the calls before it, and whose tables are there but for those that are
    /// dropped.
    pub(crate) fn new(work: Work<'t>, scope: Scope, dropped: DroppedTables) -> Self {
        let unknown = RefCell::new(Unknown::new());
        let (writes, later, guard) = (Vec::new(), Vec::new(), Guard::new(scope, dropped));
        Self { work, writes, later, bytes: 0, guard, unknown }
    }

    pub(crate) fn end(self) -> Written<'t> {
        let Self { work, writes, later, guard, .. } = self;
        Written { work, writes, later, failure: guard.into_failure() }
    }

    /// The instant of the call, in microseconds since 1970. Later calls on the same key have later ones.
    #[must_use]
    pub const fn now(&self) -> i64 {
        self.work.timestamp().as_micros()
    }

    /// Checks a timestamp that a caller supplied for [`Versioned::put_at`](crate::Versioned::put_at).
    ///
    /// # Errors
    /// `InvalidArgument`, with the likely cause, if it is more than 366 days in the future.
    pub fn check_version(&self, micros: i64) -> Result<()> {
        let problem = too_far_ahead(Timestamp::from_micros(micros), self.timestamp());
        problem.map_or(Ok(()), |problem| Err(crate::Status::invalid_argument(problem)))
    }

    /// The bucket of the call, if its method has `buckets`: the first component of the keys that it touches. In
    /// [`Alone`](crate::Alone) there is one bucket, 0.
    #[must_use]
    pub fn bucket(&self) -> u64 {
        self.guard.bucket()
    }

    pub(crate) const fn timestamp(&self) -> Timestamp {
        self.work.timestamp()
    }

    /// The instant for a version that takes the place of the newest one.
    pub(crate) fn next_instant(&self, table: &Table, key: &[u8]) -> Result<Timestamp> {
        let next = kv::next_instant(&self.work, table.to_ref(), key);
        next.map_err(|error| self.guard.fail(Failure::Store(error)))
    }

    /// An encoded value, with what its row has beside the fields that this version of the message knows.
    pub(crate) fn with_unknown(&self, table: &Table, key: &[u8], value: &impl Message) -> Bytes {
        let unknown = self.unknown.borrow();
        let fields = match unknown.is_empty() {
            true => None,
            false => unknown.get(&(table.id, key.to_vec())),
        };
        let value = value.encode_to_vec();
        let Some(fields) = fields else { return value.into() };
        // Of two values of a field the last counts.
        [&fields[..], &value].concat().into()
    }

    /// Writes a row. What is wrong with it fails the call.
    pub(crate) fn write(&mut self, table: &Table, key: &[u8], write: KvWrite) {
        if self.guard.check_key(table, key).is_ok() {
            self.write_row(table, key, write);
        }
    }

    /// The same where it is known that the row belongs to the call.
    pub(crate) fn write_row(&mut self, table: &Table, key: &[u8], write: KvWrite) {
        if !self.guard.is_whole() {
            return;
        }
        let value = write.bytes() - key.len();
        let too_long = match (key.len(), value) {
            (key, _) if key > KEY_BYTES_MAX => Some(("a key", key, KEY_BYTES_MAX)),
            (_, value) if value > VALUE_BYTES_MAX => Some(("a value", value, VALUE_BYTES_MAX)),
            _ => None,
        };
        if let Some((what, bytes, most)) = too_long {
            self.misuse(format!(
                "{what} has {bytes} bytes, at {} in {:?}; at most {most} are allowed",
                shown(key),
                table.name
            ));
            return;
        }
        if !self.has_room(write.bytes() + WRITE_OVERHEAD) {
            return;
        }
        if matches!(write, KvWrite::Delete { .. }) {
            self.unknown.get_mut().remove(&(table.id, key.to_vec()));
        }
        match kv::apply(&mut self.work, &mut DroppedTables::default(), &write) {
            Ok(_) => self.writes.push(write),
            Err(error) => {
                self.guard.fail(Failure::Store(error));
            }
        }
    }

    /// What the call wants to be called later.
    pub(crate) fn later(&self) -> &[LaterCall] {
        &self.later
    }

    /// Leaves a call for later.
    pub(crate) fn leave(&mut self, call: LaterCall) {
        if self.guard.is_whole() && self.has_room(call.bytes()) {
            self.later.push(call);
        }
    }

    /// Takes room for what goes to the log. If there is none the call fails.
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

    fn note_unknown(&self, table: &Table, key: &[u8], fields: Vec<u8>) {
        self.unknown.borrow_mut().insert((table.id, key.to_vec()), fields);
    }
}
