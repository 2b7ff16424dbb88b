//! Meters the `..` instruction, which joins any number of stack slots from right to left.

use std::ops::RangeInclusive;

use rilua::vm::metatable::TMS;
use rilua::vm::state::LuaState;
use rilua::{LuaResult, Val};

use crate::meter::{self, Meter};
use crate::{frame, strings, tables};

/// Charges for joining the slots from `first` to `last` into the slot `target`.
pub(crate) fn prepare(
    lua: &mut LuaState,
    meter: &Meter,
    target: usize,
    (first, last): (usize, usize),
) -> LuaResult<()> {
    if (first..=last).all(|slot| is_plain(lua.stack_get(slot))) {
        if reserve(lua, meter, first..=last)? >= strings::SAMPLED_BYTES_MIN {
            meter.concatenation.set(Some((target, lua.gc.string_arena.len())));
        }
    } else if last - first > 1 {
        // The interpreter would join the results of metamethods without calling the hook. The work
        // is done here instead, and the interpreter joins empty strings.
        let (result, spent) = match evaluate(lua, meter, first, last)? {
            Evaluated::Value(value) => (Some((target, value)), first),
            Evaluated::InvalidOperand { slot } => (None, slot + 1),
        };
        let empty = frame::new_string(lua, b"")?;
        (spent..=last).for_each(|slot| lua.stack_set(slot, empty));
        meter.result.set(result);
    }
    Ok(())
}

enum Evaluated {
    Value(Val),
    /// The interpreter must raise the error, because it knows the name of the variable.
    InvalidOperand {
        slot: usize,
    },
}

fn evaluate(
    lua: &mut LuaState,
    meter: &Meter,
    first: usize,
    mut last: usize,
) -> LuaResult<Evaluated> {
    while last > first {
        let plain = (first..=last).rev().take_while(|&slot| is_plain(lua.stack_get(slot)));
        let (slot, value) = if let Some(start) = plain.last().filter(|&start| start < last) {
            let mut text = Vec::with_capacity(reserve(lua, meter, start..=last)?);
            for slot in start..=last {
                text.extend_from_slice(&frame::display(lua, lua.stack_get(slot)));
            }
            (start, Val::Str(strings::intern(lua, &text)))
        } else {
            let pair = [lua.stack_get(last - 1), lua.stack_get(last)];
            let methods = pair.map(|value| tables::metamethod(lua, value, TMS::Concat));
            let Some(method) = methods.into_iter().find(|method| !method.is_nil()) else {
                let slot = if is_plain(lua.stack_get(last - 1)) { last } else { last - 1 };
                return Ok(Evaluated::InvalidOperand { slot });
            };
            // The interpreter disables the hook while it runs, but the metamethod must be metered.
            lua.hook.allow_hook = true;
            (last - 1, frame::call(lua, method, &pair)?)
        };
        lua.stack_set(slot, value);
        last = slot;
    }
    Ok(Evaluated::Value(lua.stack_get(first)))
}

/// Charges for joining strings and numbers, makes room for the result and returns its size.
fn reserve(lua: &mut LuaState, meter: &Meter, slots: RangeInclusive<usize>) -> LuaResult<usize> {
    meter.charge(slots.clone().count() / meter::SCANNED_PER_UNIT)?;
    let mut bytes = 0;
    for slot in slots {
        let text = match lua.stack_get(slot) {
            Val::Str(text) => text,
            // The operands are temporaries. Converting them here avoids the interpreter's own
            // formatting, which calls the system's `log10`.
            _ => frame::convert_to_string(lua, slot)?,
        };
        bytes += frame::bytes(lua, text).len();
    }
    meter::check_size(bytes)?;
    meter::charge_copy(bytes)?;
    meter.make_room(lua, bytes)?;
    Ok(bytes)
}

fn is_plain(value: Val) -> bool {
    matches!(value, Val::Str(_) | Val::Num(_))
}
