//! The rows of a consumer group: the group, its consumers and its pending entries.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use breccia_store::Bounds;
use breccia_store::collection::malformed;
use breccia_types::kv::Direction;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::id::{Id, Interval};
use super::stream::{Stream, decode, first_id};
use crate::collection::continue_if;
use crate::collection::layout::{Place, Section, suffix_of};
use crate::error::ReplyError;
use crate::messages::events::EventClass;
use crate::rows::{Outcome, Rows};

/// The longest name of a group or a consumer, in bytes. A name is part of the key of a row.
const NAME_BYTES_MAX: usize = 4_096;
/// A group with more consumers and pending entries than this is removed by range deletions.
const DELETED_SINGLY_MAX: usize = 4_096;
const NUMBER_BYTES: usize = 8;

/// A consumer group. Changes to it and to its consumers are stored by [`Group::save`].
#[derive(Debug)]
pub(super) struct Group {
    place: Place,
    pub(super) name: Bytes,
    number: u64,
    /// The id of the last entry that was delivered.
    pub(super) last_id: Id,
    /// The number of entries that were ever added up to `last_id`, if it is known.
    pub(super) entries_read: Option<i64>,
    pub(super) consumer_count: usize,
    last_consumer_number: u64,
    pub(super) backlog: Backlog,
    /// The consumers that the current command has changed.
    changed: BTreeMap<Bytes, Consumer>,
}

/// A consumer of a group.
#[derive(Debug, Clone)]
pub(super) struct Consumer {
    pub(super) name: Bytes,
    pub(super) seen_at_ms: i64,
    pub(super) backlog: Backlog,
}

/// The pending entries of a group or of one consumer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Backlog {
    /// The number of the consumer, or 0 for the whole group.
    owner: u64,
    pub(super) count: usize,
    /// The id of the first pending entry, if there is one. Only a lower bound while `is_loose`.
    pub(super) first: Id,
    is_loose: bool,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Debug, Clone)]
pub(super) struct Pending {
    pub(super) id: Id,
    pub(super) consumer: Bytes,
    pub(super) delivered_at_ms: i64,
    pub(super) deliveries: i64,
}

impl Group {
    /// Opens the group with a name, if the stream has one.
    pub(super) fn open(rows: &Rows<'_, '_>, stream: &Stream, name: &[u8]) -> Outcome<Option<Self>> {
        let value = rows.get_member_row(&stream.place.key(Section::Groups, &[name]))?;
        value.map(|value| Self::decode(stream.place, name, value)).transpose()
    }

    /// Creates a group with a name that the stream does not have yet.
    pub(super) fn create(stream: &mut Stream, name: Bytes) -> Outcome<Self> {
        check_name(&name)?;
        stream.state.groups += 1;
        stream.state.last_group_number += 1;
        Ok(Self {
            place: stream.place,
            name,
            number: stream.state.last_group_number,
            last_id: Id::ZERO,
            entries_read: None,
            consumer_count: 0,
            last_consumer_number: 0,
            backlog: Backlog::default(),
            changed: BTreeMap::new(),
        })
    }

    /// Calls `on_group` with each group from a name on, until it breaks.
    pub(super) fn visit(
        rows: &Rows<'_, '_>,
        stream: &Stream,
        start: &[u8],
        mut on_group: impl FnMut(Self) -> Outcome<ControlFlow<()>>,
    ) -> Outcome {
        let mut bounds = stream.place.prefixed(Section::Groups, &[]);
        bounds.lower = stream.place.key(Section::Groups, &[start]);
        rows.scan_member_rows(&bounds, Direction::Forward, |raw, value| {
            on_group(Self::decode(stream.place, suffix_of(raw), Bytes::copy_from_slice(value))?)
        })
    }

