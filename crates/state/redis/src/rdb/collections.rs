//! Converts between collections and payloads. DUMP writes the plainest encoding of each kind, which
//! Redis repacks according to its own settings.

use std::ops::ControlFlow;

use breccia_store::collection::{Item, Kind, decode_score};
use breccia_types::Level;
use bytes::Bytes;

use super::packed::Packing::{Intset, Listpack, Ziplist};
use super::packed::{Elements, Packing};
use super::{Payload, Reader, UNSUPPORTED, Writer, check_rows, fields, require};
use crate::collection::elements::End;
use crate::collection::{Collection, field_expiry};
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
pub(super) const VALKEY_VERSION_MIN: u16 = 80;
/// The number of members that DUMP reads at a time.
const PAGE_MEMBERS: usize = 1_024;
/// Checking this many rows of a payload counts as one access to a row.
const CHECKED_ROWS_PER_WORK: usize = 8;

/// The meaning of a payload's type.
enum Encoding {
    Members(Kind, Layout),
    Stream(Format),
}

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
}

type OnMember<'f> = &'f mut dyn FnMut(Item) -> Outcome;

/// The payload of a collection.
pub(crate) fn dump(rows: &Rows<'_, '_>, collection: &Collection) -> Outcome<Vec<u8>> {
    if field_expiry::earliest(&collection.head).is_some() {
        return fields::dump(rows, collection);
    }
    let kind = collection.head.kind;
    let mut to = Writer::new(match kind {
        Kind::Bitmap => return reject(UNSUPPORTED),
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
    if rows.scope.level >= Level::REDIS_FUNCTIONS
        && let Some(format) = fields::Format::of(payload)
    {
        return fields::restore(rows, key, &mut payload.value, format);
    }
    let (encoding, from) = (encoding_of(payload)?, &mut payload.value);
    let (kind, layout) = match encoding {
        Encoding::Members(kind, layout) => (kind, layout),
        Encoding::Stream(format) => return stream::restore(rows, key, from, format),
    };
    // Pending rows take far more memory than the payload, so a first pass checks it without writing.
    let (mut again, mut count) = (from.clone(), 0_usize);
    visit(kind, layout, from, &mut |_| {
        count += if kind == Kind::SortedSet { 2 } else { 1 };
        check_rows(count)?;
        rows.charge_work(usize::from(count.is_multiple_of(CHECKED_ROWS_PER_WORK)))
    })?;
    require(from.is_empty() && count > 0)?;
    let mut collection = Collection::empty(key, kind);
    visit(kind, layout, &mut again, &mut |item| match kind {
        Kind::List => collection.push(rows, End::Right, item.name),
        _ => Ok(require(collection.insert(rows, item)?.is_none())?),
    })?;
    Ok(collection)
}

fn encoding_of(payload: &Payload) -> Outcome<Encoding> {
    let is_of_redis = payload.version < VALKEY_VERSION_MIN;
    Ok(match payload.value_type {
        LIST => Encoding::Members(Kind::List, Layout::Plain),
        10 => Encoding::Members(Kind::List, Layout::Packed(Ziplist)),
        14 => Encoding::Members(Kind::List, Layout::Ziplists),
        18 => Encoding::Members(Kind::List, Layout::Nodes),
        SET => Encoding::Members(Kind::Set, Layout::Plain),
        11 => Encoding::Members(Kind::Set, Layout::Packed(Intset)),
        20 => Encoding::Members(Kind::Set, Layout::Packed(Listpack)),
        HASH => Encoding::Members(Kind::Hash, Layout::Plain),
        13 => Encoding::Members(Kind::Hash, Layout::Packed(Ziplist)),
        16 => Encoding::Members(Kind::Hash, Layout::Packed(Listpack)),
        SORTED_SET => Encoding::Members(Kind::SortedSet, Layout::Plain),
        12 => Encoding::Members(Kind::SortedSet, Layout::Packed(Ziplist)),
        17 => Encoding::Members(Kind::SortedSet, Layout::Packed(Listpack)),
        15 => Encoding::Stream(Format::Original),
        STREAM => Encoding::Stream(Format::Counters),
        21 => Encoding::Stream(Format::ActiveTimes),
        26 if is_of_redis => Encoding::Stream(Format::Producers),
        27 if is_of_redis => Encoding::Stream(Format::Releases),
        _ => return reject(UNSUPPORTED),
    })
}

fn visit(kind: Kind, layout: Layout, from: &mut Reader, on_member: OnMember<'_>) -> Outcome {
    let parts = if matches!(layout, Layout::Packed(_)) { 1 } else { from.number()? };
    (0..parts).try_for_each(|_| match layout {
        Layout::Plain => visit_plain(kind, from, on_member),
        Layout::Packed(packing) => visit_packed(kind, packing, from, on_member),
        Layout::Ziplists => visit_packed(kind, Ziplist, from, on_member),
        Layout::Nodes => match from.number()? {
            1 => visit_plain(kind, from, on_member),
            2 => visit_packed(kind, Listpack, from, on_member),
            _ => Err(ReplyError::DumpFormat.into()),
        },
    })
}

fn visit_plain(kind: Kind, from: &mut Reader, on_member: OnMember<'_>) -> Outcome {
    let name = from.string()?;
    let item = match kind {
        Kind::Hash => Item { name, value: from.string()? },
        Kind::SortedSet => {
            let score = f64::from_le_bytes(from.chunk()?);
            require(!score.is_nan())?;
            scored(name, score)
        }
        _ => Item { name, value: Bytes::new() },
    };
    on_member(item)
}

fn visit_packed(
    kind: Kind,
    packing: Packing,
    from: &mut Reader,
    on_member: OnMember<'_>,
) -> Outcome {
    let mut elements = Elements::new(packing, from.string()?)?;
    while elements.has_more() {
        let name = elements.string()?;
        let item = match kind {
            Kind::Hash => Item { name, value: elements.string()? },
            Kind::SortedSet => {
                scored(name, parse_double(&elements.string()?).ok_or(ReplyError::DumpFormat)?)
            }
            _ => Item { name, value: Bytes::new() },
        };
        on_member(item)?;
    }
    Ok(())
}
