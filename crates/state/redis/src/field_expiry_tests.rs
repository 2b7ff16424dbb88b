//! Hash fields that expire.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use breccia_types::Level;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::batch::{ListBuilder, Mode};
use crate::encoder::Protocol;
use crate::list_tests::{DATABASE, Shard, shown, single};
use crate::reply::Reply;
use crate::tracking::shard::deadlines_list;
use crate::transfer::{Continuity, export_command, import_command};

fn pass(shard: &mut Shard, seconds: u64) {
    shard.now = shard.now.saturating_add(Duration::from_secs(seconds));
}

#[test]
fn the_commands_reply_as_in_redis() {
    let mut shard = Shard::new();
    for (line, reply) in [
        ("HEXPIRE h 10 FIELDS 1 a", "*1 :-2"),
        ("HSET h a 1 b 2 c 3", ":3"),
        ("HEXPIRE h 10 XX FIELDS 2 a x", "*2 :0 :-2"),
        ("HEXPIRE h 10 GT FIELDS 1 a", "*1 :0"),
        ("HEXPIRE h 10 LT FIELDS 2 a b", "*2 :1 :1"),
        ("HEXPIRE h 20 NX FIELDS 1 a", "*1 :0"),
        ("HINCRBY h a 1", ":2"),
        ("HSET h b 5", ":0"),
        ("HTTL h FIELDS 3 a b x", "*3 :10 :-1 :-2"),
        ("HPERSIST h FIELDS 3 a a x", "*3 :1 :-1 :-2"),
        ("HEXPIREAT h 1 FIELDS 1 c", "*1 :2"),
        ("HSETEX h FNX EX 7 FIELDS 2 d 4 a 9", ":0"),
        ("HSETEX h FNX PXAT 1800000000500 FIELDS 1 d 4", ":1"),
        ("HSETEX h KEEPTTL FIELDS 1 d 5", ":1"),
        ("HEXPIRETIME h FIELDS 1 d", "*1 :1800000001"),
        ("HGETEX h PERSIST FIELDS 2 d x", "*2 $1 5 $-1"),
        ("HPEXPIRETIME h FIELDS 1 d", "*1 :-1"),
        ("HGETDEL h FIELDS 3 a b d", "*3 $1 2 $1 5 $1 5"),
        ("EXISTS h", ":0"),
        ("HEXPIRE h -1 FIELDS 1 a", "-ERR invalid expire time, must be >= 0"),
        ("HEXPIRE h 99999999999999 FIELDS 1 a", "-ERR invalid expire time in 'hexpire' command"),
        ("HTTL h FIELDS 2 a", "-ERR The `numfields` parameter must match the number of arguments"),
    ] {
        assert_eq!(shard.say(line), reply, "{line}");
    }
    assert_eq!(shard.member_rows(), 0);
    shard.level = Level::STANDALONE_REDIS;
    assert!(shard.say("HTTL h FIELDS 1 a").starts_with("-ERR unknown command"));
}

#[test]
fn a_hash_whose_last_field_has_expired_is_missing_before_it_is_swept() {
    for (lines, reply) in [
        (&["EXISTS h"][..], ":0"),
        (&["TYPE h"], "+none"),
        (&["TTL h"], ":-2"),
        (&["GET h"], "$-1"),
        (&["MEMORY USAGE h"], "$-1"),
        (&["RANDOMKEY"], "$-1"),
        (&["DUMP h"], "$-1"),
        (&["EXPIRE h 5"], ":0"),
        (&["LPUSH h x"], ":1"),
        (&["SETNX h x"], ":1"),
        (&["HSET h d 4", "TTL h"], ":-1"),
    ] {
        let mut shard = Shard::new();
        for line in ["HSETEX h EX 1 FIELDS 3 a 1 b 2 c 3", "HPERSIST h FIELDS 1 b", "EXPIRE h 60"] {
            shard.say(line);
        }
        pass(&mut shard, 2);
        assert_eq!(shard.say("EXISTS h"), ":1", "one field has no expiry time");
        assert_eq!(shard.say("HDEL h c"), ":0");
        assert_eq!(shard.say("HEXPIRE h 5 FIELDS 1 b"), "*1 :1");
        assert_eq!(shard.say("EXISTS h"), ":1", "one field expires later");
        pass(&mut shard, 6);
        let replies: Vec<_> = lines.iter().map(|line| shard.say(line)).collect();
        assert_eq!(replies.last().map(String::as_str), Some(reply), "{lines:?}");
    }
}

#[test]
fn a_hash_never_shows_an_expired_field_whether_or_not_it_was_swept() {
    let (mut shard, mut random) = (Shard::new(), StdRng::seed_from_u64(2));
    // The second in which each field expires.
    let (mut model, mut now) = (BTreeMap::<String, u64>::new(), 0);
    for _ in 0..4_000 {
        let number = random.random_range(0..40);
        let name = format!("{}{number}", "n".repeat(if number < 4 { 1_100 } else { 1 }));
        let (exists, seconds) = (model.contains_key(&name), random.random_range(1..20));
        let (line, reply) = match random.random_range(0..12) {
            0..3 => (format!("HSET h {name} v"), model.insert(name, u64::MAX).is_none()),
            3 => (format!("HSETNX h {name} v"), !exists && model.insert(name, u64::MAX).is_none()),
            4 => (format!("HDEL h {name}"), model.remove(&name).is_some()),
            5 => (format!("HEXISTS h {name}"), exists),
            6..10 => {
                let line = format!("HSETEX h EX {seconds} FIELDS 1 {name} v");
                model.insert(name, now + seconds);
                (line, true)
            }
            step => {
                pass(&mut shard, 1);
                now += 1;
                model.retain(|_, end| *end > now);
                if step == 10 {
                    shard.sweep(shard.find_sweeps());
                }
                continue;
            }
        };
        assert_eq!(shard.say(&line), format!(":{}", u8::from(reply)), "{line:.40}");
        assert_eq!(shard.say("HLEN h"), format!(":{}", model.len()));
        for read in ["HKEYS h", "HRANDFIELD h 99"] {
            let mut names = shard.texts(read);
            names.sort();
            assert!(names.iter().eq(model.keys()), "{read}");
        }
    }
    model.keys().for_each(|name| drop(shard.say(&format!("HEXPIRE h 1 FIELDS 1 {name}"))));
    pass(&mut shard, 20);
    shard.sweep(shard.find_sweeps());
    assert_eq!((shard.say("EXISTS h").as_str(), shard.member_rows()), (":0", 0));
}

