//! Runs scripts against a mock host, and checks their replies and their limits.
#![cfg(test)]

use breccia_lua::{
    Aborted, Call, CompileError, Digest, FUEL_MAX, Finished, Host, SOURCE_BYTES_MAX, Script,
    Stopped, run,
};

struct Mock;

impl Host for Mock {
    fn call(&mut self, words: &[Vec<u8>], is_resp3: bool) -> Result<Vec<u8>, Aborted> {
        Ok(match words[0].as_slice() {
            b"ping" => b"+PONG\r\n".to_vec(),
            b"echo" => [format!("${}\r\n", words[1].len()).as_bytes(), &words[1], b"\r\n"].concat(),
            b"raw" => words[1].clone(),
            b"protocol" => format!(":{}\r\n", 2 + u8::from(is_resp3)).into_bytes(),
            b"abort" => return Err(Aborted),
            b"panic" => panic!("the host failed"),
            _ => b"-ERR Unknown Redis command called from script\r\n".to_vec(),
        })
    }

    fn is_permitted(&mut self, words: &[Vec<u8>]) -> Option<bool> {
        (words[0] == b"ping").then_some(true)
    }
}

const CALL: Call<'static> =
    Call { keys: &[], arguments: &[], seed: 1, is_resp3: false, fuel: FUEL_MAX };

fn finish(source: &str, call: &Call<'_>) -> Finished {
    run(&Script::compile(source.as_bytes()).unwrap(), call, &mut Mock)
}

fn reply(source: &str, call: &Call<'_>) -> String {
    let bytes = match Script::compile(source.as_bytes()) {
        Ok(script) => run(&script, call, &mut Mock).outcome.unwrap(),
        Err(error) => format!("-{error}\r\n").into_bytes(),
    };
    bytes.escape_ascii().to_string().replace(&Digest::of(source.as_bytes()).to_string(), "SHA")
}

