//! OBJECT and MEMORY: how a value is stored.

use breccia_store::collection::{Body, Head, Kind, json};
use breccia_types::kv::{Direction, Row};

use crate::arguments::Arguments;
use crate::collection::continue_if;
use crate::command::{Command, Now, Parsed, kind_of, read_any};
use crate::encoder::Encoder;
use crate::error::ReplyError;
use crate::number::parse_integer;
use crate::rows::{Outcome, Rows, Value};
use crate::server::{ServerCommand, help};
use crate::table::{Spec, commands, contain, execute, parse};

pub(crate) const COMMANDS: &[Spec] = commands! { Generic
    "object" -2 [] NO_KEYS contain(SUBCOMMANDS),
        "2.2.3" "O(N)" "Describes how a value is stored.";
    "memory" -2 [] NO_KEYS contain(MEMORY), "4.0.0" "O(1)" "Reports the use of memory.";
};

/// The definition without STATS, for [`find_at`](crate::table::find_at).
pub(crate) const LEGACY: &[Spec] = commands! { Generic
    "memory" -2 [] NO_KEYS contain(MEMORY.split_at(1).1),
        "4.0.0" "O(1)" "Estimates the size of a key.";
};

const MEMORY: &[Spec] = commands! { Generic
    "memory|stats" 2 [] NO_KEYS parse(|_, _| Ok(Command::Server(ServerCommand::MemoryStatistics))),
        "4.0.0" "O(1)" "Returns the node's memory budget and the sizes of its caches.";
    "memory|usage" -3 [READ] SECOND execute(usage),
        "4.0.0" "O(1)" "Estimates the size of a key and its value before compression, in bytes.";
    "memory|help" 2 [LOADING STALE] NO_KEYS parse(help), "4.0.0" "O(1)" "Lists the subcommands.";
};

/// The number of rows from which the size of a large collection is estimated.
const SAMPLED_ROWS: usize = 16;

const SUBCOMMANDS: &[Spec] = commands! { Generic
    "object|encoding" 3 [READ KEYSPACE] SECOND parse(encoding),
        "2.2.3" "O(1)" "Returns how Redis would encode a value.";
    "object|freq" 3 [READ KEYSPACE] SECOND parse(frequency),
        "4.0.0" "O(1)" "Not supported: access frequencies are not tracked.";
    "object|idletime" 3 [READ KEYSPACE] SECOND parse(idle_time),
        "2.2.3" "O(1)" "Not supported: access times are not tracked.";
    "object|refcount" 3 [READ KEYSPACE] SECOND parse(references),
        "2.2.3" "O(1)" "Returns 1 for a key that exists.";
    "object|help" 2 [LOADING STALE KEYSPACE] NO_KEYS parse(help),
        "6.2.0" "O(1)" "Lists the subcommands.";
};

/// The definition in which IDLETIME returns 0, for [`find_at`](crate::table::find_at).
pub(crate) const NEVER_IDLE: &[Spec] = commands! { Generic
    "object" -2 [] NO_KEYS contain(NEVER_IDLE_SUBCOMMANDS),
        "2.2.3" "O(N)" "Describes how a value is stored.";
};

const NEVER_IDLE_SUBCOMMANDS: &[Spec] = commands! { Generic
    "object|encoding" 3 [READ KEYSPACE] SECOND parse(encoding),
        "2.2.3" "O(1)" "Returns how Redis would encode a value.";
    "object|freq" 3 [READ KEYSPACE] SECOND parse(frequency),
        "4.0.0" "O(1)" "Not supported: access frequencies are not tracked.";
    "object|idletime" 3 [READ KEYSPACE] SECOND
        parse(|words, _| object(words, |_, reply| reply.integer(0))),
        "2.2.3" "O(1)" "Returns 0: access times are not tracked.";
    "object|refcount" 3 [READ KEYSPACE] SECOND parse(references),
        "2.2.3" "O(1)" "Returns 1 for a key that exists.";
    "object|help" 2 [LOADING STALE KEYSPACE] NO_KEYS parse(help),
        "6.2.0" "O(1)" "Lists the subcommands.";
};

