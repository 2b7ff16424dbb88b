//! Words to commands, and words that are none to Redis's errors.

use std::time::Duration;

use breccia_types::kv::{Expiry, Row};
use breccia_types::redis::Database;
use breccia_types::strings::{ExpireCondition, ExpiryChange, SetCondition, StringWrite};
use breccia_types::time::ManualClock;
use breccia_types::{NodeClock, Timestamp};
use bytes::Bytes;

use crate::arguments::Words;
use crate::bits::paged::Source;
use crate::command::{Command, Parsed, ReadMany, WriteReply};
use crate::connection::ConnectionCommand;
use crate::connection::access::Credentials;
use crate::connection::client::{Kill, ReplyMode};
use crate::connection::filter::Filter;
use crate::encoder::{Encoder, Protocol};
use crate::keys::keyspace::{KeyspaceQuery, ScanPage};
use crate::strings::lcs::LcsShown;
use crate::{slots, table};

const NOW_MS: i64 = 1_000_000;

/// A command as it can be compared: what is a function is shown by what it encodes.
#[derive(Debug, PartialEq)]
enum Read {
    Write(StringWrite, WriteReply),
    WriteScattered(Vec<StringWrite>),
    /// The key, and what is shown of the value `Hello`, which expires in ten seconds.
    Row(Bytes, String),
    Rows(ReadMany),
    Keyspace(KeyspaceQuery),
    Connection(ConnectionCommand),
    Answer(String),
    Other,
}

fn clock() -> NodeClock {
    let clock = ManualClock::new(Timestamp::from_millis(NOW_MS).expect("in range"));
    NodeClock::new(Box::new(clock), Timestamp::MIN)
}

fn command(words: &Words) -> Parsed {
    let (_, spec) = table::find(words.arguments().get(0)).expect("a command");
    let spec = spec.called(words.arguments())?;
    let command = spec.parse(words.arguments(), Database::SPREAD, &clock())?;
    slots::check(&command).map(|()| command)
}

fn parse(line: &str) -> Result<Read, String> {
    let words = Words::new(&line.split_whitespace().collect::<Vec<_>>());
    let mut encoder = Encoder::default();
    Ok(match command(&words).map_err(|error| error.to_string())? {
        Command::Write(write, shown) => Read::Write(write, shown),
        Command::WriteScattered(writes) => Read::WriteScattered(writes),
        Command::Read(key, show) => {
            let row = Row {
                key: key.clone(),
                value: bytes("Hello"),
                expires_at: Timestamp::from_millis(NOW_MS + 10_000),
                version: None,
            };
            show(Some(&row), &clock(), &mut encoder).expect("shown");
            Read::Row(key, encoded(&encoder))
        }
        Command::ReadPart(key, show) => {
            show(Some(Source::Whole(&bytes("Hello"))), &mut encoder).expect("shown");
            Read::Row(key, encoded(&encoder))
        }
        Command::ReadMany(read) => Read::Rows(read),
        Command::Keyspace(query) => Read::Keyspace(query),
        Command::Connection(command) => Read::Connection(command),
        Command::Answer(answer) => {
            answer(&mut encoder);
            Read::Answer(encoded(&encoder))
        }
        _ => Read::Other,
    })
}

