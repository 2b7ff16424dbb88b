//! Inspects each VM instruction before it runs, to charge for it and to enforce the limits.

use rilua::vm::instructions::{Instruction, OpCode, index_k, is_k};
use rilua::vm::proto::Proto;
use rilua::vm::state::{LuaState, MASK_COUNT};
use rilua::{LuaResult, Val, runtime_error};

use crate::meter::{self, COPIED_PER_UNIT, Meter, SCANNED_PER_UNIT};
use crate::{
    Dialect, arithmetic, concatenation, corrections, frame, frozen, receivers, strings, tables,
};

pub(crate) fn install(lua: &mut LuaState) {
    meter::disable_automatic_collection(lua);
    lua.hook.hook_func = frame::function(lua, before_instruction, Vec::new());
    lua.hook.hook_mask = MASK_COUNT;
    lua.hook.base_hook_count = 1;
    lua.hook.hook_count = 1;
}

/// Returns whether the frame at `level`, counted from the bottom, belongs to the hook.
pub(crate) fn owns_frame(lua: &LuaState, level: usize) -> bool {
    lua.call_stack.get(level).is_some_and(|info| lua.stack_get(info.func) == lua.hook.hook_func)
}

fn before_instruction(lua: &mut LuaState) -> LuaResult<u32> {
    meter::with(|meter| {
        if let Some((slot, result)) = meter.result.take() {
            lua.stack_set(slot, result);
        }
        if let Some((slot, strings_before)) = meter.concatenation.take()
            && let Val::Str(text) = lua.stack_get(slot)
        {
            let text = strings::deduplicate(lua, text, strings_before);
            lua.stack_set(slot, Val::Str(text));
        }
        // A collection can clear weak entries, so it must precede the inspection of a table.
        meter.make_room(lua, 0)?;
        if meter.has_published.get() {
            check_placeholders(lua)?;
        }
        let step = Step::next(lua).ok_or_else(|| runtime_error("no instruction to run"))?;
        meter.charge(1 + meter.metamethod_cost.get() + step.extra_cost())?;
        let Step { instruction, base, .. } = step;
        let target = base + instruction.a() as usize;
        match instruction.opcode() {
            OpCode::SetGlobal => return Err(runtime_error(tables::READ_ONLY)),
            OpCode::SetUpval => frozen::check_variable(lua, lua.ci - 1, instruction.b() as usize)?,
            OpCode::SetTable => {
                let key = step.operand(instruction.b());
                tables::prepare_assignment(lua, lua.stack_get(target), key)?;
            }
            OpCode::GetTable | OpCode::OpSelf => {
                let (object, key) = step.operands();
                tables::charge_indexing(lua, object, key)?;
            }
            OpCode::Len => {
                if let Val::Table(table) = step.operand(instruction.b()) {
                    tables::length(lua, table);
                    meter.charge(0)?;
                }
            }
            OpCode::Pow => {
                let operands = step.operands();
                // The system's `pow` differs between platforms in the last bit.
                let power = |base, exponent| arithmetic::power(meter.dialect, base, exponent);
                replace_result(lua, meter, target, operands, power);
            }
            OpCode::Concat => {
                let slots = (base + instruction.b() as usize, base + instruction.c() as usize);
                concatenation::prepare(lua, meter, target, slots)?;
            }
            _ if meter.dialect == Dialect::Legacy => {}
            OpCode::Mod => {
                let operands = step.operands();
                replace_result(lua, meter, target, operands, arithmetic::modulo);
            }
            OpCode::VarArg if instruction == corrections::CREATE_ARG => {
                let parameters = step.proto.num_params.into();
                corrections::create_arg(lua, parameters)?;
            }
            OpCode::SetList => corrections::set_list(lua, instruction, target)?,
            OpCode::Return => corrections::return_values(lua, instruction, target),
            _ => {}
        }
        Ok(0)
    })
}

/// Stops the script if the next instruction needs the number behind a [placeholder](receivers).
fn check_placeholders(lua: &mut LuaState) -> LuaResult<()> {
    let Some(step) = Step::next(lua) else { return Ok(()) };
    let is_placeholder = |value: &Val| receivers::message_of(*value).is_some();
    let Some(used) = step.inputs().into_iter().find(is_placeholder) else { return Ok(()) };
    let is_call = matches!(step.instruction.opcode(), OpCode::Call | OpCode::TailCall);
    let function = step.operand(step.instruction.a());
    if is_call && receivers::is_accepted_by(lua, function) {
        return Ok(());
    }
    receivers::check_use(used)
}

/// The instruction that is about to run, and its frame.
struct Step<'a> {
    lua: &'a LuaState,
    proto: &'a Proto,
    instruction: Instruction,
    base: usize,
}