    /// All groups of a stream, in the order of their names.
    pub(super) fn all(rows: &Rows<'_, '_>, stream: &Stream) -> Outcome<Vec<Self>> {
        let mut groups = Vec::new();
        Self::visit(rows, stream, &[], |group| {
            groups.push(group);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(groups)
    }

    fn decode(place: Place, name: &[u8], value: Bytes) -> Outcome<Self> {
        decode(value, |from| {
            Ok(Self {
                place,
                name: Bytes::copy_from_slice(name),
                number: from.take_varint()?,
                last_id: Id::take(from)?,
                entries_read: from.take_option(|from| from.take_number::<i64>())?,
                consumer_count: from.take_number()?,
                last_consumer_number: from.take_varint()?,
                backlog: Backlog::take(from, 0)?,
                changed: BTreeMap::new(),
            })
        })
    }

    /// Stores the group and its changed consumers. The caller must also save the stream.
    pub(super) fn save(mut self, rows: &mut Rows<'_, '_>) -> Outcome {
        for consumer in self.changed.values() {
            let backlog = self.tightened(rows, consumer.backlog)?;
            let mut value = Vec::new();
            let mut to = Writer::new(&mut value);
            to.put_varint(backlog.owner);
            to.put_zigzag(consumer.seen_at_ms);
            backlog.put(&mut to);
            rows.put_member_row(self.consumer_key(&consumer.name), &value)?;
        }
        self.backlog = self.tightened(rows, self.backlog)?;
        let mut value = Vec::new();
        let mut to = Writer::new(&mut value);
        to.put_varint(self.number);
        to.put_array(&self.last_id.encode());
        to.put_option(self.entries_read, |to, read| to.put_varint(read.unsigned_abs()));
        to.put_count(self.consumer_count);
        to.put_varint(self.last_consumer_number);
        self.backlog.put(&mut to);
        rows.put_member_row(self.place.key(Section::Groups, &[&self.name]), &value)
    }

    /// Moves the mark of a backlog to its first pending entry.
    fn tightened(&self, rows: &Rows<'_, '_>, mut backlog: Backlog) -> Outcome<Backlog> {
        if backlog.is_loose && backlog.count > 0 {
            let bounds = self.pending_bounds(backlog, Interval::ALL);
            backlog.first = first_id(rows, &bounds, Direction::Forward)?;
        }
        Ok(backlog)
    }

    /// Removes the group with its consumers and its pending entries.
    pub(super) fn destroy(self, rows: &mut Rows<'_, '_>, stream: &mut Stream) -> Outcome {
        if self.backlog.count + self.consumer_count > DELETED_SINGLY_MAX {
            for section in [Section::Consumers, Section::Pending] {
                let bounds = self.place.prefixed(section, &self.number.to_be_bytes());
                rows.transaction.delete_raw_range(bounds);
            }
        } else {
            let consumers = self.consumers(rows)?;
            for consumer in &consumers {
                self.delete_rows_of(rows, consumer)?;
            }
        }
        stream.state.groups = stream.state.groups.saturating_sub(1);
        rows.delete_member_row(self.place.key(Section::Groups, &[&self.name]), 0)
    }

    /// Records that an entry after `last_id` is delivered.
    pub(super) fn advance(&mut self, stream: &Stream, id: Id) {
        match self.entries_read {
            Some(read) if !stream.has_gap_from(id) => {
                self.entries_read = Some(read.saturating_add(1));
            }
            _ => self.entries_read = stream.added_up_to(id),
        }
        self.last_id = id;
    }

    /// The number of entries that the group has not delivered yet, if it is known.
    pub(super) fn lag(&self, stream: &Stream) -> Option<i64> {
        let added = stream.state.entries_added;
        let counted = self.entries_read.filter(|_| added > 0 && !stream.has_gap_from(self.last_id));
        Some(added.saturating_sub(counted.or_else(|| stream.added_up_to(self.last_id))?))
    }

    /// The consumer with a name, if the group has one.
    pub(super) fn consumer(&self, rows: &Rows<'_, '_>, name: &[u8]) -> Outcome<Option<Consumer>> {
        if let Some(consumer) = self.changed.get(name) {
            return Ok(Some(consumer.clone()));
        }
        let value = rows.get_member_row(&self.consumer_key(name))?;
        value.map(|value| Consumer::decode(name, value)).transpose()
    }

    /// Calls `on_consumer` with each stored consumer from a name on, until it breaks.
    pub(super) fn visit_consumers(
        &self,
        rows: &Rows<'_, '_>,
        start: &[u8],
        mut on_consumer: impl FnMut(Consumer) -> ControlFlow<()>,
    ) -> Outcome {
        let mut bounds = self.place.prefixed(Section::Consumers, &self.number.to_be_bytes());
        bounds.lower = self.consumer_key(start);
        rows.scan_member_rows(&bounds, Direction::Forward, |raw, value| {
            let name = suffix_of(raw).get(NUMBER_BYTES..).unwrap_or_default();
            Ok(on_consumer(Consumer::decode(name, Bytes::copy_from_slice(value))?))
        })
    }

    /// All stored consumers, in the order of their names.
    pub(super) fn consumers(&self, rows: &Rows<'_, '_>) -> Outcome<Vec<Consumer>> {
        let mut consumers = Vec::new();
        self.visit_consumers(rows, &[], |consumer| {
            consumers.push(consumer);
            ControlFlow::Continue(())
        })?;
        Ok(consumers)
    }

    /// Records that a consumer is active now. A new consumer is created, with a notification.
    pub(super) fn touch(&mut self, rows: &mut Rows<'_, '_>, key: &[u8], name: &Bytes) -> Outcome {
        let now_ms = rows.now().as_millis();
        if self.set_seen(rows, name, now_ms)? {
            rows.notify(EventClass::Stream, "xgroup-createconsumer", key);
        }
        Ok(())
    }

    /// Sets the time at which a consumer was last active, and returns whether the consumer is new.
    pub(super) fn set_seen(
        &mut self,
        rows: &Rows<'_, '_>,
        name: &Bytes,
        seen_at_ms: i64,
    ) -> Outcome<bool> {
        let present = self.consumer(rows, name)?.map(|consumer| consumer.backlog);
        if present.is_none() {
            check_name(name)?;
            self.consumer_count += 1;
            self.last_consumer_number += 1;
        }
        let new = Backlog { owner: self.last_consumer_number, ..Backlog::default() };
        let consumer = Consumer { name: name.clone(), seen_at_ms, backlog: present.unwrap_or(new) };
        self.changed.insert(name.clone(), consumer);
        Ok(present.is_none())
    }

    /// Removes a consumer and its pending entries.
    pub(super) fn delete_consumer(&mut self, rows: &mut Rows<'_, '_>, gone: &Consumer) -> Outcome {
        self.delete_rows_of(rows, gone)?;
        self.changed.remove(&gone.name);
        self.consumer_count = self.consumer_count.saturating_sub(1);
        self.backlog.count = self.backlog.count.saturating_sub(gone.backlog.count);
        self.backlog.is_loose = true;
        Ok(())
    }

    fn delete_rows_of(&self, rows: &mut Rows<'_, '_>, consumer: &Consumer) -> Outcome {
        let pending = self.list_pending(rows, consumer.backlog, Interval::ALL, usize::MAX)?;
        for Pending { id, .. } in pending {
            rows.delete_member_row(self.pending_key(0, id), 0)?;
            rows.delete_member_row(self.pending_key(consumer.backlog.owner, id), 0)?;
        }
        rows.delete_member_row(self.consumer_key(&consumer.name), 0)
    }

    /// The pending entry with an id, if there is one.
    pub(super) fn pending(&self, rows: &Rows<'_, '_>, id: Id) -> Outcome<Option<Pending>> {
        if self.backlog.count == 0 || id < self.backlog.first {
            return Ok(None);
        }
        let value = rows.get_member_row(&self.pending_key(0, id))?;
        value.map(|value| Pending::decode(id, value)).transpose()
    }

    /// Calls `on_pending` with each entry of a backlog within an interval, until it breaks.
    pub(super) fn visit_pending(
        &self,
        rows: &Rows<'_, '_>,
        backlog: Backlog,
        interval: Interval,
        mut on_pending: impl FnMut(Pending) -> Outcome<ControlFlow<()>>,
    ) -> Outcome {
        let (bounds, mut left) = (self.pending_bounds(backlog, interval), backlog.count);
        if left == 0 {
            return Ok(());
        }
        rows.scan_member_rows(&bounds, Direction::Forward, |raw, value| {
            let flow =
                on_pending(Pending::decode(Id::decode(raw), Bytes::copy_from_slice(value))?)?;
            // Only removed rows can follow the last pending entry.
            left -= 1;
            Ok(continue_if(flow.is_continue() && left > 0))
        })
    }

    /// Up to `count` entries of a backlog within an interval. `count` must be positive.
    pub(super) fn list_pending(
        &self,
        rows: &Rows<'_, '_>,
        backlog: Backlog,
        interval: Interval,
        count: usize,
    ) -> Outcome<Vec<Pending>> {
        let mut found = Vec::new();
        self.visit_pending(rows, backlog, interval, |pending| {
            found.push(pending);
            Ok(continue_if(found.len() < count))
        })?;
        Ok(found)
    }

    /// The id of the last pending entry of a group that has one.
    pub(super) fn last_pending(&self, rows: &Rows<'_, '_>) -> Outcome<Id> {
        // Behind a stuck entry lie the tombstones of all that were acknowledged since. Its row is
        // still read, because replicas of every release must count the same work.
        let Backlog { count, first, is_loose, .. } = self.backlog;
        let end = if count == 1 && !is_loose { first } else { Id::MAX };
        let bounds = self.pending_bounds(self.backlog, Interval { start: first, end });
        first_id(rows, &bounds, Direction::Reverse)
    }

    /// Stores a pending entry of an existing consumer, given what [`Group::pending`] returned.
    pub(super) fn assign(
        &mut self,
        rows: &mut Rows<'_, '_>,
        pending: &Pending,
        previous: Option<&Pending>,
    ) -> Outcome {
        let is_kept = previous.is_some_and(|previous| previous.consumer == pending.consumer);
        match previous {
            None => self.backlog.add(pending.id),
            Some(previous) if !is_kept => self.take_from_consumer(rows, previous)?,
            Some(_) => {}
        }
        let backlog = self.backlog_of(rows, &pending.consumer)?;
        if !is_kept {
            backlog.add(pending.id);
        }
        let (owner, value) = (backlog.owner, pending.encode());
        rows.put_member_row(self.pending_key(0, pending.id), &value)?;
        rows.put_member_row(self.pending_key(owner, pending.id), &value)
    }

    /// Removes a pending entry that was read from the group.
    pub(super) fn release(&mut self, rows: &mut Rows<'_, '_>, pending: &Pending) -> Outcome {
        self.take_from_consumer(rows, pending)?;
        self.backlog.remove(pending.id);
        rows.delete_member_row(self.pending_key(0, pending.id), 0)
    }

    fn take_from_consumer(&mut self, rows: &mut Rows<'_, '_>, pending: &Pending) -> Outcome {
        let backlog = self.backlog_of(rows, &pending.consumer)?;
        backlog.remove(pending.id);
        let owner = backlog.owner;
        rows.delete_member_row(self.pending_key(owner, pending.id), 0)
    }

    /// The backlog of an existing consumer, which is saved with the group.
    fn backlog_of(&mut self, rows: &Rows<'_, '_>, name: &Bytes) -> Outcome<&mut Backlog> {
        let consumer = self.consumer(rows, name)?.ok_or_else(malformed)?;
        Ok(&mut self.changed.entry(name.clone()).or_insert(consumer).backlog)
    }

    fn consumer_key(&self, name: &[u8]) -> Vec<u8> {
        self.place.key(Section::Consumers, &[&self.number.to_be_bytes(), name])
    }

    fn pending_key(&self, owner: u64, id: Id) -> Vec<u8> {
        let (group, owner) = (self.number.to_be_bytes(), owner.to_be_bytes());
        self.place.key(Section::Pending, &[&group, &owner, &id.encode()])
    }

    fn pending_bounds(&self, backlog: Backlog, interval: Interval) -> Bounds {
        let prefix = [self.number.to_be_bytes(), backlog.owner.to_be_bytes()].concat();
        let interval = Interval { start: interval.start.max(backlog.first), ..interval };
        interval.bounds(self.place, Section::Pending, &prefix)
    }
}

impl Consumer {
    fn decode(name: &[u8], value: Bytes) -> Outcome<Self> {
        decode(value, |from| {
            let (number, seen_at_ms) = (from.take_varint()?, from.take_zigzag()?);
            let backlog = Backlog::take(from, number)?;
            Ok(Self { name: Bytes::copy_from_slice(name), seen_at_ms, backlog })
        })
    }
}

impl Backlog {
    fn add(&mut self, id: Id) {
        if self.count == 0 || id <= self.first {
            (self.first, self.is_loose) = (id, false);
        }
        self.count += 1;
    }

    fn remove(&mut self, id: Id) {
        self.count = self.count.saturating_sub(1);
        self.is_loose |= id == self.first;
    }

    fn take(from: &mut Reader, owner: u64) -> Result<Self, DecodeError> {
        Ok(Self { owner, count: from.take_number()?, first: Id::take(from)?, is_loose: false })
    }

    fn put(self, to: &mut Writer<'_>) {
        to.put_count(self.count);
        to.put_array(&self.first.encode());
    }
}

impl Pending {
    /// The time since the last delivery, in milliseconds.
    pub(super) fn idle_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.delivered_at_ms).max(0)
    }

    fn decode(id: Id, value: Bytes) -> Outcome<Self> {
        decode(value, |from| {
            let (consumer, delivered_at_ms) = (from.take_bytes()?, from.take_zigzag()?);
            Ok(Self { id, consumer, delivered_at_ms, deliveries: from.take_number()? })
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut value = Vec::new();
        let mut to = Writer::new(&mut value);
        to.put_bytes(&self.consumer);
        to.put_zigzag(self.delivered_at_ms);
        to.put_varint(self.deliveries.unsigned_abs());
        value
    }
}

fn check_name(name: &[u8]) -> Outcome {
    if name.len() > NAME_BYTES_MAX {
        let text = format!("ERR a group or consumer name can have at most {NAME_BYTES_MAX} bytes");
        return Err(ReplyError::Message(text).into());
    }
    Ok(())
}
