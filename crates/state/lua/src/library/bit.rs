//! The `bit` library, which operates on 32-bit integers.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, RustFn};

use crate::{frame, number};

pub(crate) const FUNCTIONS: &[(&str, RustFn)] = &[
    ("tobit", |lua| finish(lua, word(lua, 1)?)),
    ("bnot", |lua| finish(lua, !word(lua, 1)?)),
    ("bswap", |lua| finish(lua, word(lua, 1)?.swap_bytes())),
    ("band", |lua| fold(lua, |left, right| left & right)),
    ("bor", |lua| fold(lua, |left, right| left | right)),
    ("bxor", |lua| fold(lua, |left, right| left ^ right)),
    ("lshift", |lua| shift(lua, u32::wrapping_shl)),
    ("rshift", |lua| shift(lua, u32::wrapping_shr)),
    ("arshift", |lua| shift(lua, |bits, by| bits.cast_signed().wrapping_shr(by).cast_unsigned())),
    ("rol", |lua| shift(lua, u32::rotate_left)),
    ("ror", |lua| shift(lua, u32::rotate_right)),
    ("tohex", tohex),
];

fn word(lua: &LuaState, index: usize) -> LuaResult<u32> {
    // This addition leaves the rounded integer in the low bits of the mantissa.
    let bits = number::double_bits(frame::number(lua, index)? + (3_u64 << 51) as f64);
    Ok(u32::try_from(bits % (1 << 32)).unwrap_or(0))
}

fn finish(lua: &mut LuaState, bits: u32) -> LuaResult<u32> {
    frame::finish_number(lua, bits.cast_signed().into())
}

fn fold(lua: &mut LuaState, combine: fn(u32, u32) -> u32) -> LuaResult<u32> {
    let mut bits = word(lua, 1)?;
    for index in 2..=frame::count(lua) {
        bits = combine(bits, word(lua, index)?);
    }
    finish(lua, bits)
}

fn shift(lua: &mut LuaState, apply: fn(u32, u32) -> u32) -> LuaResult<u32> {
    finish(lua, apply(word(lua, 1)?, word(lua, 2)?))
}

fn tohex(lua: &mut LuaState) -> LuaResult<u32> {
    let bits = word(lua, 1)?;
    let width = if frame::count(lua) < 2 { 8 } else { word(lua, 2)?.cast_signed() };
    let digits = if width < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    let (_, digits) = digits.split_at(8 - width.unsigned_abs().min(8) as usize);
    frame::finish_string(lua, digits.as_bytes())
}
