//! A stream as a sequence of JSON objects, for exports and imports.
//!
//! ```text
//! {"stream":{"last_id":"1-0","entries_added":1,"max_deleted_id":"0-0"}}
//! {"id":"1-0","fields":["f","v"]}
//! {"group":"g","last_id":"1-0","entries_read":1}
//! {"group":"g","consumer":"c","seen_at":1700000000000}
//! {"group":"g","consumer":"c","pending":"1-0","delivered_at":1700000000000,"deliveries":1}
//! ```

use std::ops::ControlFlow;

use breccia_store::collection::json::put_bytes;
use breccia_types::kv::Direction;
use breccia_types::wire::{DecodeError, Reader, Writer};
use bytes::Bytes;
use serde_json::Value;

use super::group::{Group, Pending};
use super::id::{Id, Interval};
use super::stream::{Entry, State, Stream};
use crate::collection::{Collection, continue_if};
use crate::error::ReplyError;
use crate::rows::{ApplyError, Outcome, Rows};
use crate::transfer::bytes_of;

/// A page ends when its objects have reached this size.
const PAGE_BYTES: usize = 1 << 20;

// The parts of an export, in order.
const COUNTERS: u8 = 0;
const ENTRIES: u8 = 1;
const GROUPS: u8 = 2;
const CONSUMERS: u8 = 3;
const PENDING: u8 = 4;

/// The position of an object in an export.
#[derive(Debug, Default)]
struct Cursor {
    part: u8,
    group: Bytes,
    /// An encoded id, or the name of a consumer.
    position: Bytes,
}

/// The objects of one page, and the cursor of the first object that did not fit.
#[derive(Debug, Default)]
struct Page {
    objects: Vec<Vec<u8>>,
    objects_max: usize,
    bytes: usize,
    next: Option<Vec<u8>>,
}

/// JSON objects, and the cursor of the next page if there is one.
type ExportPage = (Vec<Vec<u8>>, Option<Vec<u8>>);

/// Returns up to `count` objects of a stream from a cursor on, and the cursor of the rest. The
/// empty cursor is the start.
pub(crate) fn export_page(
    rows: &Rows<'_, '_>,
    stream: &Collection,
    cursor: &[u8],
    count: usize,
) -> Outcome<ExportPage> {
    let mut cursor = Cursor::decode(cursor).map_err(|_| ReplyError::InvalidCursor)?;
    let Some(stream) = Stream::of(rows, stream)? else { return Ok((Vec::new(), None)) };
    let mut page = Page { objects_max: count.max(1), ..Page::default() };
    while page.next.is_none() && cursor.part <= PENDING {
        match cursor.part {
            COUNTERS => page.objects.push(counters_json(stream.state)),
            ENTRIES => {
                let interval = Interval::starting(Id::decode(&cursor.position));
                stream.visit(rows, interval, Direction::Forward, |entry| {
                    page.offer(ENTRIES, &[], &entry.id.encode(), || entry_json(&entry))
                })?;
            }
            _ => Group::visit(rows, &stream, &cursor.group, |group| {
                let start: &[u8] = if group.name == cursor.group { &cursor.position } else { &[] };
                page.add_group(rows, &group, cursor.part, start)?;
                Ok(continue_if(page.next.is_none()))
            })?,
        }
        cursor = Cursor { part: cursor.part + 1, ..Cursor::default() };
    }
    Ok((page.objects, page.next))
}

impl Cursor {
    fn decode(encoded: &[u8]) -> Result<Self, DecodeError> {
        if encoded.is_empty() {
            return Ok(Self::default());
        }
        let mut from = Reader::new(Bytes::copy_from_slice(encoded));
        Ok(Self { part: from.take_u8()?, group: from.take_bytes()?, position: from.take_bytes()? })
    }
}

impl Page {
    /// Adds an object, or makes its position the next cursor if the page is full.
    fn offer(
        &mut self,
        part: u8,
        group: &[u8],
        position: &[u8],
        object: impl FnOnce() -> Vec<u8>,
    ) -> ControlFlow<()> {
        if self.objects.len() < self.objects_max && self.bytes < PAGE_BYTES {
            let object = object();
            self.bytes += object.len();
            self.objects.push(object);
            return ControlFlow::Continue(());
        }
        let mut cursor = Vec::new();
        let mut to = Writer::new(&mut cursor);
        to.put_u8(part);
        to.put_bytes(group);
        to.put_bytes(position);
        self.next = Some(cursor);
        ControlFlow::Break(())
    }

