//! The global functions.

use rilua::error::chunkid;
use rilua::stdlib::base as builtin;
use rilua::vm::callinfo::LUA_MULTRET;
use rilua::vm::state::LuaState;
use rilua::{LuaResult, RustFn, Val, runtime_error};

use super::tonumber::tonumber;
use crate::complexity::Complexity;
use crate::limits::{CHUNK_NAME_BYTES_MAX, RESULTS_MAX, SOURCE_BYTES_MAX};
use crate::script::Chunk;
use crate::{
    CompileError, Stopped, dialect, frame, globals, hashing, hook, meter, number, receivers, tables,
};

/// Fuel for starting the compiler.
const COMPILE_COST: usize = 4000;

pub(crate) const FUNCTIONS: &[(&str, RustFn)] = &[
    ("assert", assert),
    ("collectgarbage", collectgarbage),
    ("error", error),
    ("gcinfo", |lua| frame::finish_number(lua, (meter::used_bytes(lua) / 1024) as f64)),
    ("getmetatable", getmetatable),
    ("ipairs", ipairs),
    ("loadstring", loadstring),
    ("next", next),
    ("pairs", pairs),
    ("pcall", pcall),
    ("rawequal", rawequal),
    ("rawget", rawget),
    ("rawset", rawset),
    ("select", select),
    ("setmetatable", setmetatable),
    ("tonumber", tonumber),
    ("tostring", tostring),
    ("type", type_of),
    ("unpack", unpack),
    ("xpcall", xpcall),
];

fn assert(lua: &mut LuaState) -> LuaResult<u32> {
    if frame::any(lua, 1)?.is_truthy() {
        return results_from(lua, lua.base);
    }
    if frame::argument(lua, 2).is_nil() {
        return Err(runtime_error("assertion failed!"));
    }
    let text = frame::owned_string(lua, 2)?;
    raise_with_position(lua, dialect::c_string(&text), 1)
}

fn error(lua: &mut LuaState) -> LuaResult<u32> {
    let level = number::to_count(frame::int_or(lua, 2, 1)?);
    match frame::argument(lua, 1) {
        Val::Str(_) | Val::Num(_) if level > 0 => {
            let text = frame::owned_string(lua, 1)?;
            raise_with_position(lua, &text, level)
        }
        value => Err(frame::raise(lua, value)),
    }
}

/// Raises `text`, prefixed with the position of the caller `level` frames up.
fn raise_with_position(lua: &mut LuaState, text: &[u8], level: usize) -> LuaResult<u32> {
    meter::charge(level.min(lua.ci) / meter::SCANNED_PER_UNIT)?;
    let position = caller(lua, level).and_then(|level| frame::position(lua, level));
    let prefix = position.map(|(source, line)| format!("{}:{line}: ", chunkid(source)));
    let message = frame::new_string(lua, &[prefix.unwrap_or_default().as_bytes(), text].concat())?;
    Err(frame::raise(lua, message))
}

/// Returns the frame that is `distance` calls up, unless a tail call has replaced it.
fn caller(lua: &LuaState, mut distance: usize) -> Option<usize> {
    for level in (0..=lua.ci).rev().filter(|&level| !hook::owns_frame(lua, level)) {
        if distance == 0 {
            return Some(level);
        }
        let replaced = if dialect::is_legacy() { 0 } else { lua.call_stack.get(level)?.tail_calls };
        distance = distance.checked_sub(1 + usize::try_from(replaced).ok()?)?;
    }
    None
}

fn pcall(lua: &mut LuaState) -> LuaResult<u32> {
    frame::any(lua, 1)?;
    let slot = lua.base;
    let Some(mut error) = call_protected(lua, slot)? else {
        lua.push(Val::Nil);
        if let Some(results) = lua.stack.get_mut(slot..lua.top) {
            results.rotate_right(1);
        }
        lua.stack_set(slot, Val::Bool(true));
        return results_from(lua, slot);
    };
    // Scripts written before Redis 7 expect a failed command to raise a string.
    if let Val::Table(table) = error {
        match tables::field(lua, table, "err") {
            text @ Val::Str(_) => error = text,
            _ if dialect::is_legacy() => {}
            code @ Val::Num(_) => error = code,
            other => return frame::finish(lua, &[Val::Bool(false), error, other]),
        }
    }
    frame::finish(lua, &[Val::Bool(false), error])
}

