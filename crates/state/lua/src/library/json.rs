//! The `cjson` library: its settings and its encoder.

use rilua::vm::state::LuaState;
use rilua::{LuaError, LuaResult, RustFn, Val, runtime_error};

use super::format::take_while;
use super::json_parser;
use crate::limits::DOCUMENT_DEPTH_MAX;
use crate::meter::{self, Buffer};
use crate::tables::{self, Cursor, TableRef};
use crate::{frame, globals, number, receivers};

pub(super) const NULL: Val = Val::LightUserdata(0);

const FUNCTIONS: &[(&str, RustFn)] = &[
    ("encode", encode),
    ("decode", decode),
    ("encode_sparse_array", |lua| configure(lua, &[SPARSE_CONVERT, SPARSE_RATIO, SPARSE_SAFE])),
    ("encode_max_depth", |lua| configure(lua, &[ENCODE_DEPTH])),
    ("decode_max_depth", |lua| configure(lua, &[DECODE_DEPTH])),
    ("encode_number_precision", |lua| configure(lua, &[PRECISION])),
    ("encode_keep_buffer", |lua| configure(lua, &[KEEP_BUFFER])),
    ("encode_invalid_numbers", |lua| configure(lua, &[ENCODE_INVALID])),
    ("decode_invalid_numbers", |lua| configure(lua, &[DECODE_INVALID])),
];

pub(crate) fn open(lua: &mut LuaState) -> LuaResult<TableRef> {
    let library = globals::library(lua, FUNCTIONS)?;
    tables::set_field(lua, library, "null", NULL)?;
    Ok(library)
}

/// A setting, which the registry stores under `slot` until the call ends.
#[derive(Clone, Copy)]
struct Setting {
    slot: usize,
    default: usize,
    values: Values,
}

#[derive(Clone, Copy)]
enum Values {
    /// The names of the values 0, 1 and so on. Booleans also stand for 0 and 1.
    Names(&'static [&'static str]),
    Range(usize, usize),
}

const SWITCH: Values = Values::Names(&["off", "on"]);
const INTEGER_MAX: usize = (1 << 31) - 1;
const DEPTH: Values = Values::Range(1, INTEGER_MAX);

const SPARSE_CONVERT: Setting = Setting::new(1, 0, SWITCH);
const SPARSE_RATIO: Setting = Setting::new(2, 2, Values::Range(0, INTEGER_MAX));
const SPARSE_SAFE: Setting = Setting::new(3, 10, Values::Range(0, INTEGER_MAX));
const ENCODE_DEPTH: Setting = Setting::new(4, DOCUMENT_DEPTH_MAX, DEPTH);
const DECODE_DEPTH: Setting = Setting::new(5, DOCUMENT_DEPTH_MAX, DEPTH);
const PRECISION: Setting = Setting::new(6, 14, Values::Range(1, 14));
const KEEP_BUFFER: Setting = Setting::new(7, 1, SWITCH);
const ENCODE_INVALID: Setting = Setting::new(8, 0, Values::Names(&["off", "on", "null"]));
const DECODE_INVALID: Setting = Setting::new(9, 1, SWITCH);

impl Setting {
    const fn new(slot: usize, default: usize, values: Values) -> Self {
        Self { slot, default, values }
    }

    fn get(self, lua: &LuaState) -> usize {
        let stored = tables::item(lua, lua.registry, self.slot).as_number();
        stored.map_or(self.default, |value| number::to_count(number::truncate(value)))
    }

    fn parse(self, lua: &mut LuaState, index: usize) -> LuaResult<usize> {
        match (self.values, frame::argument(lua, index)) {
            (_, Val::Nil) => Ok(self.get(lua)),
            (Values::Names(_), Val::Bool(value)) => Ok(value.into()),
            (Values::Names(names), _) => {
                let given = frame::owned_string(lua, index)?;
                let position = names.iter().position(|name| name.as_bytes() == given);
                position.ok_or_else(|| lua.arg_error(index, "invalid option"))
            }
            (Values::Range(low, high), _) => usize::try_from(frame::integer(lua, index)?)
                .ok()
                .filter(|value| (low..=high).contains(value))
                .ok_or_else(|| {
                    lua.arg_error(index, &format!("expected integer between {low} and {high}"))
                }),
        }
    }
}

/// Changes the settings whose arguments are not nil, and returns the values of all of them.
fn configure(lua: &mut LuaState, settings: &[Setting]) -> LuaResult<u32> {
    if frame::count(lua) > settings.len() {
        return Err(lua.arg_error(settings.len() + 1, "found too many arguments"));
    }
    let mut results = Vec::new();
    for (index, setting) in (1..).zip(settings) {
        let value = setting.parse(lua, index)?;
        tables::set_item(lua, lua.registry, setting.slot, Val::Num(value as f64))?;
        results.push(match setting.values {
            Values::Names(_) if value < 2 => Val::Bool(value == 1),
            Values::Names(_) => frame::new_string(lua, b"null")?,
            Values::Range(..) => Val::Num(value as f64),
        });
    }
    frame::finish(lua, &results)
}

fn check_one_argument(lua: &LuaState) -> LuaResult<()> {
    if frame::count(lua) == 1 { Ok(()) } else { Err(lua.arg_error(1, "expected 1 argument")) }
}