impl<'a> Step<'a> {
    fn next(lua: &'a LuaState) -> Option<Self> {
        let level = lua.ci.checked_sub(1)?;
        let info = lua.call_stack.get(level)?;
        let proto = frame::proto(lua, level)?;
        let instruction = Instruction::from_raw(*proto.code.get(info.saved_pc.checked_sub(1)?)?);
        Some(Self { lua, proto, instruction, base: info.base })
    }

    /// Returns the cost of the work that depends on the instruction's operands.
    fn extra_cost(&self) -> usize {
        let (a, b) = (self.instruction.a(), self.instruction.b());
        match self.instruction.opcode() {
            OpCode::Add | OpCode::Sub | OpCode::Mul | OpCode::Div | OpCode::Mod | OpCode::Pow => {
                let (left, right) = self.operands();
                (self.text(left).len() + self.text(right).len()) / SCANNED_PER_UNIT
            }
            OpCode::Unm => self.text(self.operand(b)).len() / SCANNED_PER_UNIT,
            OpCode::ForPrep => {
                let bounds = (a..a + 3).map(|register| self.text(self.operand(register)).len());
                bounds.sum::<usize>() / SCANNED_PER_UNIT
            }
            OpCode::Lt | OpCode::Le => match self.operands() {
                (left @ Val::Str(_), right @ Val::Str(_)) => {
                    // The interpreter allocates for each run of bytes between two zeros.
                    let (left, right) = (self.text(left), self.text(right));
                    let zeros = left.iter().zip(right).filter(|(byte, _)| **byte == 0).count();
                    1 + zeros + (left.len() + right.len()) / COPIED_PER_UNIT
                }
                _ => 0,
            },
            OpCode::Call | OpCode::TailCall | OpCode::Return | OpCode::SetList => {
                // The hook's own frame starts where a list of unknown length ends.
                let first = self.base + a as usize;
                (if b == 0 { self.lua.base.saturating_sub(first) } else { b as usize }) / 4
            }
            OpCode::VarArg => {
                let info = self.lua.call_stack.get(self.lua.ci - 1);
                let count = info.map_or(0, |info| self.base.saturating_sub(info.func));
                (if b == 0 { count } else { b as usize }) / SCANNED_PER_UNIT
            }
            OpCode::Closure => {
                // Opening and closing an upvalue both shift the list of open upvalues.
                let child = self.proto.protos.get(self.instruction.bx() as usize);
                let upvalues = child.map_or(0, |child| usize::from(child.num_upvalues));
                1 + upvalues * (1 + self.lua.open_upvalues.len() / COPIED_PER_UNIT)
            }
            OpCode::NewTable => 1,
            _ => 0,
        }
    }

    /// Returns the values that the instruction examines or passes to a function, as opposed to those
    /// that it only stores or tests for truth.
    fn inputs(&self) -> Vec<Val> {
        let first = self.base + self.instruction.a() as usize;
        let b = self.instruction.b() as usize;
        let slots = match self.instruction.opcode() {
            OpCode::Add
            | OpCode::Sub
            | OpCode::Mul
            | OpCode::Div
            | OpCode::Mod
            | OpCode::Pow
            | OpCode::Eq
            | OpCode::Lt
            | OpCode::Le
            | OpCode::GetTable => {
                return <[Val; 2]>::from(self.operands()).into();
            }
            OpCode::Unm | OpCode::SetTable => return vec![self.operand(self.instruction.b())],
            OpCode::Concat => self.base + b..self.base + self.instruction.c() as usize + 1,
            OpCode::ForPrep => first..first + 3,
            // The hook's own function follows a list of unknown length.
            OpCode::Call | OpCode::TailCall if b == 0 => first + 1..self.lua.base - 1,
            OpCode::Call | OpCode::TailCall => first + 1..first + b,
            _ => 0..0,
        };
        slots.map(|slot| self.lua.stack_get(slot)).collect()
    }

    fn operands(&self) -> (Val, Val) {
        (self.operand(self.instruction.b()), self.operand(self.instruction.c()))
    }

    fn operand(&self, field: u32) -> Val {
        if is_k(field) {
            self.proto.constants.get(index_k(field) as usize).copied().unwrap_or(Val::Nil)
        } else {
            self.lua.stack_get(self.base + field as usize)
        }
    }

    fn text(&self, value: Val) -> &'a [u8] {
        if let Val::Str(text) = value { frame::bytes(self.lua, text) } else { &[] }
    }
}

/// Makes the next hook overwrite the interpreter's result of an operation on two numbers.
fn replace_result(
    lua: &mut LuaState,
    meter: &Meter,
    target: usize,
    operands: (Val, Val),
    operation: impl FnOnce(f64, f64) -> f64,
) {
    if let Some(left) = frame::to_number(lua, operands.0)
        && let Some(right) = frame::to_number(lua, operands.1)
    {
        meter.result.set(Some((target, Val::Num(operation(left, right)))));
    }
}
