//! The encoding of the reads of a feed, between nodes.

use std::ops::RangeInclusive;
use std::time::Duration;

use breccia_types::changes::{Change, Event};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Slot, TableId, TableView, Timestamp};
use bytes::Bytes;

use super::read::{Copied, PageRequest, Position, ShardPage};
use super::record::Sequence;
use crate::kv::codec::{put_row, take_row};

const VERSION: u8 = 1;
const WAIT: u8 = 1;
const PAGE: u8 = 2;
const PAGE_BY_COMMIT: u8 = 3;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;

/// A request to the leader of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedRequest {
    /// The leader appends an empty entry if the shard's applied timestamp is older than this, so
    /// that the cursors of an idle shard advance.
    pub heartbeat: Duration,
    /// The read.
    pub read: FeedRead,
}

/// A read of a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedRead {
    /// Waits a short time for a further change, and then reads the [`Progress`] of the feed.
    Wait {
        /// The table.
        table: TableId,
        /// [`Progress::changed`] in the response to the previous request.
        seen: Timestamp,
    },
    /// Reads a [`ShardPage`].
    Page(PageRequest),
}

/// The progress of a table's feed in a shard. It has no changes from `changed` until `applied`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// A timestamp after that of the table's latest change.
    pub changed: Timestamp,
    /// A timestamp after that of the shard's latest command.
    pub applied: Timestamp,
}

impl FeedRequest {
    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encoded(|to| {
            to.put_duration(self.heartbeat);
            match &self.read {
                FeedRead::Wait { table, seen } => {
                    to.put_u8(WAIT);
                    to.put_varint(u64::from(table.get()));
                    put_timestamp(to, *seen);
                }
                FeedRead::Page(request) => {
                    let PageRequest { table, feed, prefix, slots, position, .. } = request;
                    to.put_u8(if request.is_by_commit { PAGE_BY_COMMIT } else { PAGE });
                    table.put(to);
                    to.put_varint(*feed);
                    to.put_bytes(prefix);
                    put_slots(to, slots);
                    position.put(to, Timestamp::from_micros(0));
                }
            }
        })
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        decoded(bytes, |from| {
            let heartbeat = from.take_duration()?;
            let read = match from.take_u8()? {
                WAIT => FeedRead::Wait {
                    table: TableId::new(from.take_number()?),
                    seen: take_timestamp(from)?,
                },
                tag @ (PAGE | PAGE_BY_COMMIT) => FeedRead::Page(PageRequest {
                    table: TableView::take(from)?,
                    feed: from.take_varint()?,
                    prefix: from.take_bytes()?,
                    slots: take_slots(from)?,
                    position: Position::take(from, Timestamp::from_micros(0))?,
                    is_by_commit: tag == PAGE_BY_COMMIT,
                }),
                tag => return Err(from.unknown("read of a feed", tag)),
            };
            Ok(Self { heartbeat, read })
        })
    }
}

impl Progress {
    /// Encodes the progress.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encoded(|to| [self.changed, self.applied].into_iter().for_each(|it| put_timestamp(to, it)))
    }

    /// Decodes the progress.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        decoded(bytes, |from| {
            Ok(Self { changed: take_timestamp(from)?, applied: take_timestamp(from)? })
        })
    }
}

impl ShardPage {
    /// Encodes the page.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        encoded(|to| {
            to.put_many(&self.changes, put_change);
            self.position.put(to, Timestamp::from_micros(0));
            put_timestamp(to, self.end);
            // Nodes of 0.4.0 never ask for a watermark, and would reject a further byte.
            if let Some(watermark) = self.watermark {
                put_timestamp(to, watermark);
            }
        })
    }

    /// Decodes a page.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        decoded(bytes, |from| {
            Ok(Self {
                changes: from.take_many(4, take_change)?,
                position: Position::take(from, Timestamp::from_micros(0))?,
                end: take_timestamp(from)?,
                watermark: (from.remaining() > 0).then(|| take_timestamp(from)).transpose()?,
            })
        })
    }
}

