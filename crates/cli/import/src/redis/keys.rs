//! Reads the types, values and expiry times of many keys in a few round trips.

use std::time::Duration;

use breccia_command::exit::Failure;
use breccia_store::collection::Kind;
use breccia_types::Timestamp;
use breccia_types::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use breccia_types::time::{Clock, SystemClock};
use bytes::Bytes;

use super::connection::Connection;
use super::members::{self, Members};
use super::reply::Reply;

/// The maximum number of keys in a pipeline.
pub(super) const KEYS_TOGETHER_MAX: usize = 1_000;
/// A collection with at most this many members is read with a single command.
const WHOLE_MEMBERS_MAX: usize = 128;
/// The size that is assumed for a member before it is read.
const MEMBER_BYTES_ASSUMED: usize = 256;
/// The estimated size of the values after which a pipeline ends.
const GROUP_BYTES: usize = 4 << 20;

/// A key whose value has not been read yet.
pub(super) struct Described {
    pub(super) key: Bytes,
    shape: Shape,
    /// The number of bytes or members.
    length: usize,
    /// Whether the key is a hash whose fields may expire, so that it must be read in pages.
    may_have_field_expiries: bool,
}

enum Shape {
    Missing,
    String,
    Collection(Kind),
    LeftOut(String),
}

/// A key with its value.
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) content: Content,
    pub(super) expires_at: Option<Timestamp>,
}

/// The value of a key.
pub(super) enum Content {
    Missing,
    String(Bytes),
    Collection(Box<Members>),
    /// The key cannot be copied. The text completes "12 keys …".
    LeftOut(String),
}

/// The keys that a server does not have.
#[derive(Default)]
pub(super) struct Lookup {
    pub(super) missing: Vec<Bytes>,
    /// The keys that belong to another master of a Redis Cluster.
    pub(super) redirected: Vec<Bytes>,
}

impl Described {
    /// The estimated size of the value.
    pub(super) const fn bytes(&self) -> usize {
        match self.shape {
            Shape::String => self.length,
            Shape::Collection(_) => self.length.saturating_mul(MEMBER_BYTES_ASSUMED),
            Shape::Missing | Shape::LeftOut(_) => 0,
        }
    }

    /// The command that reads the whole value, unless that must be read in pages.
    fn read_command(&self) -> Option<Vec<&[u8]>> {
        let key = &self.key;
        Some(match self.shape {
            Shape::String => vec![b"GET", key],
            _ if self.length > WHOLE_MEMBERS_MAX || self.may_have_field_expiries => return None,
            Shape::Collection(Kind::Hash) => vec![b"HGETALL", key],
            Shape::Collection(Kind::List) => vec![b"LRANGE", key, b"0", b"-1"],
            Shape::Collection(Kind::Set) => vec![b"SMEMBERS", key],
            Shape::Collection(Kind::SortedSet) => vec![b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
            _ => return None,
        })
    }
}

impl Shape {
    fn of(key: &[u8], type_name: &str) -> Self {
        match (type_name, Kind::ALL.into_iter().find(|kind| kind.name() == type_name)) {
            ("none", _) => Self::Missing,
            _ if key.len() > KEY_BYTES_MAX => {
                Self::LeftOut(format!("with a name of more than {KEY_BYTES_MAX} bytes"))
            }
            ("string", _) => Self::String,
            (_, Some(kind)) => Self::Collection(kind),
            (_, None) => Self::LeftOut(format!("of type {}", type_name.escape_debug())),
        }
    }

    const fn length_command(&self) -> Option<&'static [u8]> {
        Some(match self {
            Self::String | Self::Collection(Kind::Bitmap) => b"STRLEN",
            Self::Collection(Kind::Hash) => b"HLEN",
            Self::Collection(Kind::List) => b"LLEN",
            Self::Collection(Kind::Set) => b"SCARD",
            Self::Collection(Kind::SortedSet) => b"ZCARD",
            Self::Collection(Kind::Stream) => b"XLEN",
            Self::Missing | Self::LeftOut(_) => return None,
        })
    }
}

/// The reason why a key with a long string or member is left out.
pub(super) fn too_long() -> String {
    format!("with a value or member of more than {} MiB", VALUE_BYTES_MAX >> 20)
}

/// Leaves out the keys that the server reports as missing, and the hashes without fields.
pub(super) async fn existing(
    connection: &mut Connection,
    keys: Vec<Bytes>,
) -> Result<Vec<Bytes>, Failure> {
    keys.iter().for_each(|key| connection.add(&[b"TYPE", key]));
    let mut found = Vec::with_capacity(keys.len());
    let mut hashes = Vec::new();
    for key in keys {
        let type_name: String = connection.receive_about_key().await?.parse().unwrap_or_default();
        match type_name.as_str() {
            "none" => {}
            "hash" => hashes.push(key),
            _ => found.push(key),
        }
    }
    found.extend(with_fields(connection, hashes).await?);
    Ok(found)
}