fn encoded(encoder: &Encoder) -> String {
    String::from_utf8_lossy(encoder.bytes()).into_owned()
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn plain(write: StringWrite) -> Result<Read, String> {
    Ok(Read::Write(write, WriteReply::Plain))
}

fn at(millis: i64) -> ExpiryChange {
    ExpiryChange::To(Expiry::At(Timestamp::from_millis(millis).expect("in range")))
}

fn after(millis: u64) -> ExpiryChange {
    ExpiryChange::To(Expiry::After(Duration::from_millis(millis)))
}

#[test]
fn set_takes_all_its_options() {
    use SetCondition::{Always, IfAbsent, IfPresent};
    for (options, condition, expiry, return_previous) in [
        ("", Always, ExpiryChange::default(), false),
        ("nx", IfAbsent, ExpiryChange::default(), false),
        ("XX GET", IfPresent, ExpiryChange::default(), true),
        ("NX GET KEEPTTL", IfAbsent, ExpiryChange::Keep, true),
        ("EX 10", Always, after(10_000), false),
        ("px 10 nx", IfAbsent, after(10), false),
        ("EXAT 10", Always, at(10_000), false),
        ("GET PXAT 10", Always, at(10), true),
        ("EX 10 EX 20", Always, after(20_000), false),
        ("PXAT 9223372036854775807", Always, ExpiryChange::To(Expiry::At(Timestamp::MAX)), false),
    ] {
        let (key, value) = (bytes("k"), bytes("v"));
        let write = StringWrite::Set { key, value, condition, expiry, return_previous };
        assert_eq!(parse(&format!("SET k v {options}")), plain(write), "{options}");
    }
}

#[test]
fn expiries_of_keys_are_counted_from_when_they_are_applied_or_from_1970() {
    let after = |millis, condition| {
        let after = Duration::from_millis(millis);
        plain(StringWrite::ExpireAfter { key: bytes("k"), after, condition })
    };
    let expire = |millis, condition| {
        let at = Timestamp::from_millis(millis).expect("in range");
        plain(StringWrite::ExpireAt { key: bytes("k"), at, condition })
    };
    let always = ExpireCondition::default();
    for (line, expected) in [
        ("EXPIRE k 10", after(10_000, always)),
        ("PEXPIRE k 10", after(10, always)),
        ("EXPIREAT k 10", expire(10_000, always)),
        ("PEXPIREAT k 10", expire(10, always)),
        ("EXPIRE k 10 nx", after(10_000, ExpireCondition { if_none: true, ..always })),
        (
            "PEXPIREAT k 10 XX GT",
            expire(10, ExpireCondition { if_some: true, if_later: true, ..always }),
        ),
        (
            "PEXPIREAT k 10 LT XX",
            expire(10, ExpireCondition { if_some: true, if_earlier: true, ..always }),
        ),
    ] {
        assert_eq!(parse(line), expected, "{line}");
    }
    let over = StringWrite::ExpireAt { key: bytes("k"), at: Timestamp::MIN, condition: always };
    assert_eq!(parse("PEXPIRE k -10"), plain(over));
}

#[test]
fn reads_and_visits_name_what_they_want() {
    let one = |shown: &str| Ok(Read::Row(bytes("k"), shown.to_owned()));
    let scan = |cursor, pattern: Option<&str>, count, kind: Option<&str>| {
        let (pattern, kind) = (pattern.map(bytes), kind.map(bytes));
        Ok(Read::Keyspace(KeyspaceQuery::Scan(ScanPage { cursor, pattern, count, kind })))
    };
    for (line, expected) in [
        ("GET k", one("$5\r\nHello\r\n")),
        ("substr k 0 -2", one("$4\r\nHell\r\n")),
        ("PTTL k", one(":10000\r\n")),
        ("BITCOUNT k", one(":20\r\n")),
        ("BITCOUNT k 1 -1 bit", one(":20\r\n")),
        ("BITCOUNT k 2 -1 bit", one(":19\r\n")),
        ("BITPOS k 1 2", one(":17\r\n")),
        ("OBJECT encoding k", one("$6\r\nembstr\r\n")),
        ("SCAN 0", scan(0, None, 10, None)),
        ("SCAN 18446744073709551615 MATCH a*", scan(u64::MAX, Some("a*"), 10, None)),
        ("SCAN 1 MATCH * COUNT 5 TYPE list", scan(1, None, 5, Some("list"))),
        ("GETEX k", one("$5\r\nHello\r\n")),
        (
            "LCS {k}1 {k}2 IDX MINMATCHLEN 4",
            Ok(Read::Rows(ReadMany::CommonSubsequence {
                first: bytes("{k}1"),
                second: bytes("{k}2"),
                shown: LcsShown::Indexes { length_min: 4, with_length: false },
            })),
        ),
    ] {
        assert_eq!(parse(line), expected, "{line}");
    }
}

#[test]
fn a_command_that_is_read_where_it_is_applied_has_its_keys_apart() {
    let (command, keys, others) = (bytes("delifeq"), vec![bytes("k")], vec![bytes("v")]);
    assert_eq!(parse("DelIfEq k v"), plain(StringWrite::Run { command, keys, others }));
}

#[test]
fn deletes_are_scattered_by_slot() {
    let delete =
        |keys: &[&str]| StringWrite::Delete { keys: keys.iter().map(|k| bytes(k)).collect() };
    assert_eq!(parse("DEL {a}1 {a}2"), plain(delete(&["{a}1", "{a}2"])));
    // The slots of b and a are 3300 and 15495.
    let scattered = vec![delete(&["b"]), delete(&["a", "{a}2"])];
    assert_eq!(parse("UNLINK a b {a}2"), Ok(Read::WriteScattered(scattered)));
}

#[test]
fn connection_commands_carry_their_options() {
    let session = |command| Ok(Read::Connection(command));
    let kill = |filter, old_style| {
        session(ConnectionCommand::Kill(Box::new(Kill { filter, skip_me: false, old_style })))
    };
    let hello = |protocol, name: Option<&str>| {
        let name = name.map(bytes);
        session(ConnectionCommand::Hello { protocol, credentials: None, name })
    };
    for (line, expected) in [
        ("HELLO", hello(None, None)),
        ("HELLO 3 SETNAME me", hello(Some(Protocol::Resp3), Some("me"))),
        (
            "HELLO 3 AUTH anna x SETNAME me",
            session(ConnectionCommand::Hello {
                protocol: Some(Protocol::Resp3),
                credentials: Some(Credentials { user: Some(bytes("anna")), secret: bytes("x") }),
                name: Some(bytes("me")),
            }),
        ),
        ("CLIENT reply skip", session(ConnectionCommand::Reply(ReplyMode::SkipNext))),
        (
            "CLIENT KILL 127.0.0.1:1",
            kill(Filter { address: Some(bytes("127.0.0.1:1")), ..Filter::default() }, true),
        ),
        (
            "CLIENT KILL ID 7 SKIPME no TYPE pubsub",
            kill(
                Filter { ids: Some(vec![7]), subscribers: Some(true), ..Filter::default() },
                false,
            ),
        ),
        (
            "CLIENT KILL ID 7 SKIPME no TYPE master",
            kill(Filter { ids: Some(Vec::new()), ..Filter::default() }, false),
        ),
        ("PING x", Ok(Read::Answer("$1\r\nx\r\n".to_owned()))),
        ("CLUSTER KEYSLOT foo", Ok(Read::Answer(":12182\r\n".to_owned()))),
    ] {
        assert_eq!(parse(line), expected, "{line}");
    }
}

const WIDTHS: &str = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not \
                      supported but i64 is.";

const CROSSING: &str = "CROSSSLOT Keys in request don't hash to the same slot. Give the keys a \
    common {hash tag}, or use the standalone endpoint (--resp-standalone), where a command can use \
    any keys";
const INTEGER: &str = "ERR value is not an integer or out of range";
const SYNTAX: &str = "ERR syntax error";

#[test]
fn mistakes_are_called_what_redis_calls_them() {
    check_mistakes(&[
        ("GET", "ERR wrong number of arguments for 'get' command"),
        ("get a b", "ERR wrong number of arguments for 'get' command"),
        ("CLIENT", "ERR wrong number of arguments for 'client' command"),
        ("CLIENT id x", "ERR wrong number of arguments for 'client|id' command"),
        ("client Foo", "ERR unknown subcommand 'Foo'. Try CLIENT HELP."),
        ("MSET a 1 a", "ERR wrong number of arguments for 'mset' command"),
        ("MSET a 1 b 2", CROSSING),
        ("RENAME a b", CROSSING),
        ("COPY a b", CROSSING),
        ("PFMERGE a b", CROSSING),
        ("LCS a b", CROSSING),
        ("SET k v EX 0", "ERR invalid expire time in 'set' command"),
        ("SET k v EX 10000000000000000", "ERR invalid expire time in 'set' command"),
        ("SET k v PX 9223372036854775807", "ERR invalid expire time in 'set' command"),
        ("SET k v EX a", INTEGER),
        ("SET k v EX", SYNTAX),
        ("SET k v NX XX", SYNTAX),
        ("SET k v EX 1 PX 1", SYNTAX),
        ("SET k v EX 1 KEEPTTL", SYNTAX),
        ("SET k v KEEPTTL EX 1", SYNTAX),
        ("SET k v PERSIST", SYNTAX),
        ("GETEX k NX", SYNTAX),
        ("GETEX k PERSIST EX 1", SYNTAX),
        ("GETEX k EX 0", "ERR invalid expire time in 'getex' command"),
        ("SETEX k 0 v", "ERR invalid expire time in 'setex' command"),
        ("PSETEX k -1 v", "ERR invalid expire time in 'psetex' command"),
        ("EXPIRE k 9223370399119966000", "ERR invalid expire time in 'expire' command"),
        ("PEXPIRE k 9223372036854775807", "ERR invalid expire time in 'pexpire' command"),
        ("EXPIRE k 1 FOO", "ERR Unsupported option FOO"),
        ("EXPIRE k 1 NX GT", "ERR NX and XX, GT or LT options at the same time are not compatible"),
        ("EXPIRE k 1 GT LT", "ERR GT and LT options at the same time are not compatible"),
        ("INCRBY k 1.5", INTEGER),
        ("DECRBY k -9223372036854775808", "ERR decrement would overflow"),
        ("SETRANGE k -1 v", "ERR offset is out of range"),
        ("SETBIT k 4294967296 1", "ERR bit offset is not an integer or out of range"),
        ("SETBIT k 1 2", "ERR bit is not an integer or out of range"),
        ("COPY k k", "ERR source and destination objects are the same"),
        ("COPY k k DB 1", "ERR Copying to another database is not allowed in cluster mode"),
        ("SCAN x", "ERR invalid cursor"),
        ("SCAN 0 COUNT 0", SYNTAX),
        ("SCAN 0 COUNT", SYNTAX),
        ("SELECT 16", "ERR DB index is out of range"),
        ("HELLO 4", "NOPROTO unsupported protocol version"),
        ("HELLO x", "ERR Protocol version is not an integer or out of range"),
        ("HELLO 3 FOO", "ERR Syntax error in HELLO option 'FOO'"),
        ("HELLO 3 AUTH a", "ERR Syntax error in HELLO option 'AUTH'"),
        ("ACL CAT nothing", "ERR Unknown category 'nothing'"),
        ("CLUSTER COUNTKEYSINSLOT 16384", "ERR Invalid slot"),
    ]);
    let words = Words::new(&["CLIENT", "SETNAME", "a b"]);
    let named = command(&words).map(|_| ()).map_err(|error| error.to_string());
    let text = "ERR Client names cannot contain spaces, newlines or special characters.";
    assert_eq!(named, Err(text.to_owned()));
}

#[test]
fn mistakes_about_bits_are_called_what_redis_calls_them() {
    check_mistakes(&[
        ("BITCOUNT k 0", SYNTAX),
        ("BITCOUNT k 0 1 WORD", SYNTAX),
        ("BITCOUNT k a 1", INTEGER),
        ("BITPOS k 2", "ERR The bit argument must be 1 or 0."),
        ("BITPOS k 1 0 -1 BIT 5", SYNTAX),
        ("BITOP NAND {k}1 {k}2", SYNTAX),
        ("BITOP NOT {k}1 {k}2 {k}3", "ERR BITOP NOT must be called with a single source key."),
        ("BITOP AND a b", CROSSING),
        ("BITFIELD k GET u64 0", WIDTHS),
        ("BITFIELD k GET i65 0", WIDTHS),
        ("BITFIELD k GET i8 #-1", "ERR bit offset is not an integer or out of range"),
        ("BITFIELD k SET i8 0", SYNTAX),
        ("BITFIELD k SET i8 0 x", INTEGER),
        ("BITFIELD k OVERFLOW never", "ERR Invalid OVERFLOW type specified"),
        ("BITFIELD_RO k SET i8 0 1", "ERR BITFIELD_RO only supports the GET subcommand"),
    ]);
}

fn check_mistakes(lines: &[(&str, &str)]) {
    for (line, text) in lines {
        assert_eq!(parse(line), Err((*text).to_owned()), "{line}");
    }
}
