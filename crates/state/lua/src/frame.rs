//! The frame of a library function: its arguments, its results, its calls and its errors.
//!
//! Arguments are numbered from 1.

use std::borrow::Cow;

use rilua::vm::closure::{Closure, RustClosure};
use rilua::vm::gc::arena::GcRef;
use rilua::vm::proto::Proto;
use rilua::vm::state::LuaState;
use rilua::vm::string::LuaString;
use rilua::{LuaError, LuaResult, RustFn, Val, runtime_error};

use crate::tables::TableRef;
use crate::{dialect, meter, number, strings};

pub(crate) type StringRef = GcRef<LuaString>;

/// Fuel for formatting a number.
pub(crate) const FORMAT_COST: usize = 4;

pub(crate) fn count(lua: &LuaState) -> usize {
    lua.top.saturating_sub(lua.base)
}

pub(crate) fn argument(lua: &LuaState, index: usize) -> Val {
    if index <= count(lua) { lua.stack_get(lua.base + index - 1) } else { Val::Nil }
}

/// Returns an argument that may be nil but must be present.
pub(crate) fn any(lua: &LuaState, index: usize) -> LuaResult<Val> {
    if index > count(lua) {
        return Err(lua.arg_error(index, "value expected"));
    }
    Ok(argument(lua, index))
}

pub(crate) fn table(lua: &LuaState, index: usize) -> LuaResult<TableRef> {
    match argument(lua, index) {
        Val::Table(table) => Ok(table),
        _ => Err(lua.type_error(index, "table")),
    }
}

pub(crate) fn number(lua: &LuaState, index: usize) -> LuaResult<f64> {
    if let Val::Str(text) = argument(lua, index) {
        meter::charge_scan(bytes(lua, text).len())?;
    }
    lua.check_number(index)
}

pub(crate) fn integer(lua: &LuaState, index: usize) -> LuaResult<i64> {
    number(lua, index).map(number::truncate)
}

pub(crate) fn integer_or(lua: &LuaState, index: usize, default: i64) -> LuaResult<i64> {
    if argument(lua, index).is_nil() { Ok(default) } else { integer(lua, index) }
}

/// Returns an argument that Lua converts to C's `int`, which keeps only the low 32 bits.
pub(crate) fn int(lua: &LuaState, index: usize) -> LuaResult<i64> {
    let value = integer(lua, index)?;
    Ok(if dialect::is_legacy() { value } else { number::extend_sign(value.cast_unsigned(), 4) })
}

pub(crate) fn int_or(lua: &LuaState, index: usize, default: i64) -> LuaResult<i64> {
    if argument(lua, index).is_nil() { Ok(default) } else { int(lua, index) }
}

/// Returns a string argument without copying it. A number is converted in place.
pub(crate) fn string(lua: &mut LuaState, index: usize) -> LuaResult<StringRef> {
    match argument(lua, index) {
        Val::Str(text) => Ok(text),
        Val::Num(_) => convert_to_string(lua, lua.base + index - 1),
        _ => Err(lua.type_error(index, "string")),
    }
}

/// Returns a copy of a string argument, for a function that examines all of it.
pub(crate) fn owned_string(lua: &mut LuaState, index: usize) -> LuaResult<Vec<u8>> {
    let text = string(lua, index)?;
    meter::charge_scan(bytes(lua, text).len())?;
    Ok(bytes(lua, text).to_vec())
}

pub(crate) fn convert_to_string(lua: &mut LuaState, slot: usize) -> LuaResult<StringRef> {
    meter::charge(FORMAT_COST)?;
    let text = display(lua, lua.stack_get(slot)).into_owned();
    let text = strings::intern(lua, &text);
    lua.stack_set(slot, Val::Str(text));
    Ok(text)
}

pub(crate) fn bytes(lua: &LuaState, text: StringRef) -> &[u8] {
    lua.gc.string_arena.get(text).map_or(&[], LuaString::data)
}

/// Formats a value as `tostring` does, without metamethods.
pub(crate) fn display(lua: &LuaState, value: Val) -> Cow<'_, [u8]> {
    match value {
        Val::Str(text) => bytes(lua, text).into(),
        Val::Num(value) => number::general(value, number::LUA_DIGITS).into_bytes().into(),
        Val::LightUserdata(_) => b"userdata: (nil)".into(),
        _ => value.to_string().into_bytes().into(),
    }
}

