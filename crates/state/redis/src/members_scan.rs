//! Reads the members of a collection from a snapshot, a page at a time, for SQL.
//!
//! ```text
//! cursor   kind u8 | hash cursor u64             a hash, set or sorted set
//!          kind u8 | position u64 | index u64    a list
//!          kind u8 | cursor of an export         a stream
//! ```

use breccia_store::collection::{Body, Item, Kind, decode_score, malformed};
use breccia_store::{Reader, StoreError, Transaction};
use breccia_types::Timestamp;
use breccia_types::kv::Direction;
use breccia_types::redis::Database;
use bytes::Bytes;
use serde_json::Value as Json;

use crate::collection::elements::position_of;
use crate::collection::layout::{Section, suffix_of};
use crate::collection::{Collection, continue_if};
use crate::rows::{ApplyError, Entry, Outcome, Rows, Scope, Value};
use crate::streams;

/// The number of members after which a page ends.
const PAGE_MEMBERS: usize = 256;
/// The size of a list's elements after which a page ends. The other kinds have their own limits.
const PAGE_BYTES: usize = 256 << 10;

/// A member of a collection of any kind.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    /// The kind of the collection.
    pub kind: Kind,
    /// The field or member, the index of an element in decimal digits, or the id of an entry.
    pub name: Bytes,
    /// The value of a field, an element, or the fields of an entry as a JSON object.
    pub value: Option<Bytes>,
    /// The score in a sorted set.
    pub score: Option<f64>,
}

/// Some members of a collection.
#[derive(Debug, Default)]
pub struct Page {
    /// The members, which may be none even if more follow.
    pub members: Vec<Member>,
    /// The cursor of the remaining members, if there may be any.
    pub next: Option<Vec<u8>>,
}

/// Reads the members of a key from a cursor on; the empty cursor is the start. The page is empty if
/// the key holds no collection, or one of another kind than when the cursor was returned.
///
/// # Errors
/// [`StoreError`] if the shard or the cursor cannot be read.
pub fn page(
    (shard, now): (&dyn Reader, Timestamp),
    database: Database,
    key: &[u8],
    cursor: &[u8],
) -> Result<Page, StoreError> {
    let mut transaction = Transaction::new(shard);
    transaction.begin(now);
    let scope = Scope { database, is_read: true, ..Scope::default() };
    let rows = Rows::within(&mut transaction, scope, usize::MAX);
    read(&rows, key, cursor).map_err(|error| match error {
        ApplyError::Store(error) => error,
        _ => malformed(),
    })
}

fn read(rows: &Rows<'_, '_>, key: &[u8], cursor: &[u8]) -> Outcome<Page> {
    let Some(Entry { value: Value::Collection(head), .. }) = rows.entry(key)? else {
        return Ok(Page::default());
    };
    let kind = head.kind;
    let cursor = match cursor.split_first() {
        Some((tag, _)) if *tag != kind as u8 => return Ok(Page::default()),
        Some((_, rest)) => rest,
        None => cursor,
    };
    let empty = Collection::empty(Bytes::copy_from_slice(key), kind);
    let collection = Collection { head, exists: true, ..empty };
    let Page { members, next } = match kind {
        Kind::Hash | Kind::Set | Kind::SortedSet => named(rows, &collection, cursor)?,
        Kind::List => elements(rows, &collection, cursor)?,
        Kind::Bitmap => Page::default(),
        Kind::Stream => entries(rows, &collection, cursor)?,
    };
    Ok(Page { members, next: next.map(|next| [&[kind as u8], next.as_slice()].concat()) })
}

fn named(rows: &Rows<'_, '_>, collection: &Collection, cursor: &[u8]) -> Outcome<Page> {
    let kind = collection.head.kind;
    let (items, next) = collection.page(rows, position_of(cursor), PAGE_MEMBERS)?;
    let member = |Item { name, value }| {
        let score = (kind == Kind::SortedSet).then(|| decode_score(&value));
        Member { kind, name, value: (kind == Kind::Hash).then_some(value), score }
    };
    let next = (next != 0).then(|| next.to_be_bytes().to_vec());
    Ok(Page { members: items.into_iter().map(member).collect(), next })
}

/// Continues at a position, because finding an index in a list with holes takes a scan.
fn elements(rows: &Rows<'_, '_>, list: &Collection, cursor: &[u8]) -> Outcome<Page> {
    let member = |index: u64, value| Member {
        kind: Kind::List,
        name: index.to_string().into(),
        value: Some(value),
        score: None,
    };
    let (position, index) = cursor.split_at_checked(size_of::<u64>()).unwrap_or_default();
    let (mut index, mut bytes, mut page) = (position_of(index), 0, Page::default());
    let large = match &list.head.body {
        Body::Large(large) => large,
        Body::Small(items) => {
            let rest = (0..).zip(items).filter(|(at, _)| *at >= index);
            page.members.extend(rest.map(|(at, item)| member(at, item.name.clone())));
            return Ok(page);
        }
    };
    let end = (position_of(&large.high) + 1).to_be_bytes();
    let bounds = rows.place(large).between(Section::Elements, position.max(&large.low), &end);
    rows.scan_member_rows(&bounds, Direction::Forward, |raw, value| {
        if page.members.len() >= PAGE_MEMBERS || bytes >= PAGE_BYTES {
            page.next = Some([suffix_of(raw), &index.to_be_bytes()].concat());
        } else {
            page.members.push(member(index, Bytes::copy_from_slice(value)));
            (index, bytes) = (index + 1, bytes + value.len());
        }
        Ok(continue_if(page.next.is_none()))
    })?;
    Ok(page)
}

fn entries(rows: &Rows<'_, '_>, stream: &Collection, cursor: &[u8]) -> Outcome<Page> {
    let (objects, next) = streams::export_page(rows, stream, cursor, PAGE_MEMBERS)?;
    let mut members = Vec::new();
    for object in objects {
        let object: Json = serde_json::from_slice(&object).map_err(|_| malformed())?;
        // The consumer groups follow the last entry.
        if object.get("group").is_some() {
            return Ok(Page { members, next: None });
        }
        if let Some(Json::String(id)) = object.get("id")
            && let Some(Json::Array(fields)) = object.get("fields")
        {
            let (name, value) = (id.clone().into(), Some(as_object(fields).into()));
            members.push(Member { kind: Kind::Stream, name, value, score: None });
        }
    }
    Ok(Page { members, next })
}

/// Formats alternating fields and values as a JSON object, which keeps repeated fields.
fn as_object(fields: &[Json]) -> String {
    let pair = |[field, value]: &[Json; 2]| match field {
        Json::String(_) => format!("{field}:{value}"),
        // The name of a member must be a string, so a binary field is named by its JSON form.
        _ => format!("{}:{value}", Json::String(field.to_string())),
    };
    format!("{{{}}}", fields.as_chunks().0.iter().map(pair).collect::<Vec<_>>().join(","))
}