    /// Adds a group's objects in one part of the export, from the position `start` on.
    fn add_group(&mut self, rows: &Rows<'_, '_>, group: &Group, part: u8, start: &[u8]) -> Outcome {
        let name: &[u8] = &group.name;
        match part {
            GROUPS => {
                let read = group.entries_read.map_or("null".to_owned(), |read| read.to_string());
                let rest = format!(r#""last_id":"{}","entries_read":{read}"#, group.last_id);
                let _ = self.offer(part, name, &[], || group_json(name, None, &rest));
                Ok(())
            }
            CONSUMERS => group.visit_consumers(rows, start, |consumer| {
                let rest = format!(r#""seen_at":{}"#, consumer.seen_at_ms);
                let consumer = &consumer.name;
                self.offer(part, name, consumer, || group_json(name, Some(consumer), &rest))
            }),
            _ => {
                let interval = Interval::starting(Id::decode(start));
                group.visit_pending(rows, group.backlog, interval, |pending| {
                    let Pending { id, consumer, delivered_at_ms: at, deliveries } = pending;
                    let rest = format!(
                        r#""pending":"{id}","delivered_at":{at},"deliveries":{deliveries}"#
                    );
                    let object = || group_json(name, Some(&consumer), &rest);
                    Ok(self.offer(part, name, &id.encode(), object))
                })
            }
        }
    }
}

fn counters_json(state: State) -> Vec<u8> {
    let State { last_id, entries_added: added, max_deleted_id: deleted, .. } = state;
    let fields =
        format!(r#""last_id":"{last_id}","entries_added":{added},"max_deleted_id":"{deleted}""#);
    format!(r#"{{"stream":{{{fields}}}}}"#).into_bytes()
}

fn entry_json(entry: &Entry) -> Vec<u8> {
    let mut json = format!(r#"{{"id":"{}","fields":["#, entry.id).into_bytes();
    for (index, field) in entry.fields.iter().enumerate() {
        if index > 0 {
            json.push(b',');
        }
        put_bytes(&mut json, field);
    }
    json.extend_from_slice(b"]}");
    json
}

/// An object with the name of a group, optionally that of a consumer, and the members in `rest`.
fn group_json(group: &[u8], consumer: Option<&Bytes>, rest: &str) -> Vec<u8> {
    let mut json = br#"{"group":"#.to_vec();
    put_bytes(&mut json, group);
    if let Some(consumer) = consumer {
        json.extend_from_slice(br#","consumer":"#);
        put_bytes(&mut json, consumer);
    }
    json.extend_from_slice(format!(",{rest}}}").as_bytes());
    json
}

/// Adds one exported object to a stream that may be new, or replaces its previous version. The
/// objects of a stream may arrive in any order, and more than once. The caller saves the stream.
pub(crate) fn import_member(
    rows: &mut Rows<'_, '_>,
    stream: &mut Collection,
    member: &Value,
) -> Outcome {
    let mut opened = Stream::of_or_new(rows, stream)?;
    if let Some(counters) = member.get("stream") {
        let state = &mut opened.state;
        state.last_id = state.last_id.max(id_of(counters, "last_id")?);
        state.max_deleted_id = state.max_deleted_id.max(id_of(counters, "max_deleted_id")?);
        state.entries_added = state.entries_added.max(number_of(counters, "entries_added")?);
    } else if let Some(name) = member.get("group") {
        import_into_group(rows, &mut opened, bytes_of(name)?, member)?;
    } else {
        import_entry(rows, &mut opened, member)?;
    }
    *stream = opened.into_changed();
    Ok(())
}

fn import_entry(rows: &mut Rows<'_, '_>, stream: &mut Stream, member: &Value) -> Outcome {
    let id = id_of(member, "id")?;
    if id == Id::ZERO {
        return Err(invalid("id"));
    }
    let fields = member.get("fields").and_then(Value::as_array);
    let fields = fields.filter(|fields| !fields.is_empty() && fields.len().is_multiple_of(2));
    let fields = fields.ok_or_else(|| invalid("fields"))?;
    let entry = Entry { id, fields: fields.iter().map(bytes_of).collect::<Outcome<Vec<_>>>()? };
    if stream.entry(rows, id)?.is_some() {
        return stream.overwrite(rows, &entry);
    }
    stream.insert(rows, &entry)?;
    let length = i64::try_from(stream.length).unwrap_or(i64::MAX);
    stream.state.entries_added = stream.state.entries_added.max(length);
    Ok(())
}

/// Imports a group, a consumer or a pending entry. A group or a consumer whose own object has not
/// arrived yet is created with default values.
fn import_into_group(
    rows: &mut Rows<'_, '_>,
    stream: &mut Stream,
    name: Bytes,
    member: &Value,
) -> Outcome {
    let mut group = match Group::open(rows, stream, &name)? {
        Some(group) => group,
        None => Group::create(stream, name)?,
    };
    match (member.get("consumer").map(bytes_of).transpose()?, member.get("pending")) {
        (None, Some(_)) => return Err(invalid("consumer")),
        (None, None) => {
            group.last_id = id_of(member, "last_id")?;
            group.entries_read = match member.get("entries_read") {
                None | Some(Value::Null) => None,
                Some(_) => Some(number_of(member, "entries_read")?),
            };
        }
        (Some(consumer), None) => {
            group.set_seen(rows, &consumer, number_of(member, "seen_at")?)?;
        }
        (Some(consumer), Some(_)) => {
            if group.consumer(rows, &consumer)?.is_none() {
                group.set_seen(rows, &consumer, 0)?;
            }
            let pending = Pending {
                id: id_of(member, "pending")?,
                consumer,
                delivered_at_ms: number_of(member, "delivered_at")?,
                deliveries: number_of(member, "deliveries")?,
            };
            let previous = group.pending(rows, pending.id)?;
            group.assign(rows, &pending, previous.as_ref())?;
        }
    }
    group.save(rows)
}

fn id_of(object: &Value, name: &str) -> Outcome<Id> {
    let text = object.get(name).and_then(Value::as_str);
    text.and_then(|text| Id::from_text(text.as_bytes(), 0)).ok_or_else(|| invalid(name))
}

/// Reads a number that must not be negative.
fn number_of(object: &Value, name: &str) -> Outcome<i64> {
    let number = object.get(name).and_then(Value::as_i64);
    number.filter(|number| *number >= 0).ok_or_else(|| invalid(name))
}

fn invalid(name: &str) -> ApplyError {
    ReplyError::Message(format!("ERR \"{name}\" is missing or invalid in a member of a stream"))
        .into()
}
