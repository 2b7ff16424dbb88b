//! The byte format of the transaction service's replies: a version byte, a tag, and the fields.

use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{ShardId, TableId, Violation};
use bytes::Bytes;

use super::codec::{HEAD_BYTES, VERSION, put_tagged, put_time, take_time};
use super::edit_codec::{put_changed, take_changed};
use super::{Decision, Reply};

const PREPARED: u8 = 1;
const COMMITTED: u8 = 2;
const GUARD_FAILED: u8 = 3;
const CONFLICT: u8 = 4;
const BUSY: u8 = 5;
const TABLE_DROPPED: u8 = 6;
const MOVED: u8 = 7;
const ABORTED: u8 = 8;
const EXPIRED: u8 = 9;
const DONE: u8 = 10;
const PREPARED_EDITS: u8 = 11;
const COMMITTED_EDITS: u8 = 12;
const VIOLATED: u8 = 13;
const ROW_CHANGED: u8 = 14;
const SCHEMA_CHANGED: u8 = 15;
const TOO_LARGE: u8 = 16;
const DRAINING: u8 = 17;

impl Reply {
    /// Encodes the reply.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(HEAD_BYTES);
        let to = &mut Writer::new(&mut out);
        to.put_u8(VERSION);
        match self {
            Self::Prepared { at } => {
                to.put_u8(PREPARED);
                put_time(to, *at);
            }
            Self::Committed(decision) => {
                to.put_u8(COMMITTED);
                decision.put(to);
            }
            Self::GuardFailed { index } => put_tagged(to, GUARD_FAILED, *index),
            Self::Conflict => to.put_u8(CONFLICT),
            Self::Draining => to.put_u8(DRAINING),
            Self::Busy => to.put_u8(BUSY),
            Self::TableDropped { table } => put_tagged(to, TABLE_DROPPED, table.get()),
            Self::Moved => to.put_u8(MOVED),
            Self::Aborted => to.put_u8(ABORTED),
            Self::Expired { now } => {
                to.put_u8(EXPIRED);
                put_time(to, *now);
            }
            Self::Done { shard } => put_tagged(to, DONE, shard.get()),
            Self::PreparedEdits { at, changed } => {
                to.put_u8(PREPARED_EDITS);
                put_time(to, *at);
                to.put_many(changed, put_changed);
            }
            Self::CommittedEdits { decision, changed } => {
                to.put_u8(COMMITTED_EDITS);
                decision.put(to);
                to.put_many(changed, put_changed);
            }
            Self::Violated { index, violation } => {
                put_tagged(to, VIOLATED, *index);
                violation.put(to);
            }
            Self::RowChanged { index } => put_tagged(to, ROW_CHANGED, *index),
            Self::SchemaChanged { table } => put_tagged(to, SCHEMA_CHANGED, table.get()),
            Self::TooLarge { commands, bytes } => {
                to.put_u8(TOO_LARGE);
                to.put_count(*commands);
                to.put_count(*bytes);
            }
        }
        out.into()
    }

    /// Decodes a reply.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a reply that this build supports.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::versioned(bytes, VERSION)?;
        let reply = match from.take_u8()? {
            PREPARED => Self::Prepared { at: take_time(&mut from)? },
            COMMITTED => Self::Committed(Decision::take(&mut from)?),
            GUARD_FAILED => Self::GuardFailed { index: from.take_number()? },
            CONFLICT => Self::Conflict,
            DRAINING => Self::Draining,
            BUSY => Self::Busy,
            TABLE_DROPPED => Self::TableDropped { table: TableId::new(from.take_number()?) },
            MOVED => Self::Moved,
            ABORTED => Self::Aborted,
            EXPIRED => Self::Expired { now: take_time(&mut from)? },
            DONE => Self::Done { shard: ShardId::take(&mut from)? },
            PREPARED_EDITS => Self::PreparedEdits {
                at: take_time(&mut from)?,
                changed: from.take_many(1, take_changed)?,
            },
            COMMITTED_EDITS => Self::CommittedEdits {
                decision: Decision::take(&mut from)?,
                changed: from.take_many(1, take_changed)?,
            },
            VIOLATED => Self::Violated {
                index: from.take_number()?,
                violation: Box::new(Violation::take(&mut from)?),
            },
            ROW_CHANGED => Self::RowChanged { index: from.take_number()? },
            SCHEMA_CHANGED => Self::SchemaChanged { table: TableId::new(from.take_number()?) },
            TOO_LARGE => {
                Self::TooLarge { commands: from.take_number()?, bytes: from.take_number()? }
            }
            tag => return Err(from.unknown("transaction reply", tag)),
        };
        from.finish()?;
        Ok(reply)
    }
}
