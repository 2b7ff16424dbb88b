//! SORT and SORT_RO: the members of a list, set or sorted set in order.

use std::cmp::Ordering;

use breccia_store::collection::Kind;
use breccia_types::kv::Direction;
use breccia_types::redis::Database;
use breccia_types::strings::StringRefusal;
use bytes::Bytes;

use crate::arguments::Arguments;
use crate::collection::Collection;
use crate::collection::elements::End;
use crate::collection::order::{Span, Window};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::number::{integer, parse_double};
use crate::rows::{Caller, Entry, Outcome, Rows, Value, reject};
use crate::table::{Spec, commands, execute};

pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "sort" -2 [WRITE DENY_OOM MOVABLE_KEYS DANGEROUS] FIRST_AND_STORE execute(sort),
        "1.0.0" "O(N log N)" "Sorts a list, set or sorted set, and returns or stores the result.";
    "sort_ro" -2 [READ MOVABLE_KEYS DANGEROUS] FIRST execute(sort_read_only),
        "7.0.0" "O(N log N)" "Returns the members of a list, set or sorted set in sorted order.";
};

/// The options of a command.
#[derive(Debug, Default)]
struct Options {
    is_descending: bool,
    is_alphabetic: bool,
    /// Whether a BY pattern without `*` asks for the collection's own order.
    is_unsorted: bool,
    by: Option<Pattern>,
    get: Vec<Pattern>,
    skip: usize,
    take: usize,
    destination: Option<Bytes>,
}

/// The value that BY or GET derives from a member.
#[derive(Debug)]
enum Pattern {
    /// `#`: the member itself.
    Member,
    /// A pattern without `*`, which never has a value.
    Constant,
    /// The string, or the field of the hash, whose key is the member between two fixed parts.
    Key { prefix: Bytes, suffix: Bytes, field: Option<Bytes> },
}

/// What a member is sorted by. The members of one command all have the same variant.
#[derive(Debug, PartialEq, PartialOrd)]
enum Weight {
    Number(f64),
    Text(Option<Bytes>),
}

fn sort(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let options = Options::parse(rows, arguments, true)?;
    run(rows, arguments.bytes(1), options, reply)
}

fn sort_read_only(
    rows: &mut Rows<'_, '_>,
    arguments: Arguments<'_>,
    reply: &mut Encoder,
) -> Outcome {
    let options = Options::parse(rows, arguments, false)?;
    run(rows, arguments.bytes(1), options, reply)
}

fn run(rows: &mut Rows<'_, '_>, key: Bytes, mut options: Options, reply: &mut Encoder) -> Outcome {
    let source = match rows.entry(&key)? {
        None => Collection::empty(key, Kind::List),
        Some(entry) => match opened(key, entry, &[Kind::List, Kind::Set, Kind::SortedSet]) {
            Some(source) => source,
            None => return Err(StringRefusal::WrongType.into()),
        },
    };
    // A set has no order of its own, so Redis sorts it if the result is stored or used by a script.
    let is_kept = options.destination.is_some() || rows.scope.caller == Caller::Script;
    if options.is_unsorted && is_kept && source.head.kind == Kind::Set {
        (options.is_unsorted, options.is_alphabetic, options.by) = (false, true, None);
    }
    let selected = options.select(rows, &source)?;
    let mut values = Vec::new();
    for member in &selected {
        for pattern in &options.get {
            values.push(pattern.value(rows, member)?);
        }
    }
    let Some(destination) = options.destination else {
        reply.array(values.len());
        values.iter().for_each(|value| reply.optional(value.as_deref()));
        return Ok(());
    };
    let count =
        rows.store(Collection::empty(destination, Kind::List), "sortstore", |rows, list| {
            for value in values {
                list.push(rows, End::Right, value.unwrap_or_default())?;
            }
            Ok(())
        })?;
    reply.count(count);
    Ok(())
}

impl Options {
    fn parse(rows: &Rows<'_, '_>, arguments: Arguments<'_>, may_store: bool) -> Outcome<Self> {
        let (mut options, mut at) = (Self { take: usize::MAX, ..Self::default() }, 2);
        while at < arguments.len() {
            let left = arguments.len() - at - 1;
            if arguments.is(at, "ASC") || arguments.is(at, "DESC") {
                options.is_descending = arguments.is(at, "DESC");
            } else if arguments.is(at, "ALPHA") {
                options.is_alphabetic = true;
            } else if left > 1 && arguments.is(at, "LIMIT") {
                options.skip = usize::try_from(integer(arguments.get(at + 1))?).unwrap_or(0);
                options.take =
                    usize::try_from(integer(arguments.get(at + 2))?).unwrap_or(usize::MAX);
                at += 2;
            } else if left > 0 && may_store && arguments.is(at, "STORE") {
                at += 1;
                options.destination = Some(arguments.bytes(at));
            } else if left > 0 && arguments.is(at, "BY") {
                at += 1;
                let pattern = Pattern::parse(rows, "BY", &arguments.bytes(at))?;
                options.is_unsorted |= !matches!(pattern, Pattern::Key { .. });
                options.by = Some(pattern);
            } else if left > 0 && arguments.is(at, "GET") {
                at += 1;
                options.get.push(Pattern::parse(rows, "GET", &arguments.bytes(at))?);
            } else {
                return Err(ReplyError::Syntax.into());
            }
            at += 1;
        }
        if options.get.is_empty() {
            options.get.push(Pattern::Member);
        }
        Ok(options)
    }

