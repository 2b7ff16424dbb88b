//! Command lists against a shard in memory: recorded conversations, a model, and upkeep.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use breccia_store::collection::{Body, Head};
use breccia_store::{Bounds, Durability, Engine, MemoryEngine, ShardEngine, Transaction, key};
use breccia_types::redis::{CommandList, Database, KeyPrefixes};
use breccia_types::strings::{StringReply, StringWrite};
use breccia_types::table::{MEMBERS_TABLE_ID, RowKind};
use breccia_types::{Level, ShardId, Timestamp};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::batch::{self, Batch, Conditions, ListBuilder, Mode};
use crate::encoder::Protocol;
use crate::members_scan;
use crate::messages::events::KeyspaceEvents;
use crate::messages::signal::{self, Signal};
use crate::reply::Reply;
use crate::rows::{Entry, Rows, Scope, Value};
use crate::upkeep::{self, ExpiryRefresh, Pass, Sweep};

const SHARD: ShardId = ShardId::new(0);
pub(crate) const DATABASE: Database = Database::new(9).unwrap();

pub(crate) struct Shard {
    engine: MemoryEngine,
    pub(crate) shard: Arc<dyn ShardEngine>,
    pub(crate) now: Timestamp,
    pub(crate) conditions: Conditions,
    pub(crate) level: Level,
}

impl Shard {
    pub(crate) fn new() -> Self {
        let engine = MemoryEngine::default();
        let shard = engine.open_shard(SHARD).unwrap();
        let now = Timestamp::from_micros(1_700_000_000_000_000);
        Self { engine, shard, now, conditions: Conditions::default(), level: Level::KNOWN }
    }

    /// Applies lists in one write to the engine.
    fn apply_all(&mut self, lists: &[CommandList]) -> Vec<StringReply> {
        let mut transaction = Transaction::new(&*self.shard);
        let mut replies = Vec::new();
        for list in lists {
            self.now = self.now.next();
            transaction.begin(self.now);
            let batch =
                Batch::decode(batch::encode_at(list, &self.conditions, self.level)).unwrap();
            replies.push(batch.apply(&mut transaction).unwrap().0);
        }
        self.engine.write(&[(SHARD, transaction.into_batch())], Durability::Buffered).unwrap();
        replies
    }

    pub(crate) fn apply(&mut self, list: CommandList) -> StringReply {
        self.apply_all(&[list]).remove(0)
    }

    /// The RESP2 reply to a line, with a space in place of each line break.
    pub(crate) fn say(&mut self, line: &str) -> String {
        shown(&self.apply(single(line)))
    }

    pub(crate) fn eval(&mut self, script: &str) -> String {
        shown(&self.apply(list(Mode::Single, &[vec!["EVAL", script, "0"]])))
    }

    pub(crate) fn texts(&mut self, line: &str) -> Vec<String> {
        let Some(Reply::Array(items)) = Reply::of(&self.apply(single(line))) else {
            panic!("{line}")
        };
        let text = |item| match item {
            Reply::Text(text) => String::from_utf8(text.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        };
        items.into_iter().map(text).collect()
    }

    pub(crate) fn rows(&self, bounds: Bounds) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (mut cursor, mut rows) = (self.shard.cursor(bounds), Vec::new());
        cursor.seek_to_first();
        while let Some((raw, stored)) = cursor.item() {
            rows.push((raw.to_vec(), stored.to_vec()));
            cursor.next();
        }
        rows
    }

