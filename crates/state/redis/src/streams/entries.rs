//! XADD, XTRIM, XLEN, XRANGE, XREVRANGE, XDEL and XSETID.

use breccia_store::collection::Kind;
use breccia_types::kv::Direction;

use super::count_or_all;
use super::id::{Id, Interval};
use super::stream::{Entry, Stream};
use crate::arguments::Arguments;
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::messages::events::EventClass;
use crate::number::integer;
use crate::rows::{Outcome, Rows, reject};

/// The number of entries that trimming with `~` removes at most, unless LIMIT is given.
const DEFAULT_TRIM_LIMIT: i64 = 10_000;

/// The options that XADD and XTRIM share.
#[derive(Debug, Default)]
struct Options {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<i64>,
    must_exist: bool,
    /// The position of the first argument that is not an option.
    end: usize,
}

/// The entries that trimming keeps.
#[derive(Debug, Clone, Copy)]
enum Threshold {
    MaxLength(usize),
    MinId(Id),
}

/// The id that XADD is asked to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NewId {
    Automatic,
    /// The sequence number is automatic.
    Millis(u64),
    Exact(Id),
}

pub(super) fn xadd(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let options = Options::parse(arguments, true)?;
    let has_id = options.end < arguments.len();
    let wanted = if has_id { NewId::parse(arguments.get(options.end))? } else { NewId::Automatic };
    options.check()?;
    let fields: Vec<_> = arguments.bytes_from(options.end + 1).collect();
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(ReplyError::Arity { command: "xadd" }.into());
    }
    if wanted == NewId::Exact(Id::ZERO) {
        return reject("ERR The ID specified in XADD must be greater than 0-0");
    }
    let mut collection = rows.open(arguments.bytes(1), Kind::Stream)?;
    if options.must_exist && !collection.exists {
        reply.null();
        return Ok(());
    }
    let mut stream = Stream::of_or_new(rows, &mut collection)?;
    let now_ms = u64::try_from(rows.now().as_millis()).unwrap_or_default();
    let id = wanted.resolve(stream.state.last_id, now_ms)?;
    stream.insert(rows, &Entry { id, fields })?;
    stream.state.entries_added = stream.state.entries_added.saturating_add(1);
    let trimmed = options.trim(rows, &mut stream)?;
    stream.save(rows, "xadd")?;
    if trimmed > 0 {
        rows.notify(EventClass::Stream, "xtrim", arguments.get(1));
    }
    rows.signal_ready(Kind::Stream, arguments.get(1));
    id.reply(reply);
    Ok(())
}

pub(super) fn xtrim(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let options = Options::parse(arguments, false)?;
    if options.end < arguments.len() {
        return Err(ReplyError::Syntax.into());
    }
    if options.threshold.is_none() && matches!(options.limit, None | Some(0)) {
        return reject("ERR syntax error, XTRIM must be called with a trimming strategy");
    }
    options.check()?;
    let mut trimmed = 0;
    if let Some(mut stream) = Stream::open(rows, arguments.bytes(1))? {
        trimmed = options.trim(rows, &mut stream)?;
        if trimmed > 0 {
            stream.save(rows, "xtrim")?;
        }
    }
    reply.count(trimmed);
    Ok(())
}

impl Options {
    fn parse(arguments: Arguments<'_>, is_add: bool) -> Outcome<Self> {
        let mut options = Self { end: 2, ..Self::default() };
        loop {
            let at = options.end;
            let has_value = at + 1 < arguments.len();
            if has_value && (arguments.is(at, "MAXLEN") || arguments.is(at, "MINID")) {
                options.parse_threshold(arguments)?;
            } else if has_value && arguments.is(at, "LIMIT") {
                let limit = integer(arguments.get(at + 1))?;
                if limit < 0 {
                    return reject("ERR The LIMIT argument must be >= 0.");
                }
                (options.limit, options.end) = (Some(limit), at + 2);
            } else if is_add && arguments.is(at, "NOMKSTREAM") {
                (options.must_exist, options.end) = (true, at + 1);
            } else {
                return Ok(options);
            }
        }
    }

    fn parse_threshold(&mut self, arguments: Arguments<'_>) -> Outcome {
        if self.threshold.is_some() {
            return reject(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            );
        }
        let at = self.end;
        let has_operator =
            at + 2 < arguments.len() && (arguments.is(at + 1, "~") || arguments.is(at + 1, "="));
        self.is_approximate = has_operator && arguments.is(at + 1, "~");
        self.end = at + 2 + usize::from(has_operator);
        let value = arguments.get(self.end - 1);
        self.threshold = Some(if arguments.is(at, "MINID") {
            Threshold::MinId(Id::parse(value)?)
        } else if let Ok(length) = usize::try_from(integer(value)?) {
            Threshold::MaxLength(length)
        } else {
            return reject("ERR The MAXLEN argument must be >= 0.");
        });
        Ok(())
    }

    fn check(&self) -> Outcome {
        match (self.limit, self.threshold) {
            (Some(1..), None) => reject(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ),
            (Some(_), _) if !self.is_approximate => {
                reject("ERR syntax error, LIMIT cannot be used without the special ~ option")
            }
            _ => Ok(()),
        }
    }

