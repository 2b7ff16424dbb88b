//! Collections as JSON *parts*, in which they are paged, exported and imported.
//!
//! ```text
//! {"type":"hash","version":7,"members":[{"member":"f","value":"v"}]}
//! {"type":"list","version":7,"members":[{"value":"a","index":0}]}
//! ```
//!
//! All parts of one pass over a collection have the version that the collection had at its start.
//! An import keeps that version as the revision of the head, and so recognizes the other parts.

pub mod absent;
mod continuity;

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use breccia_store::collection::{Body, Item, Kind, encode_score, json};
use breccia_types::kv::Direction;
use breccia_types::limits::VALUE_BYTES_MAX;
use breccia_types::redis::{CommandList, Database};
use breccia_types::strings::StringRefusal;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{Level, Timestamp};
use bytes::Bytes;
use serde_json::Value as Json;
use serde_json::value::RawValue;

pub use self::continuity::Continuity;
use crate::arguments::Arguments;
use crate::bits::paged::pages_of;
use crate::collection::elements::{self, End, FIRST_POSITION, position_of};
use crate::collection::layout::{Section, suffix_of};
use crate::collection::{Collection, continue_if};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::hashes::expiry::MILLIS_MAX;
use crate::messages::events::EventClass;
use crate::number::{integer, parse_double};
use crate::rows::{ApplyError, Entry, Outcome, Rows, Value};
use crate::table::{Spec, commands, execute};
use crate::{batch, bits, streams};

/// These commands are internal: clients cannot call them.
pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "export" 4 [READ] FIRST execute(export), "" "O(N)" "Returns a part of a collection.";
    "import" 5 [WRITE DENY_OOM BLIND] FIRST execute(import),
        "" "O(N)" "Stores a part of a collection.";
    "import-absent" 5 [WRITE DENY_OOM BLIND] FIRST execute(absent::import_if_absent),
        "" "O(N)" "Stores a part of a collection, unless its key has another value.";
};

/// The maximum number of members that can be requested for one part.
pub const PART_MEMBERS_MAX: usize = 1_000;
/// A part ends when its members have reached this size, in bytes.
const PART_BYTES: usize = 1 << 20;
/// The greatest index of an imported element of a list.
const INDEX_MAX: u64 = 1 << 48;

/// Creates the command that reads about `count` members from a cursor on. The empty cursor is the
/// start. The reply is null if the collection is missing, and otherwise an array of the part and
/// the next cursor, which is null after the last part.
#[must_use]
pub fn export_command(database: Database, key: &[u8], cursor: &[u8], count: usize) -> CommandList {
    let count = count.clamp(1, PART_MEMBERS_MAX).to_string();
    batch::internal(database, key, &[b"export", key, cursor, count.as_bytes()])
}

/// Creates the command that stores a part. The part replaces the value of the key, unless that
/// value is a collection of the same type and version. [`Continuity`] reads the reply.
#[must_use]
pub fn import_command(
    database: Database,
    key: &[u8],
    part: &[u8],
    version: Timestamp,
    expires_at: Option<Timestamp>,
) -> CommandList {
    let version = version.as_micros().to_string();
    let expiry = expires_at.map(|at| at.as_micros().to_string()).unwrap_or_default();
    batch::internal(database, key, &[b"import", key, part, version.as_bytes(), expiry.as_bytes()])
}

/// The JSON objects of a part's members, and the position of the next member if there is one.
pub(crate) type Page = (Vec<Vec<u8>>, Option<Vec<u8>>);

/// The progress of a pass over a collection.
#[derive(Debug)]
struct Cursor {
    kind: Kind,
    version: Timestamp,
    /// The position of the next member, in a form that depends on the kind. Empty at the start.
    position: Bytes,
}

impl Cursor {
    fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        let mut to = Writer::new(&mut encoded);
        to.put_u8(self.kind as u8);
        to.put_zigzag(self.version.as_micros());
        to.put_bytes(&self.position);
        encoded
    }

    fn decode(encoded: Bytes) -> Result<Self, DecodeError> {
        let mut from = Reader::new(encoded);
        let kind = Kind::take(&mut from)?;
        let version = Timestamp::from_micros(from.take_zigzag()?);
        let position = from.take_bytes()?;
        from.finish()?;
        Ok(Self { kind, version, position })
    }
}

