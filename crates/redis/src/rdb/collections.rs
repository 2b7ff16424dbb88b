//! Converts between collections and payloads. DUMP writes the plainest encoding of each kind, which
//! Redis repacks according to its own settings.

use std::ops::ControlFlow;

use breccia_store::collection::{Item, Kind, decode_score};
use bytes::Bytes;

use super::packed::Packing::{Intset, Listpack, Ziplist};
use super::packed::{Elements, Packing};
use super::{Payload, Reader, UNSUPPORTED, Writer, require};
use crate::collection::Collection;
use crate::collection::elements::End;
use crate::error::ReplyError;
use crate::number::parse_double;
use crate::rows::{Outcome, Rows, reject};
use crate::sorted_sets::scored;
use crate::streams::payload::{self as stream, Format};

const LIST: u8 = 1;
const SET: u8 = 2;
const HASH: u8 = 4;
const SORTED_SET: u8 = 5;
const STREAM: u8 = 19;
/// Payloads from this version on are Valkey's, whose types above 21 differ from Redis's.
const VALKEY_VERSION_MIN: u16 = 80;
/// The number of members that DUMP reads at a time.
const PAGE_MEMBERS: usize = 1_024;

/// The arrangement of the members in a payload.
#[derive(Debug, Clone, Copy)]
enum Layout {
    /// A count, and then each member.
    Plain,
    /// One packed sequence.
    Packed(Packing),
    /// A count, and then that many ziplists.
    Ziplists,
    /// A count, and then that many nodes, each of which is one element or a listpack.
    Nodes,
    Stream(Format),
}

/// The payload of a collection.
pub(crate) fn dump(rows: &Rows<'_, '_>, collection: &Collection) -> Outcome<Vec<u8>> {
    let kind = collection.head.kind;
    let mut to = Writer::new(match kind {
        Kind::List => LIST,
        Kind::Set => SET,
        Kind::Hash => HASH,
        Kind::SortedSet => SORTED_SET,
        Kind::Stream => STREAM,
    });
    match kind {
        Kind::Stream => stream::dump(rows, collection, &mut to)?,
        Kind::List => {
            to.count(collection.len());
            collection.visit(rows, End::Left, 0, |_, element| {
                to.string(element);
                ControlFlow::Continue(())
            })?;
        }
        _ => dump_members(rows, collection, &mut to)?,
    }
    Ok(to.finish())
}

fn dump_members(rows: &Rows<'_, '_>, collection: &Collection, to: &mut Writer) -> Outcome {
    to.count(collection.len());
    let mut cursor = Some(0);
    while let Some(start) = cursor {
        let (items, next) = collection.page(rows, start, PAGE_MEMBERS)?;
        for Item { name, value } in items {
            to.string(&name);
            match collection.head.kind {
                Kind::Hash => to.string(&value),
                Kind::SortedSet => to.raw(&decode_score(&value).to_le_bytes()),
                _ => {}
            }
        }
        cursor = (next != 0).then_some(next);
    }
    Ok(())
}

/// Builds the collection in a payload. The caller saves it, or undoes the writes after an error.
pub(crate) fn restore(
    rows: &mut Rows<'_, '_>,
    key: Bytes,
    payload: &mut Payload,
) -> Outcome<Collection> {
    let (kind, layout) = layout_of(payload)?;
    let (mut collection, from) = (Collection::empty(key, kind), &mut payload.value);
    let target = &mut collection;
    match layout {
        Layout::Stream(format) => stream::restore(rows, target, from, format)?,
        Layout::Packed(packing) => add_packed(rows, target, from, packing)?,
        Layout::Plain => (0..from.number()?).try_for_each(|_| add_plain(rows, target, from))?,
        Layout::Ziplists => {
            (0..from.number()?).try_for_each(|_| add_packed(rows, target, from, Ziplist))?
        }
        Layout::Nodes => (0..from.number()?).try_for_each(|_| match from.number()? {
            1 => add_plain(rows, target, from),
            2 => add_packed(rows, target, from, Listpack),
            _ => Err(ReplyError::DumpFormat.into()),
        })?,
    }
    require(from.is_empty() && (kind == Kind::Stream || !collection.is_empty()))?;
    Ok(collection)
}

fn layout_of(payload: &Payload) -> Outcome<(Kind, Layout)> {
    let is_of_redis = payload.version < VALKEY_VERSION_MIN;
    Ok(match payload.value_type {
        LIST => (Kind::List, Layout::Plain),
        10 => (Kind::List, Layout::Packed(Ziplist)),
        14 => (Kind::List, Layout::Ziplists),
        18 => (Kind::List, Layout::Nodes),
        SET => (Kind::Set, Layout::Plain),
        11 => (Kind::Set, Layout::Packed(Intset)),
        20 => (Kind::Set, Layout::Packed(Listpack)),
        HASH => (Kind::Hash, Layout::Plain),
        13 => (Kind::Hash, Layout::Packed(Ziplist)),
        16 => (Kind::Hash, Layout::Packed(Listpack)),
        SORTED_SET => (Kind::SortedSet, Layout::Plain),
        12 => (Kind::SortedSet, Layout::Packed(Ziplist)),
        17 => (Kind::SortedSet, Layout::Packed(Listpack)),
        15 => (Kind::Stream, Layout::Stream(Format::Original)),
        STREAM => (Kind::Stream, Layout::Stream(Format::Counters)),
        21 => (Kind::Stream, Layout::Stream(Format::ActiveTimes)),
        26 if is_of_redis => (Kind::Stream, Layout::Stream(Format::Producers)),
        27 if is_of_redis => (Kind::Stream, Layout::Stream(Format::Releases)),
        _ => return reject(UNSUPPORTED),
    })
}

fn add_plain(rows: &mut Rows<'_, '_>, target: &mut Collection, from: &mut Reader) -> Outcome {
    let name = from.string()?;
    let item = match target.head.kind {
        Kind::Hash => Item { name, value: from.string()? },
        Kind::SortedSet => {
            let score = f64::from_le_bytes(from.chunk()?);
            require(!score.is_nan())?;
            scored(name, score)
        }
        _ => Item { name, value: Bytes::new() },
    };
    add(rows, target, item)
}

fn add_packed(
    rows: &mut Rows<'_, '_>,
    target: &mut Collection,
    from: &mut Reader,
    packing: Packing,
) -> Outcome {
    rows.charge_work(1)?;
    let mut elements = Elements::new(packing, from.string()?)?;
    while elements.has_more() {
        let name = elements.string()?;
        let item = match target.head.kind {
            Kind::Hash => Item { name, value: elements.string()? },
            Kind::SortedSet => {
                scored(name, parse_double(&elements.string()?).ok_or(ReplyError::DumpFormat)?)
            }
            _ => Item { name, value: Bytes::new() },
        };
        add(rows, target, item)?;
    }
    Ok(())
}

fn add(rows: &mut Rows<'_, '_>, target: &mut Collection, item: Item) -> Outcome {
    match target.head.kind {
        Kind::List => target.push(rows, End::Right, item.name),
        _ => Ok(require(target.insert(rows, item)?.is_none())?),
    }
}
