//! Payloads of real servers, round trips, and damaged payloads.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use breccia_store::Bounds;
use breccia_types::redis::KeyPrefixes;
use breccia_types::strings::{StringRefusal, StringReply};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::packed::Listpack;
use super::*;
use crate::batch::{ListBuilder, Mode};
use crate::encoder::Protocol;
use crate::list_tests::{DATABASE, Shard, numbered, shown, signals, single};
use crate::messages::events::KeyspaceEvents;
use crate::messages::signal::Signal;
use crate::reply::Reply;

fn read(payload: &[u8]) -> Result<Bytes, ReplyError> {
    Payload::open(&Bytes::copy_from_slice(payload))?.string()
}

/// Sends a line in which `#` stands for a payload.
fn send(shard: &mut Shard, line: &str, payload: &[u8]) -> StringReply {
    let words: Vec<_> =
        line.split(' ').map(|it| if it == "#" { payload } else { it.as_bytes() }).collect();
    let mut list = ListBuilder::new(Mode::Single, Protocol::Resp2, &[], 0);
    list.push(words.into_iter(), true);
    shard.apply(list.finish(DATABASE, DATABASE.slot().unwrap()))
}

fn restore(shard: &mut Shard, payload: &[u8]) -> String {
    shown(&send(shard, "RESTORE k 0 # REPLACE", payload))
}

fn dump(shard: &mut Shard) -> Bytes {
    match Reply::of(&shard.apply(single("DUMP k"))) {
        Some(Reply::Text(payload)) => payload,
        other => panic!("{other:?}"),
    }
}

/// The recorded payloads, each with lines of the form `command => reply`.
fn recorded() -> impl Iterator<Item = (Vec<u8>, Vec<&'static str>)> {
    include_str!("../../testdata/payloads.txt").split("\n\n").map(|section| {
        let mut lines = section.lines().filter(|line| !line.starts_with('#'));
        (BASE64_STANDARD.decode(lines.next().unwrap()).unwrap(), lines.collect())
    })
}

fn payload(body: &[u8]) -> Vec<u8> {
    let mut payload = [body, &VERSION.to_le_bytes()].concat();
    payload.extend_from_slice(&CHECKSUM.checksum(&payload).to_le_bytes());
    payload
}

#[test]
fn every_value_comes_back_from_its_payload() {
    for length in [0, 1, 63, 64, 20_000, 70_000] {
        let value: Vec<u8> = (0..length).map(|n: u32| n.to_le_bytes()[0]).collect();
        assert_eq!(read(&dump_string(&value)).expect("a value"), value);
    }
}

#[test]
fn what_redis_writes_is_read() {
    // The answer to DUMP in Redis's own documentation, of a key that was set to 10.
    let told = b"\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbb";
    assert_eq!(read(told).expect("a value"), "10");
    for (body, value) in [
        (&b"\x00\x05hello"[..], "hello".to_owned()),
        (b"\x00\x40\x05hello", "hello".to_owned()),
        (b"\x00\xc1\x18\xfc", "-1000".to_owned()),
        (b"\x00\xc2\x00\x00\x00\x80", i32::MIN.to_string()),
        (b"\x00\xc3\x06\x1e\x01ab\xe0\x13\x01", "ab".repeat(15)),
    ] {
        assert_eq!(read(&payload(body)), Ok(value.into()), "{body:?}");
    }
}

#[test]
fn damaged_payloads_and_other_types_are_refused() {
    let mut flipped = dump_string(b"hello");
    flipped[7] ^= 1;
    for (payload, error) in [
        (Vec::new(), ReplyError::DumpChecksum),
        (flipped, ReplyError::DumpChecksum),
        (payload(b""), ReplyError::DumpFormat),
        (payload(b"\x00"), ReplyError::DumpFormat),
        (payload(b"\x00\x05hell"), ReplyError::DumpFormat),
        (payload(b"\x00\x05hello!"), ReplyError::DumpFormat),
        (payload(b"\x00\xc3\x02\x05\x20\x00"), ReplyError::DumpFormat),
        (payload(b"\x00\xc3\x03\x40\xc8\x00a\xff"), ReplyError::DumpFormat),
        (
            payload(b"\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff"),
            ReplyError::Refused(StringRefusal::TooLong),
        ),
        (payload(b"\x01\x01\x01a"), ReplyError::DumpType),
    ] {
        assert_eq!(read(&payload), Err(error), "{payload:?}");
    }
}

#[test]
fn the_collections_of_redis_and_valkey_are_restored() {
    for (payload, lines) in recorded() {
        let mut shard = Shard::new();
        assert_eq!(restore(&mut shard, &payload), "+OK", "{lines:?}");
        for (command, expected) in lines.iter().map(|line| line.split_once(" => ").unwrap()) {
            let reply = match command {
                "DUMP k" => BASE64_STANDARD.encode(dump(&mut shard)),
                _ => shard.say(command),
            };
            assert_eq!(reply.trim_end(), expected, "{command} of type {}", payload[0]);
        }
    }
}

#[test]
fn large_collections_survive_a_round_trip() {
    let members = numbered(2_500, |at| format!("{at} {}{at}", "m".repeat(at % 1_100)));
    let entry = |at: usize| {
        format!("XADD k {}-{} f{} {}", at * 999, at % 7, at % 2, "v".repeat(16_200 + at))
    };
    let groups =
        ["XGROUP CREATE k g 0", "XREADGROUP GROUP g c COUNT 9 STREAMS k >", "XDEL k 999-1"];
    for (lines, read) in [
        (vec![format!("RPUSH k {members}"), "LREM k 1 77".into()], "LRANGE k 0 -1"),
        (vec![format!("SADD k {members}")], "SMEMBERS k"),
        (vec![format!("HSET k {members}")], "HGETALL k"),
        (vec![format!("ZADD k {members} -inf low")], "ZRANGE k 0 -1 WITHSCORES"),
        (
            (1..250).map(entry).chain(groups.map(Into::into)).collect(),
            "XINFO STREAM k FULL COUNT 0",
        ),
    ] {
        let (mut source, mut target) = (Shard::new(), Shard::new());
        lines.iter().for_each(|line| assert!(!source.say(line).starts_with('-')));
        assert_eq!(restore(&mut target, &dump(&mut source)), "+OK");
        assert!(target.say(read) == source.say(read), "{read}");
    }
}