fn xpcall(lua: &mut LuaState) -> LuaResult<u32> {
    let (function, handler) = (frame::argument(lua, 1), frame::any(lua, 2)?);
    let slot = lua.base + 2;
    lua.top = slot;
    lua.push(function);
    let error = call_protected(lua, slot)?;
    if let Some(error) = error {
        lua.push(handler);
        lua.push(error);
        let result = match call_protected(lua, slot)? {
            Some(_) => frame::new_string(lua, b"error in error handling")?,
            None => frame::argument(lua, 3),
        };
        return frame::finish(lua, &[Val::Bool(false), result]);
    }
    lua.stack_set(slot - 1, Val::Bool(true));
    results_from(lua, slot - 1)
}

/// Calls the function at `slot` with the values above it. Leaves its results there, or returns
/// its error. Fails only if the script is stopped.
fn call_protected(lua: &mut LuaState, slot: usize) -> LuaResult<Option<Val>> {
    meter::charge_scan(lua.top - slot)?;
    let (level, base) = (lua.ci, lua.base);
    let Err(error) = lua.call_function(slot, LUA_MULTRET) else { return Ok(None) };
    let value = frame::error_value(lua, &error)?;
    lua.close_upvalues(slot);
    (lua.ci, lua.base, lua.top, lua.ci_overflow) = (level, base, slot, false);
    Ok(Some(value))
}

/// Returns the values from `slot` to the top of the stack.
fn results_from(lua: &LuaState, slot: usize) -> LuaResult<u32> {
    meter::charge((lua.top - slot) / meter::SCANNED_PER_UNIT)?;
    u32::try_from(lua.top - slot).map_err(|_| runtime_error("too many results"))
}

fn collectgarbage(lua: &mut LuaState) -> LuaResult<u32> {
    let is_default = frame::argument(lua, 1).is_nil();
    let option = if is_default { b"collect".to_vec() } else { frame::owned_string(lua, 1)? };
    let result = match option.as_slice() {
        b"count" => Val::Num(meter::used_bytes(lua) as f64 / 1024.0),
        b"collect" => meter::collect(lua).map(|()| Val::Num(0.0))?,
        b"step" => meter::collect(lua).map(|()| Val::Bool(true))?,
        b"stop" | b"restart" | b"setpause" | b"setstepmul" => Val::Num(0.0),
        _ => return Err(lua.arg_error(1, "invalid option")),
    };
    frame::finish(lua, &[result])
}

fn getmetatable(lua: &mut LuaState) -> LuaResult<u32> {
    if let text @ Val::Str(_) = frame::argument(lua, 1)
        && !dialect::is_legacy()
    {
        // The first lookup in a string puts the library into the metatable.
        let index = tables::metafield(lua, text, "__index");
        if let Val::Function(_) = index {
            frame::call(lua, index, &[])?;
        }
    }
    builtin::lua_getmetatable(lua)
}

fn ipairs(lua: &mut LuaState) -> LuaResult<u32> {
    let table = frame::table(lua, 1)?;
    let step = frame::function(lua, next_item, Vec::new());
    frame::finish(lua, &[step, Val::Table(table), Val::Num(0.0)])
}

fn next_item(lua: &mut LuaState) -> LuaResult<u32> {
    let index = Val::Num(frame::number(lua, 2)? + 1.0);
    match tables::get(lua, frame::table(lua, 1)?, index) {
        Val::Nil => Ok(0),
        value => frame::finish(lua, &[index, value]),
    }
}

fn pairs(lua: &mut LuaState) -> LuaResult<u32> {
    let table = frame::table(lua, 1)?;
    let step = globals::get(lua, "next")?;
    frame::finish(lua, &[step, Val::Table(table), Val::Nil])
}

fn next(lua: &mut LuaState) -> LuaResult<u32> {
    let entry = tables::entry_after(lua, frame::table(lua, 1)?, frame::argument(lua, 2));
    match entry.map_err(|error| frame::without_position(lua, error))? {
        Some((key, value)) => frame::finish(lua, &[key, value]),
        None => frame::finish(lua, &[Val::Nil]),
    }
}

