//! Streams and their consumer groups.
//!
//! A stream is always a large collection, and is kept when it has no entries. In the head, `count`
//! is the number of entries, and `low` and `high` are the ids of the first and of the last entry.
//!
//! ```text
//! state in the head    last id | greatest deleted id | entries added | groups | last group number
//! Entries    id                                -> count | (field or value)*
//! Groups     name                              -> number | last id | entries read, if known |
//!                                                 consumers | last consumer number | backlog
//! Consumers  group u64 | name                  -> number | seen at | backlog
//! Pending    group u64 | consumer u64 | id     -> consumer's name | delivered at | deliveries
//! ```
//!
//! An id is two big-endian u64 values. Times are Unix milliseconds in zigzag form, and the other
//! numbers in values are varints. Groups and consumers are numbered from 1, and a number is never
//! reused. A pending entry has two rows with the same value: one under its consumer's number, and
//! one under 0 for the whole group. A *backlog* is the number of pending entries and the id of the
//! first one. Scans start there, so they never skip the rows that were removed from the front.
//!
//! Every change to any row also saves the head, by which readers validate what they have read.

mod id;
mod stream;

mod group;

mod claim;
mod entries;
mod info;
mod manage;
pub(crate) mod payload;
mod pending;
mod read;
mod transfer;

use crate::arguments::Arguments;
use crate::error::{ReplyError, shown};
use crate::rows::ApplyError;
use crate::server::help;
use crate::table::{Spec, commands, contain, execute, parse};

pub(crate) use self::transfer::{export_page, import_member};

pub(crate) const COMMANDS: &[Spec] = commands! { Stream
    "xadd" -5 [WRITE DENY_OOM FAST BLIND] FIRST execute(entries::xadd),
        "5.0.0" "O(1), plus O(N) for N trimmed entries" "Appends an entry to a stream.";
    "xtrim" -4 [WRITE BLIND] FIRST execute(entries::xtrim),
        "5.0.0" "O(N) for N trimmed entries" "Removes the oldest entries of a stream.";
    "xlen" 2 [READ FAST] FIRST execute(entries::xlen),
        "5.0.0" "O(1)" "Returns the number of entries of a stream.";
    "xrange" -4 [READ] FIRST execute(entries::xrange),
        "5.0.0" "O(N) for N returned entries" "Returns the entries in a range of ids.";
    "xrevrange" -4 [READ] FIRST execute(entries::xrevrange),
        "5.0.0" "O(N) for N returned entries" "Returns the entries in a range, newest first.";
    "xdel" -3 [WRITE FAST BLIND] FIRST execute(entries::xdel),
        "5.0.0" "O(N) for N ids" "Removes entries from a stream.";
    "xsetid" -3 [WRITE DENY_OOM FAST BLIND] FIRST execute(entries::xsetid),
        "5.0.0" "O(1)" "Sets the last id and the counters of a stream.";
    "xread" -4 [READ BLOCKING MOVABLE_KEYS] STREAMS execute(read::xread),
        "5.0.0" "O(N) for N returned entries" "Returns or waits for the entries after given ids.";
    "xreadgroup" -7 [WRITE BLOCKING MOVABLE_KEYS] STREAMS execute(read::xreadgroup),
        "5.0.0" "O(N) for N returned entries" "Delivers entries to a consumer of a group.";
    "xack" -4 [WRITE FAST BLIND] FIRST execute(pending::xack),
        "5.0.0" "O(N) for N ids" "Acknowledges pending entries of a group.";
    "xpending" -3 [READ] FIRST execute(pending::xpending),
        "5.0.0" "O(N) for N examined entries or consumers" "Describes a group's pending entries.";
    "xclaim" -6 [WRITE FAST] FIRST execute(claim::xclaim),
        "5.0.0" "O(N) for N ids" "Assigns the given pending entries to a consumer.";
    "xautoclaim" -6 [WRITE FAST] FIRST execute(claim::xautoclaim),
        "6.2.0" "O(N) for a count of N" "Assigns idle pending entries to a consumer.";
    "xgroup" -2 [] NO_KEYS contain(XGROUP),
        "5.0.0" "O(N)" "Manages the consumer groups of a stream.";
    "xinfo" -2 [] NO_KEYS contain(XINFO),
        "5.0.0" "O(N)" "Describes a stream, its groups or their consumers.";
};

const XGROUP: &[Spec] = commands! { Stream
    "xgroup|create" -5 [WRITE DENY_OOM BLIND] SECOND execute(manage::create),
        "5.0.0" "O(1)" "Creates a consumer group.";
    "xgroup|setid" -5 [WRITE BLIND] SECOND execute(manage::set_id),
        "5.0.0" "O(1)" "Sets the id of the last entry that a group has delivered.";
    "xgroup|destroy" 4 [WRITE BLIND] SECOND execute(manage::destroy),
        "5.0.0" "O(N) for N pending entries" "Removes a group with its consumers.";
    "xgroup|createconsumer" 5 [WRITE DENY_OOM BLIND] SECOND execute(manage::create_consumer),
        "6.2.0" "O(1)" "Adds a consumer to a group.";
    "xgroup|delconsumer" 5 [WRITE BLIND] SECOND execute(manage::delete_consumer),
        "5.0.0" "O(N) for N pending entries" "Removes a consumer with its pending entries.";
    "xgroup|help" 2 [LOADING STALE] NO_KEYS parse(help),
        "5.0.0" "O(1)" "Lists the subcommands.";
};

const XINFO: &[Spec] = commands! { Stream
    "xinfo|stream" -3 [READ] SECOND execute(info::stream),
        "5.0.0" "O(1), or O(N) for N items with FULL" "Describes a stream.";
    "xinfo|groups" 3 [READ] SECOND execute(info::groups),
        "5.0.0" "O(N) for N groups" "Describes the consumer groups of a stream.";
    "xinfo|consumers" 4 [READ] SECOND execute(info::consumers),
        "5.0.0" "O(N) for N consumers" "Describes the consumers of a group.";
    "xinfo|help" 2 [LOADING STALE] NO_KEYS parse(help),
        "5.0.0" "O(1)" "Lists the subcommands.";
};

/// The error for invalid options of a subcommand of XGROUP or XINFO.
fn invalid_options(arguments: Arguments<'_>) -> ApplyError {
    let (container, name) = (shown(arguments.get(0)).to_ascii_uppercase(), shown(arguments.get(1)));
    let text = format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP."
    );
    ReplyError::Message(text).into()
}

/// Converts a COUNT for which zero and negative numbers mean that there is no limit.
fn count_or_all(count: i64) -> usize {
    usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX)
}
