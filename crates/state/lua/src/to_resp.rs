//! Converts a script's result to a reply.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, Val};

use crate::library::redis;
use crate::limits::REPLY_DEPTH_MAX;
use crate::meter::{self, Buffer};
use crate::tables::{self, Cursor, TableRef};
use crate::{frame, number, receivers};

/// Encodes `value` for a client that speaks RESP3 or RESP2.
pub(crate) fn encode(lua: &mut LuaState, value: Val, is_resp3: bool) -> LuaResult<Vec<u8>> {
    let has_booleans = redis::is_resp3(lua);
    let mut encoder = Encoder { lua, output: Buffer::default(), is_resp3, has_booleans };
    encoder.value(value, 0)?;
    Ok(encoder.output.into_bytes())
}

/// Writes a reply of one line. The text ends at a zero byte, and line breaks become spaces.
pub(crate) fn write_line(output: &mut Buffer, kind: u8, text: &[u8]) -> LuaResult<()> {
    meter::charge_scan(text.len())?;
    let text = text.iter().take_while(|&&byte| byte != 0);
    let text = text.map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte });
    output.write(&[kind].into_iter().chain(text).chain(*b"\r\n").collect::<Vec<_>>())
}

struct Encoder<'a> {
    lua: &'a mut LuaState,
    output: Buffer,
    is_resp3: bool,
    /// After `redis.setresp(3)`, `false` is a boolean rather than a null.
    has_booleans: bool,
}

impl Encoder<'_> {
    fn value(&mut self, value: Val, depth: usize) -> LuaResult<()> {
        if let Some(message) = receivers::message_of(value) {
            return write_header(&mut self.output, b'?', number::from_count(message));
        }
        match value {
            Val::Str(text) => write_bulk(&mut self.output, b'$', frame::bytes(self.lua, text)),
            Val::Num(value) => write_header(&mut self.output, b':', number::truncate(value)),
            Val::Bool(value) if self.has_booleans && self.is_resp3 => {
                self.output.write(if value { b"#t\r\n" } else { b"#f\r\n" })
            }
            Val::Bool(value) if self.has_booleans || value => {
                write_header(&mut self.output, b':', value.into())
            }
            Val::Table(_) if depth >= REPLY_DEPTH_MAX => {
                self.output.write(b"-ERR reached lua stack limit\r\n")
            }
            Val::Table(table) => self.table(table, depth),
            _ => self.output.write(if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" }),
        }
    }

    fn table(&mut self, table: TableRef, depth: usize) -> LuaResult<()> {
        meter::charge(4)?;
        if self.tagged_scalar(table)? {
            return Ok(());
        }
        for (name, kind) in [("map", b'%'), ("set", b'~')] {
            if let Val::Table(entries) = tables::field(self.lua, table, name) {
                return self.entries(entries, kind, depth);
            }
        }
        let count = (1..).take_while(|&at| !tables::item(self.lua, table, at).is_nil()).count();
        write_header(&mut self.output, b'*', number::from_count(count))?;
        for index in 1..=count {
            self.value(tables::item(self.lua, table, index), depth + 1)?;
        }
        Ok(())
    }

    /// Writes a table such as `{ok = "OK"}`. Returns false if the table has no such field.
    fn tagged_scalar(&mut self, table: TableRef) -> LuaResult<bool> {
        let Self { lua, output, is_resp3, .. } = self;
        if meter::with(|meter| meter.has_published.get()) {
            receivers::check_use(tables::field(lua, table, "double"))?;
        }
        let mut write_text = |kind: u8, text: &[u8]| match kind {
            b'=' if *is_resp3 => write_bulk(output, kind, text),
            b',' | b'(' | b'=' if !*is_resp3 => write_bulk(output, b'$', text),
            _ => write_line(output, kind, text),
        };
        if let Val::Str(text) = tables::field(lua, table, "err") {
            write_text(b'-', frame::bytes(lua, text))?;
        } else if let Val::Str(text) = tables::field(lua, table, "ok") {
            write_text(b'+', frame::bytes(lua, text))?;
        } else if let Val::Num(value) = tables::field(lua, table, "double") {
            let text = number::general(value, number::EXACT_DIGITS);
            write_text(b',', if value.is_nan() { b"nan" } else { text.as_bytes() })?;
        } else if let Val::Str(text) = tables::field(lua, table, "big_number") {
            meter::charge_scan(frame::bytes(lua, text).len())?;
            let blank = |&byte: &u8| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte };
            write_text(b'(', &frame::bytes(lua, text).iter().map(blank).collect::<Vec<_>>())?;
        } else if let Val::Table(verbatim) = tables::field(lua, table, "verbatim_string")
            && let Val::Str(format) = tables::field(lua, verbatim, "format")
            && let Val::Str(text) = tables::field(lua, verbatim, "string")
        {
            let format = frame::bytes(lua, format).iter().chain(b"   ").take(3).chain(b":");
            let prefix: Vec<u8> = format.copied().filter(|_| *is_resp3).collect();
            write_text(b'=', &[&prefix, frame::bytes(lua, text)].concat())?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn entries(&mut self, table: TableRef, kind: u8, depth: usize) -> LuaResult<()> {
        let is_map = kind == b'%';
        let (mut cursor, mut count) = (Cursor::new(table), 0);
        while cursor.next(self.lua)?.is_some() {
            count += if is_map && !self.is_resp3 { 2 } else { 1 };
        }
        write_header(&mut self.output, if self.is_resp3 { kind } else { b'*' }, count)?;
        let mut cursor = Cursor::new(table);
        while let Some((key, value)) = cursor.next(self.lua)? {
            self.value(key, depth + 1)?;
            if is_map {
                self.value(value, depth + 1)?;
            }
        }
        Ok(())
    }
}

fn write_header(output: &mut Buffer, kind: u8, value: i64) -> LuaResult<()> {
    output.write(format!("{}{value}\r\n", char::from(kind)).as_bytes())
}

fn write_bulk(output: &mut Buffer, kind: u8, text: &[u8]) -> LuaResult<()> {
    write_header(output, kind, number::from_count(text.len()))?;
    output.write(text)?;
    output.write(b"\r\n")
}