/// Leaves out the hashes whose fields have all expired. Valkey reports their type and length until
/// it removes them, so each hash is scanned up to its first field.
async fn with_fields(
    connection: &mut Connection,
    hashes: Vec<Bytes>,
) -> Result<Vec<Bytes>, Failure> {
    struct Scan {
        key: Bytes,
        cursor: Bytes,
    }
    let start = |key| Scan { key, cursor: Bytes::from_static(b"0") };
    let mut scans: Vec<Scan> = hashes.into_iter().map(start).collect();
    let mut found = Vec::with_capacity(scans.len());
    while !scans.is_empty() {
        for Scan { key, cursor } in &scans {
            connection.add(&[b"HSCAN", key, cursor, b"COUNT", b"10"]);
        }
        for Scan { key, .. } in std::mem::take(&mut scans) {
            let (next, fields) = connection.receive_about_key().await?.into_page();
            if fields.into_items().next().is_some() {
                found.push(key);
            } else if let Some(cursor) = next {
                scans.push(Scan { key, cursor });
            }
        }
    }
    Ok(found)
}

/// Finds the keys that the server does not have.
pub(super) async fn look_up(
    connection: &mut Connection,
    keys: &[Bytes],
) -> Result<Lookup, Failure> {
    let mut lookup = Lookup::default();
    for keys in keys.chunks(KEYS_TOGETHER_MAX) {
        keys.iter().for_each(|key| connection.add(&[b"TYPE", key]));
        for key in keys {
            match connection.receive().await? {
                Reply::Text(type_name) if type_name == "none" => lookup.missing.push(key.clone()),
                Reply::Error(text) if text.starts_with("MOVED") => {
                    lookup.redirected.push(key.clone());
                }
                Reply::Error(text) => return Err(connection.rejected(&text)),
                _ => {}
            }
        }
    }
    Ok(lookup)
}

/// Finds the types and lengths of up to [`KEYS_TOGETHER_MAX`] keys.
pub(super) async fn describe(
    connection: &mut Connection,
    keys: &[Bytes],
) -> Result<Vec<Described>, Failure> {
    keys.iter().for_each(|key| connection.add(&[b"TYPE", key]));
    let mut all = Vec::with_capacity(keys.len());
    for key in keys {
        let name: String = connection.receive_about_key().await?.parse().unwrap_or_default();
        let (key, shape) = (key.clone(), Shape::of(key, &name));
        let may_have_field_expiries = name == "hash" && connection.reads_field_expiries;
        all.push(Described { key, shape, length: 0, may_have_field_expiries });
    }
    for Described { key, shape, .. } in &all {
        shape.length_command().into_iter().for_each(|name| connection.add(&[name, key]));
    }
    for described in all.iter_mut().filter(|it| it.shape.length_command().is_some()) {
        described.length = connection.receive_about_key().await?.parse().unwrap_or_default();
        if matches!(described.shape, Shape::String) && described.length > VALUE_BYTES_MAX {
            described.shape = Shape::LeftOut(too_long());
        }
    }
    Ok(all)
}

/// Removes as many keys from `described` as fit in one pipeline, and reads them. The members of
/// large collections are read later, on demand.
///
/// A key that changes meanwhile may be read in part, or as missing.
pub(super) async fn read_some(
    connection: &mut Connection,
    described: &mut Vec<Described>,
) -> Result<Vec<Entry>, Failure> {
    let (mut group, mut bytes) = (Vec::new(), 0_usize);
    while let Some(next) = described.pop_if(|_| bytes < GROUP_BYTES) {
        bytes = bytes.saturating_add(next.bytes());
        connection.add(&[b"PTTL", &next.key]);
        next.read_command().into_iter().for_each(|words| connection.add(&words));
        group.push(next);
    }
    let mut entries = Vec::with_capacity(group.len());
    for described in group {
        let millis: Option<u64> = connection.receive_about_key().await?.parse();
        let expires_at =
            millis.map(|it| SystemClock.wall().saturating_add(Duration::from_millis(it)));
        let whole = match described.read_command() {
            Some(_) => Some(connection.receive_about_key().await?),
            None => None,
        };
        let Described { key, shape, .. } = described;
        let content = match (shape, whole) {
            (Shape::String, Some(Reply::Text(value))) if value.len() > VALUE_BYTES_MAX => {
                Content::LeftOut(too_long())
            }
            (Shape::String, Some(Reply::Text(value))) => Content::String(value),
            (Shape::Missing | Shape::String, _) => Content::Missing,
            (Shape::LeftOut(reason), _) => Content::LeftOut(reason),
            (Shape::Collection(kind), whole) => {
                let whole = whole.map(|reply| members::encode(kind, reply));
                Content::Collection(Box::new(Members::new(key.clone(), kind, whole)))
            }
        };
        entries.push(Entry { key, content, expires_at });
    }
    Ok(entries)
}
