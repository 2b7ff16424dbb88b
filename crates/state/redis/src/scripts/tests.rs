//! The rules for scripts that depend on the feature level.

use breccia_ring::slot_of;
use breccia_types::Level;
use breccia_types::redis::{CommandList, Database};

use crate::batch::Mode;
use crate::list_tests::{Shard, list, shown};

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