    /// Trims a stream, and returns the number of removed entries. With `~`, the only difference
    /// from exact trimming is the limit.
    fn trim(&self, rows: &mut Rows<'_, '_>, stream: &mut Stream) -> Outcome<usize> {
        let limit = match self.is_approximate {
            true => count_or_all(self.limit.unwrap_or(DEFAULT_TRIM_LIMIT)),
            false => usize::MAX,
        };
        match self.threshold {
            None => Ok(0),
            Some(Threshold::MinId(id)) => stream.trim(rows, limit, Some(id)),
            Some(Threshold::MaxLength(length)) => {
                let excess = stream.length.saturating_sub(length);
                stream.trim(rows, limit.min(excess), None)
            }
        }
    }
}

impl NewId {
    fn parse(text: &[u8]) -> Outcome<Self> {
        match text.strip_suffix(b"-*") {
            Some(millis) if !millis.contains(&b'-') => Ok(Self::Millis(Id::parse(millis)?.millis)),
            _ if text == b"*" => Ok(Self::Automatic),
            _ => Id::parse(text).map(Self::Exact),
        }
    }

    /// The id of the entry that follows `last`.
    fn resolve(self, last: Id, now_ms: u64) -> Outcome<Id> {
        let Some(next) = last.next() else {
            return reject(
                "ERR The stream has exhausted the last possible ID, unable to add more items",
            );
        };
        let id = match self {
            Self::Automatic => next.max(Id { millis: now_ms, sequence: 0 }),
            Self::Millis(millis) if millis == next.millis => next,
            Self::Millis(millis) => Id { millis, sequence: 0 },
            Self::Exact(id) => id,
        };
        if id < next {
            return reject(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            );
        }
        Ok(id)
    }
}

pub(super) fn xlen(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    reply.count(rows.open(arguments.bytes(1), Kind::Stream)?.len());
    Ok(())
}

pub(super) fn xrange(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    range(rows, arguments, Direction::Forward, reply)
}

pub(super) fn xrevrange(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    range(rows, arguments, Direction::Reverse, reply)
}

fn range(
    rows: &Rows<'_, '_>,
    arguments: Arguments<'_>,
    direction: Direction,
    reply: &mut Encoder,
) -> Outcome {
    let (start, end) = if direction == Direction::Forward { (2, 3) } else { (3, 2) };
    let (start, end) = (Id::parse_start(arguments.get(start))?, Id::parse_end(arguments.get(end))?);
    let mut count = usize::MAX;
    for at in (4..arguments.len()).step_by(2) {
        if !arguments.is(at, "COUNT") || at + 1 == arguments.len() {
            return Err(ReplyError::Syntax.into());
        }
        count = usize::try_from(integer(arguments.get(at + 1))?).unwrap_or(0);
    }
    match Stream::open(rows, arguments.bytes(1))? {
        None => reply.array(0),
        Some(_) if count == 0 => reply.null_array(),
        Some(stream) => {
            let entries = stream.entries(rows, Interval { start, end }, direction, count)?;
            Entry::reply_all(&entries, reply);
        }
    }
    Ok(())
}

pub(super) fn xdel(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let mut deleted = 0;
    if let Some(mut stream) = Stream::open(rows, arguments.bytes(1))? {
        let ids = arguments.from(2).map(Id::parse).collect::<Outcome<Vec<_>>>()?;
        deleted = stream.delete(rows, &ids)?;
        if deleted > 0 {
            stream.save(rows, "xdel")?;
        }
    }
    reply.count(deleted);
    Ok(())
}

pub(super) fn xsetid(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let id = Id::parse(arguments.get(2))?;
    let (mut entries_added, mut max_deleted_id) = (None, Id::ZERO);
    for at in (3..arguments.len()).step_by(2) {
        let (has_value, value) = (at + 1 < arguments.len(), arguments.get(at + 1));
        if has_value && arguments.is(at, "ENTRIESADDED") {
            let added = integer(value)?;
            if added < 0 {
                return reject("ERR entries_added must be positive");
            }
            entries_added = Some(added);
        } else if has_value && arguments.is(at, "MAXDELETEDID") {
            max_deleted_id = Id::parse(value)?;
            if id < max_deleted_id {
                return reject(
                    "ERR The ID specified in XSETID is smaller than the provided \
                     max_deleted_entry_id",
                );
            }
        } else {
            return Err(ReplyError::Syntax.into());
        }
    }
    let Some(mut stream) = Stream::open(rows, arguments.bytes(1))? else {
        return reject("ERR no such key");
    };
    if id < stream.last_entry {
        return reject("ERR The ID specified in XSETID is smaller than the target stream top item");
    }
    if let Some(added) = entries_added {
        if added.unsigned_abs() < stream.length as u64 {
            return reject(
                "ERR The entries_added specified in XSETID is smaller than the target stream length",
            );
        }
        stream.state.entries_added = added;
    }
    if max_deleted_id != Id::ZERO {
        stream.state.max_deleted_id = max_deleted_id;
    }
    stream.state.last_id = id;
    reply.ok();
    stream.save(rows, "xsetid")
}
