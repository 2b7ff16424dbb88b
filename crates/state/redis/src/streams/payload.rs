//! A stream in the payloads of DUMP and RESTORE. Each repeated part is preceded by its count.
//!
//! ```text
//! stream     (base id | node)* | length | last id | first id | greatest deleted id | added | group*
//! group      name | last id | entries read | (id | delivered at | deliveries)* | consumer*
//! consumer   name | seen at | id*
//! ```
//!
//! A node is a listpack, in which an entry omits its fields if they are the shared ones:
//!
//! ```text
//! node       live entries | deleted entries | shared field* | 0 | the entries
//! entry      flags | id minus the base id | the values, or (field | value)* | number of elements
//! ```

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use breccia_store::collection::{Kind, malformed};
use breccia_types::kv::Direction;
use bytes::Bytes;

use super::group::{Group, Pending};
use super::id::{Id, Interval};
use super::stream::{Entry, Stream};
use crate::collection::Collection;
use crate::error::ReplyError;
use crate::rdb::packed::{Elements, Listpack, Packing};
use crate::rdb::{Reader, UNSUPPORTED, Writer, check_rows, require};
use crate::rows::{Outcome, Rows, reject};

const IS_DELETED: i64 = 1;
const HAS_SHARED_FIELDS: i64 = 2;
/// The number of entries in a node, which is Redis's default.
const NODE_ENTRIES: usize = 100;

/// The versions of the encoding, each named after what it adds. DUMP writes `Counters`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    Original,
    /// The first id, the greatest deleted id, and the numbers of entries added and read.
    Counters,
    /// A second time for each consumer, which Breccia does not keep.
    ActiveTimes,
    /// The idempotent producers, after the groups.
    Producers,
    /// The pending entries without a consumer, after each group.
    Releases,
}

/// Writes a stream with its groups.
pub(crate) fn dump(rows: &Rows<'_, '_>, collection: &Collection, to: &mut Writer) -> Outcome {
    let stream = Stream::of(rows, collection)?.ok_or_else(malformed)?;
    to.count(stream.length.div_ceil(NODE_ENTRIES));
    let mut entries = Vec::new();
    stream.visit(rows, Interval::ALL, Direction::Forward, |entry| {
        entries.push(entry);
        if entries.len() == NODE_ENTRIES {
            dump_node(&entries, to);
            entries.clear();
        }
        ControlFlow::Continue(())
    })?;
    dump_node(&entries, to);
    to.count(stream.length);
    for id in [stream.state.last_id, stream.first_entry, stream.state.max_deleted_id] {
        dump_id(id, to);
    }
    to.number(stream.state.entries_added.cast_unsigned());
    let groups = Group::all(rows, &stream)?;
    to.count(groups.len());
    groups.iter().try_for_each(|group| dump_group(rows, group, to))
}

fn dump_node(entries: &[Entry], to: &mut Writer) {
    let Some(base) = entries.first() else { return };
    let (mut node, shared) = (Listpack::default(), base.fields.iter().step_by(2));
    [entries.len(), 0, shared.len()].into_iter().for_each(|count| node.count(count));
    shared.clone().for_each(|field| node.string(field));
    node.integer(0);
    for Entry { id, fields } in entries {
        let has_shared = fields.iter().step_by(2).eq(shared.clone());
        node.integer(if has_shared { HAS_SHARED_FIELDS } else { 0 });
        node.integer(id.millis.wrapping_sub(base.id.millis).cast_signed());
        node.integer(id.sequence.wrapping_sub(base.id.sequence).cast_signed());
        if has_shared {
            fields.iter().skip(1).step_by(2).for_each(|value| node.string(value));
        } else {
            node.count(fields.len() / 2);
            fields.iter().for_each(|field| node.string(field));
        }
        node.count(element_count(fields, has_shared));
    }
    to.string(&base.id.encode());
    to.string(&node.finish());
}

/// The number of elements of an entry, without the one that holds this number.
const fn element_count(fields: &[Bytes], has_shared: bool) -> usize {
    3 + if has_shared { fields.len() / 2 } else { 1 + fields.len() }
}

