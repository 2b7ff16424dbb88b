//! The command that advances a pass in one shard.
//!
//! ```text
//! command    version u8 = 1 | phase varint | table varint | needs space u8 | from bytes
//!            | flag [version zigzag] | flag [to bytes] | count, computed ...
//! computed   key bytes | guard, 16 bytes | 1, the values as bytes, or 0, a violation
//! reply      version u8 = 1 | the progress as JSON, or null
//! ```

use breccia_schema::{Value, put_values};
use breccia_store::{Reader as Shard, Transaction};
use breccia_types::id::digest;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Command, ServiceId, TableId, Timestamp, Violation};
use bytes::Bytes;

use super::apply::apply;
use super::{PhaseId, Position, Progress};
use crate::rules::encode;
use crate::service::{ReadError, Service, ServiceContext, WriteError};
use crate::transactions::Claim;

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(13);

const VERSION: u8 = 1;

/// The service that applies [pages](Page), and reports the progress of passes.
#[derive(Debug, Clone, Copy, Default)]
pub struct PassService;

/// A bounded piece of a pass in one shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub(super) phase: PhaseId,
    pub(super) table: TableId,
    pub(super) needs_space: bool,
    pub(super) from: Position,
    /// The key before which the page ends, or `None` for the end of the table.
    pub to: Option<Bytes>,
    /// The rows that the leader's evaluator has selected, sorted by key.
    pub(super) computed: Vec<Computed>,
}

/// The result of the leader's evaluator for one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Computed {
    pub(super) key: Bytes,
    pub(super) guard: [u8; 16],
    /// The encoded values of the assigned columns.
    pub(super) result: Result<Bytes, Box<Violation>>,
}

impl Service for PassService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(
        &self,
        context: &mut ServiceContext<'_, '_>,
        command: Bytes,
    ) -> Result<Bytes, WriteError> {
        let progress = apply(&Page::decode(command)?, context.transaction, context.dropped)?;
        Ok(encode(&progress).into())
    }

    fn knows(&self, command: &Bytes) -> bool {
        Page::decode(command.clone()).is_ok()
    }

    fn frees_space(&self, command: &Bytes) -> bool {
        Page::decode(command.clone()).is_ok_and(|page| !page.needs_space)
    }

    /// The pages of a phase leave no gaps, so they also wait for rows that a part will insert.
    fn claims(&self, command: &Bytes) -> Vec<Claim> {
        let Ok(page) = Page::decode(command.clone()) else { return Vec::new() };
        vec![Claim::Range { table: page.table, from: page.from.key, to: page.to }]
    }

    fn read(&self, shard: &dyn Shard, _: Timestamp, request: Bytes) -> Result<Bytes, ReadError> {
        let phase = PhaseId(u64::from_be_bytes(Reader::new(request).take_array()?));
        Ok(encode(&Progress::read(&Transaction::new(shard), phase)?).into())
    }
}

impl Page {
    /// Encodes the page as a log command.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut payload = vec![VERSION];
        let mut to = Writer::new(&mut payload);
        to.put_varint(self.phase.0);
        to.put_varint(u64::from(self.table.get()));
        to.put_bool(self.needs_space);
        to.put_bytes(&self.from.key);
        to.put_option(self.from.version, |to, version| to.put_zigzag(version.as_micros()));
        to.put_option(self.to.as_deref(), Writer::put_bytes);
        to.put_many(&self.computed, |to, row| {
            to.put_bytes(&row.key);
            to.put_array(&row.guard);
            to.put_bool(row.result.is_ok());
            match &row.result {
                Ok(values) => to.put_bytes(values),
                Err(violation) => violation.put(to),
            }
        });
        Command { service: SERVICE_ID, request_id: None, payload: payload.into() }
    }

    pub(super) fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(payload, VERSION)?;
        let page = Self {
            phase: PhaseId(from.take_varint()?),
            table: TableId::new(from.take_number()?),
            needs_space: from.take_bool()?,
            from: Position {
                key: from.take_bytes()?,
                version: from.take_option(Reader::take_zigzag)?.map(Timestamp::from_micros),
            },
            to: from.take_option(Reader::take_bytes)?,
            computed: from.take_many(16, Computed::take)?,
        };
        from.finish()?;
        Ok(page)
    }
}

impl Computed {
    /// Digests the columns that a statement reads, so that writes to other columns do not hold up
    /// the pass. Without decoded values, the whole row is digested.
    pub(super) fn guard_of(stored: &[u8], values: Option<&[Value]>, inputs: &[usize]) -> [u8; 16] {
        let Some(values) = values else { return digest(stored) };
        let mut encoded = Vec::with_capacity(stored.len());
        let mut to = Writer::new(&mut encoded);
        for value in inputs.iter().filter_map(|column| values.get(*column)) {
            put_values(&mut to, std::slice::from_ref(value));
        }
        digest(&encoded)
    }

    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let key = from.take_bytes()?;
        let guard = from.take_array()?;
        let result = if from.take_bool()? {
            Ok(from.take_bytes()?)
        } else {
            Err(Box::new(Violation::take(from)?))
        };
        Ok(Self { key, guard, result })
    }
}
