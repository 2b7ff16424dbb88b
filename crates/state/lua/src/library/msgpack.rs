//! The `cmsgpack` library.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, RustFn, Val, runtime_error};

use crate::frame::{self, StringRef};
use crate::limits::{DOCUMENT_DEPTH_MAX, PACK_DEPTH_MAX, RESULTS_MAX};
use crate::meter::{self, Buffer};
use crate::number;
use crate::tables::{self, Cursor, TableRef};

pub(crate) const FUNCTIONS: &[(&str, RustFn)] = &[
    ("pack", pack),
    ("unpack", |lua| unpack(lua, 0, 0)),
    ("unpack_one", |lua| unpack(lua, 1, frame::integer_or(lua, 2, 0)?)),
    ("unpack_limit", |lua| unpack(lua, frame::integer(lua, 2)?, frame::integer_or(lua, 3, 0)?)),
];

fn pack(lua: &mut LuaState) -> LuaResult<u32> {
    if frame::count(lua) == 0 {
        return Err(lua.arg_error(0, "MessagePack pack needs input."));
    }
    let mut encoder = Encoder { lua, output: Buffer::default() };
    for index in 1..=frame::count(lua) {
        encoder.value(frame::argument(lua, index), 0)?;
    }
    let output = encoder.output;
    frame::finish_string(lua, output.as_bytes())
}

struct Encoder<'a> {
    lua: &'a LuaState,
    output: Buffer,
}

impl Encoder<'_> {
    fn value(&mut self, value: Val, depth: usize) -> LuaResult<()> {
        match value {
            Val::Bool(value) => self.output.write(&[0xc2 + u8::from(value)]),
            Val::Num(value) => self.number(value),
            Val::Str(text) => {
                let text = frame::bytes(self.lua, text);
                match text.len() as u64 {
                    length @ ..32 => self.tagged(0xa0 + number::low_byte(length), 0, 0)?,
                    length @ ..0x100 => self.tagged(0xd9, length, 1)?,
                    length @ ..0x1_0000 => self.tagged(0xda, length, 2)?,
                    length => self.tagged(0xdb, length, 4)?,
                }
                self.output.write(text)
            }
            Val::Table(table) if depth < PACK_DEPTH_MAX => self.table(table, depth),
            _ => crate::receivers::check_use(value).and_then(|()| self.output.write(&[0xc0])),
        }
    }

    fn number(&mut self, value: f64) -> LuaResult<()> {
        let Some(integer) = number::exact_integer(value) else {
            let single = number::single_bits(value);
            return if f64::from(f32::from_bits(single)) == value {
                self.tagged(0xca, single.into(), 4)
            } else {
                self.tagged(0xcb, number::double_bits(value), 8)
            };
        };
        let bits = integer.cast_unsigned();
        let (tag, width) = match integer {
            -32..0x80 => (number::low_byte(bits), 0),
            0x80..0x100 => (0xcc, 1),
            0x100..0x1_0000 => (0xcd, 2),
            0x1_0000..0x1_0000_0000 => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-32 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.tagged(tag, bits, width)
    }

    fn table(&mut self, table: TableRef, depth: usize) -> LuaResult<()> {
        let (mut cursor, mut count, mut largest) = (Cursor::new(table), 0, 0);
        while let Some((key, _)) = cursor.next(self.lua)? {
            let index = key.as_number().and_then(number::array_index);
            (count, largest) = (count + 1, largest.max(index.unwrap_or(usize::MAX)));
        }
        let is_array = largest == count;
        let (short_tag, long_tag) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
        match count as u64 {
            count @ ..16 => self.tagged(short_tag + number::low_byte(count), 0, 0)?,
            count @ ..0x1_0000 => self.tagged(long_tag, count, 2)?,
            count => self.tagged(long_tag + 1, count, 4)?,
        }
        if is_array {
            return (1..=count)
                .try_for_each(|index| self.value(tables::item(self.lua, table, index), depth + 1));
        }
        let mut cursor = Cursor::new(table);
        while let Some((key, value)) = cursor.next(self.lua)? {
            self.value(key, depth + 1)?;
            self.value(value, depth + 1)?;
        }
        Ok(())
    }

    /// Writes `tag` and the low `width` bytes of `bits`.
    fn tagged(&mut self, tag: u8, bits: u64, width: usize) -> LuaResult<()> {
        self.output.write(&[tag])?;
        self.output.write(bits.to_be_bytes().split_at(8 - width).1)
    }
}

