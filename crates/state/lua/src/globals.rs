//! The global variables, which are created on first use to keep a call cheap.

use rilua::vm::metatable::type_tag;
use rilua::vm::state::LuaState;
use rilua::{LuaResult, RustFn, Val, runtime_error};

use crate::library::{base, bit, json, math, msgpack, os, redis, string, structs, table};
use crate::tables::{self, TableRef};
use crate::{Call, dialect, frame};

pub(crate) fn install(lua: &mut LuaState, call: &Call<'_>) -> LuaResult<()> {
    lua.global = tables::new(lua, 0, 8)?;
    tables::make_read_only(lua.global);
    for (name, words) in [("KEYS", call.keys), ("ARGV", call.arguments)] {
        let list = tables::new(lua, words.len(), 0)?;
        for (index, word) in (1..).zip(words) {
            let word = frame::new_string(lua, word)?;
            tables::set_item(lua, list, index, word)?;
        }
        tables::set_field(lua, lua.global, name, Val::Table(list))?;
    }
    let metatable = library(lua, &[("__index", index_globals)])?;
    if let Some(globals) = lua.gc.tables.get_mut(lua.global) {
        globals.set_metatable(Some(metatable));
    }
    let metatable = library(lua, &[("__index", index_string)])?;
    let tag = type_tag(frame::new_string(lua, b"")?);
    if let Some(slot) = lua.gc.type_metatables.get_mut(tag) {
        *slot = Some(metatable);
    }
    Ok(())
}

/// Creates a read-only table of functions.
pub(crate) fn library(lua: &mut LuaState, functions: &[(&str, RustFn)]) -> LuaResult<TableRef> {
    let library = tables::new(lua, 0, functions.len())?;
    for &(name, function) in functions {
        let function = frame::function(lua, function, Vec::new());
        tables::set_field(lua, library, name, function)?;
    }
    tables::make_read_only(library);
    Ok(library)
}

fn index_globals(lua: &mut LuaState) -> LuaResult<u32> {
    let name = frame::owned_string(lua, 2)?;
    let value = get(lua, &String::from_utf8_lossy(&name))?;
    frame::finish(lua, &[value])
}

/// Handles the first method call on a string, and routes later ones directly to the library.
fn index_string(lua: &mut LuaState) -> LuaResult<u32> {
    let library = get(lua, "string")?;
    let tag = type_tag(frame::new_string(lua, b"")?);
    if let Some(&Some(metatable)) = lua.gc.type_metatables.get(tag) {
        tables::set_field(lua, metatable, "__index", library)?;
    }
    let method = lua.gettable(library, frame::argument(lua, 2))?;
    frame::finish(lua, &[method])
}

/// Returns a global variable, and creates it if this is its first use.
pub(crate) fn get(lua: &mut LuaState, name: &str) -> LuaResult<Val> {
    let existing = tables::field(lua, lua.global, name);
    if !existing.is_nil() {
        return Ok(existing);
    }
    let value = match name {
        "_G" => Val::Table(lua.global),
        "_VERSION" => frame::new_string(lua, b"Lua 5.1")?,
        "bit" => Val::Table(library(lua, bit::FUNCTIONS)?),
        "cjson" => Val::Table(json::open(lua)?),
        "cmsgpack" => Val::Table(library(lua, msgpack::FUNCTIONS)?),
        "math" => Val::Table(math::open(lua)?),
        "os" if !dialect::is_legacy() => Val::Table(library(lua, os::FUNCTIONS)?),
        "redis" => Val::Table(redis::open(lua)?),
        "string" => Val::Table(library(lua, string::FUNCTIONS)?),
        "struct" => Val::Table(library(lua, structs::FUNCTIONS)?),
        "table" => Val::Table(library(lua, table::FUNCTIONS)?),
        _ => {
            let Some(&(_, function)) = base::FUNCTIONS.iter().find(|entry| entry.0 == name) else {
                return Err(runtime_error(format!(
                    "Script attempted to access nonexistent global variable '{name}'"
                )));
            };
            frame::function(lua, function, Vec::new())
        }
    };
    tables::set_field(lua, lua.global, name, value)?;
    Ok(value)
}
