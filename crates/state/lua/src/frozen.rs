//! Rejects changes to the state of a library, which would be lost with the call's interpreter.

use std::collections::HashSet;

use rilua::vm::closure::Upvalue;
use rilua::vm::gc::arena::GcRef;
use rilua::vm::state::LuaState;
use rilua::{LuaResult, Val};

use crate::tables::{self, TableRef};
use crate::{Stopped, meter};

const CHANGED: &str = "ERR a function cannot change the variables or tables of its library, because \
    they do not outlast the call; nothing was changed. Declare them in the function, or keep the \
    state in a key";

/// The tables and captured variables that a script can no longer change.
#[derive(Default)]
pub(crate) struct Frozen {
    tables: HashSet<TableRef>,
    variables: HashSet<GcRef<Upvalue>>,
}

/// Freezes all tables and captured variables that exist, except `KEYS` and `ARGV`.
pub(crate) fn freeze(lua: &mut LuaState) -> LuaResult<u32> {
    let of_call = ["KEYS", "ARGV"].map(|name| tables::field(lua, lua.global, name));
    meter::charge(lua.gc.tables.capacity() as usize + lua.gc.upvalues.capacity() as usize)?;
    let tables = lua.gc.tables.iter().map(|(table, ..)| table);
    let frozen = Frozen {
        tables: tables.filter(|table| !of_call.contains(&Val::Table(*table))).collect(),
        variables: lua.gc.upvalues.iter().map(|(variable, ..)| variable).collect(),
    };
    meter::with(|meter| meter.frozen.replace(frozen));
    Ok(0)
}

/// Stops the script if a table that it is about to change is frozen.
pub(crate) fn check_table(table: TableRef) -> LuaResult<()> {
    reject_if(meter::with(|meter| meter.frozen.borrow().tables.contains(&table)))
}

/// Stops the script if a captured variable of the function at the frame `level` is frozen.
pub(crate) fn check_variable(lua: &LuaState, level: usize, index: usize) -> LuaResult<()> {
    let function = lua.call_stack.get(level).map(|info| lua.stack_get(info.func));
    let Some(Val::Function(closure)) = function else { return Ok(()) };
    let variable = lua.gc.closures.get(closure).and_then(|it| it.as_lua()?.upvalues.get(index));
    reject_if(
        variable.is_some_and(|it| meter::with(|of| of.frozen.borrow().variables.contains(it))),
    )
}

fn reject_if(is_frozen: bool) -> LuaResult<()> {
    if is_frozen { Err(meter::stop(Stopped::Rejected(CHANGED))) } else { Ok(()) }
}