    /// The members within LIMIT, in the requested order.
    fn select(&self, rows: &Rows<'_, '_>, source: &Collection) -> Outcome<Vec<Bytes>> {
        let Self { skip, take, .. } = *self;
        if self.is_unsorted {
            let direction =
                if self.is_descending { Direction::Reverse } else { Direction::Forward };
            return members(rows, source, Window { direction, skip, take });
        }
        let all = Window { direction: Direction::Forward, skip: 0, take: usize::MAX };
        let mut weighted = Vec::new();
        for member in members(rows, source, all)? {
            weighted.push((self.weight(rows, &member)?, member));
        }
        rows.charge_work(weighted.len())?;
        // No weight is NaN, so the order is total. The members themselves break ties.
        weighted.sort_by(|one, other| one.partial_cmp(other).unwrap_or(Ordering::Equal));
        if self.is_descending {
            weighted.reverse();
        }
        Ok(weighted.into_iter().skip(skip).take(take).map(|(_, member)| member).collect())
    }

    fn weight(&self, rows: &Rows<'_, '_>, member: &Bytes) -> Outcome<Weight> {
        let value = match &self.by {
            Some(pattern) => pattern.value(rows, member)?,
            None => Some(member.clone()),
        };
        if self.is_alphabetic {
            return Ok(Weight::Text(value));
        }
        let text = value.unwrap_or_default();
        match if text.is_empty() { Some(0.0) } else { parse_double(text.trim_ascii_start()) } {
            Some(number) => Ok(Weight::Number(number)),
            None => reject("ERR One or more scores can't be converted into double"),
        }
    }
}

impl Pattern {
    /// Parses the pattern of an option. A pattern with `*` can name any key, so it requires a
    /// database whose keys are all in one shard, and the permission to read all of them.
    fn parse(rows: &Rows<'_, '_>, option: &str, text: &Bytes) -> Outcome<Self> {
        let Some(star) = text.iter().position(|byte| *byte == b'*') else {
            return Ok(if text.as_ref() == b"#" { Self::Member } else { Self::Constant });
        };
        let denied = |reason: &str| -> Outcome<Self> {
            Err(ReplyError::Message(format!("ERR {option} option of SORT denied {reason}.")).into())
        };
        if rows.scope.database == Database::SPREAD {
            return denied("in Cluster mode");
        }
        let prefixes = rows.scope.prefixes.as_ref();
        if prefixes.is_some_and(|prefixes| !prefixes.read.iter().any(Bytes::is_empty)) {
            return denied("due to insufficient ACL permissions");
        }
        let (prefix, rest) = (text.slice(..star), text.slice(star + 1..));
        let arrow = rest.windows(2).position(|pair| pair == b"->");
        Ok(match arrow.filter(|at| at + 2 < rest.len()) {
            Some(at) => {
                Self::Key { prefix, suffix: rest.slice(..at), field: Some(rest.slice(at + 2..)) }
            }
            None => Self::Key { prefix, suffix: rest, field: None },
        })
    }

    /// The value for a member. A key that is missing or has another type yields `None`.
    fn value(&self, rows: &Rows<'_, '_>, member: &Bytes) -> Outcome<Option<Bytes>> {
        let (prefix, suffix, field) = match self {
            Self::Member => return rows.charge(member.len()).map(|()| Some(member.clone())),
            Self::Constant => return rows.charge_work(1).map(|()| None),
            Self::Key { prefix, suffix, field } => (prefix, suffix, field),
        };
        let parts: [&[u8]; 3] = [prefix, member, suffix];
        let key = Bytes::from(parts.concat());
        rows.charge(key.len() + field.as_ref().map_or(0, Bytes::len))?;
        match (rows.entry(&key)?, field) {
            (Some(Entry { value, .. }), None) => rows.whole_string(value),
            (Some(entry), Some(field)) => match opened(key, entry, &[Kind::Hash]) {
                Some(hash) => hash.get(rows, field),
                None => Ok(None),
            },
            _ => Ok(None),
        }
    }
}

/// The collection in an entry, if it has one of these kinds.
fn opened(key: Bytes, entry: Entry, kinds: &[Kind]) -> Option<Collection> {
    let Entry { value: Value::Collection(head), expires_at } = entry else { return None };
    let is_wanted = kinds.contains(&head.kind);
    is_wanted.then_some(Collection { key, head, expires_at, exists: true, is_changed: false })
}

/// The members within a window, in the collection's own order. A set has no direction.
fn members(rows: &Rows<'_, '_>, source: &Collection, window: Window) -> Outcome<Vec<Bytes>> {
    let Window { direction, skip, take } = window;
    Ok(match source.head.kind {
        Kind::List => {
            let from = if direction == Direction::Forward { End::Left } else { End::Right };
            source.elements(rows, from, skip, take)?.into_iter().map(|it| it.value).collect()
        }
        Kind::SortedSet => {
            source.range(rows, &Span::all(), window)?.into_iter().map(|it| it.name).collect()
        }
        _ => source.members(rows)?.into_iter().skip(skip).take(take).map(|it| it.name).collect(),
    })
}
