//! The `redis` library.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, RustFn, Val};

use crate::run::with_host;
use crate::tables::{self, TableRef};
use crate::{
    Aborted, Dialect, Digest, Stopped, dialect, frame, from_resp, frozen, globals, meter, number,
};

/// Fuel for the host's work on a command, apart from its arguments and its reply.
const COMMAND_COST: usize = 20;

const FUNCTIONS: &[(&str, RustFn)] = &[
    ("call", |lua| call(lua, true)),
    ("pcall", |lua| call(lua, false)),
    ("error_reply", error_reply),
    ("status_reply", status_reply),
    ("sha1hex", sha1hex),
    ("log", log),
    ("setresp", setresp),
    ("replicate_commands", |lua| frame::finish(lua, &[Val::Bool(true)])),
    ("set_repl", set_repl),
    ("acl_check_cmd", acl_check_cmd),
];

const CONSTANTS: &[(&str, u32)] = &[
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", 0x07_00_0f),
];

pub(crate) fn open(lua: &mut LuaState) -> LuaResult<TableRef> {
    let library = globals::library(lua, FUNCTIONS)?;
    for &(name, value) in CONSTANTS {
        tables::set_field(lua, library, name, Val::Num(value.into()))?;
    }
    let version = frame::new_string(lua, b"7.0.15")?;
    tables::set_field(lua, library, "REDIS_VERSION", version)?;
    if dialect::current() == Dialect::Strict {
        let freeze = frame::function(lua, frozen::freeze, Vec::new());
        tables::set_field(lua, library, "__freeze", freeze)?;
    }
    Ok(library)
}

/// Returns whether the script has selected RESP3 with `redis.setresp`.
pub(crate) fn is_resp3(lua: &mut LuaState) -> bool {
    tables::field(lua, lua.registry, "resp3").is_truthy()
}

fn call(lua: &mut LuaState, raises_errors: bool) -> LuaResult<u32> {
    let reply = match words(lua)? {
        Ok(words) => {
            let is_resp3 = is_resp3(lua);
            with_host(|host| host.call(&words, is_resp3))
                .map_err(|Aborted| meter::stop(Stopped::Aborted))?
        }
        Err(reason) => format!("-ERR {reason}\r\n").into_bytes(),
    };
    let value = from_resp::decode(lua, &reply)?;
    if raises_errors && reply.starts_with(b"-") {
        return Err(frame::raise(lua, value));
    }
    frame::finish(lua, &[value])
}

/// Returns the arguments as the words of a command, or the reason that they are not a command.
fn words(lua: &LuaState) -> LuaResult<Result<Vec<Vec<u8>>, &'static str>> {
    meter::charge(COMMAND_COST)?;
    if frame::count(lua) == 0 {
        return Ok(Err("Please specify at least one argument for this redis lib call"));
    }
    let (mut words, mut bytes) = (Vec::with_capacity(frame::count(lua)), 0);
    for index in 1..=frame::count(lua) {
        let formatted;
        let word = match frame::argument(lua, index) {
            Val::Str(text) => frame::bytes(lua, text),
            Val::Num(value) => {
                meter::charge(frame::FORMAT_COST)?;
                formatted = number::general(value, number::EXACT_DIGITS);
                formatted.as_bytes()
            }
            _ => return Ok(Err("Lua redis lib command arguments must be strings or integers")),
        };
        bytes += word.len();
        meter::check_size(bytes)?;
        meter::charge_copy(word.len())?;
        words.push(word.to_vec());
    }
    Ok(Ok(words))
}

fn error_table(lua: &mut LuaState, reason: &str) -> LuaResult<Val> {
    let text = frame::new_string(lua, format!("ERR {reason}").as_bytes())?;
    tables::wrap(lua, "err", text)
}

fn fail(lua: &mut LuaState, reason: &str) -> LuaResult<u32> {
    let error = error_table(lua, reason)?;
    Err(frame::raise(lua, error))
}

fn error_reply(lua: &mut LuaState) -> LuaResult<u32> {
    if frame::count(lua) != 1 || !matches!(frame::argument(lua, 1), Val::Str(_)) {
        return reject_arguments(lua);
    }
    let text = frame::owned_string(lua, 1)?;
    let mut text = text.strip_prefix(b"-").unwrap_or(&text);
    let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
    while let [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    let text = frame::new_string(lua, &[code, text].concat())?;
    let reply = tables::wrap(lua, "err", text)?;
    frame::finish(lua, &[reply])
}

fn status_reply(lua: &mut LuaState) -> LuaResult<u32> {
    let (1, text @ Val::Str(_)) = (frame::count(lua), frame::argument(lua, 1)) else {
        return reject_arguments(lua);
    };
    let reply = tables::wrap(lua, "ok", text)?;
    frame::finish(lua, &[reply])
}

fn reject_arguments(lua: &mut LuaState) -> LuaResult<u32> {
    let error = error_table(lua, "wrong number or type of arguments")?;
    frame::finish(lua, &[error])
}

fn sha1hex(lua: &mut LuaState) -> LuaResult<u32> {
    if frame::count(lua) != 1 {
        return fail(lua, "wrong number of arguments");
    }
    meter::charge(20)?;
    let text = match frame::argument(lua, 1) {
        Val::Str(_) | Val::Num(_) => frame::owned_string(lua, 1)?,
        _ => Vec::new(),
    };
    frame::finish_string(lua, Digest::of(&text).to_string().as_bytes())
}

fn log(lua: &mut LuaState) -> LuaResult<u32> {
    if frame::count(lua) < 2 {
        return fail(lua, "redis.log() requires two arguments or more.");
    }
    match frame::integer(lua, 1) {
        Ok(0..=3) => Ok(0),
        Ok(_) => fail(lua, "Invalid debug level."),
        Err(_) => fail(lua, "First argument must be a number (log level)."),
    }
}

fn setresp(lua: &mut LuaState) -> LuaResult<u32> {
    if frame::count(lua) != 1 {
        return fail(lua, "redis.setresp() requires one argument.");
    }
    let Ok(version @ (2 | 3)) = frame::integer(lua, 1) else {
        return fail(lua, "RESP version must be 2 or 3.");
    };
    tables::set_field(lua, lua.registry, "resp3", Val::Bool(version == 3))?;
    Ok(0)
}

fn set_repl(lua: &mut LuaState) -> LuaResult<u32> {
    if frame::count(lua) != 1 {
        return fail(lua, "redis.set_repl() requires one argument.");
    }
    match frame::integer(lua, 1) {
        Ok(0..=3) => Ok(0),
        _ => fail(
            lua,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ),
    }
}

fn acl_check_cmd(lua: &mut LuaState) -> LuaResult<u32> {
    match words(lua)?.map(|words| with_host(|host| host.is_permitted(&words))) {
        Ok(Some(is_permitted)) => frame::finish(lua, &[Val::Bool(is_permitted)]),
        Ok(None) => fail(lua, "Invalid command passed to redis.acl_check_cmd()"),
        Err(reason) => fail(lua, reason),
    }
}