#[test]
fn replies_match_those_of_redis() {
    let mut differences = Vec::new();
    for case in include_str!("answers.txt").trim_end().split("\n\n").skip(1) {
        let (protocol, rest) = case.split_once('\n').unwrap();
        let (source, expected) = rest.rsplit_once('\n').unwrap();
        let actual = reply(source, &Call { is_resp3: protocol == "RESP3", ..CALL });
        if actual != expected {
            differences.push(format!("{source}\n  expected {expected}\n  actual   {actual}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn a_script_sees_its_keys_and_arguments() {
    let call = Call { keys: &[b"k"], arguments: &[b"a", b"\xff"], ..CALL };
    assert_eq!(reply("return KEYS[1] .. table.concat(ARGV)", &call), r"$3\r\nka\xff\r\n");
}

#[test]
fn resp3_replies_survive_a_round_trip() {
    let call = Call { is_resp3: true, ..CALL };
    let replies = [
        r"_\r\n",
        r"#f\r\n",
        r",-1.5\r\n",
        r"(123\r\n",
        r"=5\r\ntxt:a\r\n",
        r"%1\r\n+a\r\n:1\r\n",
        r"~1\r\n$1\r\na\r\n",
        r"*2\r\n-ERR a\r\n*0\r\n",
    ];
    for raw in replies {
        assert_eq!(
            reply(&format!("redis.setresp(3) return redis.call('raw', '{raw}')"), &call),
            raw
        );
    }
    assert_eq!(reply("return redis.call('protocol')", &call), r":2\r\n");
    assert_eq!(reply("redis.setresp(3) return redis.call('protocol')", &CALL), r":3\r\n");
}

#[test]
fn the_cache_finds_a_script_by_its_digest() {
    let script = Script::compile(b"#!lua flags=no-writes\nreturn 'cached'").unwrap();
    let digest = Digest::parse(script.digest().to_string().to_uppercase().as_bytes()).unwrap();
    assert!(Script::cached(digest).unwrap().is_read_only());
    assert!(Script::cached(Digest::of(b"never compiled")).is_none());
    assert_eq!(Digest::parse(b"abc"), None);
    assert_eq!(Digest::parse(&[b'g'; 40]), None);
}

#[test]
fn endless_work_runs_out_of_fuel() {
    let sources = [
        "while true do end",
        "local function f() return f() end f()",
        "while true do pcall(function() while true do end end) end",
        "return xpcall(function() while true do end end, function() return 1 end)",
        "return pcall(string.find, ('a'):rep(40), ('a*'):rep(40) .. 'b')",
        "return ('a'):rep(1e5):find(('a'):rep(5e4) .. 'b', 1, true)",
        "return ('('):rep(1e5):gsub('%b()', '')",
        "table.insert({}, -2^50, 1)",
        "local t = {} for i = 1, 60 do t = {t, t} end return t",
        "local t = {} for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for i = 1, 9 do t[i] = t end return cmsgpack.pack(t)",
        "cjson.encode_sparse_array(false, 0) return cjson.encode({[2^50] = 1})",
        "local s = ('1'):rep(1e5) for i = 1, 100 do local n = s + 1 end",
        "local s = ('1'):rep(1e5) for i = 1, 100 do local b = s < s end",
        "local t = {('a'):rep(4000):byte(1, -1)} for i = 1, 1000 do unpack(t) end",
        "local p = ('a'):rep(200) for i = 1, 2000 do local s = p .. i .. p end",
        "local t = {('a'):rep(7000):byte(1, -1)} for i = 1, 500 do t[-i] = 1 t[-i] = nil end",
        "for i = 1, 100 do loadstring('') end",
    ];
    for source in sources {
        let expected = Finished { fuel_used: 50_000, outcome: Err(Stopped::Fuel) };
        assert_eq!(finish(source, &Call { fuel: 50_000, ..CALL }), expected, "{source}");
    }
}

#[test]
fn endless_allocation_runs_out_of_memory() {
    let sources = [
        "local s = 'a' while true do s = s .. s end",
        "return pcall(string.rep, 'abc', 2^60)",
        "local t = {} for i = 1, 1e9 do t[i] = ('a'):rep(1e6 + i) end",
        "local t = {('a'):rep(7000):byte(1, -1)} for i = 1, 1e9 do t[-i] = {unpack(t)} end",
        "local s, t = ('a'):rep(1e6), {} for i = 1, 99 do t[i] = s end return t",
        "local s, t = ('a'):rep(1e6), {} for i = 1, 99 do t[i] = s end pcall(table.concat, t)",
        "local s, t = ('a'):rep(1e6), {} for i = 1, 99 do t[i] = s end redis.pcall(unpack(t))",
        "local function f(...) f(1, ...) end pcall(f, ('a'):rep(7000):byte(1, -1))",
    ];
    for source in sources {
        let first = finish(source, &CALL);
        assert_eq!(first.outcome.as_ref().map(Vec::len), Err(&Stopped::Memory), "{source}");
        assert_eq!(finish(source, &CALL), first, "{source}");
    }
}

#[test]
fn garbage_does_not_count_and_live_values_survive_it() {
    let source = "local kept = {}
        for i = 1, 300 do kept['k' .. i] = {#('a'):rep(1e6 + i)} kept['k' .. i - 5] = nil end
        table.sort({3, 2, 1}, function(a, b) collectgarbage() return a < b end)
        return ('x'):upper() .. kept.k300[1] .. redis.call('ping').ok";
    assert_eq!(reply(source, &CALL), r"$12\r\nX1000300PONG\r\n");
}

#[test]
fn a_script_cannot_catch_an_abort() {
    let finished = finish("pcall(redis.pcall, 'abort') redis.call('panic')", &CALL);
    assert_eq!(finished.outcome, Err(Stopped::Aborted));
}

#[test]
#[should_panic(expected = "the host failed")]
fn a_panic_in_the_host_does_not_become_a_reply() {
    finish("redis.call('panic')", &CALL);
}

#[test]
fn equal_calls_give_equal_results_and_use_equal_fuel() {
    let source = "local t, out = {}, {}
        for i = 1, 50 do t[{}] = i t[function() end] = math.random(1e6) end
        for k, v in pairs(t) do out[#out + 1] = tostring(k) .. v end
        return {out, collectgarbage('count')}";
    let first = finish(source, &CALL);
    assert_eq!(std::thread::spawn(|| finish(source, &CALL)).join().unwrap(), first);
    assert_eq!(finish(source, &Call { fuel: first.fuel_used, ..CALL }), first);
    let starved = finish(source, &Call { fuel: first.fuel_used - 1, ..CALL });
    assert_eq!(starved.outcome, Err(Stopped::Fuel));
    assert_ne!(finish(source, &Call { seed: 2, ..CALL }).outcome, first.outcome);
}

#[test]
fn powers_do_not_depend_on_the_system_library() {
    let source = "for i = 1, 2000 do assert((i / 7) ^ 1.37 == math.pow(i / 7, 1.37)) end";
    assert_eq!(reply(source, &CALL), r"$-1\r\n");
}

#[test]
fn the_longest_chains_compile_without_overflowing_the_stack() {
    for link in ["+a", ".a", "()", "{}", "^a", "..a", "<a"] {
        let source =
            format!("local a return a{}", link.repeat((SOURCE_BYTES_MAX - 16) / link.len()));
        assert!(reply(&source, &CALL).starts_with("-ERR"), "{link}");
    }
    for opening in ["(", "{", "-", "function() return "] {
        let source = format!("return {}", format!("{opening} ").repeat(9000));
        assert!(reply(&source, &CALL).contains("syntax levels"), "{opening}");
    }
    let too_long = Script::compile(&vec![b' '; SOURCE_BYTES_MAX + 1]);
    assert!(matches!(too_long, Err(CompileError::Invalid(_))));
}

#[test]
fn the_deepest_nesting_fits_in_half_of_a_two_mebibyte_stack() {
    let recursions = [
        "pcall(f)",
        "xpcall(f, type)",
        "local _ = setmetatable({}, {__index = f}).a",
        "tostring(setmetatable({}, {__tostring = f}))",
        "string.gsub('a', 'a', f)",
        "table.sort({1, 2}, f)",
        "for _ in f do end",
    ];
    let check = move || {
        for recursion in recursions {
            let source = format!(
                r"local cycle, depth, results = {{}}, 0, {{}} cycle.a = cycle
                local function try(...) results[#results + 1] = select(2, pcall(...)) end
                local function f()
                    depth = depth + 1
                    if depth < 122 then {recursion} return end
                    try(cjson.encode, cycle)
                    try(cjson.decode, ('['):rep(2000))
                    try(cmsgpack.unpack, ('\145'):rep(2000))
                    try(string.find, ('a'):rep(300), ('a?'):rep(300))
                    try(redis.call, 'raw', ('*1\r\n'):rep(2000))
                    loadstring(('return function() '):rep(90) .. ('end '):rep(90))
                end
                f()
                local list = {{}} list[1] = list
                return {{results, list}}"
            );
            let reply = reply(&source, &CALL);
            for text in ["nesting", "many nested", "input is", "complex", "reply is", "stack limit"]
            {
                assert!(reply.contains(text), "{recursion}: {text}: {reply}");
            }
            let endless = format!("local function f() {recursion} end f()");
            assert!(finish(&endless, &CALL).outcome.is_ok(), "{recursion}");
        }
        assert!(reply("local function f() f() end f()", &CALL).contains("stack overflow"));
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(check).unwrap().join().unwrap();
}
