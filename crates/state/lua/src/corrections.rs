//! Prepares the instructions that the interpreter would run differently from Lua 5.1.5.

use rilua::vm::instructions::{Instruction, LFIELDS_PER_FLUSH, OpCode};
use rilua::vm::proto::VARARG_NEEDSARG;
use rilua::vm::state::LuaState;
use rilua::{LuaResult, ProtoRef, Val};

use crate::{frame, tables};

/// An instruction that loads no values. The compiler never sets its last operand.
pub(crate) const CREATE_ARG: Instruction = Instruction::abc(OpCode::VarArg, 0, 1, 1);

/// Starts each function that has the table `arg` with [`CREATE_ARG`]. The interpreter would build
/// that table so that `unpack(arg)` ends at the first nil.
pub(crate) fn mark_arg_tables(proto: &mut ProtoRef) {
    let proto = ProtoRef::make_mut(proto);
    proto.protos.iter_mut().for_each(mark_arg_tables);
    if proto.is_vararg & VARARG_NEEDSARG != 0 {
        proto.is_vararg &= !VARARG_NEEDSARG;
        proto.code.insert(0, CREATE_ARG.raw());
        proto.line_info.insert(0, proto.line_defined);
        for local in &mut proto.local_vars {
            local.start_pc += 1;
            local.end_pc += 1;
        }
    }
}

/// Creates `arg` from the extra arguments, which lie below the function's registers.
pub(crate) fn create_arg(lua: &mut LuaState, parameters: usize) -> LuaResult<()> {
    let Some(info) = lua.call_stack.get(lua.ci - 1) else { return Ok(()) };
    let slots = info.func + 1 + parameters..info.base;
    let table = tables::new(lua, slots.len(), 1)?;
    lua.stack_set(slots.end + parameters, Val::Table(table));
    tables::set_field(lua, table, "n", Val::Num(slots.len() as f64))?;
    (1..)
        .zip(slots)
        .try_for_each(|(at, slot)| tables::set_item(lua, table, at, lua.stack_get(slot)))
}

/// Prepares the instruction that stores the items of a constructor in the table at `slot`.
///
/// For `{[1] = a, f()}`, the interpreter extends the array part over keys that are in the hash
/// part. A traversal would then find those keys twice, and never end.
pub(crate) fn set_list(lua: &mut LuaState, instruction: Instruction, slot: usize) -> LuaResult<()> {
    let Val::Table(reference) = lua.stack_get(slot) else { return Ok(()) };
    let Some(table) = lua.gc.tables.get(reference).filter(|it| it.hash_node_count() > 0) else {
        return Ok(());
    };
    let count = match instruction.b() {
        // The hook's own function follows a list of unknown length.
        0 => lua.base.saturating_sub(slot + 2),
        count => count as usize,
    };
    let block = match instruction.c() {
        0 => code_at(lua, lua.ci - 1, 0).map_or(1, Instruction::raw),
        block => block,
    };
    let stored = ((block - 1) * LFIELDS_PER_FLUSH) as usize;
    for index in stored.max(table.array_len()) + 1..=stored + count {
        if !tables::item(lua, reference, index).is_nil() {
            tables::set_item(lua, reference, index, Val::Nil)?;
        }
    }
    Ok(())
}

/// Prepares the instruction that returns the values from `slot` on.
///
/// The interpreter does not pop the result of a metamethod, so a loop would fill the stack. The
/// result is stored here instead, and the call is changed to push nothing.
pub(crate) fn return_values(lua: &mut LuaState, instruction: Instruction, slot: usize) {
    let level = lua.ci - 1;
    let caller = code_at(lua, level - 1, 1).map(Instruction::opcode);
    if matches!(caller, None | Some(OpCode::Call | OpCode::TailCall | OpCode::TForLoop)) {
        return;
    }
    let has_value = if instruction.b() == 0 { slot + 1 < lua.base } else { instruction.b() > 1 };
    let result = if has_value { lua.stack_get(slot) } else { Val::Nil };
    if let Some(info) = lua.call_stack.get_mut(level) {
        info.num_results = 0;
        let target = info.func;
        lua.stack_set(target, result);
    }
}

/// Returns the instruction `back` places before the next one of the frame at `level`.
fn code_at(lua: &LuaState, level: usize, back: usize) -> Option<Instruction> {
    let position = lua.call_stack.get(level)?.saved_pc.checked_sub(back)?;
    frame::proto(lua, level)?.code.get(position).copied().map(Instruction::from_raw)
}
