//! The head and the entries of a stream.

use std::ops::ControlFlow;

use breccia_store::Bounds;
use breccia_store::collection::{Body, Kind, malformed};
use breccia_types::kv::Direction;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;

use super::id::{Id, Interval};
use crate::collection::layout::{Place, Section};
use crate::collection::{Collection, continue_if};
use crate::encoder::Encoder;
use crate::rows::{Outcome, Rows};

/// A stream that a command has opened.
#[derive(Debug)]
pub(super) struct Stream {
    collection: Collection,
    pub(super) place: Place,
    /// The number of entries.
    pub(super) length: usize,
    /// The id of the first entry, or `0-0` if there is none.
    pub(super) first_entry: Id,
    /// The id of the last entry, or `0-0` if there is none.
    pub(super) last_entry: Id,
    pub(super) state: State,
}

/// The counters of a stream.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct State {
    /// New entries must have a greater id than this.
    pub(super) last_id: Id,
    /// The greatest id that XDEL has removed. Trimming does not change it.
    pub(super) max_deleted_id: Id,
    /// The number of entries that were ever added.
    pub(super) entries_added: i64,
    pub(super) groups: usize,
    pub(super) last_group_number: u64,
}

/// An entry of a stream.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) id: Id,
    /// Fields and their values, alternating.
    pub(super) fields: Vec<Bytes>,
}

impl Stream {
    /// Opens the stream of a key, unless the key is missing.
    pub(super) fn open(rows: &Rows<'_, '_>, key: Bytes) -> Outcome<Option<Self>> {
        Self::of(rows, &rows.open(key, Kind::Stream)?)
    }

    /// Decodes the head of a stream. A collection that was never created yields `None`.
    pub(super) fn of(rows: &Rows<'_, '_>, collection: &Collection) -> Outcome<Option<Self>> {
        let Body::Large(large) = &collection.head.body else { return Ok(None) };
        let state = match large.state.is_empty() {
            true => State::default(),
            false => decode(large.state.clone(), State::take)?,
        };
        let (key, head) = (collection.key.clone(), collection.head.clone());
        Ok(Some(Self {
            collection: Collection { key, head, ..*collection },
            place: rows.place(large),
            length: large.count,
            first_entry: Id::decode(&large.low),
            last_entry: Id::decode(&large.high),
            state,
        }))
    }

    /// Decodes the head of a stream, which is created if it is new.
    pub(super) fn of_or_new(rows: &mut Rows<'_, '_>, collection: &mut Collection) -> Outcome<Self> {
        collection.make_large(rows)?;
        Ok(Self::of(rows, collection)?.ok_or_else(malformed)?)
    }

    pub(super) const fn key(&self) -> &Bytes {
        &self.collection.key
    }

    /// Stores the head, and sends the notification `event` unless that is empty.
    pub(super) fn save(self, rows: &mut Rows<'_, '_>, event: &str) -> Outcome {
        rows.save(self.into_changed(), event)
    }

    /// Encodes the head, and marks the collection as changed.
    pub(super) fn into_changed(mut self) -> Collection {
        if let Body::Large(large) = &mut self.collection.head.body {
            large.count = self.length;
            large.low = Bytes::copy_from_slice(&self.first_entry.encode());
            large.high = Bytes::copy_from_slice(&self.last_entry.encode());
            large.state = self.state.encode();
        }
        self.collection.is_changed = true;
        self.collection
    }

    /// The entry with an id, if there is one.
    pub(super) fn entry(&self, rows: &Rows<'_, '_>, id: Id) -> Outcome<Option<Entry>> {
        if self.length == 0 || id < self.first_entry || id > self.last_entry {
            return Ok(None);
        }
        let value = rows.get_member_row(&self.entry_key(id))?;
        value.map(|value| Entry::decode(id, value)).transpose()
    }

    /// Up to `count` entries of an interval. `count` must be positive.
    pub(super) fn entries(
        &self,
        rows: &Rows<'_, '_>,
        interval: Interval,
        direction: Direction,
        count: usize,
    ) -> Outcome<Vec<Entry>> {
        let mut entries = Vec::new();
        self.visit(rows, interval, direction, |entry| {
            entries.push(entry);
            continue_if(entries.len() < count)
        })?;
        Ok(entries)
    }

    /// Calls `on_entry` with each entry of an interval, until it breaks.
    pub(super) fn visit(
        &self,
        rows: &Rows<'_, '_>,
        interval: Interval,
        direction: Direction,
        mut on_entry: impl FnMut(Entry) -> ControlFlow<()>,
    ) -> Outcome {
        if self.length == 0 {
            return Ok(());
        }
        rows.scan_member_rows(&self.bounds(interval), direction, |raw, value| {
            Ok(on_entry(Entry::decode(Id::decode(raw), Bytes::copy_from_slice(value))?))
        })
    }

    /// Adds an entry whose id is not in the stream. The caller counts it as added.
    pub(super) fn insert(&mut self, rows: &mut Rows<'_, '_>, entry: &Entry) -> Outcome {
        if self.length == 0 || entry.id < self.first_entry {
            self.first_entry = entry.id;
        }
        self.last_entry = self.last_entry.max(entry.id);
        self.state.last_id = self.state.last_id.max(entry.id);
        self.length += 1;
        self.overwrite(rows, entry)
    }

    /// Writes the row of an entry that the head already accounts for.
    pub(super) fn overwrite(&self, rows: &mut Rows<'_, '_>, entry: &Entry) -> Outcome {
        let mut value = Vec::new();
        Writer::new(&mut value).put_many(&entry.fields, |to, field| to.put_bytes(field));
        rows.put_member_row(self.entry_key(entry.id), &value)
    }