/// Creates a read that replies with `show` for an existing value, and with null otherwise.
fn object(arguments: Arguments<'_>, show: fn(&Row, &mut Encoder)) -> Parsed {
    read_any(arguments.bytes(2), move |row, _, reply| match row {
        Some(row) => show(row, reply),
        None => reply.null(),
    })
}

fn encoding(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    object(arguments, |row, reply| {
        let encoding = match (kind_of(row), json::has_members(&row.value)) {
            (None, _) => encoding_of(&row.value),
            (Some(Kind::Bitmap), _) => "raw",
            (Some(Kind::List), _) => "quicklist",
            (Some(Kind::Stream), _) => "stream",
            (Some(Kind::Hash | Kind::SortedSet), true) => "listpack",
            (Some(Kind::SortedSet), false) => "skiplist",
            (Some(Kind::Hash | Kind::Set), _) => "hashtable",
        };
        reply.bulk(encoding.as_bytes());
    })
}

/// Up to this length Redis keeps a value together with its header.
const EMBEDDED_BYTES_MAX: usize = 44;

fn encoding_of(value: &[u8]) -> &'static str {
    if parse_integer(value).is_some() {
        "int"
    } else if value.len() <= EMBEDDED_BYTES_MAX {
        "embstr"
    } else {
        "raw"
    }
}

fn usage(rows: &mut Rows<'_, '_>, arguments: Arguments<'_>, reply: &mut Encoder) -> Outcome {
    let key = arguments.get(2);
    let Some(stored) = rows.visible(key)? else {
        reply.null();
        return Ok(());
    };
    let mut bytes = key.len() + stored.len();
    if let Some(Value::Collection(Head { kind, body: Body::Large(large), .. })) =
        rows.entry(key)?.map(|it| it.value)
    {
        let (mut sampled, mut sampled_bytes) = (0, 0);
        rows.scan_member_rows(&rows.place(&large).all(), Direction::Forward, |raw, value| {
            (sampled, sampled_bytes) = (sampled + 1, sampled_bytes + raw.len() + value.len());
            Ok(continue_if(sampled < SAMPLED_ROWS))
        })?;
        let rows_per_member = if kind == Kind::SortedSet { 2 } else { 1 };
        bytes += match kind {
            Kind::Bitmap => large.count,
            _ => sampled_bytes / sampled.max(1) * large.count * rows_per_member,
        };
    }
    reply.count(bytes);
    Ok(())
}

fn references(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    object(arguments, |_, reply| reply.integer(1))
}

fn idle_time(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    untracked(
        arguments,
        ReplyError::Text("ERR idle time is not tracked, because keys are never evicted"),
    )
}

fn frequency(arguments: Arguments<'_>, _: &dyn Now) -> Parsed {
    untracked(arguments, ReplyError::NoFrequency)
}

/// Creates a read that fails for an existing value, and replies with null otherwise.
fn untracked(arguments: Arguments<'_>, error: ReplyError) -> Parsed {
    let show = |row: Option<&_>, _: &dyn Now, reply: &mut Encoder| match row {
        Some(_) => Err(error),
        None => {
            reply.null();
            Ok(())
        }
    };
    Ok(Command::Read(arguments.bytes(2), Box::new(show)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_are_those_that_redis_would_choose() {
        for (value, name) in [
            (&b"12"[..], "int"),
            (b"-9223372036854775808", "int"),
            (b"9223372036854775808", "embstr"),
            (b"012", "embstr"),
            (&[b'a'; 44], "embstr"),
            (&[b'a'; 45], "raw"),
        ] {
            assert_eq!(encoding_of(value), name);
        }
    }
}
