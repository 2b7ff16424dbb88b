//! The command that stores many rows of one table in one shard, without any work for each but that.
//!
//! Its sender has checked and encoded the rows under a revision of the schema. Replicas verify only
//! that revision, and that no key exists.
//!
//! ```text
//! command   version u8 = 1 | shard varint | table | flag [revision varint] | replaces u8
//!           | count, row ...
//! row       key bytes | value bytes | expiry
//! reply     0, stored | 1, duplicate | position varint | 2, outdated | 3, dropped | 4, moved
//! ```

use breccia_schema::is_draft;
use breccia_store::{Bounds, StoreError, Transaction, key, row};
use breccia_types::kv::Expiry;
use breccia_types::table::TableRef;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Command, RequestId, ServiceId, ShardId};
use bytes::Bytes;

use crate::entries::Maintainer;
use crate::kv::codec::{put_expiry, take_expiry};
use crate::service::{Service, ServiceContext, WriteError};
use crate::transactions::{Claim, LockMode};
use crate::typed::Enforcer;

/// The id of this service in log entries.
pub const SERVICE_ID: ServiceId = ServiceId::new(17);

const VERSION: u8 = 1;
const STORED: u8 = 0;
const DUPLICATE: u8 = 1;
const OUTDATED: u8 = 2;
const DROPPED: u8 = 3;
const MOVED: u8 = 4;

/// Describes [loads](Load) to a shard's leader. The state machine applies them itself.
#[derive(Debug, Clone, Copy, Default)]
pub struct LoadService;

/// The destination of some rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    /// The shard that has all their slots.
    pub shard: ShardId,
    /// The table, which must be plain.
    pub table: TableRef,
    /// The revision that the table's schema must have, or `None` if it must have none.
    pub revision: Option<u64>,
    /// Whether a row replaces one with its key. Otherwise, such a row fails the load.
    pub replaces: bool,
}

/// A row of a [`Load`], in its stored form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedRow {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// When the row expires.
    pub expiry: Expiry,
}

/// The result of a [`Load`], which stores all its rows or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loaded {
    /// The rows are stored.
    Stored,
    /// The key of the row at this position exists, or does not exceed the one before it.
    Duplicate(usize),
    /// The schema has another revision.
    Outdated,
    /// The table was dropped, replaced or renamed.
    Dropped,
    /// The shard has been split.
    Moved,
}

impl Service for LoadService {
    fn id(&self) -> ServiceId {
        SERVICE_ID
    }

    fn write(&self, _: &mut ServiceContext<'_, '_>, _: Bytes) -> Result<Bytes, WriteError> {
        Err(WriteError::Malformed { reason: "a load needs the shard's state machine".to_owned() })
    }

    fn knows(&self, command: &Bytes) -> bool {
        Load::decode(command.clone()).is_ok()
    }

    fn claims(&self, command: &Bytes) -> Vec<Claim> {
        let Ok((load, rows)) = Load::decode(command.clone()) else { return Vec::new() };
        let passes_freeze = load.revision.is_some_and(is_draft);
        let mode = LockMode::Exclusive;
        let claim = |key| Claim::Row { table: load.table.id, key, slot: None, mode, passes_freeze };
        rows.into_iter().map(|row| claim(row.key)).collect()
    }
}

