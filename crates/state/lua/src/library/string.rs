//! The `string` library.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, RustFn, Val, runtime_error};

use super::{format, search};
use crate::limits::RESULTS_MAX;
use crate::{frame, meter, number};

pub(crate) const FUNCTIONS: &[(&str, RustFn)] = &[
    ("byte", byte),
    ("char", from_codes),
    ("find", search::find),
    ("format", format::format),
    ("gfind", search::gmatch),
    ("gmatch", search::gmatch),
    ("gsub", search::gsub),
    ("len", len),
    ("lower", |lua| transform(lua, <[u8]>::make_ascii_lowercase)),
    ("match", search::first_match),
    ("rep", rep),
    ("reverse", |lua| transform(lua, <[u8]>::reverse)),
    ("sub", sub),
    ("upper", |lua| transform(lua, <[u8]>::make_ascii_uppercase)),
];

/// Resolves a position that counts from 1, or from the end if it is negative.
pub(super) fn resolve(position: i64, length: usize) -> usize {
    number::to_count(if position < 0 {
        position + number::from_count(length) + 1
    } else {
        position
    })
}

fn slice(text: &[u8], first: i64, last: i64) -> &[u8] {
    let start = resolve(first, text.len()).saturating_sub(1);
    text.get(start..resolve(last, text.len()).min(text.len())).unwrap_or_default()
}

fn byte(lua: &mut LuaState) -> LuaResult<u32> {
    let text = frame::string(lua, 1)?;
    let first = frame::integer_or(lua, 2, 1)?;
    let bytes = slice(frame::bytes(lua, text), first, frame::integer_or(lua, 3, first)?);
    if bytes.len() > RESULTS_MAX {
        return Err(runtime_error("stack overflow (string slice too long)"));
    }
    let codes: Vec<Val> = bytes.iter().map(|&byte| Val::Num(byte.into())).collect();
    frame::finish(lua, &codes)
}

fn from_codes(lua: &mut LuaState) -> LuaResult<u32> {
    let code = |index| {
        u8::try_from(frame::int(lua, index)?).map_err(|_| lua.arg_error(index, "invalid value"))
    };
    let text = (1..=frame::count(lua)).map(code).collect::<LuaResult<Vec<u8>>>()?;
    frame::finish_string(lua, &text)
}

fn len(lua: &mut LuaState) -> LuaResult<u32> {
    let text = frame::string(lua, 1)?;
    frame::finish_number(lua, frame::bytes(lua, text).len() as f64)
}

fn rep(lua: &mut LuaState) -> LuaResult<u32> {
    let text = frame::string(lua, 1)?;
    let (text, count) = (frame::bytes(lua, text), number::to_count(frame::integer(lua, 2)?));
    meter::reserve(lua, text.len().saturating_mul(count))?;
    let repeated = text.repeat(count);
    frame::finish_string(lua, &repeated)
}

fn sub(lua: &mut LuaState) -> LuaResult<u32> {
    let text = frame::string(lua, 1)?;
    let (first, last) = (frame::integer(lua, 2)?, frame::integer_or(lua, 3, -1)?);
    let part = slice(frame::bytes(lua, text), first, last).to_vec();
    frame::finish_string(lua, &part)
}

fn transform(lua: &mut LuaState, change: fn(&mut [u8])) -> LuaResult<u32> {
    let mut text = frame::owned_string(lua, 1)?;
    change(&mut text);
    frame::finish_string(lua, &text)
}
