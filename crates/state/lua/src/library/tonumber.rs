//! `tonumber`.

use rilua::stdlib::base as builtin;
use rilua::vm::state::LuaState;
use rilua::{LuaResult, Val};

use super::format::take_while;
use crate::{dialect, frame, meter, strings};

pub(super) fn tonumber(lua: &mut LuaState) -> LuaResult<u32> {
    let base = frame::int_or(lua, 2, 10)?;
    if base != 10 {
        frame::string(lua, 1)?;
    }
    if let Val::Str(text) = frame::argument(lua, 1) {
        meter::charge_scan(frame::bytes(lua, text).len())?;
    }
    if dialect::is_legacy() {
        return builtin::lua_tonumber(lua);
    }
    let Ok(base @ 2..=36) = u32::try_from(base) else {
        return Err(lua.arg_error(2, "base out of range"));
    };
    let number = match frame::any(lua, 1)? {
        Val::Str(text) if base != 10 => parse_unsigned(trim(frame::bytes(lua, text)), base),
        Val::Str(text) if trim(frame::bytes(lua, text)).len() < frame::bytes(lua, text).len() => {
            let numeral = trim(frame::bytes(lua, text)).to_vec();
            let numeral = frame::new_string(lua, &numeral)?;
            frame::to_number(lua, numeral)
        }
        value => frame::to_number(lua, value),
    };
    frame::finish(lua, &[number.map_or(Val::Nil, Val::Num)])
}

/// Returns the text as C sees it, without the surrounding white space.
fn trim(text: &[u8]) -> &[u8] {
    let mut text = strings::until_zero(text);
    while let [b' ' | b'\t'..=b'\r', rest @ ..] | [rest @ .., b' ' | b'\t'..=b'\r'] = text {
        text = rest;
    }
    text
}

/// Parses as C's `strtoul` does with 64 bits: a negative number wraps, and an overflow saturates.
fn parse_unsigned(mut text: &[u8], base: u32) -> Option<f64> {
    let sign = take_while(&mut text, |byte| matches!(byte, b'+' | b'-'));
    if let (16, [b'0', b'x' | b'X', digits @ ..]) = (base, text) {
        text = digits;
    }
    if sign.len() > 1 || text.is_empty() {
        return None;
    }
    let mut value = Some(0_u64);
    for &byte in text {
        let digit = char::from(byte).to_digit(base)?;
        value = value.and_then(|it| it.checked_mul(base.into())?.checked_add(digit.into()));
    }
    Some(value.map_or(u64::MAX, |it| if sign == b"-" { it.wrapping_neg() } else { it }) as f64)
}