impl Load {
    /// Encodes the command for rows whose keys ascend. With an id, it can be repeated in the shard
    /// that has any of their slots by then.
    #[must_use]
    pub fn command<'r>(
        self,
        rows: impl ExactSizeIterator<Item = &'r LoadedRow> + Clone,
        request_id: Option<RequestId>,
    ) -> Command {
        let bytes: usize = rows.clone().map(|row| row.key.len() + row.value.len() + 4).sum();
        let mut payload = Vec::with_capacity(32 + bytes);
        let mut to = Writer::new(&mut payload);
        to.put_u8(VERSION);
        to.put_varint(self.shard.get().into());
        self.table.put(&mut to);
        to.put_option(self.revision, Writer::put_varint);
        to.put_bool(self.replaces);
        to.put_count(rows.len());
        for row in rows {
            to.put_bytes(&row.key);
            to.put_bytes(&row.value);
            put_expiry(&mut to, row.expiry);
        }
        Command { service: SERVICE_ID, request_id, payload: payload.into() }
    }

    pub(crate) fn decode(payload: Bytes) -> Result<(Self, Vec<LoadedRow>), DecodeError> {
        let mut from = Reader::versioned(payload, VERSION)?;
        let load = Self {
            shard: ShardId::new(from.take_number()?),
            table: TableRef::take(&mut from)?,
            revision: from.take_option(Reader::take_varint)?,
            replaces: from.take_bool()?,
        };
        let rows = from.take_many(3, |from| {
            let key = from.take_bytes()?;
            Ok(LoadedRow { key, value: from.take_bytes()?, expiry: take_expiry(from)? })
        })?;
        from.finish()?;
        Ok((load, rows))
    }

    pub(crate) fn apply(
        self,
        rows: &[LoadedRow],
        context: &mut ServiceContext<'_, '_>,
        typed: &mut Enforcer,
        indexes: &mut Maintainer,
    ) -> Result<Loaded, StoreError> {
        let ServiceContext { transaction, dropped, .. } = context;
        if dropped.rejects(self.table) {
            return Ok(Loaded::Dropped);
        }
        if typed.codec(self.table.id).map(|codec| codec.schema().revision) != self.revision {
            return Ok(Loaded::Outdated);
        }
        if let Some(position) = self.first_duplicate(rows, transaction)? {
            return Ok(Loaded::Duplicate(position));
        }
        let stored = rows.iter().map(|it| {
            (
                key::row(self.table.id, &it.key),
                row::encode(&it.value, transaction.resolve(it.expiry)),
            )
        });
        let stored = Vec::from_iter(stored);
        if self.replaces {
            transaction.put_distinct(stored);
        } else {
            indexes.insert(transaction, self.table.id, stored)?;
        }
        Ok(Loaded::Stored)
    }

    fn first_duplicate(
        self,
        rows: &[LoadedRow],
        transaction: &Transaction<'_>,
    ) -> Result<Option<usize>, StoreError> {
        let repeated = rows.array_windows().position(|[one, next]| next.key <= one.key);
        let Some((first, last)) = rows.first().zip(rows.last()) else { return Ok(None) };
        if repeated.is_some() || self.replaces {
            return Ok(repeated.map(|position| position + 1));
        }
        let TableRef { id, kind, .. } = self.table;
        let lower = key::position(id, kind, &first.key);
        // Replicas drop expired rows at different times, but that affects only their speed.
        if transaction.is_surely_empty(Bounds { lower, upper: key::after(id, kind, &last.key) }) {
            return Ok(None);
        }
        transaction.first_existing(id, rows.iter().map(|row| &*row.key))
    }
}

impl Loaded {
    pub(crate) fn encode(self) -> Bytes {
        let mut reply = Vec::new();
        let mut to = Writer::new(&mut reply);
        match self {
            Self::Stored => to.put_u8(STORED),
            Self::Duplicate(position) => {
                to.put_u8(DUPLICATE);
                to.put_count(position);
            }
            Self::Outdated => to.put_u8(OUTDATED),
            Self::Dropped => to.put_u8(DROPPED),
            Self::Moved => to.put_u8(MOVED),
        }
        reply.into()
    }

    /// Reads the reply to a load.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(reply: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::new(reply);
        Ok(match from.take_u8()? {
            STORED => Self::Stored,
            DUPLICATE => Self::Duplicate(from.take_number()?),
            OUTDATED => Self::Outdated,
            DROPPED => Self::Dropped,
            MOVED => Self::Moved,
            tag => return Err(from.unknown("result of a load", tag)),
        })
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::TableId;
    use breccia_types::table::RowKind;

    use super::*;

    #[test]
    fn a_load_and_its_results_have_a_stable_format() {
        let table = TableRef::new(TableId::new(16), RowKind::Plain);
        let load = Load { shard: ShardId::new(3), table, revision: Some(2), replaces: false };
        let rows = vec![LoadedRow { key: "k".into(), value: "v".into(), expiry: Expiry::Never }];
        let payload = load.command(rows.iter(), None).payload;
        assert_eq!(payload, "\x01\x03\x10\x00\x01\x02\x00\x01\x01k\x01v\x00");
        assert_eq!(Load::decode(payload.clone()), Ok((load, rows)));
        assert!(!LoadService.knows(&payload.slice(..payload.len() - 1)));
        assert_eq!(Loaded::Duplicate(7).encode(), "\x01\x07");
        for loaded in [Loaded::Stored, Loaded::Outdated, Loaded::Dropped, Loaded::Moved] {
            assert_eq!(Loaded::decode(loaded.encode()), Ok(loaded));
        }
    }
}
