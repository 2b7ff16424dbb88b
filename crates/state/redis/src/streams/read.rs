//! XREAD and XREADGROUP.

use breccia_types::kv::Direction;
use breccia_types::strings::StringRefusal;
use bytes::Bytes;

use super::count_or_all;
use super::group::{Group, Pending};
use super::id::{Id, Interval};
use super::stream::{Entry, Stream};
use crate::arguments::Arguments;
use crate::blocking;
use crate::encoder::{Encoder, Protocol};
use crate::error::{ReplyError, shown};
use crate::number::{integer, parse_integer};
use crate::rows::{ApplyError, Caller, Outcome, Rows, reject};

/// The number of entries per stream that a blocked client receives at most, unless COUNT is given.
const DEFAULT_BLOCKED_COUNT: usize = 1_000;

/// The arguments of XREAD or XREADGROUP.
#[derive(Debug, Default)]
struct Request {
    /// The maximum number of entries per stream.
    count: usize,
    timeout_ms: Option<u64>,
    /// The name of the group; `None` in XREAD.
    group: Option<Bytes>,
    consumer: Bytes,
    skips_pending: bool,
    /// The position of the first key.
    first_key: usize,
    /// The number of keys, which are followed by as many ids.
    keys: usize,
}

/// The entries found so far, encoded with the keys of their streams.
struct Found {
    streams: usize,
    encoded: Encoder,
}

pub(super) fn xread(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let request = Request::parse(rows, arguments, false)?;
    let (mut found, mut retry) = (Found::new(reply.protocol), Vec::<Bytes>::new());
    for at in request.first_key..request.first_key + request.keys {
        let stream = open(rows, arguments.bytes(at))?;
        let after = match arguments.get(at + request.keys) {
            b"$" => {
                let last_id = stream.as_ref().map_or(Id::ZERO, |stream| stream.state.last_id);
                if retry.is_empty() {
                    retry.extend(arguments.bytes_from(0));
                }
                if let Some(word) = retry.get_mut(at + request.keys) {
                    *word = last_id.to_string().into();
                }
                last_id
            }
            b">" => {
                return reject(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                );
            }
            id => Id::parse(id)?,
        };
        if let Some(stream) = stream.filter(|stream| stream.last_entry > after) {
            let interval = Interval::after(after);
            let entries = stream.entries(rows, interval, Direction::Forward, request.count)?;
            Entry::reply_all(&entries, found.add(stream.key()));
        }
    }
    if let (0, Some(timeout_ms)) = (found.streams, request.timeout_ms) {
        blocking::block(rows, timeout_ms, retry);
    }
    found.reply(reply);
    Ok(())
}

pub(super) fn xreadgroup(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let request = Request::parse(rows, arguments, true)?;
    let Some(name) = &request.group else {
        return reject("ERR Missing GROUP option for XREADGROUP");
    };
    let mut found = Found::new(reply.protocol);
    for at in request.first_key..request.first_key + request.keys {
        let (stream, mut group) = open_group(rows, arguments.bytes(at), name)?;
        let history = match arguments.get(at + request.keys) {
            b">" if stream.last_entry <= group.last_id => continue,
            b">" => None,
            b"$" => {
                return reject(
                    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read \
                     the history of this consumer by specifying a proper ID, or use the > ID to \
                     get new messages. The $ ID would just return an empty result set.",
                );
            }
            id => Some(Id::parse(id)?),
        };
        group.touch(rows, stream.key(), &request.consumer)?;
        let encoded = found.add(stream.key());
        match history {
            None => Entry::reply_all(&request.deliver(rows, &stream, &mut group)?, encoded),
            Some(after) => {
                let entries = request.redeliver(rows, &stream, &mut group, after)?;
                reply_history(&entries, encoded);
            }
        }
        group.save(rows)?;
        stream.save(rows, "")?;
    }
    if let (0, Some(timeout_ms)) = (found.streams, request.timeout_ms) {
        blocking::block(rows, timeout_ms, Vec::new());
    }
    found.reply(reply);
    Ok(())
}

impl Request {
    fn parse(rows: &Rows<'_, '_>, arguments: Arguments<'_>, has_group: bool) -> Outcome<Self> {
        let (mut request, mut at) = (Self { count: usize::MAX, ..Self::default() }, 1);
        loop {
            let left = arguments.len().saturating_sub(at + 1);
            if left > 0 && arguments.is(at, "STREAMS") {
                break;
            } else if left > 0 && arguments.is(at, "BLOCK") {
                request.timeout_ms = Some(timeout_ms(rows, arguments, at + 1)?);
                at += 2;
            } else if left > 0 && arguments.is(at, "COUNT") {
                request.count = count_or_all(integer(arguments.get(at + 1))?);
                at += 2;
            } else if left > 1 && arguments.is(at, "GROUP") {
                only_with_group("GROUP", has_group)?;
                request.group = Some(arguments.bytes(at + 1));
                request.consumer = arguments.bytes(at + 2);
                at += 3;
            } else if arguments.is(at, "NOACK") {
                only_with_group("NOACK", has_group)?;
                request.skips_pending = true;
                at += 1;
            } else {
                return Err(ReplyError::Syntax.into());
            }
        }
        let left = arguments.len() - at - 1;
        if !left.is_multiple_of(2) {
            return reject(
                "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be \
                 specified.",
            );
        }
        if request.count == usize::MAX && rows.scope.caller == Caller::BlockedClient {
            request.count = DEFAULT_BLOCKED_COUNT;
        }
        Ok(Self { first_key: at + 1, keys: left / 2, ..request })
    }