fn loadstring(lua: &mut LuaState) -> LuaResult<u32> {
    let source = frame::owned_string(lua, 1)?;
    let mut name = frame::owned_string(lua, if frame::argument(lua, 2).is_nil() { 1 } else { 2 })?;
    name.truncate(CHUNK_NAME_BYTES_MAX);
    let compiled = if source.len() > SOURCE_BYTES_MAX {
        Err(CompileError::Invalid(format!("the chunk is longer than {SOURCE_BYTES_MAX} bytes")))
    } else {
        // The quadratic term covers the jumps of consecutive statements with constant conditions.
        meter::charge(COMPILE_COST + 4 * source.len() + source.len().pow(2) / 4096)?;
        meter::charge(Complexity::of(&source, dialect::current()).cost())?;
        Chunk::compile(dialect::current(), &source, &String::from_utf8_lossy(&name))
    };
    match compiled {
        Ok(chunk) => {
            meter::reserve_bytecode(lua, chunk.bytes)?;
            let function = chunk.load(lua);
            frame::finish(lua, &[function])
        }
        Err(CompileError::Invalid(reason)) => {
            let reason = frame::new_string(lua, reason.as_bytes())?;
            frame::finish(lua, &[Val::Nil, reason])
        }
        Err(CompileError::Resources(reason)) => Err(meter::stop(Stopped::Resources(reason))),
    }
}

fn rawequal(lua: &mut LuaState) -> LuaResult<u32> {
    if !dialect::is_legacy() {
        frame::any(lua, 1)?;
    }
    builtin::lua_rawequal(lua)
}

fn rawget(lua: &mut LuaState) -> LuaResult<u32> {
    if !dialect::is_legacy()
        && frame::table(lua, 1)? == lua.global
        && let Val::Str(_) = frame::argument(lua, 2)
    {
        let name = frame::owned_string(lua, 2)?;
        let value = globals::get(lua, &String::from_utf8_lossy(&name)).unwrap_or(Val::Nil);
        return frame::finish(lua, &[value]);
    }
    if let Val::Table(table) = frame::argument(lua, 1) {
        hashing::charge_lookup(lua, table, frame::argument(lua, 2))?;
    }
    builtin::lua_rawget(lua)
}

fn rawset(lua: &mut LuaState) -> LuaResult<u32> {
    let table = tables::writable_argument(lua)?;
    tables::set(lua, table, frame::any(lua, 2)?, frame::any(lua, 3)?)
        .map_err(|error| frame::without_position(lua, error))?;
    frame::finish(lua, &[Val::Table(table)])
}

fn select(lua: &mut LuaState) -> LuaResult<u32> {
    if dialect::is_legacy() {
        return builtin::lua_select(lua);
    }
    let count = frame::count(lua);
    if let Val::Str(text) = frame::argument(lua, 1)
        && frame::bytes(lua, text).starts_with(b"#")
    {
        return frame::finish_number(lua, (count - 1) as f64);
    }
    let index = frame::int(lua, 1)?;
    match number::to_count(if index < 0 { index + number::from_count(count) } else { index }) {
        0 => Err(lua.arg_error(1, "index out of range")),
        skipped => results_from(lua, lua.base + skipped.min(count)),
    }
}

fn setmetatable(lua: &mut LuaState) -> LuaResult<u32> {
    tables::writable_argument(lua)?;
    if frame::count(lua) < 2 && !dialect::is_legacy() {
        return Err(lua.arg_error(2, "nil or table expected"));
    }
    if let Val::Table(metatable) = frame::argument(lua, 2) {
        hashing::note_metatable(metatable);
    }
    builtin::lua_setmetatable(lua)
}

fn tostring(lua: &mut LuaState) -> LuaResult<u32> {
    let value = frame::any(lua, 1)?;
    let text = match (tables::metafield(lua, value, "__tostring"), value) {
        (Val::Nil, Val::Str(_)) => value,
        (Val::Nil, _) => Val::Str(frame::convert_to_string(lua, lua.base)?),
        (method, _) => frame::call(lua, method, &[value])?,
    };
    frame::finish(lua, &[text])
}

fn type_of(lua: &mut LuaState) -> LuaResult<u32> {
    match receivers::message_of(frame::argument(lua, 1)) {
        Some(_) => frame::finish_string(lua, b"number"),
        None => builtin::lua_type(lua),
    }
}

fn unpack(lua: &mut LuaState) -> LuaResult<u32> {
    let table = frame::table(lua, 1)?;
    let first = frame::int_or(lua, 2, 1)?;
    let last = frame::int_or(lua, 3, number::from_count(tables::length(lua, table)))?;
    if last.saturating_sub(first) >= number::from_count(RESULTS_MAX) {
        return Err(runtime_error("too many results to unpack"));
    }
    let item = |index: i64| tables::get(lua, table, Val::Num(index as f64));
    let items: Vec<Val> = (first..=last).map(item).collect();
    frame::finish(lua, &items)
}