/// Coerces a value as arithmetic does.
pub(crate) fn to_number(lua: &mut LuaState, value: Val) -> Option<f64> {
    if !matches!(value, Val::Str(_)) {
        return value.as_number();
    }
    lua.push(value);
    let converted = lua.check_number(count(lua)).ok();
    lua.pop();
    converted
}

pub(crate) fn new_string(lua: &mut LuaState, text: &[u8]) -> LuaResult<Val> {
    meter::reserve(lua, text.len())?;
    Ok(Val::Str(strings::intern(lua, text)))
}

pub(crate) fn function(lua: &mut LuaState, func: RustFn, upvalues: Vec<Val>) -> Val {
    let closure = RustClosure { func, upvalues, name: String::new(), env: None };
    Val::Function(lua.gc.alloc_closure(Closure::Rust(closure)))
}

/// Returns the values that the running library function was created with.
pub(crate) fn upvalues(lua: &mut LuaState) -> Option<&mut [Val]> {
    let Val::Function(closure) = lua.stack_get(lua.call_stack.get(lua.ci)?.func) else {
        return None;
    };
    Some(&mut lua.gc.closures.get_mut(closure)?.as_rust_mut()?.upvalues)
}

/// Returns `values` from a library function.
pub(crate) fn finish(lua: &mut LuaState, values: &[Val]) -> LuaResult<u32> {
    meter::charge(values.len() / meter::SCANNED_PER_UNIT)?;
    values.iter().for_each(|&value| lua.push(value));
    u32::try_from(values.len()).map_err(|_| runtime_error("too many results"))
}

pub(crate) fn finish_number(lua: &mut LuaState, value: f64) -> LuaResult<u32> {
    finish(lua, &[Val::Num(value)])
}

pub(crate) fn finish_string(lua: &mut LuaState, text: &[u8]) -> LuaResult<u32> {
    let text = new_string(lua, text)?;
    finish(lua, &[text])
}

/// Calls a Lua value and returns its first result. The call may collect garbage.
pub(crate) fn call(lua: &mut LuaState, function: Val, arguments: &[Val]) -> LuaResult<Val> {
    meter::with(|meter| meter.charge(1 + meter.metamethod_cost.get()))?;
    let slot = lua.top;
    lua.push(function);
    arguments.iter().for_each(|&value| lua.push(value));
    lua.call_function(slot, 1)?;
    lua.top = slot;
    Ok(lua.stack_get(slot))
}

/// Raises `value` itself as an error; the interpreter adds no position to it.
pub(crate) fn raise(lua: &mut LuaState, value: Val) -> LuaError {
    lua.error_object = Some(value);
    runtime_error("")
}

/// Keeps the interpreter from adding a position to an error for which Lua gives none.
pub(crate) fn without_position(lua: &mut LuaState, error: LuaError) -> LuaError {
    if dialect::is_legacy() {
        return error;
    }
    new_string(lua, error.to_string().as_bytes()).map_or(error, |message| raise(lua, message))
}

/// Takes the value of an error that is being caught. Fails if the script is stopped.
pub(crate) fn error_value(lua: &mut LuaState, error: &LuaError) -> LuaResult<Val> {
    // To name a variable in a message, the interpreter has scanned the function's bytecode.
    let proto = (0..=lua.ci).rev().find_map(|level| proto(lua, level));
    meter::charge(FORMAT_COST + proto.map_or(0, |proto| proto.code.len() / 8))?;
    match lua.error_object.take() {
        Some(value) => Ok(value),
        None => new_string(lua, message(error).as_bytes()),
    }
}

/// Formats an error. Lua ends the quoted name of a field at a zero byte.
fn message(error: &LuaError) -> String {
    let mut text = error.to_string();
    if !dialect::is_legacy()
        && let Some(zero) = text.find('\0')
        && let Some(quote) = text.rfind('\'').filter(|&quote| quote > zero)
    {
        text.drain(zero..quote);
    }
    text
}

/// Returns the bytecode of the frame at `level`, counted from the bottom, if it runs Lua code.
pub(crate) fn proto(lua: &LuaState, level: usize) -> Option<&Proto> {
    let Val::Function(closure) = lua.stack_get(lua.call_stack.get(level)?.func) else {
        return None;
    };
    Some(&lua.gc.closures.get(closure)?.as_lua()?.proto)
}

/// Returns the chunk name and the current line of the frame at `level`, counted from the bottom.
pub(crate) fn position(lua: &LuaState, level: usize) -> Option<(&str, u32)> {
    let proto = proto(lua, level)?;
    let line = proto.line_info.get(lua.call_stack.get(level)?.saved_pc.saturating_sub(1))?;
    Some((&proto.source, *line))
}