#[test]
fn restore_sets_the_expiry_wakes_clients_and_needs_only_the_write_permission() {
    let mut shard = Shard::new();
    shard.say("XADD k 1 f v");
    let (payload, rows) = (dump(&mut shard), shard.member_rows());
    assert_eq!(shown(&send(&mut shard, "RESTORE k 1 # ABSTTL REPLACE", &payload)), "+OK");
    assert_eq!((shard.say("EXISTS k"), shard.member_rows()), (":0".into(), rows));

    shard.conditions.events = KeyspaceEvents::parse(b"KA").unwrap();
    shard.conditions.prefixes =
        Some(KeyPrefixes { write: vec!["k".into()], ..KeyPrefixes::default() });
    let sent = signals(&send(&mut shard, "RESTORE k 9000 #", &payload));
    let [Signal::Ready { .. }, Signal::Message { payload: event, .. }] = &sent[..] else {
        panic!("{sent:?}")
    };
    assert_eq!(event, "restore");
    assert!(shard.say("DUMP k").starts_with("-NOPERM"));
    assert!(shown(&send(&mut shard, "RESTORE other 0 #", &payload)).starts_with("-NOPERM"));
    shard.conditions.prefixes = None;
    assert_eq!(shard.say("TTL k"), ":9");
}

#[test]
fn invalid_and_oversized_collections_change_nothing() {
    let mut node = Listpack::default();
    [1, 0, 1 << 40].into_iter().for_each(|count| node.count(count));
    let mut wide_entry = Writer::new(19);
    wide_entry.count(1);
    wide_entry.string(&[0; 16]);
    wide_entry.string(&node.finish());
    // Writing these members would fail at the second one, which is a duplicate.
    let mut many_members = Writer::new(2);
    many_members.count(RESTORED_ROWS_MAX + 1);
    many_members.raw(&vec![0; RESTORED_ROWS_MAX + 1]);
    let mut shard = Shard::new();
    shard.say("SET k kept");
    for (payload, error) in [
        (payload(b"\x01\x00"), "Bad data"),
        (payload(b"\x01\x01\x01a!"), "Bad data"),
        (payload(b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a"), "Bad data"),
        (payload(b"\x02\x02\x01a\x01a"), "Bad data"),
        (payload(b"\x05\x01\x01a\xff\xff\xff\xff\xff\xff\xff\xff"), "Bad data"),
        // One byte, and then a string that claims to expand to 64 MiB.
        (payload(b"\x01\x02\x01a\xc3\x02\x80\x04\x00\x00\x00\x00a"), "maximum allowed size"),
        (many_members.finish(), "too large for DUMP and RESTORE"),
        (wide_entry.finish(), "too large for DUMP and RESTORE"),
        (payload(b"\x07\x00"), "such as a module"),
    ] {
        let reply = restore(&mut shard, &payload);
        assert!(reply.contains(error), "{error}: {reply}");
        assert_eq!((shard.say("GET k"), shard.member_rows()), ("$4 kept".into(), 0));
    }
}

#[test]
fn every_truncated_payload_is_rejected_even_with_a_correct_checksum() {
    let mut shard = Shard::new();
    for (whole, _) in recorded() {
        for length in 0..whole.len() - 10 {
            assert_eq!(restore(&mut shard, &payload(&whole[..length])), "-ERR Bad data format");
        }
    }
    assert_eq!(shard.rows(Bounds::all()), []);
}

/// A command that finds inconsistent rows fails with a storage error, at which `Shard` panics.
#[test]
fn a_mutated_payload_changes_nothing_or_yields_a_usable_value() {
    const USES: &str = "XINFO STREAM k FULL;XINFO CONSUMERS k g;XPENDING k g;XADD k * f v;\
        XREADGROUP GROUP g c STREAMS k >;XAUTOCLAIM k g d 0 0;XGROUP DELCONSUMER k g d;\
        XTRIM k MAXLEN 1;ZPOPMAX k 99;SPOP k 99;RPOP k 99;HGETALL k";
    let (mut random, mut accepted) = (StdRng::seed_from_u64(1), 0);
    for (whole, _) in recorded().flat_map(|seed| std::iter::repeat_n(seed, 500)) {
        let mut body = whole[..whole.len() - 10].to_vec();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..body.len());
            match random.random_range(0..6) {
                0 => body.insert(at, random.random()),
                1 => drop(body.remove(at)),
                2 => drop(body.splice(at..=at, [0x81, 0x7f].into_iter().chain([0xff; 7]))),
                3 => body[at] = random.random(),
                _ => body[at] ^= 1 << random.random_range(0..8),
            }
        }
        let mut shard = Shard::new();
        shard.say("SET k kept");
        let before = shard.rows(Bounds::all());
        if restore(&mut shard, &payload(&body)) != "+OK" {
            assert_eq!(shard.rows(Bounds::all()), before, "{body:?}");
            continue;
        }
        accepted += 1;
        assert_eq!(restore(&mut Shard::new(), &dump(&mut shard)), "+OK", "{body:?}");
        USES.split(';').for_each(|line| drop(shard.say(line)));
    }
    assert!(accepted > 500, "{accepted}");
}
