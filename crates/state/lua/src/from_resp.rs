//! Converts a command's reply to a Lua value.

use std::str::FromStr;

use rilua::vm::state::LuaState;
use rilua::{LuaError, LuaResult, Val, runtime_error};

use crate::frame::new_string;
use crate::limits::REPLY_DEPTH_MAX;
use crate::{meter, receivers, tables};

/// Decodes one RESP2 or RESP3 reply.
pub(crate) fn decode(lua: &mut LuaState, reply: &[u8]) -> LuaResult<Val> {
    Decoder { lua, rest: reply }.value(0)
}

struct Decoder<'a> {
    lua: &'a mut LuaState,
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    fn value(&mut self, depth: usize) -> LuaResult<Val> {
        if depth > REPLY_DEPTH_MAX {
            return Err(runtime_error("the command's reply is nested too deeply"));
        }
        let end = self.rest.iter().position(|&byte| byte == b'\r').ok_or_else(malformed)?;
        meter::charge_scan(end)?;
        let (&kind, line) = self.take(end)?.split_first().ok_or_else(malformed)?;
        match kind {
            b'$' | b'*' if line == b"-1" => Ok(Val::Bool(false)),
            b'*' => self.array(parse(line)?, depth),
            b'%' => self.entries("map", parse(line)?, depth),
            b'~' => self.entries("set", parse(line)?, depth),
            b'|' => {
                self.entries("map", parse(line)?, depth)?;
                self.value(depth + 1)
            }
            _ => self.scalar(kind, line),
        }
    }

    fn scalar(&mut self, kind: u8, line: &[u8]) -> LuaResult<Val> {
        let (name, value) = match kind {
            b':' => return parse(line).map(Val::Num),
            b'?' => return parse(line).map(receivers::placeholder),
            b'_' => return Ok(Val::Nil),
            b'#' => return Ok(Val::Bool(line == b"t")),
            b'$' => {
                let text = self.take(parse(line)?)?;
                return new_string(self.lua, text);
            }
            b'+' => ("ok", new_string(self.lua, line)?),
            b'-' => ("err", new_string(self.lua, line)?),
            b'(' => ("big_number", new_string(self.lua, line)?),
            b',' => ("double", Val::Num(parse(line)?)),
            b'=' => {
                let text = self.take(parse(line)?)?;
                let table = tables::new(self.lua, 0, 2)?;
                for (name, part) in [("string", text.get(4..)), ("format", text.get(..3))] {
                    let part = new_string(self.lua, part.ok_or_else(malformed)?)?;
                    tables::set_field(self.lua, table, name, part)?;
                }
                ("verbatim_string", Val::Table(table))
            }
            _ => return Err(malformed()),
        };
        tables::wrap(self.lua, name, value)
    }

    fn array(&mut self, count: usize, depth: usize) -> LuaResult<Val> {
        let table = tables::new(self.lua, count.min(self.rest.len()), 0)?;
        for index in 1..=count {
            let item = self.value(depth + 1)?;
            tables::set_item(self.lua, table, index, item)?;
        }
        Ok(Val::Table(table))
    }

    fn entries(&mut self, name: &str, count: usize, depth: usize) -> LuaResult<Val> {
        let table = tables::new(self.lua, 0, 0)?;
        for _ in 0..count {
            let key = self.value(depth + 1)?;
            let value = if name == "map" { self.value(depth + 1)? } else { Val::Bool(true) };
            tables::set(self.lua, table, key, value)?;
        }
        tables::wrap(self.lua, name, Val::Table(table))
    }

    /// Takes `count` bytes and the line break after them.
    fn take(&mut self, count: usize) -> LuaResult<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or_else(malformed)?;
        self.rest = rest.strip_prefix(b"\r\n").ok_or_else(malformed)?;
        Ok(taken)
    }
}

fn parse<T: FromStr>(line: &[u8]) -> LuaResult<T> {
    str::from_utf8(line).ok().and_then(|text| text.parse().ok()).ok_or_else(malformed)
}

fn malformed() -> LuaError {
    runtime_error("the command's reply is malformed")
}
