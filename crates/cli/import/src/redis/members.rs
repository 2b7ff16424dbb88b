//! Reads the members of a collection in pages, as the JSON objects of an export.

use breccia_command::exit::Failure;
use breccia_store::collection::json::{add_field_expiry, put_member};
use breccia_store::collection::{Kind, encode_score};
use bytes::Bytes;

use super::connection::Connection;
use super::reply::Reply;
use super::stream::StreamCursor;

/// The number of members in the first page, whose sizes are unknown.
const FIRST_PAGE_MEMBERS: usize = 100;
const PAGE_MEMBERS_MAX: usize = 1_000;
/// The size that a page should have.
const PAGE_BYTES: usize = 1 << 20;

/// The reply of HPEXPIRETIME for a field that does not expire.
const NO_EXPIRY: i64 = -1;

/// A member as a JSON object. The element of a list has no index yet.
pub(super) type Member = Vec<u8>;

/// The members of a collection that have not been returned yet.
pub(super) struct Members {
    key: Bytes,
    pub(super) kind: Kind,
    cursor: Cursor,
    page_members: usize,
}

enum Cursor {
    /// The members have been read already.
    Whole(Vec<Member>),
    /// The command that scans the collection, and its cursor.
    Scan(&'static [u8], Bytes),
    Index(usize),
    Stream(StreamCursor),
    End,
}

impl Members {
    /// `whole` contains all members, if they have been read already.
    pub(super) fn new(key: Bytes, kind: Kind, whole: Option<Vec<Member>>) -> Self {
        let scan = |command| Cursor::Scan(command, Bytes::from_static(b"0"));
        let cursor = match (whole, kind) {
            (Some(members), _) => Cursor::Whole(members),
            (None, Kind::Hash) => scan(b"HSCAN"),
            (None, Kind::Set) => scan(b"SSCAN"),
            (None, Kind::SortedSet) => scan(b"ZSCAN"),
            (None, Kind::List) => Cursor::Index(0),
            (None, Kind::Bitmap) => Cursor::End,
            (None, Kind::Stream) => Cursor::Stream(StreamCursor::default()),
        };
        Self { key, kind, cursor, page_members: FIRST_PAGE_MEMBERS }
    }

    /// Returns the next page, which may be empty, or `None` at the end.
    pub(super) async fn next(
        &mut self,
        connection: &mut Connection,
    ) -> Result<Option<Vec<Member>>, Failure> {
        let (key, count) = (&self.key, self.page_members);
        let page = match std::mem::replace(&mut self.cursor, Cursor::End) {
            Cursor::End => return Ok(None),
            Cursor::Whole(members) => members,
            Cursor::Scan(command, cursor) => {
                let count = count.to_string();
                let words = [command, key, &cursor, b"COUNT", count.as_bytes()];
                let (next, items) = connection.ask_about_key(&words).await?.into_page();
                self.cursor = next.map_or(Cursor::End, |next| Cursor::Scan(command, next));
                match self.kind == Kind::Hash && connection.reads_field_expiries {
                    true => with_expiries(connection, key, items).await?,
                    false => encode(self.kind, items),
                }
            }
            Cursor::Index(index) => {
                let [first, last] = [index, index + count - 1].map(|it| it.to_string());
                let words: [&[u8]; _] = [b"LRANGE", key, first.as_bytes(), last.as_bytes()];
                let page = encode(self.kind, connection.ask_about_key(&words).await?);
                if page.len() == count {
                    self.cursor = Cursor::Index(index + count);
                }
                page
            }
            Cursor::Stream(mut cursor) => {
                let Some(page) = cursor.next(connection, key, count).await? else {
                    return Ok(None);
                };
                self.cursor = Cursor::Stream(cursor);
                page
            }
        };
        if let Some(average) = page.iter().map(Vec::len).sum::<usize>().checked_div(page.len()) {
            // The sizes of a few members say little about the others.
            let most = PAGE_MEMBERS_MAX.min(FIRST_PAGE_MEMBERS.max(10 * page.len()));
            self.page_members = (PAGE_BYTES / average.max(1)).clamp(1, most);
        }
        Ok(Some(page))
    }
}

/// Encodes the fields in a page of a hash together with their expiry times.
async fn with_expiries(
    connection: &mut Connection,
    key: &[u8],
    page: Reply,
) -> Result<Vec<Member>, Failure> {
    let items: Vec<_> = page.into_items().map(Reply::into_bytes).collect();
    let (fields, mut members) = (items.as_chunks::<2>().0, Vec::new());
    if fields.is_empty() {
        return Ok(members);
    }
    let count = fields.len().to_string();
    let mut words = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
    words.extend(fields.iter().map(|[name, _]| name.as_ref()));
    for ([name, value], time) in
        fields.iter().zip(connection.ask_about_key(&words).await?.into_items())
    {
        let mut member = Vec::new();
        put_member(&mut member, Kind::Hash, name, value);
        match time.parse() {
            Some(millis @ 0..) => add_field_expiry(&mut member, millis),
            Some(NO_EXPIRY) => {}
            // The field has expired or was deleted since the scan.
            _ => continue,
        }
        members.push(member);
    }
    Ok(members)
}

/// Encodes the members of a hash, list, set or sorted set that a reply contains.
pub(super) fn encode(kind: Kind, reply: Reply) -> Vec<Member> {
    let (mut items, mut members) = (reply.into_items(), Vec::new());
    while let Some(name) = items.next() {
        let value = match kind {
            Kind::Hash => items.next().unwrap_or_default().into_bytes(),
            Kind::SortedSet => {
                let score = items.next().and_then(|score| score.parse()).unwrap_or_default();
                Bytes::copy_from_slice(&encode_score(score))
            }
            Kind::List | Kind::Set | Kind::Stream | Kind::Bitmap => Bytes::new(),
        };
        let mut member = Vec::new();
        put_member(&mut member, kind, &name.into_bytes(), &value);
        members.push(member);
    }
    members
}