    /// Removes the entries with these ids, and returns how many there were.
    pub(super) fn delete(&mut self, rows: &mut Rows<'_, '_>, ids: &[Id]) -> Outcome<usize> {
        let (before, mut was_first, mut was_last) = (self.length, false, false);
        for &id in ids {
            let raw = self.entry_key(id);
            let Some(value) = rows.get_member_row(&raw)? else { continue };
            rows.delete_member_row(raw, value.len())?;
            self.length = self.length.saturating_sub(1);
            self.state.max_deleted_id = self.state.max_deleted_id.max(id);
            was_first |= id == self.first_entry;
            was_last |= id == self.last_entry;
        }
        if self.length == 0 {
            (self.first_entry, self.last_entry) = (Id::ZERO, Id::ZERO);
            return Ok(before);
        }
        if was_first {
            self.first_entry = first_id(rows, &self.bounds(Interval::ALL), Direction::Forward)?;
        }
        if was_last {
            self.last_entry = first_id(rows, &self.bounds(Interval::ALL), Direction::Reverse)?;
        }
        Ok(before - self.length)
    }

    /// Removes up to `most` entries from the front, but none from `kept` on. Returns their number.
    pub(super) fn trim(
        &mut self,
        rows: &mut Rows<'_, '_>,
        most: usize,
        kept: Option<Id>,
    ) -> Outcome<usize> {
        let is_kept = |id: Id| kept.is_some_and(|kept| id >= kept);
        if most == 0 || self.length == 0 || is_kept(self.first_entry) {
            return Ok(0);
        }
        let (mut removed, mut first) = (Vec::new(), None);
        rows.scan_member_rows(&self.bounds(Interval::ALL), Direction::Forward, |raw, value| {
            let id = Id::decode(raw);
            if removed.len() >= most || is_kept(id) {
                first = Some(id);
            } else {
                removed.push((id, value.len()));
            }
            Ok(continue_if(first.is_none()))
        })?;
        for &(id, bytes) in &removed {
            rows.delete_member_row(self.entry_key(id), bytes)?;
        }
        self.length = self.length.saturating_sub(removed.len());
        self.first_entry = first.unwrap_or_default();
        if first.is_none() {
            self.last_entry = Id::ZERO;
        }
        Ok(removed.len())
    }

    /// Whether XDEL has left a gap among the entries at or after an id.
    pub(super) fn has_gap_from(&self, id: Id) -> bool {
        let deleted = self.state.max_deleted_id;
        self.length > 0 && deleted >= self.first_entry && deleted >= id
    }

    /// The number of entries that were ever added up to an id, if the counters determine it.
    pub(super) fn added_up_to(&self, id: Id) -> Option<i64> {
        let State { last_id, entries_added, .. } = self.state;
        if entries_added == 0 || id == last_id || (self.length == 0 && id < last_id) {
            return Some(entries_added);
        }
        if id > last_id || id > self.first_entry || self.has_gap_from(Id::ZERO) {
            return None;
        }
        let removed = entries_added.checked_sub(i64::try_from(self.length).ok()?)?;
        Some(removed + i64::from(id == self.first_entry))
    }

    fn entry_key(&self, id: Id) -> Vec<u8> {
        self.place.key(Section::Entries, &[&id.encode()])
    }

    /// The raw keys of the part of an interval that can have entries.
    fn bounds(&self, interval: Interval) -> Bounds {
        let (start, end) =
            (interval.start.max(self.first_entry), interval.end.min(self.last_entry));
        Interval { start, end }.bounds(self.place, Section::Entries, &[])
    }
}

impl State {
    fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            last_id: Id::take(from)?,
            max_deleted_id: Id::take(from)?,
            entries_added: from.take_number()?,
            groups: from.take_number()?,
            last_group_number: from.take_varint()?,
        })
    }

    fn encode(self) -> Bytes {
        let mut state = Vec::new();
        let mut to = Writer::new(&mut state);
        to.put_array(&self.last_id.encode());
        to.put_array(&self.max_deleted_id.encode());
        to.put_varint(self.entries_added.unsigned_abs());
        to.put_count(self.groups);
        to.put_varint(self.last_group_number);
        state.into()
    }
}

impl Entry {
    fn decode(id: Id, value: Bytes) -> Outcome<Self> {
        let fields = decode(value, |from| from.take_many(1, |from| from.take_bytes()))?;
        Ok(Self { id, fields })
    }

    /// Appends the id and the fields to a reply.
    pub(super) fn reply(&self, reply: &mut Encoder) {
        reply.array(2);
        self.id.reply(reply);
        reply.bulks(self.fields.iter());
    }

    /// Appends an array of entries to a reply.
    pub(super) fn reply_all(entries: &[Self], reply: &mut Encoder) {
        reply.array(entries.len());
        entries.iter().for_each(|entry| entry.reply(reply));
    }
}

/// Decodes the value of a row, or the state in the head.
pub(super) fn decode<T>(
    value: Bytes,
    take: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Outcome<T> {
    Ok(take(&mut Reader::new(value)).map_err(|_| malformed())?)
}

/// The id of the first row in a direction, within bounds that must contain a row.
pub(super) fn first_id(rows: &Rows<'_, '_>, bounds: &Bounds, direction: Direction) -> Outcome<Id> {
    let mut found = None;
    rows.walk_member_rows(bounds, direction, |raw| {
        found = Some(Id::decode(raw));
        ControlFlow::Break(())
    })?;
    Ok(found.ok_or_else(malformed)?)
}