fn dump_group(rows: &Rows<'_, '_>, group: &Group, to: &mut Writer) -> Outcome {
    to.string(&group.name);
    dump_id(group.last_id, to);
    to.number(group.entries_read.unwrap_or(-1).cast_unsigned());
    to.count(group.backlog.count);
    group.visit_pending(rows, group.backlog, Interval::ALL, |pending| {
        to.raw(&pending.id.encode());
        to.raw(&pending.delivered_at_ms.to_le_bytes());
        to.number(pending.deliveries.cast_unsigned());
        Ok(ControlFlow::Continue(()))
    })?;
    let consumers = group.consumers(rows)?;
    to.count(consumers.len());
    for consumer in consumers {
        to.string(&consumer.name);
        to.raw(&consumer.seen_at_ms.to_le_bytes());
        to.count(consumer.backlog.count);
        group.visit_pending(rows, consumer.backlog, Interval::ALL, |pending| {
            to.raw(&pending.id.encode());
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(())
}

fn dump_id(id: Id, to: &mut Writer) {
    to.number(id.millis);
    to.number(id.sequence);
}

/// Builds a stream, and checks every invariant on which the other commands rely.
pub(crate) fn restore(
    rows: &mut Rows<'_, '_>,
    key: Bytes,
    from: &mut Reader,
    format: Format,
) -> Outcome<Collection> {
    let mut stream = Stream::of_or_new(rows, &mut Collection::empty(key, Kind::Stream))?;
    (0..from.number()?).try_for_each(|_| restore_node(rows, &mut stream, from))?;
    let length = read_counter(from)?;
    stream.state.last_id = read_id(from)?;
    require(usize::try_from(length) == Ok(stream.length))?;
    require(stream.state.last_id >= stream.last_entry)?;
    stream.state.entries_added = length;
    if format >= Format::Counters {
        let _first_entry = read_id(from)?;
        stream.state.max_deleted_id = read_id(from)?;
        stream.state.entries_added = read_counter(from)?.max(length);
    }
    let mut row_count = stream.length;
    let mut count_rows = |added| {
        row_count += added;
        check_rows(row_count)
    };
    for _ in 0..from.number()? {
        restore_group(rows, &mut stream, from, format, &mut count_rows)?;
    }
    if format >= Format::Producers {
        let _settings = (from.number()?, from.number()?);
        if from.number()? > 0 {
            return reject(UNSUPPORTED);
        }
        let _statistics = (from.number()?, from.number()?);
    }
    require(from.is_empty())?;
    Ok(stream.into_changed())
}

fn restore_node(rows: &mut Rows<'_, '_>, stream: &mut Stream, from: &mut Reader) -> Outcome {
    let key = from.string()?;
    let base = Id::decode(&key);
    require(*key == base.encode())?;
    let mut node = Elements::new(Packing::Listpack, from.string()?)?;
    let (live, _deleted) = (node.integer::<usize>()?, node.integer::<usize>()?);
    let shared = read_fields(rows, &mut node, 1)?;
    require(node.integer::<i64>()? == 0)?;
    let length_before = stream.length;
    while node.has_more() {
        let flags: i64 = node.integer()?;
        let millis = base.millis.wrapping_add_signed(node.integer()?);
        let id = Id { millis, sequence: base.sequence.wrapping_add_signed(node.integer()?) };
        let (has_shared, mut fields) = (flags & HAS_SHARED_FIELDS != 0, Vec::new());
        if has_shared {
            rows.charge_work(shared.len())?;
            for field in &shared {
                fields.extend([field.clone(), node.string()?]);
            }
        } else {
            fields = read_fields(rows, &mut node, 2)?;
        }
        require(node.integer::<usize>()? == element_count(&fields, has_shared))?;
        if flags & IS_DELETED == 0 {
            require(id > stream.last_entry)?;
            check_rows(stream.length + 1)?;
            stream.insert(rows, &Entry { id, fields })?;
        }
    }
    Ok(require(stream.length - length_before == live)?)
}

/// Reads a positive number of fields, and `width` elements for each.
fn read_fields(rows: &Rows<'_, '_>, node: &mut Elements, width: usize) -> Outcome<Vec<Bytes>> {
    let count = node.integer::<usize>()?.saturating_mul(width);
    require(count > 0)?;
    // An empty field takes far more memory than its encoding does.
    rows.charge_work(count)?;
    Ok((0..count).map(|_| node.string()).collect::<Result<_, _>>()?)
}

fn restore_group(
    rows: &mut Rows<'_, '_>,
    stream: &mut Stream,
    from: &mut Reader,
    format: Format,
    count_rows: &mut dyn FnMut(usize) -> Outcome,
) -> Outcome {
    count_rows(1)?;
    let mut group = Group::create(stream, from.string()?)?;
    require(Group::open(rows, stream, &group.name)?.is_none())?;
    group.last_id = read_id(from)?;
    group.entries_read = match format {
        Format::Original => stream.added_up_to(group.last_id),
        _ => i64::try_from(from.number()?).ok(),
    };
    let mut unassigned = BTreeMap::new();
    for _ in 0..from.number()? {
        count_rows(2)?;
        rows.charge_work(1)?;
        let id = Id::decode(&from.chunk::<16>()?);
        require(unassigned.insert(id, (read_time(from)?, read_counter(from)?)).is_none())?;
    }
    for _ in 0..from.number()? {
        count_rows(1)?;
        let name = from.string()?;
        require(group.set_seen(rows, &name, read_time(from)?)?)?;
        if format >= Format::ActiveTimes {
            read_time(from)?;
        }
        for _ in 0..from.number()? {
            let id = Id::decode(&from.chunk::<16>()?);
            let (delivered_at_ms, deliveries) =
                unassigned.remove(&id).ok_or(ReplyError::DumpFormat)?;
            let pending = Pending { id, consumer: name.clone(), delivered_at_ms, deliveries };
            group.assign(rows, &pending, None)?;
        }
    }
    if format >= Format::Releases && from.number()? > 0 {
        return reject(UNSUPPORTED);
    }
    require(unassigned.is_empty())?;
    group.save(rows)
}

fn read_id(from: &mut Reader) -> Result<Id, ReplyError> {
    Ok(Id { millis: from.number()?, sequence: from.number()? })
}

/// Reads a counter. Redis's counters are unsigned, whereas Breccia's saturate at `i64::MAX`.
fn read_counter(from: &mut Reader) -> Result<i64, ReplyError> {
    Ok(i64::try_from(from.number()?).unwrap_or(i64::MAX))
}

/// Reads a time in Unix milliseconds. A time before 1970 becomes 0.
fn read_time(from: &mut Reader) -> Result<i64, ReplyError> {
    Ok(i64::from_le_bytes(from.chunk()?).max(0))
}