fn restore(shard: &mut Shard, key: &str, payload: &[u8]) -> String {
    let mut list = ListBuilder::new(Mode::Single, Protocol::Resp2, &[], 0);
    list.push([b"RESTORE", key.as_bytes(), b"0", payload].into_iter(), true);
    shown(&shard.apply(list.finish(DATABASE, DATABASE.slot().unwrap())))
}

#[test]
fn copies_exports_and_payloads_keep_the_expiry_times() {
    let mut shard = Shard::new();
    for line in
        ["HSET h plain 1", "HSETEX h EX 60 FIELDS 1 later 2", "HSETEX h EX 1 FIELDS 1 gone 3"]
    {
        shard.say(line);
    }
    pass(&mut shard, 10);
    shard.say("COPY h copied");
    let Some(Reply::Text(payload)) = Reply::of(&shard.apply(single("DUMP h"))) else { panic!() };
    assert_eq!(restore(&mut shard, "restored", &payload), "+OK");
    let page = Reply::of(&shard.apply(export_command(DATABASE, b"h", &Bytes::new(), 10)));
    let Some(Reply::Array(page)) = page else { panic!() };
    let [Reply::Text(part), Reply::Null] = page.as_slice() else { panic!() };
    let version = shard.now;
    shard.apply(import_command(DATABASE, b"imported", part, version, None));
    for key in ["copied", "restored", "imported"] {
        assert_eq!(
            shard.say(&format!("HTTL {key} FIELDS 3 plain later gone")),
            "*3 :-1 :50 :-2",
            "{key}"
        );
    }
}

#[test]
fn a_payload_of_valkey_9_keeps_the_expiry_times() {
    const PAYLOAD: &str =
        "FgMFcGxhaW7AAf//////////BWZpcnN0wAIAQJRSowMAAAZzZWNvbmTAAwlDlFKjAwAAUADfQ72RhlkllA==";
    let mut shard = Shard::new();
    assert_eq!(restore(&mut shard, "k", &BASE64_STANDARD.decode(PAYLOAD).unwrap()), "+OK");
    let times = shard.say("HPEXPIRETIME k FIELDS 3 plain first second");
    assert_eq!(times, "*3 :-1 :4000000000000 :4000000000777");
}

#[test]
fn the_deadline_for_tracking_passes_over_fields_that_await_the_sweep() {
    let mut shard = Shard::new();
    shard.say("HSETEX h EX 1 FIELDS 1 early v");
    shard.say("HSETEX h PXAT 1800000000000 FIELDS 1 late v");
    pass(&mut shard, 5);
    let reply = shard.apply(deadlines_list(DATABASE, DATABASE.slot().unwrap(), &["h".into()]));
    assert_eq!(shown(&reply), "*2 $-1 *2 $1 h $16 1800000000000000");
}

#[test]
fn only_a_list_of_an_earlier_level_changes_the_revision_in_a_sweep() {
    for (level, has_earlier_part) in [(Level::GUARDED_LOADS, ":1"), (Level::REDIS_FUNCTIONS, ":0")]
    {
        let mut shard = Shard::new();
        shard.level = level;
        let continuity = Continuity::default();
        assert!(import_field(&mut shard, &continuity, "a", 60));
        assert!(import_field(&mut shard, &continuity, "b", 1));
        pass(&mut shard, 2);
        shard.sweep(shard.find_sweeps());
        assert!(import_field(&mut shard, &continuity, "c", 60));
        assert_eq!(shard.say("HEXISTS h a"), has_earlier_part);
    }
}

#[test]
fn a_part_fails_if_earlier_fields_are_gone_before_their_time() {
    for (seconds, line, is_accepted) in
        [(60, "HLEN h", true), (1, "HLEN h", true), (60, "DEL h", false), (60, "HSET h x 1", false)]
    {
        let mut shard = Shard::new();
        let continuity = Continuity::default();
        assert!(import_field(&mut shard, &continuity, "a", seconds));
        pass(&mut shard, 2);
        shard.say(line);
        assert_eq!(import_field(&mut shard, &continuity, "b", 60), is_accepted, "{seconds} {line}");
    }
}

/// Imports a part of the hash `h`, with one field that lives for some seconds.
fn import_field(shard: &mut Shard, continuity: &Continuity, name: &str, seconds: i64) -> bool {
    let millis = shard.now.as_millis() + seconds * 1_000;
    let field = format!(r#"{{"member":"{name}","value":"v","expires_at":{millis}}}"#);
    let part = format!(r#"{{"type":"hash","members":[{field}]}}"#);
    let version = breccia_types::Timestamp::from_micros(7);
    let reply = shard.apply(import_command(DATABASE, b"h", part.as_bytes(), version, None));
    continuity.check(b"h", version, Reply::of(&reply).unwrap()) == Reply::Text("OK".into())
}
