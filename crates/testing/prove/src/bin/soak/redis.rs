//! The Redis commands of each family.
//!
//! In a command, `$n` is a number that never repeats, `$r` one of [`ROWS`] rows, `$k` one of
//! [`COLLECTIONS`] keys, and `$m` one of that key's `$size` members. Whatever is named after `$n`
//! is deleted or expires, so the data stops growing once every row and member exists.

use std::ops::Range;

use anyhow::{Result, bail};
use breccia_testkit::redis::{Connection, Reply};

use crate::cluster::ROWS;

const COLLECTIONS: u64 = 16;
/// Small collections are stored in one row, and large ones in a row for each member.
const MEMBERS_SMALL: u64 = 8;
const MEMBERS_LARGE: u64 = 300;
/// The most rows that a family may leave. [`STRINGS`] needs up to three for each `$r`, and the pages
/// of its bitmaps.
pub(crate) const ADDED_ROWS_MAX: u64 = 4 * ROWS;

pub(crate) const STRINGS: &[&str] = &[
    "INCR counter:$r",
    "SET string:$r $n EX 600",
    "APPEND string:$r suffix",
    "GET string:$r",
    "EXPIRE counter:$r 600",
    "SET brief:$r $n PX 50",
    "SETBIT bitmap:$k $r 1",
    "SETBIT pages:$k 1$r00 1",
    "PFADD visitors:$k $m",
];
pub(crate) const HASHES: &[&str] = &[
    "HDEL hash:$k $m",
    "HSET hash:$k $m $n",
    "HINCRBY hash:$k total 1",
    "HGET hash:$k $m",
    "HLEN hash:$k",
    "HSETEX brief:$k:fields PX 50 FIELDS 1 $n value",
];
pub(crate) const LISTS: &[&str] =
    &["RPUSH list:$k $n $n", "BLPOP list:$k 1", "LTRIM list:$k -$size -1", "LRANGE list:$k -3 -1"];
pub(crate) const SETS: &[&str] =
    &["SREM set:$k m$m", "SADD set:$k m$m", "SISMEMBER set:$k m$m", "SCARD set:$k"];
pub(crate) const SORTED_SETS: &[&str] = &[
    "ZREM board:$k m$m",
    "ZADD board:$k $m m$m",
    "ZSCORE board:$k m$m",
    "ZRANK board:$k m$m",
    "ZRANGE board:$k 0 2",
];
pub(crate) const STREAMS: &[&str] = &[
    "XADD stream:$k MAXLEN $size * number $n",
    "XGROUP CREATE stream:$k group$n 0",
    "XREADGROUP GROUP group$n worker COUNT 1 STREAMS stream:$k >",
    "XGROUP DESTROY stream:$k group$n",
    "XREVRANGE stream:$k + - COUNT 1",
];
pub(crate) const SCRIPTS: &[&str] = &[
    "EVAL return(redis.call('incr',KEYS[1])) 1 counter:$r",
    "EVAL return(redis.call('set',KEYS[1],cjson.encode({$m,ARGV[1]}))) 1 string:$r $n",
    "EVAL_RO return(redis.call('get',KEYS[1])) 1 string:$r",
];
pub(crate) const TRANSACTIONS: &[&str] =
    &["WATCH {$r}:$n", "MULTI", "INCR {$r}:credit", "DECR {$r}:debit", "EXEC"];
/// The client receives no invalidations, because it uses RESP2 and has no subscription.
pub(crate) const TRACKING: &[&str] =
    &["CLIENT TRACKING ON", "SET brief:$r $n PX 50", "GET brief:$r", "GET missing:$r"];
pub(crate) const FUNCTIONS: &[&str] = &["FCALL visits 1 visits:$r", "FCALL_RO lookup 1 visits:$r"];

/// The commands of the families that have request ids, unless the cluster is a single node.
pub(crate) const WITH_REQUEST_IDS: &[&[&str]] =
    &[STRINGS, HASHES, LISTS, SETS, SORTED_SETS, STREAMS, SCRIPTS, TRANSACTIONS];

/// Sends the commands once for each number, in one pipeline, and returns how many were sent.
///
/// # Errors
/// If the connection breaks, or a reply is or contains an error.
pub(crate) async fn pipeline(
    connection: &mut Connection,
    commands: &[&str],
    numbers: Range<u64>,
) -> Result<u64> {
    let expanded = |number| commands.iter().map(move |command| expand(command, number));
    let sent: Vec<String> = numbers.flat_map(expanded).collect();
    for command in &sent {
        connection.add(&command.split(' ').collect::<Vec<_>>());
    }
    connection.send().await?;
    for command in &sent {
        let replies = connection.replies().await?;
        if let Some(error) = replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
            bail!("{command}: {error}");
        }
    }
    Ok(sent.len() as u64)
}

fn expand(command: &str, number: u64) -> String {
    let size = if number.is_multiple_of(2) { MEMBERS_SMALL } else { MEMBERS_LARGE };
    let variables = [
        ("$n", number),
        ("$r", number % ROWS),
        ("$k", number % COLLECTIONS),
        ("$m", number / COLLECTIONS % size),
        ("$size", size),
    ];
    let used = variables.into_iter().filter(|(name, _)| command.contains(name));
    used.fold(command.to_owned(), |text, (name, value)| text.replace(name, &value.to_string()))
}
