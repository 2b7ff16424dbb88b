//! The rules for scripts that depend on the feature level.

use breccia_ring::slot_of;
use breccia_types::Level;
use breccia_types::redis::{CommandList, Database, Library, RedisRules};

use crate::batch::Mode;
use crate::functions::library::calling_script;
use crate::list_tests::{Shard, list, shown, signals};

/// Runs commands in database 0, in the slot of the key `from`.
fn run_spread(shard: &mut Shard, mode: Mode, commands: &[Vec<&str>]) -> String {
    let (database, slot) = (Database::SPREAD, slot_of(Database::SPREAD.partition(), b"from"));
    shown(&shard.apply(CommandList { database, slot, ..list(mode, commands) }))
}

#[test]
fn a_stored_script_follows_the_level_of_each_call() {
    let source = "local function f(a) a = nil return a end return f(7) or 1";
    let digest = breccia_lua::Digest::of(source.as_bytes());
    let mut shard = Shard::new();
    shard.level = Level::REDIS_COLLECTIONS;
    shard.eval(source);
    for (level, reply) in [(Level::REFERENCE_LUA, ":1"), (Level::REDIS_COLLECTIONS, ":7")] {
        shard.level = level;
        assert_eq!(shard.say(&format!("EVALSHA {digest} 0")), reply);
        assert_eq!(shard.eval(source), reply);
    }
}

#[test]
fn a_script_that_leaves_its_slot_changes_nothing_unless_it_was_logged_at_an_earlier_level() {
    let cases = [
        ("redis.call('incrby', 'to', 3)", "-CROSSSLOT"),
        ("redis.pcall('incrby', 'to', 3)", "-CROSSSLOT"),
        ("pcall(redis.call, 'get', 'to')", "-CROSSSLOT"),
        ("redis.call('mset', 'from', 1, 'to', 2)", "-CROSSSLOT"),
        ("redis.call('keys', '*')", "-ERR this command covers several shards"),
    ];
    for (call, error) in cases {
        let script = format!("redis.call('decrby', KEYS[1], 3) {call}");
        let run_at = |level| {
            let mut shard = Shard::new();
            shard.level = level;
            [vec!["SET", "from", "10"], vec!["EVAL", &script, "1", "from"], vec!["GET", "from"]]
                .map(|words| run_spread(&mut shard, Mode::Single, &[words]))
        };
        let [_, reply, balance] = run_at(Level::REFERENCE_LUA);
        assert!(reply.starts_with(error), "{call}: {reply}");
        assert_eq!(balance, "$2 10", "{call}");
        assert_eq!(run_at(Level::REDIS_COLLECTIONS)[2], "$1 7", "{call}");
    }
}

#[test]
fn a_transaction_continues_after_a_script_that_leaves_its_slot() {
    let script = "redis.call('del', 'from') redis.call('get', 'to')";
    let commands = [vec!["INCR", "from"], vec!["EVAL", script, "0"], vec!["INCR", "from"]];
    let reply = run_spread(&mut Shard::new(), Mode::Transaction, &commands);
    assert!(reply.starts_with("*3 :1 -CROSSSLOT") && reply.ends_with(" :2"), "{reply}");
}

#[test]
fn a_script_can_pass_on_the_result_of_publish() {
    for (body, reply) in [
        ("return n", "?0"),
        ("return 7", ":7"),
        ("return {n, redis.pcall('spublish', 'c', 'm')}", "*2 ?0 ?1"),
        ("local function same(x) return x end return same(n) or 5", "?0"),
        ("local all = {} table.insert(all, n) return all", "*1 ?0"),
        ("return type(n)", "$6 number"),
    ] {
        let script = format!("local n = redis.call('publish', 'c', 'm') {body}");
        assert_eq!(Shard::new().eval(&script), reply, "{body}");
    }
}

