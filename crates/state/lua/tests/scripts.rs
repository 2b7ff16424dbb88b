//! Runs scripts against a mock host, and checks their replies and their limits.
#![cfg(test)]

use breccia_lua::{
    Aborted, Call, CompileError, Dialect, Digest, FUEL_MAX, Finished, Host, SOURCE_BYTES_MAX,
    Script, Stopped, run,
};

struct Mock;

impl Host for Mock {
    fn call(&mut self, words: &[Vec<u8>], is_resp3: bool) -> Result<Vec<u8>, Aborted> {
        Ok(match words[0].as_slice() {
            b"ping" => b"+PONG\r\n".to_vec(),
            b"echo" => [format!("${}\r\n", words[1].len()).as_bytes(), &words[1], b"\r\n"].concat(),
            b"raw" => words[1].clone(),
            b"documents" => {
                let document = |id| format!(r#"{{"id":{id:06},"p":"{}"}}"#, "x".repeat(500));
                let items = (0..8000).map(document).map(|it| format!("${}\r\n{it}\r\n", it.len()));
                format!("*8000\r\n{}", items.collect::<String>()).into_bytes()
            }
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

const DIALECTS: [Dialect; 2] = [Dialect::Legacy, Dialect::Reference];

const CALL: Call<'static> =
    Call { keys: &[], arguments: &[], seed: 1, is_resp3: false, fuel: FUEL_MAX };

fn compile(source: &[u8]) -> Result<Script, CompileError> {
    Script::compile(Dialect::Reference, source)
}

fn finish(source: &str, call: &Call<'_>) -> Finished {
    run(&compile(source.as_bytes()).unwrap(), call, &mut Mock)
}

fn reply(source: &str, call: &Call<'_>) -> String {
    reply_as(Dialect::Reference, source, call)
}

fn reply_as(dialect: Dialect, source: &str, call: &Call<'_>) -> String {
    let bytes = match Script::compile(dialect, source.as_bytes()) {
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
        for dialect in DIALECTS {
            let actual = reply_as(dialect, source, &Call { is_resp3: protocol == "RESP3", ..CALL });
            if actual != expected {
                differences.push(format!("{source}\n  expected {expected}\n  actual   {actual}"));
            }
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
    let script = compile(b"#!lua flags=no-writes\nreturn 'cached'").unwrap();
    let digest = Digest::parse(script.digest().to_string().to_uppercase().as_bytes()).unwrap();
    assert!(Script::cached(Dialect::Reference, digest).unwrap().is_read_only());
    assert!(Script::cached(Dialect::Reference, Digest::of(b"never compiled")).is_none());
    assert!(Script::cached(Dialect::Legacy, digest).is_none());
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
        "table.insert({}, -2^30, 1)",
        "local t = {} for i = 1, 60 do t = {t, t} end return t",
        "local t = {} for i = 1, 60 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for i = 1, 9 do t[i] = t end return cmsgpack.pack(t)",
        "cjson.encode_sparse_array(false, 0) return cjson.encode({[2^50] = 1})",
        "local s = ('1'):rep(1e5) for i = 1, 100 do local n = s + 1 end",
        "local s = ('1'):rep(1e5) for i = 1, 100 do local b = s < s end",
        "local t = {('a'):rep(4000):byte(1, -1)} for i = 1, 1000 do unpack(t) end",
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
        for dialect in DIALECTS {
            assert!(reply_as(dialect, &source, &CALL).starts_with("-ERR"), "{link}");
        }
    }
    for opening in ["(", "{", "-", "function() return "] {
        let source = format!("return {}", format!("{opening} ").repeat(9000));
        assert!(reply(&source, &CALL).contains("syntax levels"), "{opening}");
    }
    let too_long = compile(&vec![b' '; SOURCE_BYTES_MAX + 1]);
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
                    assert(loadstring(('function f() '):rep(195) .. ('end '):rep(195)))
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

/// Returns the fuel that a script uses, which must end without an error.
fn fuel(source: &str) -> u64 {
    let finished = finish(source, &CALL);
    let reply = finished.outcome.expect(source);
    assert!(!reply.starts_with(b"-"), "{source}: {}", reply.escape_ascii());
    finished.fuel_used
}

/// Returns the average fuel for a run of `statement` after `setup`. The statement can use `i`.
fn fuel_per_run(setup: &str, statement: &str) -> u64 {
    let total = |runs: u64| fuel(&format!("{setup} for i = 1, {runs} do {statement} end"));
    (total(10) - total(0)) / 10
}

#[test]
fn the_result_of_a_concat_metamethod_is_charged() {
    for method in ["function() return b end", "rawget"] {
        let setup = format!(
            "local b = ('x'):rep(64e3)
            local o = setmetatable({{[''] = b}}, {{__concat = {method}}})"
        );
        assert!(fuel_per_run(&setup, "local x = 'a' .. o .. ''") > 1000, "{method}");
    }
    let setup = "local b = ('x'):rep(1e6)
        local o = setmetatable({}, {__concat = function() return 'o' end})";
    assert!(fuel_per_run(setup, "local x = 'a' .. o .. ''") < 20);
    let endless =
        "return 'a' .. setmetatable({}, {__concat = function() while 1 do end end}) .. ''";
    assert_eq!(finish(endless, &Call { fuel: 5000, ..CALL }).outcome, Err(Stopped::Fuel));
}

#[test]
fn concat_metamethods_keep_their_order_results_and_errors() {
    let setup = "local function with(f) return setmetatable({}, {__concat = f}) end
        local function show(v) return type(v) == 'table' and 'o' or type(v) .. v end
        local o, bad = with(function(a, b) collectgarbage() return show(a) .. '+' .. show(b) end)";
    let cases = [
        ("return 'a' .. 1 .. o .. 'b' .. 2", "a1o+stringb2"),
        ("return 1 .. o .. o .. 2.5", "1o+stringo+number2.5"),
        ("local p = with(function() return {7} end) return (p .. 'a' .. 'b')[1]", ":7"),
        ("return 'a' .. bad .. o .. 'b'", r"concatenate local \'bad\'"),
        ("return 'a' .. 'b' .. bad", r"concatenate local \'bad\'"),
        ("local other return 'a' .. bad .. other", r"concatenate local \'bad\'"),
        ("return 'a' .. with(function() error('no', 2) end) .. 'b'", "user_script:3: no"),
        ("pcall(function() return 1 .. with(error) .. 2 end) return o .. 1 .. 2", "o+string12"),
        ("local function f(a) return 1 .. a .. 2 end return f(with(f))", "stack overflow"),
    ];
    for (source, expected) in cases {
        let actual = reply(&format!("{setup} {source}"), &CALL);
        assert!(actual.contains(expected), "{source}: {actual}");
    }
}

#[test]
fn an_assignment_through_newindex_is_checked_and_charged() {
    let proxy = "local function proxy(t) return setmetatable({}, {__newindex = t}) end";
    for target in ["_G", "proxy(string)", "getmetatable('')"] {
        let actual = reply(&format!("{proxy} proxy({target}).x = 5"), &CALL);
        assert!(actual.contains("Attempt to modify a readonly table"), "{target}: {actual}");
    }
    fuel("local t = setmetatable({x = 1}, {__newindex = _G}) t.x = 2 assert(t.x == 2)");
    let full =
        format!("{proxy} local t = {{}} for i = 1, 1023 do t[-i] = 1 end local p = proxy(t)");
    assert!(fuel_per_run(&full, "p[i + 0.5] = 1 t[i + 0.5] = nil") > 500);
}

#[test]
fn each_step_of_a_metatable_chain_is_charged() {
    let setup = "local t = {}
        for i = 1, 90 do t = setmetatable({}, {__index = t, __newindex = t}) end";
    for statement in ["local x = t.x", "t.x = 1", "string.gsub('a', 'a', t)"] {
        assert!(fuel_per_run(setup, statement) > 90, "{statement}");
    }
}

#[test]
fn a_collection_is_charged_for_the_mode_of_each_table() {
    let setup = "local m, t = {__mode = ('x'):rep(64e3)}, {}
        for i = 1, 100 do t[i] = setmetatable({}, m) end";
    assert!(fuel_per_run(setup, "collectgarbage()") > 100_000);
}

/// Defines `key(i)`, whose results all have the hash `sum`.
const COLLIDING_KEYS: &str = "local function key(i, sum)
    local high = 0x44000000 + i
    return (struct.unpack('<d', struct.pack('<I4I4', (sum - high) % 2^32, high)))
    end";

#[test]
fn searching_a_long_chain_is_charged() {
    // The second family has distinct hashes, which collide only in a table of 2,048 nodes.
    for sum in ["0", "2047 * i"] {
        let setup = format!(
            "{COLLIDING_KEYS} local t, k = {{}}, key(0, 0)
            for i = 1, 1600 do t[key(i, {sum})] = 1 end
            local p = setmetatable({{}}, {{__index = t}})"
        );
        for statement in ["k = t[k] or k", "k = p[k] or k", "rawget(t, k)", "t[k] = 1"] {
            assert!(fuel_per_run(&setup, statement) >= 100, "{sum}: {statement}");
        }
        assert!(fuel_per_run(&setup, "setmetatable({}, t)") >= 100, "{sum}");
        assert!(fuel_per_run(&setup, "k = t[0.25] or k") < 10, "{sum}");
    }
}

#[test]
fn a_rebuild_that_makes_keys_collide_is_charged() {
    let fill = |count: u32| {
        fuel(&format!(
            "{COLLIDING_KEYS} local t = {{}} for i = 1, {count} do t[key(i, 2047 * i)] = 1 end"
        ))
    };
    assert!(fill(1025) - fill(1024) > 30_000);
}

#[test]
fn ordinary_number_keys_cost_nothing_extra() {
    let fill = |(first, step): (&str, &str)| {
        let total = |count: u32| {
            fuel(&format!(
                "local t, first, step, count = {{}}, {first}, {step}, tonumber('{count:05}')
                for i = 1, count do local k = first + i * step t[k] = (t[k] or 0) + 1 end"
            ))
        };
        total(20_000) - total(0)
    };
    let expected = fill(("0", "-1"));
    for keys in [("1e6", "1"), ("17e11", "1"), ("17e11", "1000"), ("17e8", "1"), ("1e5", "0.01")] {
        assert_eq!(fill(keys), expected, "{keys:?}");
    }
    // Whole minutes do collide in a table of 4,096 nodes, with chains of up to 190 keys.
    assert!(fill(("17e8", "60")) < expected * 5 / 4);
    let setup =
        "local t = {} for i = 1, 100 do t[-i] = 1 end for i = 1, 999 do t.x = 1 t.x = nil end";
    assert!(fuel_per_run(setup, "t.x = 1 t.x = nil") < 5);
}

#[test]
fn the_search_for_a_length_is_charged() {
    let setup = "local t = {} for i = 1, 1024 do t[i] = 1 end t[1020] = nil
        for i = 0, 53 do t[1025 * 2^i] = 1 end";
    assert!(fuel_per_run(setup, "local n = #t") > 250);
    fuel(
        "local t = {a = 1, b = 2, c = 3, d = 4, e = 5}
        for i = 1, 200 do t[i] = i assert(#t == i and table.getn(t) == i) end",
    );
}

#[test]
fn similar_documents_cost_linear_fuel() {
    assert!(fuel("assert(#redis.call('documents') == 8000)") < 200_000);
    assert!(
        fuel("local p = ('a'):rep(200) for i = 1, 8000 do local s = p .. i .. p end") < 200_000
    );
}

#[test]
fn equal_long_strings_are_equal_wherever_they_come_from() {
    let constant = format!(r#"'{{"id":000123,"p":"{}"}}'"#, "x".repeat(500));
    fuel(&format!(
        r#"local list, tail = redis.call('documents'), ',"p":"' .. ('x'):rep(500) .. '"}}'
        local o = setmetatable({{}}, {{__concat = function(_, text) return text end}})
        assert(list[124] == {constant} and list[124] == loadstring([[return {constant}]])())
        for round = 1, 3 do
            for i = 100 * round, 100 * round + 50 do
                local head, seen = ('{{"id":%06d'):format(i), {{[list[i + 1]] = true}}
                assert(seen[head .. tail] and seen[head .. o .. tail] and not seen[list[i]])
                assert(seen[table.concat({{head, tail}})])
                assert(seen[redis.call('echo', head .. tail)])
            end
            pcall(function() return _G[list[400]] end)
            assert(list[400] == list[400]:sub(1))
            list[1] = nil
            collectgarbage()
        end"#
    ));
    // The first string with a hash is freed, while a later one stays.
    fuel(
        "local p = ('a'):rep(200) local first, second = 1 .. p, 2 .. p
        first = nil collectgarbage()
        assert(second == 2 .. p and 1 .. p == 1 .. p and second ~= 1 .. p)",
    );
}

#[test]
fn a_queue_of_thousands_of_items_can_be_drained_from_the_front() {
    let drain = "local t = {} for i = 1, 7000 do t[i] = i end
        for i = 1, 7000 do assert(table.remove(t, 1) == i) end assert(#t == 0)";
    assert!(fuel(drain) < FUEL_MAX / 5);
    // With fields, some of the items are in the hash part.
    fuel(
        "local t = {a = 1, b = 2, c = 3, d = 4, e = 5}
        for i = 1, 67 do table.insert(t, 1, i) end
        for i = 67, 1, -1 do assert(#t == i and table.remove(t, 1) == i) end",
    );
}

#[test]
fn a_source_with_too_many_branches_is_rejected() {
    let shapes = [
        ("return ''", " or {}", ""),
        ("return ''", " and {}", ""),
        ("if nil then", " elseif nil then", " end"),
        ("repeat", " do break end", " until 1"),
    ];
    for (start, link, end) in shapes {
        let source = |count| format!("{start}{}{end}", link.repeat(count));
        assert!(compile(source(4096).as_bytes()).is_ok(), "{link}");
        assert!(reply(&source(4097), &CALL).contains("more than 4096 times"), "{link}");
    }
    fuel(&format!("return '{}'", " or".repeat(5000)));
    let load =
        |count| format!("return select(2, loadstring('return 1' .. (' or 1'):rep({count})))");
    assert!(reply(&load(4097), &CALL).contains("more than 4096 times"));
    assert!(fuel(&load(4096)) > 500_000);
}

#[test]
fn a_source_with_too_many_names_in_deep_scopes_is_rejected() {
    let locals = format!("local b{} ", ",b".repeat(190));
    let source = |depth: usize, uses: usize| {
        let opening = format!("{locals} do end return function() ").repeat(depth);
        format!("{opening}{}{}", "a=a ".repeat(uses), "end ".repeat(depth))
    };
    assert!(reply(&source(60, 5000), &CALL).contains("too many names"));
    assert!(compile(source(3, 5000).as_bytes()).is_ok());
    let siblings = format!("do local function f() {locals} if b then end end end ").repeat(500);
    assert!(compile(siblings.as_bytes()).is_ok());
}

#[test]
fn the_compiler_and_the_interpreter_agree_on_arithmetic() {
    fuel(
        "for i = 1, 300 do
            local power, rest = loadstring(('return (%d / 7) ^ 1.37, %d %% 0.1'):format(i, i))()
            assert(power == math.pow(i / 7, 1.37) and rest == i % 0.1)
        end",
    );
}

#[test]
fn metamethods_in_a_loop_do_not_grow_the_stack() {
    fuel(
        "local o = setmetatable({}, {__index = function() return 1 end})
        for i = 1, 50000 do local x = o.x end
        assert(gcinfo() < 100)",
    );
}

#[test]
fn a_binary_chunk_is_rejected() {
    let main = rilua::compiler::compile(b"return 1", "binary").unwrap();
    let chunk = rilua::vm::dump::dump(&main, None, false);
    assert!(compile(&chunk).unwrap_err().to_string().contains("unexpected symbol"));
    assert!(compile(&[b"#!lua\n", &chunk[..]].concat()).is_err());
    let call = Call { arguments: &[&chunk], ..CALL };
    assert!(reply("return select(2, loadstring(ARGV[1]))", &call).contains("unexpected symbol"));
}

#[test]
fn a_source_that_would_overload_the_compiler_is_rejected() {
    let (name, opening) = ("n".repeat(100_000), "function f() ".repeat(100));
    let captures = format!("local {name} {opening} return {name} {}", "end ".repeat(100));
    assert!(reply(&captures, &CALL).contains("compiled code is larger"));
    // The hash of 32 bytes skips every second one.
    let string = |i: u32| {
        format!("'{:x<32}',", format!("{i:04}").split("").skip(1).collect::<Vec<_>>().join("x"))
    };
    let similar = format!("return {{{}}}", (0..7000).map(string).collect::<String>());
    assert!(reply(&similar, &CALL).contains("too many similar strings"));
    let hidden = format!("return 1\0--1{}", " or {}".repeat(5000));
    assert!(reply(&hidden, &CALL).contains("zero byte"));
}