impl Position {
    /// Writes the position, with its timestamp relative to `base`. Cursors contain this encoding.
    pub(super) fn put(&self, to: &mut Writer<'_>, base: Timestamp) {
        to.put_option(self.next, |to, Sequence { at, number }| {
            to.put_zigzag(at.as_micros().wrapping_sub(base.as_micros()));
            to.put_varint(u64::from(number));
        });
        match &self.copied {
            Copied::All => to.put_u8(0),
            Copied::Nothing => to.put_u8(1),
            Copied::UpTo(key) => {
                to.put_u8(2);
                to.put_bytes(key);
            }
        }
    }

    pub(super) fn take(from: &mut Reader, base: Timestamp) -> Result<Self, DecodeError> {
        let next = from.take_option(|from| {
            let at = Timestamp::from_micros(base.as_micros().wrapping_add(from.take_zigzag()?));
            Ok(Sequence { at, number: from.take_number()? })
        })?;
        let copied = match from.take_u8()? {
            0 => Copied::All,
            1 => Copied::Nothing,
            2 => Copied::UpTo(Bytes::copy_from_slice(&from.take_bytes()?)),
            tag => return Err(from.unknown("progress of a copy", tag)),
        };
        Ok(Self { next, copied })
    }
}

fn put_change(to: &mut Writer<'_>, change: &Change) {
    put_timestamp(to, change.at);
    match &change.event {
        Event::Put { slot, row } => {
            to.put_u8(PUT);
            to.put_varint(u64::from(slot.get()));
            put_row(to, row);
        }
        Event::Delete { slot, key, version } => {
            to.put_u8(DELETE);
            to.put_varint(u64::from(slot.get()));
            to.put_bytes(key);
            to.put_option(*version, put_timestamp);
        }
        Event::DeleteRange { slots, from, to: end } => {
            to.put_u8(DELETE_RANGE);
            put_slots(to, slots);
            to.put_bytes(from);
            to.put_option(end.as_ref(), |to, end| to.put_bytes(end));
        }
    }
}

fn take_change(from: &mut Reader) -> Result<Change, DecodeError> {
    let at = take_timestamp(from)?;
    let event = match from.take_u8()? {
        PUT => Event::Put { slot: take_slot(from)?, row: take_row(from)? },
        DELETE => Event::Delete {
            slot: take_slot(from)?,
            key: from.take_bytes()?,
            version: from.take_option(take_timestamp)?,
        },
        DELETE_RANGE => Event::DeleteRange {
            slots: take_slots(from)?,
            from: from.take_bytes()?,
            to: from.take_option(Reader::take_bytes)?,
        },
        tag => return Err(from.unknown("change", tag)),
    };
    Ok(Change { at, event })
}

fn put_timestamp(to: &mut Writer<'_>, timestamp: Timestamp) {
    to.put_zigzag(timestamp.as_micros());
}

fn take_timestamp(from: &mut Reader) -> Result<Timestamp, DecodeError> {
    from.take_zigzag().map(Timestamp::from_micros)
}

fn put_slots(to: &mut Writer<'_>, slots: &RangeInclusive<u16>) {
    to.put_varint(u64::from(*slots.start()));
    to.put_varint(u64::from(*slots.end()));
}

fn take_slots(from: &mut Reader) -> Result<RangeInclusive<u16>, DecodeError> {
    Ok(take_slot(from)?.get()..=take_slot(from)?.get())
}

pub(super) fn take_slot(from: &mut Reader) -> Result<Slot, DecodeError> {
    Slot::new(from.take_number()?).ok_or(DecodeError::OutOfRange { at: from.position() })
}

pub(super) fn encoded(write: impl FnOnce(&mut Writer<'_>)) -> Bytes {
    let mut out = vec![VERSION];
    write(&mut Writer::new(&mut out));
    out.into()
}

pub(super) fn decoded<T>(
    bytes: Bytes,
    read: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    let mut from = Reader::versioned(bytes, VERSION)?;
    let value = read(&mut from)?;
    from.finish().map(|()| value)
}