    fn head(&self, name: &str) -> Head {
        let mut transaction = Transaction::new(&*self.shard);
        transaction.begin(self.now);
        let scope = Scope { database: DATABASE, ..Scope::default() };
        match Rows::within(&mut transaction, scope, usize::MAX).entry(name.as_bytes()) {
            Ok(Some(Entry { value: Value::Collection(head), .. })) => head,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn member_rows(&self) -> usize {
        self.rows(key::bounds_of_prefix(MEMBERS_TABLE_ID, RowKind::Plain, &[])).len()
    }

    pub(crate) fn find_sweeps(&self) -> Vec<Sweep> {
        Sweep::find(&*self.shard, self.now, &mut Pass::default(), usize::MAX).unwrap()
    }

    pub(crate) fn sweep(&mut self, mut sweeps: Vec<Sweep>) {
        while let Some(sweep) = sweeps.pop() {
            let reply = self.apply(sweep.step());
            sweeps.extend(sweep.after(&reply));
        }
    }
}

pub(crate) fn list(mode: Mode, commands: &[Vec<&str>]) -> CommandList {
    let mut list = ListBuilder::new(mode, Protocol::Resp2, &[], 0);
    commands.iter().for_each(|words| list.push(words.iter().map(|word| word.as_bytes()), true));
    list.finish(DATABASE, DATABASE.slot().unwrap())
}

pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split(' ').map(|word| if word == "\"\"" { "" } else { word }).collect()
}

pub(crate) fn single(line: &str) -> CommandList {
    list(Mode::Single, &[words(line)])
}

pub(crate) fn shown(reply: &StringReply) -> String {
    let StringReply::Encoded { reply, .. } = reply else { panic!("{reply:?}") };
    String::from_utf8_lossy(reply.strip_suffix(b"\r\n").unwrap()).replace("\r\n", " ")
}

pub(crate) fn signals(reply: &StringReply) -> Vec<Signal> {
    let StringReply::Encoded { signals, .. } = reply else { panic!("{reply:?}") };
    signal::decode(signals.clone()).collect()
}

pub(crate) fn numbered(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

/// The files have the replies of Redis 7.0. An empty line starts over with no keys.
#[test]
fn replies_equal_those_of_redis() {
    let mut differences = Vec::new();
    for recorded in [
        include_str!("../testdata/collections.txt"),
        include_str!("../testdata/streams.txt"),
        include_str!("../testdata/sort.txt"),
        include_str!("../testdata/geo.txt"),
    ] {
        for section in recorded.split("\n\n") {
            let mut shard = Shard::new();
            for line in section.lines().filter(|line| !line.starts_with('#')) {
                let (command, expected) = line.split_once(" => ").unwrap();
                let reply = shard.say(command);
                if reply.trim_end() != expected.trim_end() {
                    differences.push(format!("{line}, not {reply}"));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn a_large_list_with_holes_behaves_like_a_deque() {
    let (mut shard, mut model, mut random) =
        (Shard::new(), VecDeque::new(), StdRng::seed_from_u64(1));
    for step in 0..1_500 {
        let value = random.random_range(0..40).to_string();
        let found = model.iter().position(|other| *other == value);
        let line = match random.random_range(0..8) {
            0 | 1 => {
                model.push_front(value.clone());
                format!("LPUSH l {value}")
            }
            _ if step < 200 => {
                model.push_back(value.clone());
                format!("RPUSH l {value}")
            }
            2 => model.pop_front().map_or("PING", |_| "LPOP l").to_owned(),
            3 => model.pop_back().map_or("PING", |_| "RPOP l").to_owned(),
            4 | 5 => {
                found.map(|at| model.remove(at));
                format!("LREM l 1 {value}")
            }
            side => {
                found.inspect(|at| model.insert(at + side - 6, step.to_string()));
                format!("LINSERT l {} {value} {step}", ["BEFORE", "AFTER"][side - 6])
            }
        };
        shard.say(&line);
        let start = random.random_range(0..model.len());
        let expected: Vec<_> = model.iter().skip(start).take(5).cloned().collect();
        assert_eq!(shard.texts(&format!("LRANGE l {start} {}", start + 4)), expected, "{line}");
    }
    assert!(shard.member_rows() > 100);
    assert_eq!(shard.texts("LRANGE l 0 -1"), Vec::from(model));
}

#[test]
fn ranks_are_exact_before_during_and_after_building_their_index() {
    const MEMBERS: usize = 20_000;
    let (mut shard, mut random) = (Shard::new(), StdRng::seed_from_u64(2));
    shard.say(&format!("ZADD z {}", numbered(MEMBERS, |at| format!("{} m{at}", at * 10))));
    let mut model: BTreeMap<_, _> = (0..MEMBERS).map(|at| (at * 10, format!("m{at}"))).collect();
    let deep = shard.apply(single("ZRANK z m10000"));
    assert_eq!(signals(&deep), [Signal::Ranks { database: DATABASE, key: "z".into() }]);
    let mut is_built = false;
    for step in 0..40 {
        is_built =
            is_built || !upkeep::needs_rank_step(&shard.apply(upkeep::rank_step(DATABASE, b"z")));
        // Dense insertions split buckets, and removals of ranges empty some.
        let base = random.random_range(0..MEMBERS * 10);
        let added: Vec<_> = (base..base + 700).filter(|score| !model.contains_key(score)).collect();
        model.extend(added.iter().map(|score| (*score, format!("n{step}-{score}"))));
        shard.say(&format!(
            "ZADD z {}",
            numbered(added.len(), |at| format!("{0} n{step}-{0}", added[at]))
        ));
        let from = random.random_range(0..MEMBERS * 10) * (step % 4).min(1);
        model.retain(|score, _| !(from..=from + 6_000).contains(score));
        shard.say(&format!("ZREMRANGEBYSCORE z {from} {}", from + 6_000));

        let rank = random.random_range(0..model.len());
        let (score, name) = model.iter().nth(rank).unwrap();
        let ranked = shard.apply(single(&format!("ZRANK z {name}")));
        assert_eq!(shown(&ranked), format!(":{rank}"));
        assert!(!is_built || signals(&ranked).is_empty());
        assert_eq!(shard.say(&format!("ZCOUNT z -inf ({score}")), format!(":{rank}"));
        assert_eq!(shard.texts(&format!("ZRANGE z {rank} {rank}")), [name.as_str()]);
        let from_top = model.len() - 1 - rank;
        assert_eq!(
            shard.say(&format!("ZREVRANK z {name} WITHSCORE")),
            format!("*2 :{from_top} ${} {score}", score.to_string().len())
        );
        assert_eq!(shard.texts(&format!("ZREVRANGE z {from_top} {from_top}")), [name.as_str()]);
    }
    assert!(is_built);
    shard.say("ZPOPMIN z 100000");
    assert_eq!(shard.member_rows(), 0);
}

#[test]
fn a_range_of_names_works_if_the_scores_increase_with_the_names() {
    let mut shard = Shard::new();
    shard.say("ZADD z 1 a 2 b 3 c 4 d");
    assert_eq!(shard.texts("ZRANGE z [b [c BYLEX"), ["b", "c"]);
    assert_eq!(shard.texts("ZRANGE z + (b BYLEX REV"), ["d", "c"]);
    assert_eq!(shard.say("ZLEXCOUNT z [c (b"), ":0");
}

#[test]
fn building_a_rank_index_is_not_a_change() {
    let mut shard = Shard::new();
    shard.say(&format!("ZADD z {}", numbered(600, |at| format!("{at} m{at}"))));
    let watched = |shard: &mut Shard| {
        let digest = shard.apply(list(Mode::Internal, &[words("digests z")]));
        (digest, shard.head("z").revision)
    };
    let before = watched(&mut shard);
    shard.apply(upkeep::rank_step(DATABASE, b"z"));
    assert!(matches!(shard.head("z").body, Body::Large(large) if !large.state.is_empty()));
    assert_eq!(watched(&mut shard), before);
    shard.say("ZINCRBY z 0.5 m300");
    assert_ne!(watched(&mut shard).0, before.0);
}

#[test]
fn a_queue_with_old_members_is_rewritten_and_keeps_them() {
    let patterns = [
        ("ZADD q", "# m#", "ZADD q 9# job#", "ZREM q job#", "ZRANGE q 0 -1 WITHSCORES"),
        ("RPUSH q", "m#", "LPUSH q job#", "LREM q -1 job#", "LRANGE q 0 -1"),
        ("SADD q", "m#", "SADD q job#", "SREM q job#", "SMEMBERS q"),
        ("HSET q", "m# #", "HSET q job# v", "HDEL q job#", "HGETALL q"),
    ];
    for (fill, member, add, remove, read) in patterns {
        let mut shard = Shard::new();
        let with = |line: &str, number: usize| line.replace('#', &number.to_string());
        shard.say(&format!("{fill} {}", numbered(130, |at| with(member, at))));
        let id = |shard: &Shard| match shard.head("q").body {
            Body::Large(large) => large.id,
            Body::Small(_) => panic!("{fill}"),
        };
        let before = (id(&shard), shard.texts(read), shard.member_rows());
        // Two jobs are in the queue at a time, so a removal leaves a hole in a list.
        shard.say(&with(add, 0));
        for job in 1..1_400 {
            shard.say(&with(add, job));
            assert_eq!(shard.say(&with(remove, job - 1)), ":1");
        }
        shard.say(&with(remove, 1_399));
        assert_ne!(id(&shard), before.0, "{fill}");
        assert_eq!((shard.texts(read), shard.member_rows()), (before.1, before.2), "{fill}");
        assert!(shard.find_sweeps().is_empty());
    }
}

#[test]
fn pages_neither_skip_nor_repeat_members_when_their_collection_is_rewritten() {
    let (gone, kept) = (|at| format!("gone{at}"), |at| format!("m{at}"));
    for (add, old, new, remove) in [
        (
            "RPUSH",
            format!("first {}", numbered(12_000, |_| "gone".into())),
            1_200,
            "LREM q 0 gone".into(),
        ),
        (
            "SADD",
            format!("first {}", numbered(3_000, gone)),
            100,
            format!("SREM q {}", numbered(3_000, gone)),
        ),
    ] {
        let mut shard = Shard::new();
        shard.say(&format!("{add} q {old} {}", numbered(new, kept)));
        let (mut cursor, mut seen, before) = (Some(Vec::new()), Vec::new(), shard.head("q").body);
        while let Some(from) = cursor {
            let page =
                members_scan::page((&*shard.shard, shard.now), DATABASE, b"q", &from).unwrap();
            seen.extend(page.members.into_iter().map(|it| it.value.unwrap_or(it.name)));
            cursor = page.next;
            shard.say(&remove);
        }
        let id = |body| if let Body::Large(large) = body { Some(large.id) } else { None };
        assert_ne!(id(shard.head("q").body), id(before), "{add}");
        seen.retain(|name| name.starts_with(b"m"));
        seen.sort_unstable();
        let mut expected: Vec<_> = (0..new).map(kept).collect();
        expected.sort_unstable();
        assert!(seen == expected, "{add}: {} of {new}", seen.len());
    }
}

#[test]
fn a_large_collection_that_has_lost_most_members_becomes_one_row() {
    let mut shard = Shard::new();
    shard.say(&format!("ZADD z {}", numbered(600, |at| format!("{at} m{at}"))));
    shard.apply(upkeep::rank_step(DATABASE, b"z"));
    shard.say("EXPIRE z 100");
    shard.say("ZREMRANGEBYRANK z 1 -2");
    assert_eq!(shard.texts("ZRANGE z 0 -1"), ["m0", "m599"]);
    assert_eq!((shard.member_rows(), shard.say("TTL z")), (0, ":100".into()));
}

#[test]
fn a_copy_in_database_0_is_rejected_if_the_collection_is_too_large() {
    let (mut shard, element) = (Shard::new(), "x".repeat(33 << 20));
    let in_0 = |words: Vec<&str>| CommandList {
        database: Database::SPREAD,
        slot: crate::slots::of(b"{a}"),
        ..list(Mode::Single, &[words])
    };
    for key in ["{a}from", "{a}from", "{a}from"] {
        shard.apply(in_0(vec!["RPUSH", key, &element]));
    }
    shard.apply(in_0(words("SET {a}to kept")));
    let mut transaction = Transaction::new(&*shard.shard);
    transaction.begin(shard.now.next());
    let copy = StringWrite::Copy { from: "{a}from".into(), to: "{a}to".into(), replace: true };
    let reply = crate::apply::apply(&mut transaction, &copy).unwrap();
    assert!(shown(&reply).starts_with("-ERR the command reads or writes too many members"));
    shard.engine.write(&[(SHARD, transaction.into_batch())], Durability::Buffered).unwrap();
    assert_eq!(shown(&shard.apply(in_0(words("GET {a}to")))), "$4 kept");
}

#[test]
fn a_script_cannot_depend_on_the_release_or_escape_the_limit_with_long_keys() {
    let mut shard = Shard::new();
    for call in ["'command', 'count'", "'object', 'help'"] {
        let reply = shard.eval(&format!("return redis.call({call})"));
        assert!(reply.contains("not allowed from script"), "{reply}");
    }
    let reply = shard.say("EVAL_RO redis.call('publish','c','m') 0");
    assert!(reply.contains("not allowed from read-only scripts"), "{reply}");
    let reply = shard.eval(
        "local k = string.rep('k', 65000) for n = 1, 4000 do redis.call('set', n .. k, 1) end",
    );
    assert!(reply.ends_with("delete the whole key"), "{reply}");
}

#[test]
fn a_transaction_can_compile_only_so_many_scripts() {
    let mut shard = Shard::new();
    let scripts: Vec<_> =
        (0..25).map(|n| format!("return {n} --{}", "x".repeat(250_000))).collect();
    let loads: Vec<_> = scripts.iter().map(|script| vec!["SCRIPT", "LOAD", script]).collect();
    assert!(shown(&shard.apply(list(Mode::Transaction, &loads))).contains("ran for too long"));
    assert!(shown(&shard.apply(list(Mode::Transaction, &loads[..5]))).starts_with("*5 $40"));
}

#[test]
fn the_rows_of_a_collection_are_swept_however_its_key_went_away() {
    for removal in ["DEL h", "SET h text", "PEXPIRE h 1", "RENAME other h", "SUNIONSTORE h none"] {
        let mut shard = Shard::new();
        shard.say("SET other text");
        shard.say(&format!("SADD kept {}", numbered(200, |at| format!("m{at}"))));
        shard.say("RENAME kept renamed");
        shard.say(&format!("HSET h {}", numbered(2_500, |at| format!("f{at} v"))));
        assert!(shard.find_sweeps().is_empty());
        shard.say(removal);
        shard.now = shard.now.saturating_add(Duration::from_secs(1));
        shard.sweep(shard.find_sweeps());
        assert_eq!(
            (shard.member_rows(), shard.say("SCARD renamed")),
            (201, ":200".into()),
            "{removal}"
        );
    }
}

#[test]
fn a_pass_of_the_sweeper_ends_although_new_collections_keep_arriving() {
    let (mut shard, mut pass) = (Shard::new(), Pass::default());
    let members = numbered(200, |at| format!("m{at}"));
    let mut add = |shard: &mut Shard, keys: std::ops::Range<usize>| {
        keys.for_each(|key| drop(shard.say(&format!("SADD s{key} {members}"))));
        Sweep::find(&*shard.shard, shard.now, &mut pass, 2).unwrap().len()
    };
    assert_eq!(add(&mut shard, 0..3), 0);
    shard.say("DEL s0");
    assert_eq!([add(&mut shard, 3..6), add(&mut shard, 6..9)], [0, 1]);
}

#[test]
fn a_sweep_by_a_node_whose_clock_is_ahead_leaves_a_live_collection_alone() {
    let mut shard = Shard::new();
    shard.say(&format!("SADD s {}", numbered(200, |at| format!("m{at}"))));
    shard.say("EXPIRE s 10");
    let later = shard.now.saturating_add(Duration::from_secs(60));
    let sweeps = Sweep::find(&*shard.shard, later, &mut Pass::default(), usize::MAX).unwrap();
    assert_eq!(sweeps.len(), 1);
    shard.sweep(sweeps);
    assert_eq!(shard.texts("SMEMBERS s").len(), 200);
}

#[test]
fn the_rows_do_not_depend_on_which_commands_are_written_together() {
    let mut random = StdRng::seed_from_u64(3);
    let script = "redis.call('sadd','s',math.random(1e6)) return redis.call('srandmember','s',2)";
    let mut lists = Vec::new();
    for _ in 0..1_500 {
        let (n, long) = (random.random_range(0..300), "x".repeat(random.random_range(0..1_500)));
        let lines = [
            format!("SADD s m{n} {long}{n}"),
            "SPOP s".to_owned(),
            format!("ZADD z {n} {long}{n}"),
            "ZPOPMAX z".to_owned(),
            format!("ZINCRBY z 1 m{n}"),
            format!("RPUSH l {n} {long}"),
            format!("LREM l -1 {n}"),
            "LMOVE l m LEFT RIGHT".to_owned(),
            "XADD x MAXLEN 50 * f v".to_owned(),
            if n < 10 { "COPY z y REPLACE" } else { "ZRANGE z 0 3" }.to_owned(),
        ];
        lists.push(match lines.get(random.random_range(0..=lines.len())) {
            Some(line) => single(line),
            None => list(Mode::Single, &[vec!["EVAL", script, "0"]]),
        });
    }
    let [alone, together] = [1, 97].map(|size| {
        let mut shard = Shard::new();
        let replies: Vec<_> = lists.chunks(size).flat_map(|some| shard.apply_all(some)).collect();
        (replies, shard.rows(Bounds::all()))
    });
    assert!(alone == together);
}

#[test]
fn a_rejected_command_is_undone_and_the_rest_of_its_transaction_is_not() {
    let mut shard = Shard::new();
    shard.say("ZADD z inf m");
    let commands = ["RPUSH l a", "ZINCRBY z -inf m", "LMOVE l z LEFT LEFT", "LLEN l"];
    let reply = shown(&shard.apply(list(Mode::Transaction, &commands.map(words))));
    assert_eq!(
        reply,
        "*4 :1 -ERR resulting score is not a number (NaN) -WRONGTYPE Operation against a key \
         holding the wrong kind of value :1"
    );
}

#[test]
fn a_script_keeps_its_writes_after_its_own_error_but_not_at_a_limit() {
    let mut shard = Shard::new();
    assert!(shard.eval("redis.call('set','a','1') error('no')").starts_with("-ERR"));
    assert_eq!(shard.say("GET a"), "$1 1");
    let before = shard.rows(Bounds::all());
    for (body, error) in [
        ("local s = 'x' while true do s = s .. s end", "64 MiB of memory"),
        ("pcall(redis.call, 'srandmember', 's', -4000000)", "too many members"),
    ] {
        let reply = shard.eval(&format!("redis.call('flushdb') redis.call('sadd','s','m') {body}"));
        assert!(reply.contains(error) && reply.contains("nothing was changed"), "{reply}");
        assert_eq!(shard.rows(Bounds::all()), before);
    }
}

#[test]
fn a_script_cannot_leave_the_prefixes_of_its_caller() {
    let mut shard = Shard::new();
    shard.say("MSET mine:a 1 shared:a 2 theirs:a 3");
    let prefixes = |all: &[&'static str]| all.iter().copied().map(Bytes::from).collect();
    let (read, write) = (prefixes(&["mine:", "shared:"]), prefixes(&["mine:"]));
    shard.conditions.prefixes = Some(KeyPrefixes { read, write, publish: Vec::new() });
    assert_eq!(
        shard.eval("return redis.call('incrby','mine:a',redis.call('get','shared:a'))"),
        ":3"
    );
    for call in [
        "'get','theirs:a'",
        "'set','shared:a','x'",
        "'copy','theirs:a','mine:b'",
        "'zunionstore','mine:b',1,'theirs:z'",
        "'keys','*'",
        "'flushdb'",
        "'publish','mine:c','x'",
    ] {
        let reply = shard.eval(&format!("return redis.call({call})"));
        assert!(reply.starts_with("-NOPERM"), "{call}: {reply}");
    }
    assert!(shard.eval("return redis.call('sort','mine:l','get','theirs:*')").contains("denied"));
}

#[test]
fn only_a_key_that_really_expires_is_notified_of_and_only_once() {
    let mut shard = Shard::new();
    shard.conditions.events = KeyspaceEvents::parse(b"Ex").unwrap();
    for key in ["expires", "deleted", "persisted", "overwritten", "extended", "moved"] {
        shard.say(&format!("SET {key} v PX 5"));
    }
    for line in [
        "DEL deleted",
        "PERSIST persisted",
        "SET overwritten w",
        "EXPIRE extended 99",
        "RENAME moved new",
    ] {
        shard.say(line);
    }
    shard.now = shard.now.saturating_add(Duration::from_secs(1));
    shard.say("SET expires again");
    let find = |shard: &Shard| {
        let place = (&*shard.shard as &dyn breccia_store::Reader, DATABASE.slot().unwrap());
        upkeep::find_expired(place, DATABASE, Timestamp::MIN, shard.now).unwrap()
    };
    let reply = shard.apply(find(&shard).unwrap());
    let key_of = |signal| match signal {
        Signal::Message { channel, payload, .. } if channel == "__keyevent@9__:expired" => payload,
        other => panic!("{other:?}"),
    };
    assert_eq!(signals(&reply).into_iter().map(key_of).collect::<Vec<_>>(), ["expires", "new"]);
    assert_eq!(find(&shard), None);
}

#[test]
fn a_refresh_adds_the_expiries_that_were_set_without_notifications_and_removes_lost_ones() {
    let mut shard = Shard::new();
    let enabled = KeyspaceEvents::parse(b"Ex").unwrap();
    shard.conditions.events = enabled;
    for key in ["deleted", "persisted", "kept"] {
        shard.say(&format!("SET {key} v EX 9"));
    }
    shard.conditions.events = KeyspaceEvents::default();
    for line in ["DEL deleted", "PERSIST persisted", "SET before v EX 1", "SET during v EX 3"] {
        shard.say(line);
    }
    for number in 0..1_500 {
        shard.say(&format!("SET filler-{number} v"));
    }
    shard.say("SET later v EX 10");
    let since = shard.now.saturating_add(Duration::from_secs(2));
    shard.now = since.saturating_add(Duration::from_secs(2));
    shard.conditions.events = enabled;
    let slot = DATABASE.slot().unwrap();
    let mut refresh = ExpiryRefresh::new(since, slot, &[DATABASE]);
    while !ExpiryRefresh::is_finished(&*shard.shard, since).unwrap() {
        if let Some(list) = refresh.step(&*shard.shard, shard.now).unwrap() {
            assert_eq!(shown(&shard.apply(list)).trim_end(), "+OK");
        }
    }
    shard.now = shard.now.saturating_add(Duration::from_secs(60));
    let due = upkeep::find_expired((&*shard.shard, slot), DATABASE, since, shard.now).unwrap();
    let key_of = |signal| match signal {
        Signal::Message { payload, .. } => payload,
        other => panic!("{other:?}"),
    };
    let keys = Vec::from_iter(signals(&shard.apply(due.unwrap())).into_iter().map(key_of));
    assert_eq!(keys, ["during", "kept", "later"]);
}

#[test]
fn a_command_list_keeps_its_encoding() {
    let prefixes = KeyPrefixes { read: vec!["r".into()], ..KeyPrefixes::default() };
    let conditions =
        Conditions { events: KeyspaceEvents(5), prefixes: Some(prefixes), ..Conditions::default() };
    let encoded = batch::encode_at(&single("LPOP k"), &conditions, Level::REDIS_COLLECTIONS);
    assert_eq!(
        encoded,
        &b"\x01\x16\x0a\x09\x80\x48\x05\x01\x01\x01r\x00\x00\x00\x02\x00\x02\x04LPOP\x01k"[..]
    );
    assert_eq!(batch::encode(&single("LPOP k"), &conditions, Level::PREVIOUS_RELEASE)[2], 20);
    assert_eq!(batch::encode(&single("LPOP k"), &conditions, Level::SAFE_DEFAULTS)[2], 28);
    let mut newer = encoded.to_vec();
    newer[2] = 0x7f;
    assert!(Batch::decode(newer.into()).is_err());
}

#[test]
fn the_only_pending_entry_is_the_first_and_the_last() {
    let mut shard = Shard::new();
    for id in 1..=3 {
        shard.say(&format!("XADD s {id} f v"));
    }
    shard.say("XGROUP CREATE s g 0");
    shard.say("XREADGROUP GROUP g a STREAMS s >");
    shard.say("XACK s g 1 3");
    assert_eq!(shard.say("XPENDING s g").trim_end(), "*4 :1 $3 2-0 $3 2-0 *1 *2 $1 a $1 1");
}