#[test]
fn a_script_that_computes_with_the_result_of_publish_changes_nothing() {
    for used in [
        "n == 0",
        "n > 0",
        "1 + n",
        "-n",
        "'to ' .. n",
        "tostring(n)",
        "tonumber(unpack({n}))",
        "({})[n]",
        "{[n] = 1}",
        "{double = n}",
        "redis.call('set', 'count', n)",
        "cjson.encode({n})",
        "cmsgpack.pack({n})",
        "table.concat({n})",
        "pcall(function() for i = 1, n do end end)",
    ] {
        let script = format!(
            "redis.call('set', 'k', 1) local n = redis.call('publish', 'c', 'm') return {used}"
        );
        let mut shard = Shard::new();
        let reply = shard.apply(list(Mode::Single, &[vec!["EVAL", &script, "0"]]));
        assert!(shown(&reply).contains("cannot compute with it"), "{used}: {}", shown(&reply));
        assert_eq!((signals(&reply), shard.say("EXISTS k").as_str()), (Vec::new(), ":0"), "{used}");
    }
    let mut shard = Shard::new();
    shard.level = Level::GUARDED_LOADS;
    assert_eq!(shard.eval("return redis.call('publish', 'c', 'm') + 1"), ":1");
}

/// Calls a function with this body, which first writes the key `k`.
fn call_in_library(shard: &mut Shard, body: &str) -> String {
    let source = format!(
        "#!lua name=l\nlocal n, t = 0, {{2, 1, inner = {{}}}}\n\
         local next_id = (function() local id = 0 return function() id = id + 1 end end)()\n\
         redis.register_function('f', function(keys, args) redis.call('set', 'k', 1) {body} end)"
    );
    let script = calling_script(&Library { name: "l".to_owned(), source, functions: Vec::new() });
    shown(&shard.apply(list(Mode::Single, &[vec!["EVAL", &script, "0", "f"]])))
}

#[test]
fn a_function_that_changes_the_state_of_its_library_changes_nothing() {
    for body in [
        "n = n + 1",
        "pcall(function() n = 1 end)",
        "next_id()",
        "t.inner.x = 1",
        "table.insert(t, 3)",
        "table.remove(t)",
        "table.sort(t)",
        "rawset(t, 1, 0)",
        "setmetatable(t, {})",
        "setmetatable({}, {__newindex = t}).x = 1",
    ] {
        let mut shard = Shard::new();
        let reply = call_in_library(&mut shard, body);
        assert!(reply.starts_with("-ERR a function cannot change"), "{body}: {reply}");
        assert_eq!(shard.say("EXISTS k"), ":0", "{body}");
        shard.level = Level::GUARDED_LOADS;
        assert_eq!(call_in_library(&mut shard, body), "$-1", "{body}");
    }
}

#[test]
fn a_function_can_read_the_state_of_its_library_and_change_its_own() {
    let body = "collectgarbage() local own, sum = setmetatable({}, {__index = t}), n \
        local function add(x) sum = sum + x end \
        own[1] = 5 add(own[1]) add(own[2]) table.insert(args, 1) keys[1] = 'k' return sum";
    assert_eq!(call_in_library(&mut Shard::new(), body), ":6");
}

#[test]
fn a_script_follows_the_command_and_channel_rules_of_its_caller() {
    let mut shard = Shard::new();
    let commands = ["-@all", "+@scripting", "+publish"].map(str::to_owned).into();
    shard.conditions.rules = RedisRules { commands, channels: Some(vec!["n?ws".to_owned()]) };
    assert_eq!(shard.eval("return redis.call('publish', 'news', 'm')"), "?0");
    for call in ["'publish', 'private', 'm'", "'spublish', 'news', 'm'", "'time'"] {
        assert!(shard.eval(&format!("return redis.call({call})")).starts_with("-NOPERM"), "{call}");
        assert_eq!(shard.eval(&format!("return redis.acl_check_cmd({call})")), "$-1", "{call}");
    }
}