fn decode(lua: &mut LuaState) -> LuaResult<u32> {
    check_one_argument(lua)?;
    let text = frame::owned_string(lua, 1)?;
    let depth_max = DECODE_DEPTH.get(lua).min(DOCUMENT_DEPTH_MAX);
    let value = json_parser::parse(lua, &text, depth_max, DECODE_INVALID.get(lua) == 1)?;
    frame::finish(lua, &[value])
}

fn encode(lua: &mut LuaState) -> LuaResult<u32> {
    check_one_argument(lua)?;
    let mut encoder = Encoder { lua, output: Buffer::default() };
    encoder.value(frame::argument(lua, 1), 1)?;
    let output = encoder.output;
    frame::finish_string(lua, output.as_bytes())
}

struct Encoder<'a> {
    lua: &'a LuaState,
    output: Buffer,
}

impl Encoder<'_> {
    fn value(&mut self, value: Val, depth: usize) -> LuaResult<()> {
        let Val::Table(table) = value else { return self.scalar(value) };
        match self.array_length(table, depth)? {
            Some(length) => self.array(table, length, depth),
            None => self.object(table, depth),
        }
    }

    fn scalar(&mut self, value: Val) -> LuaResult<()> {
        receivers::check_use(value)?;
        match value {
            Val::Nil | Val::LightUserdata(_) => self.output.write(b"null"),
            Val::Bool(value) => self.output.write(if value { b"true" } else { b"false" }),
            Val::Num(value) => self.number(value),
            Val::Str(text) => self.string(frame::bytes(self.lua, text)),
            _ => Err(unsupported(value, "type not supported")),
        }
    }

    /// Returns the largest key if the table is an array, and `None` if it is an object.
    fn array_length(&self, table: TableRef, depth: usize) -> LuaResult<Option<usize>> {
        if depth > ENCODE_DEPTH.get(self.lua).min(DOCUMENT_DEPTH_MAX) {
            return Err(runtime_error(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        let (mut cursor, mut count, mut length) = (Cursor::new(table), 0, 0);
        while let Some((key, _)) = cursor.next(self.lua)? {
            let Some(index) = key.as_number().and_then(number::array_index) else {
                return Ok(None);
            };
            (count, length) = (count + 1, length.max(index));
        }
        let ratio = SPARSE_RATIO.get(self.lua);
        let is_sparse = ratio > 0 && length > count * ratio && length > SPARSE_SAFE.get(self.lua);
        if is_sparse && SPARSE_CONVERT.get(self.lua) == 0 {
            return Err(unsupported(Val::Table(table), "excessively sparse array"));
        }
        Ok((length > 0 && !is_sparse).then_some(length))
    }

    fn array(&mut self, table: TableRef, length: usize, depth: usize) -> LuaResult<()> {
        for index in 1..=length {
            self.output.write(if index == 1 { b"[" } else { b"," })?;
            self.value(tables::item(self.lua, table, index), depth + 1)?;
        }
        self.output.write(b"]")
    }

    fn object(&mut self, table: TableRef, depth: usize) -> LuaResult<()> {
        let (mut cursor, mut is_first) = (Cursor::new(table), true);
        while let Some((key, value)) = cursor.next(self.lua)? {
            self.key(key, std::mem::take(&mut is_first))?;
            self.value(value, depth + 1)?;
        }
        self.output.write(if is_first { b"{}" } else { b"}" })
    }

    fn key(&mut self, key: Val, is_first: bool) -> LuaResult<()> {
        self.output.write(if is_first { b"{" } else { b"," })?;
        match key {
            Val::Str(_) => self.scalar(key)?,
            Val::Num(value) => {
                self.output.write(b"\"")?;
                self.number(value)?;
                self.output.write(b"\"")?;
            }
            _ => return Err(unsupported(key, "table key must be a number or string")),
        }
        self.output.write(b":")
    }

    fn number(&mut self, value: f64) -> LuaResult<()> {
        meter::charge(frame::FORMAT_COST)?;
        match (value.is_finite(), ENCODE_INVALID.get(self.lua)) {
            (false, 0) => Err(unsupported(Val::Num(value), "must not be NaN or Inf")),
            (false, 2) => self.output.write(b"null"),
            _ if value.is_nan() => self.output.write(b"nan"),
            _ => self.output.write(number::general(value, PRECISION.get(self.lua)).as_bytes()),
        }
    }

    fn string(&mut self, mut rest: &[u8]) -> LuaResult<()> {
        meter::charge_scan(rest.len())?;
        self.output.write(b"\"")?;
        loop {
            let is_plain = |byte| !matches!(byte, ..b' ' | b'"' | b'\\' | b'/' | 0x7f);
            self.output.write(take_while(&mut rest, is_plain))?;
            let Some(&byte) = rest.split_off_first() else { return self.output.write(b"\"") };
            match json_parser::ESCAPES.iter().find(|escape| escape.1 == byte) {
                Some(&(letter, _)) => self.output.write(&[b'\\', letter])?,
                None => self.output.write(format!("\\u{byte:04x}").as_bytes())?,
            }
        }
    }
}

fn unsupported(value: Val, reason: &str) -> LuaError {
    runtime_error(format!("Cannot serialise {}: {reason}", value.type_name()))
}