/// Decodes up to `limit` values from `offset`. The results start with the next offset, or with -1
/// at the end. If both arguments are zero, the results are all values and no offset.
fn unpack(lua: &mut LuaState, limit: i64, offset: i64) -> LuaResult<u32> {
    let input = frame::string(lua, 1)?;
    let length = frame::bytes(lua, input).len();
    let (Ok(count_max), Ok(at)) = (usize::try_from(limit), usize::try_from(offset)) else {
        return Err(runtime_error(format!(
            "Invalid request to unpack with offset of {offset} and limit of {limit}."
        )));
    };
    if at > length {
        return Err(runtime_error(format!(
            "Start offset {at} greater than input length {length}."
        )));
    }
    let takes_all = limit == 0 && offset == 0;
    let (mut decoder, mut results) = (Decoder { lua, input, at }, Vec::new());
    while decoder.at < length && (takes_all || results.len() < count_max) {
        if results.len() == RESULTS_MAX {
            return Err(runtime_error("too many results to unpack"));
        }
        results.push(decoder.value(0)?);
    }
    if !takes_all {
        results.insert(0, Val::Num(if decoder.at == length { -1.0 } else { decoder.at as f64 }));
    }
    frame::finish(lua, &results)
}

struct Decoder<'a> {
    lua: &'a mut LuaState,
    input: StringRef,
    at: usize,
}

enum Header {
    Scalar(Val),
    Array(u64),
    Map(u64),
}

impl Decoder<'_> {
    fn value(&mut self, depth: usize) -> LuaResult<Val> {
        let (count, is_map) = match self.header(depth)? {
            Header::Scalar(value) => return Ok(value),
            Header::Array(count) => (count, false),
            Header::Map(count) => (count, true),
        };
        let table = tables::new(self.lua, 0, 0)?;
        for index in 0..count {
            let key = if is_map { self.value(depth + 1)? } else { Val::Num((index + 1) as f64) };
            let value = self.value(depth + 1)?;
            tables::set(self.lua, table, key, value)?;
        }
        Ok(Val::Table(table))
    }

    fn header(&mut self, depth: usize) -> LuaResult<Header> {
        meter::charge(1)?;
        if depth > DOCUMENT_DEPTH_MAX {
            return Err(runtime_error("MessagePack input is nested too deeply."));
        }
        let tag = number::low_byte(self.unsigned(1)?);
        Ok(Header::Scalar(match tag {
            0x80..=0x8f => return Ok(Header::Map((tag - 0x80).into())),
            0x90..=0x9f => return Ok(Header::Array((tag - 0x90).into())),
            0xdc | 0xdd => return self.unsigned(2 << (tag - 0xdc)).map(Header::Array),
            0xde | 0xdf => return self.unsigned(2 << (tag - 0xde)).map(Header::Map),
            ..0x80 | 0xe0.. => Val::Num(tag.cast_signed().into()),
            0xa0..=0xbf => self.string((tag - 0xa0).into())?,
            0xd9..=0xdb => {
                let length = self.unsigned(1 << (tag - 0xd9))?;
                self.string(length)?
            }
            0xc0 => Val::Nil,
            0xc2 | 0xc3 => Val::Bool(tag == 0xc3),
            0xca => Val::Num(f32::from_bits(u32::try_from(self.unsigned(4)?).unwrap_or(0)).into()),
            0xcb => Val::Num(f64::from_bits(self.unsigned(8)?)),
            0xcc..=0xcf => Val::Num(self.unsigned(1 << (tag - 0xcc))? as f64),
            0xd0..=0xd3 => {
                let width = 1 << (tag - 0xd0);
                Val::Num(number::extend_sign(self.unsigned(width)?, width) as f64)
            }
            _ => return Err(runtime_error("Bad data format in input.")),
        }))
    }

    fn string(&mut self, length: u64) -> LuaResult<Val> {
        let text = self.take(usize::try_from(length).unwrap_or(usize::MAX))?.to_vec();
        frame::new_string(self.lua, &text)
    }

    fn unsigned(&mut self, width: usize) -> LuaResult<u64> {
        Ok(self.take(width)?.iter().fold(0, |bits, &byte| (bits << 8) | u64::from(byte)))
    }

    fn take(&mut self, count: usize) -> LuaResult<&[u8]> {
        let range = self.at..self.at.saturating_add(count);
        self.at = range.end;
        let taken = frame::bytes(self.lua, self.input).get(range);
        taken.ok_or_else(|| runtime_error("Missing bytes in input."))
    }
}