/// `export key cursor count`
fn export(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let key = arguments.bytes(1);
    let resumed = Some(arguments.bytes(2)).filter(|cursor| !cursor.is_empty()).map(Cursor::decode);
    let resumed = resumed.transpose().map_err(|_| ReplyError::InvalidCursor)?;
    let count = usize::try_from(integer(arguments.get(3))?).unwrap_or(1).clamp(1, PART_MEMBERS_MAX);
    let (head, cursor) = match (rows.entry(&key)?.map(|entry| entry.value), resumed) {
        (Some(Value::Collection(head)), Some(cursor)) if head.kind == cursor.kind => (head, cursor),
        (Some(value), None) if pages_of(&value).is_some_and(|it| it.count <= VALUE_BYTES_MAX) => {
            return Err(StringRefusal::WrongType.into());
        }
        (Some(Value::Collection(head)), None) => {
            let cursor = Cursor { kind: head.kind, version: head.revision, position: Bytes::new() };
            (head, cursor)
        }
        (Some(Value::String(_)), None) => return Err(StringRefusal::WrongType.into()),
        _ => {
            reply.null();
            return Ok(());
        }
    };
    let collection = Collection { head, ..Collection::empty(key, cursor.kind) };
    let (members, next) = match cursor.kind {
        Kind::Stream => streams::export_page(rows, &collection, &cursor.position, count)?,
        Kind::Bitmap => bits::transfer::export_page(rows, &collection, &cursor.position, count)?,
        Kind::List => page_of_elements(rows, &collection, &cursor.position, count)?,
        Kind::Hash | Kind::Set | Kind::SortedSet => {
            page_of_members(rows, &collection, &cursor.position, count)?
        }
    };
    let (kind, version) = (cursor.kind.name(), cursor.version.as_micros());
    let start = format!(r#"{{"type":"{kind}","version":{version},"members":["#);
    let next = next.map(|position| Cursor { position: position.into(), ..cursor }.encode());
    reply.array(2);
    reply.bulk(&[start.as_bytes(), &members.join(&b','), b"]}"].concat());
    reply.optional(next.as_deref());
    Ok(())
}

/// Reads members of a hash, set or sorted set. The position is the cursor of a scan.
fn page_of_members(
    rows: &Rows<'_, '_>,
    collection: &Collection,
    position: &[u8],
    count: usize,
) -> Outcome<Page> {
    let object = |item: &Item| -> Outcome<_> {
        let mut object = Vec::new();
        json::put_member(&mut object, collection.head.kind, &item.name, &item.value);
        if let Some(at) = collection.field_expiry(rows, &item.name)? {
            json::add_field_expiry(&mut object, at.as_millis());
        }
        Ok(object)
    };
    let (mut items, mut next) = collection.page(rows, position_of(position), count)?;
    let (mut objects, mut bytes) = (Vec::new(), 0);
    for member in items.iter().map(object) {
        let member = member?;
        bytes += member.len();
        // A long member gets a part of its own, so that the part fits in a row.
        if bytes > PART_BYTES && !objects.is_empty() {
            break;
        }
        objects.push(member);
    }
    if objects.len() < items.len() {
        (items, next) = collection.page(rows, position_of(position), objects.len())?;
        // The shorter page also counts expired fields, so it may have fewer members.
        objects.truncate(items.len());
        for item in items.iter().skip(objects.len()) {
            objects.push(object(item)?);
        }
    }
    Ok((objects, (next != 0).then(|| next.to_be_bytes().to_vec())))
}

/// Reads elements of a list. The position is that of the next element's row, followed by its index,
/// so that pushes and pops between two pages neither skip nor repeat an element.
fn page_of_elements(
    rows: &Rows<'_, '_>,
    list: &Collection,
    position: &[u8],
    count: usize,
) -> Outcome<Page> {
    let (start, index) = position.split_at_checked(size_of::<u64>()).unwrap_or_default();
    let first_index = position_of(index).min(INDEX_MAX);
    let (mut objects, mut bytes, mut next) = (Vec::new(), 0, None);
    let mut offer = |at: u64, value: &[u8], count: usize| {
        let index = first_index + objects.len() as u64;
        let mut object = br#"{"value":"#.to_vec();
        json::put_bytes(&mut object, value);
        object.extend_from_slice(format!(r#","index":{index}}}"#).as_bytes());
        bytes += object.len();
        if objects.len() >= count || bytes > PART_BYTES && !objects.is_empty() {
            next = Some([at.to_be_bytes(), index.to_be_bytes()].concat());
        } else {
            objects.push(object);
        }
        continue_if(next.is_none())
    };
    match &list.head.body {
        // The elements of a small list have no lasting positions, so they are returned together.
        Body::Small(_) => {
            list.visit(rows, End::Left, 0, |at, value| offer(at, value, usize::MAX))?
        }
        Body::Large(large) => {
            let mut bounds = rows.place(large).prefixed(Section::Elements, &large.high);
            bounds.lower = elements::key(rows, large, position_of(start.max(&large.low)));
            if bounds.lower < bounds.upper {
                rows.scan_member_rows(&bounds, Direction::Forward, |raw, value| {
                    Ok(offer(position_of(suffix_of(raw)), value, count))
                })?;
            }
        }
    }
    Ok((objects, next))
}

/// A decoded part.
#[derive(Debug)]
struct Part {
    kind: Kind,
    members: Vec<Json>,
    /// Whether the part is a whole collection, as in the row of a small one.
    is_whole: bool,
}

impl Part {
    fn parse(text: &[u8], level: Level) -> Outcome<Self> {
        let mut part: Json = serde_json::from_slice(text)
            .map_err(|_| invalid("the value of a row with a version must be a JSON object"))?;
        let name = part.get("type").and_then(Json::as_str);
        let mut kinds =
            Kind::stored().filter(|it| *it != Kind::Bitmap || level >= Level::REDIS_FUNCTIONS);
        let kind = kinds.find(|kind| Some(kind.name()) == name);
        let kind =
            kind.ok_or_else(|| invalid("\"type\" must be hash, list, set, zset or stream"))?;
        let Some(Json::Array(mut members)) = part.get_mut("members").map(Json::take) else {
            return Err(invalid(
                "\"members\" must be an array. A scan omits the members of large collections; \
                 an export includes them",
            ));
        };
        if kind == Kind::SortedSet {
            keep_scores_as_text(text, &mut members)
                .ok_or_else(|| invalid("each member must be a JSON object"))?;
        }
        let is_whole = !matches!(kind, Kind::Stream | Kind::Bitmap)
            && part.get("count").and_then(Json::as_u64) == Some(members.len() as u64)
            && members.iter().all(|member| member.get("index").is_none());
        Ok(Self { kind, members, is_whole })
    }

    /// The time at which the last of the members expires.
    fn last_expiry(&self) -> Timestamp {
        let expiry = |member: &Json| Timestamp::from_millis(member.get("expires_at")?.as_i64()?);
        let times = self.members.iter().map(|member| expiry(member).unwrap_or(Timestamp::MAX));
        times.max().unwrap_or(Timestamp::MIN)
    }
}

/// Replaces each numeric score with its text in the part, because `serde_json` does not always
/// parse a number to the nearest float.
fn keep_scores_as_text(part: &[u8], members: &mut [Json]) -> Option<()> {
    type Object<'p> = BTreeMap<String, &'p RawValue>;
    let part: Object<'_> = serde_json::from_slice(part).ok()?;
    let originals: Vec<Object<'_>> = serde_json::from_str(part.get("members")?.get()).ok()?;
    for (member, original) in members.iter_mut().zip(originals) {
        if let Some(score @ Json::Number(_)) = member.get_mut("score") {
            *score = original.get("score")?.get().into();
        }
    }
    Some(())
}

/// `import key part version expiry`, with times in microseconds. The expiry may be empty. The reply
/// is OK or, for one of several parts, three integers: whether the part found its collection, the
/// current time, and the time at which the last of the part's members expires.
fn import(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let time = |text| integer(text).map(Timestamp::from_micros);
    let (key, version) = (arguments.bytes(1), time(arguments.get(3))?);
    let expires_at = Some(arguments.get(4)).filter(|at| !at.is_empty()).map(time).transpose()?;
    rows.charge(arguments.get(2).len())?;
    let part = Part::parse(arguments.get(2), rows.scope.level)?;
    let was_found = store(rows, &key, &part, version, expires_at)?;
    if part.is_whole || rows.has_passed(expires_at) || rows.scope.level < Level::GUARDED_LOADS {
        reply.ok();
    } else {
        reply.array(3);
        reply.integer(was_found.into());
        reply.integer(rows.now().as_micros());
        reply.integer(part.last_expiry().min(expires_at.unwrap_or(Timestamp::MAX)).as_micros());
    }
    Ok(())
}

/// Stores a part, and makes `version` the revision of its collection. Returns whether other parts
/// had started that collection.
fn store(
    rows: &mut Rows<'_, '_>,
    key: &Bytes,
    part: &Part,
    version: Timestamp,
    expires_at: Option<Timestamp>,
) -> Outcome<bool> {
    if rows.has_passed(expires_at) {
        return rows.delete(key).map(|_| false);
    }
    let mut collection = open_for(rows, key, part, version)?;
    let was_found = collection.exists;
    for member in &part.members {
        match part.kind {
            Kind::Stream => streams::import_member(rows, &mut collection, member)?,
            Kind::Bitmap => bits::transfer::import_member(rows, &mut collection, member)?,
            Kind::List if part.is_whole => {
                collection.push(rows, End::Right, field(member, "value")?)?
            }
            Kind::List => import_element(rows, &mut collection, member, version)?,
            Kind::Hash if rows.scope.level >= Level::REDIS_FUNCTIONS => {
                import_field(rows, &mut collection, member)?;
            }
            Kind::Hash | Kind::Set | Kind::SortedSet => {
                collection.insert(rows, item_of(part.kind, member)?)?;
            }
        }
    }
    if part.kind == Kind::Stream {
        collection.make_large(rows)?;
    } else if collection.is_empty() {
        return Ok(was_found);
    }
    collection.head.revision = version;
    rows.put_entry(key, &Entry { value: Value::Collection(collection.head), expires_at })?;
    rows.notify(EventClass::Generic, "restore", key);
    if matches!(part.kind, Kind::List | Kind::SortedSet | Kind::Stream) {
        rows.signal_ready(part.kind, key);
    }
    Ok(was_found)
}

/// Opens the collection that other parts of the same import have started. Any other value of the
/// key is deleted.
fn open_for(
    rows: &mut Rows<'_, '_>,
    key: &Bytes,
    part: &Part,
    version: Timestamp,
) -> Outcome<Collection> {
    let empty = Collection::empty(key.clone(), part.kind);
    if let Some(Entry { value: Value::Collection(head), .. }) = rows.entry(key)?
        && (head.kind, head.revision, part.is_whole) == (part.kind, version, false)
        && (head.kind != Kind::List
            || matches!(&head.body, Body::Large(large) if large.state == import_mark(version)))
    {
        return Ok(Collection { head, exists: true, ..empty });
    }
    rows.delete(key)?;
    Ok(empty)
}

/// The state of a list whose positions follow from the indexes of this version. The list that was
/// exported has the same revision, but its elements may be at other positions.
fn import_mark(version: Timestamp) -> Bytes {
    Bytes::copy_from_slice(&version.as_micros().to_be_bytes())
}

/// Stores an element at the position of its index. Elements that have not arrived leave holes.
fn import_element(
    rows: &mut Rows<'_, '_>,
    list: &mut Collection,
    member: &Json,
    version: Timestamp,
) -> Outcome {
    let index = member.get("index").and_then(Json::as_u64).filter(|index| *index <= INDEX_MAX);
    let index = index.ok_or_else(|| {
        invalid("each member of a list needs an \"index\", unless \"count\" is their number")
    })?;
    let (position, value) = (FIRST_POSITION + index, field(member, "value")?);
    list.make_large(rows)?;
    let Body::Large(large) = &mut list.head.body else { return Ok(()) };
    if large.count == 0 {
        large.state = import_mark(version);
    }
    let raw = elements::key(rows, large, position);
    let is_within = (position_of(&large.low)..=position_of(&large.high)).contains(&position);
    match is_within && rows.get_member_row(&raw)?.is_some() {
        true => rows.put_member_row(raw, &value),
        false => elements::add(rows, large, position, &value),
    }
}

fn import_field(rows: &mut Rows<'_, '_>, hash: &mut Collection, member: &Json) -> Outcome {
    let time = |millis: &Json| {
        let millis = millis.as_i64().filter(|millis| (0..=MILLIS_MAX).contains(millis));
        let millis =
            millis.ok_or_else(|| invalid("\"expires_at\" must be milliseconds since 1970"));
        millis.map(|millis| Timestamp::from_micros(millis * 1_000))
    };
    let (item, expires_at) = (item_of(Kind::Hash, member)?, member.get("expires_at").map(time));
    hash.insert_field(rows, item, expires_at.transpose()?).map(drop)
}

fn item_of(kind: Kind, member: &Json) -> Outcome<Item> {
    let name = field(member, "member")?;
    let value = match kind {
        Kind::Hash => field(member, "value")?,
        Kind::SortedSet => {
            let score = member.get("score").and_then(Json::as_str);
            let score = score.and_then(|text| parse_double(text.as_bytes()));
            let score =
                score.ok_or_else(|| invalid("\"score\" must be a number, \"inf\" or \"-inf\""))?;
            Bytes::copy_from_slice(&encode_score(score))
        }
        Kind::List | Kind::Set | Kind::Stream | Kind::Bitmap => Bytes::new(),
    };
    Ok(Item { name, value })
}

pub(crate) fn field(member: &Json, name: &str) -> Outcome<Bytes> {
    bytes_of(member.get(name).ok_or_else(|| invalid(&format!("a member has no \"{name}\"")))?)
}

/// Decodes a JSON string, or an object with the base64 form of the bytes.
pub(crate) fn bytes_of(value: &Json) -> Outcome<Bytes> {
    if let Some(text) = value.as_str() {
        return Ok(Bytes::copy_from_slice(text.as_bytes()));
    }
    let encoded = value.get("base64").and_then(Json::as_str);
    let decoded = encoded.and_then(|encoded| STANDARD.decode(encoded).ok()).map(Bytes::from);
    decoded.ok_or_else(|| invalid("names and values must be strings, or objects with \"base64\""))
}

pub(crate) fn invalid(reason: &str) -> ApplyError {
    ReplyError::Message(format!("ERR invalid part of a collection: {reason}")).into()
}