    /// Delivers the entries after the group's last id to the consumer.
    fn deliver(
        &self,
        rows: &mut Rows<'_, '_>,
        stream: &Stream,
        group: &mut Group,
    ) -> Outcome<Vec<Entry>> {
        let interval = Interval::after(group.last_id);
        let entries = stream.entries(rows, interval, Direction::Forward, self.count)?;
        let delivered_at_ms = rows.now().as_millis();
        for &Entry { id, .. } in &entries {
            group.advance(stream, id);
            if !self.skips_pending {
                // The entry can be pending already if XGROUP SETID has moved the group back.
                let previous = group.pending(rows, id)?;
                let consumer = self.consumer.clone();
                let pending = Pending { id, consumer, delivered_at_ms, deliveries: 1 };
                group.assign(rows, &pending, previous.as_ref())?;
            }
        }
        Ok(entries)
    }

    /// Delivers the consumer's pending entries after an id again. An entry that is no longer in the
    /// stream is returned without fields.
    fn redeliver(
        &self,
        rows: &mut Rows<'_, '_>,
        stream: &Stream,
        group: &mut Group,
        after: Id,
    ) -> Outcome<Vec<Entry>> {
        let Some(consumer) = group.consumer(rows, &self.consumer)? else { return Ok(Vec::new()) };
        let history =
            group.list_pending(rows, consumer.backlog, Interval::after(after), self.count)?;
        let (mut entries, delivered_at_ms) = (Vec::new(), rows.now().as_millis());
        for previous in history {
            let entry = stream.entry(rows, previous.id)?;
            if entry.is_some() {
                let deliveries = previous.deliveries.saturating_add(1);
                let pending = Pending { delivered_at_ms, deliveries, ..previous.clone() };
                group.assign(rows, &pending, Some(&previous))?;
            }
            entries.push(entry.unwrap_or(Entry { id: previous.id, fields: Vec::new() }));
        }
        Ok(entries)
    }
}

fn only_with_group(option: &str, has_group: bool) -> Outcome {
    if has_group {
        return Ok(());
    }
    let text = format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    );
    Err(ReplyError::Message(text).into())
}

/// Parses the value of BLOCK.
fn timeout_ms(rows: &Rows<'_, '_>, arguments: Arguments<'_>, at: usize) -> Outcome<u64> {
    if rows.scope.caller == Caller::Script {
        let name = shown(arguments.get(0));
        let text = format!("ERR {name} command is not allowed with BLOCK option from scripts");
        return Err(ReplyError::Message(text).into());
    }
    let millis = parse_integer(arguments.get(at)).ok_or(ReplyError::TimeoutNotAnInteger)?;
    if millis < 0 {
        return Err(ReplyError::NegativeTimeout.into());
    }
    match millis.checked_add(rows.now().as_millis()) {
        Some(_) => Ok(millis.unsigned_abs()),
        None => reject("ERR timeout is out of range"),
    }
}

/// Opens a stream. For a client that is already blocked, a key of another type counts as missing.
fn open(rows: &Rows<'_, '_>, key: Bytes) -> Outcome<Option<Stream>> {
    match Stream::open(rows, key) {
        Err(ApplyError::Refused(StringRefusal::WrongType))
            if rows.scope.caller == Caller::BlockedClient =>
        {
            Ok(None)
        }
        opened => opened,
    }
}

fn open_group(rows: &Rows<'_, '_>, key: Bytes, name: &[u8]) -> Outcome<(Stream, Group)> {
    let is_blocked = rows.scope.caller == Caller::BlockedClient;
    let stream = match open(rows, key.clone()) {
        Err(ApplyError::Refused(StringRefusal::WrongType)) if is_blocked => None,
        opened => opened?,
    };
    match stream {
        Some(stream) => match Group::open(rows, &stream, name)? {
            Some(group) => return Ok((stream, group)),
            None if is_blocked => {
                return reject(
                    "NOGROUP the consumer group this client was blocked on no longer exists",
                );
            }
            None => {}
        },
        None if is_blocked => return reject("UNBLOCKED the stream key no longer exists"),
        None => {}
    }
    let (key, name) = (shown(&key), shown(name));
    let text = format!(
        "NOGROUP No such key '{key}' or consumer group '{name}' in XREADGROUP with GROUP option"
    );
    Err(ReplyError::Message(text).into())
}

fn reply_history(entries: &[Entry], reply: &mut Encoder) {
    reply.array(entries.len());
    for entry in entries {
        if entry.fields.is_empty() {
            reply.array(2);
            entry.id.reply(reply);
            reply.null_array();
        } else {
            entry.reply(reply);
        }
    }
}

impl Found {
    fn new(protocol: Protocol) -> Self {
        Self { streams: 0, encoded: Encoder::new(protocol) }
    }

    /// Starts the part of one stream, and returns the encoder for its array of entries.
    fn add(&mut self, key: &[u8]) -> &mut Encoder {
        self.streams += 1;
        if self.encoded.protocol == Protocol::Resp2 {
            self.encoded.array(2);
        }
        self.encoded.bulk(key);
        &mut self.encoded
    }

    fn reply(&self, reply: &mut Encoder) {
        match (self.streams, reply.protocol) {
            (0, _) => reply.null_array(),
            (streams, Protocol::Resp2) => reply.array(streams),
            (streams, Protocol::Resp3) => reply.map(streams),
        }
        reply.raw(self.encoded.bytes());
    }
}
