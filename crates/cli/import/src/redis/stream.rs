//! Reads a stream: its counters, its entries, and its groups with their pending entries.

use breccia_command::exit::Failure;
use breccia_store::collection::json::put_bytes;
use breccia_types::time::{Clock, SystemClock};
use bytes::Bytes;

use super::connection::Connection;
use super::members::Member;
use super::reply::Reply;

const FIRST_ID: &str = "0-0";

/// The part of a stream that is read next.
#[derive(Default)]
pub(super) enum StreamCursor {
    #[default]
    Counters,
    /// The entries from this id on.
    Entries(String),
    Groups,
    /// The last of these groups, and then the others. Without a position, the group's consumers
    /// are next; otherwise its pending entries.
    Within(Vec<Bytes>, Option<PendingPosition>),
}

/// How far the pending entries of a group have been read.
pub(super) struct PendingPosition {
    /// The id of the next entry.
    from: String,
    /// Whether a consumer with an empty name has been returned. After XNACK, an entry has no
    /// consumer, and is reported with an empty name. The copy needs a consumer of that name.
    has_unnamed_consumer: bool,
}

impl StreamCursor {
    /// Returns the next page, with up to `count` entries, or `None` at the end.
    pub(super) async fn next(
        &mut self,
        connection: &mut Connection,
        key: &[u8],
        count: usize,
    ) -> Result<Option<Vec<Member>>, Failure> {
        let limit = count.to_string();
        let page = match self {
            Self::Counters => {
                let info = connection.ask_about_key(&[b"XINFO", b"STREAM", key]).await?;
                *self = Self::Entries(FIRST_ID.to_owned());
                return Ok((info != Reply::Null).then(|| vec![counters(&info)]));
            }
            Self::Entries(from) => {
                let words: [&[u8]; _] =
                    [b"XRANGE", key, from.as_bytes(), b"+", b"COUNT", limit.as_bytes()];
                let entries = connection.ask_about_key(&words).await?;
                *self = id_after(&entries, count).map_or(Self::Groups, Self::Entries);
                entries.into_items().map(entry).collect()
            }
            Self::Groups => {
                let groups = connection.ask_about_key(&[b"XINFO", b"GROUPS", key]).await?;
                let (names, page) = groups.into_items().map(|it| (name(&it), group(&it))).unzip();
                *self = Self::Within(names, None);
                page
            }
            Self::Within(groups, position) => {
                let Some(group) = groups.last().cloned() else { return Ok(None) };
                let Some(PendingPosition { from, has_unnamed_consumer }) = position else {
                    let words: [&[u8]; _] = [b"XINFO", b"CONSUMERS", key, &group];
                    let consumers: Vec<_> =
                        connection.ask_about_key(&words).await?.into_items().collect();
                    let has_unnamed_consumer = consumers.iter().any(|it| name(it).is_empty());
                    *position =
                        Some(PendingPosition { from: FIRST_ID.to_owned(), has_unnamed_consumer });
                    return Ok(Some(consumers.iter().map(|it| consumer(&group, it)).collect()));
                };
                let words: [&[u8]; _] =
                    [b"XPENDING", key, &group, from.as_bytes(), b"+", limit.as_bytes()];
                let entries = connection.ask_about_key(&words).await?;
                let (next, mut page) = (id_after(&entries, count), Vec::new());
                for entry in entries.into_items() {
                    let (consumer, member) = pending(&group, entry);
                    if consumer.is_empty() && !std::mem::replace(has_unnamed_consumer, true) {
                        page.push(of_group(&group, Some(consumer), r#""seen_at":0"#));
                    }
                    page.push(member);
                }
                let has_unnamed_consumer = *has_unnamed_consumer;
                *position = next.map(|from| PendingPosition { from, has_unnamed_consumer });
                groups.pop_if(|_| position.is_none());
                page
            }
        };
        Ok(Some(page))
    }
}

/// The id at which the next page starts, if this page is full. Redis 6.0 has no exclusive ranges.
fn id_after(page: &Reply, count: usize) -> Option<String> {
    let Reply::Array(entries) = page else { return None };
    let Reply::Array(last) = entries.last().filter(|_| entries.len() >= count)? else {
        return None;
    };
    let (millis, sequence) = parse_id(last.first()?)?;
    Some(match sequence.checked_add(1) {
        Some(sequence) => format!("{millis}-{sequence}"),
        None => format!("{}-0", millis.checked_add(1)?),
    })
}

fn parse_id(reply: &Reply) -> Option<(u64, u64)> {
    let text: String = reply.parse()?;
    let (millis, sequence) = text.split_once('-')?;
    millis.parse().ok().zip(sequence.parse().ok())
}

/// An id as a JSON string.
fn id(reply: &Reply) -> String {
    let (millis, sequence) = parse_id(reply).unwrap_or_default();
    format!(r#""{millis}-{sequence}""#)
}

fn name(info: &Reply) -> Bytes {
    info.field("name").clone().into_bytes()
}

/// Converts an idle time to Unix milliseconds. A negative one belongs to an entry that XNACK has
/// released, which any consumer may claim at once.
fn before_now(idle: &Reply) -> i64 {
    match idle.parse().unwrap_or_default() {
        ..0 => 0,
        idle => SystemClock.wall().as_millis().saturating_sub(idle).max(0),
    }
}

fn counters(info: &Reply) -> Member {
    // Redis 6 reports neither the number of added entries nor the greatest deleted id.
    let added = info.field("entries-added").parse::<u64>().or_else(|| info.field("length").parse());
    format!(
        r#"{{"stream":{{"last_id":{},"entries_added":{},"max_deleted_id":{}}}}}"#,
        id(info.field("last-generated-id")),
        added.unwrap_or_default(),
        id(info.field("max-deleted-entry-id")),
    )
    .into_bytes()
}

fn entry(entry: Reply) -> Member {
    let [entry_id, fields] = entry.into_tuple();
    let mut json = format!(r#"{{"id":{},"fields":["#, id(&entry_id)).into_bytes();
    for (index, field) in fields.into_items().enumerate() {
        json.extend_from_slice(if index == 0 { b"" } else { b"," });
        put_bytes(&mut json, &field.into_bytes());
    }
    json.extend_from_slice(b"]}");
    json
}

fn group(info: &Reply) -> Member {
    let read = info.field("entries-read").parse::<u64>();
    let read = read.map_or_else(|| "null".to_owned(), |read| read.to_string());
    let rest =
        format!(r#""last_id":{},"entries_read":{read}"#, id(info.field("last-delivered-id")));
    of_group(&name(info), None, &rest)
}

fn consumer(group: &[u8], info: &Reply) -> Member {
    of_group(group, Some(name(info)), &format!(r#""seen_at":{}"#, before_now(info.field("idle"))))
}

/// Returns the consumer of a pending entry, and the entry.
fn pending(group: &[u8], entry: Reply) -> (Bytes, Member) {
    let [entry_id, consumer, idle, deliveries] = entry.into_tuple();
    let rest = format!(
        r#""pending":{},"delivered_at":{},"deliveries":{}"#,
        id(&entry_id),
        before_now(&idle),
        deliveries.parse::<u64>().unwrap_or_default(),
    );
    let consumer = consumer.into_bytes();
    (consumer.clone(), of_group(group, Some(consumer), &rest))
}

fn of_group(group: &[u8], consumer: Option<Bytes>, rest: &str) -> Member {
    let mut json = br#"{"group":"#.to_vec();
    put_bytes(&mut json, group);
    if let Some(consumer) = consumer {
        json.extend_from_slice(br#","consumer":"#);
        put_bytes(&mut json, &consumer);
    }
    json.extend_from_slice(format!(",{rest}}}").as_bytes());
    json
}
