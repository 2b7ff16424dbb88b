//! The `struct` library, with the sizes and the byte order of x86-64 on every platform.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, RustFn, Val, runtime_error};

use super::format::take_while;
use crate::limits::RESULTS_MAX;
use crate::meter::{self, Buffer};
use crate::{frame, number};

pub(crate) const FUNCTIONS: &[(&str, RustFn)] =
    &[("pack", pack), ("unpack", unpack), ("size", size)];

const INTEGER_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of a fixed size. With size zero, the data determine the size.
    Bytes,
    /// A string that ends with a zero byte.
    Terminated,
}

struct Field {
    kind: Kind,
    size: usize,
    /// Bytes before the field that align it.
    gap: usize,
}

struct Layout<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Layout<'a> {
    fn new(format: &'a [u8]) -> Self {
        Self { rest: format, is_big_endian: false, alignment: 1 }
    }

    /// Returns the field that follows `offset` bytes of data.
    fn next(&mut self, lua: &LuaState, offset: usize) -> LuaResult<Option<Field>> {
        while let Some(&option) = self.rest.split_off_first() {
            meter::charge(1)?;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.count(4)? {
                    size @ 1..=INTEGER_BYTES_MAX => (integer, size),
                    size => {
                        return Err(runtime_error(format!(
                            "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                        )));
                    }
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Bytes, self.count(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.control(lua, option)?;
                    continue;
                }
            };
            let unit = if kind == Kind::Bytes { 1 } else { size.clamp(1, self.alignment) };
            let gap = (unit - (offset & (unit - 1))) & (unit - 1);
            return Ok(Some(Field { kind, size, gap }));
        }
        Ok(None)
    }

    fn control(&mut self, lua: &LuaState, option: u8) -> LuaResult<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = option == b'>',
            b'!' => match self.count(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => {
                    return Err(runtime_error(format!("alignment {other} is not a power of 2")));
                }
            },
            _ => {
                let option = char::from(option);
                return Err(lua.arg_error(1, &format!("invalid format option '{option}'")));
            }
        }
        Ok(())
    }

    fn count(&mut self, default: usize) -> LuaResult<usize> {
        let digits = take_while(&mut self.rest, |byte| byte.is_ascii_digit());
        if digits.is_empty() {
            return Ok(default);
        }
        let count = str::from_utf8(digits).ok().and_then(|digits| digits.parse::<i32>().ok());
        let count = count.ok_or_else(|| runtime_error("integral size overflow"))?;
        Ok(number::to_count(count.into()))
    }

    fn encode(&self, field: &Field, value: f64) -> Vec<u8> {
        let bits = match (field.kind, field.size) {
            (Kind::Float, 4) => number::single_bits(value).into(),
            (Kind::Float, _) => number::double_bits(value),
            _ => number::to_bits(value),
        };
        let mut bytes = bits.to_le_bytes().to_vec();
        bytes.resize(field.size, 0);
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }

    fn decode(&self, field: &Field, bytes: &[u8]) -> f64 {
        let append = |bits: u64, byte: &u8| (bits << 8) | u64::from(*byte);
        let bytes = bytes.iter();
        let bits = if self.is_big_endian { bytes.fold(0, append) } else { bytes.rfold(0, append) };
        match (field.kind, field.size) {
            (Kind::Float, 4) => f32::from_bits(u32::try_from(bits).unwrap_or(0)).into(),
            (Kind::Float, _) => f64::from_bits(bits),
            (Kind::Signed, size) => number::extend_sign(bits, size.min(8)) as f64,
            _ => bits as f64,
        }
    }
}

fn pack(lua: &mut LuaState) -> LuaResult<u32> {
    let format = frame::owned_string(lua, 1)?;
    let (mut layout, mut output, mut index) = (Layout::new(&format), Buffer::default(), 1);
    while let Some(field) = layout.next(lua, output.as_bytes().len())? {
        output.fill(0, field.gap)?;
        index += usize::from(field.kind != Kind::Padding);
        match field.kind {
            Kind::Padding => output.write(&[0])?,
            Kind::Bytes | Kind::Terminated => {
                let text = frame::string(lua, index)?;
                let text = frame::bytes(lua, text);
                let text = if field.size == 0 { Some(text) } else { text.get(..field.size) };
                output.write(text.ok_or_else(|| lua.arg_error(index, "string too short"))?)?;
                output.fill(0, usize::from(field.kind == Kind::Terminated))?;
            }
            _ => output.write(&layout.encode(&field, frame::number(lua, index)?))?,
        }
    }
    frame::finish_string(lua, output.as_bytes())
}

fn unpack(lua: &mut LuaState) -> LuaResult<u32> {
    let (format, data) = (frame::owned_string(lua, 1)?, frame::string(lua, 2)?);
    let Some(mut at) = number::to_count(frame::integer_or(lua, 3, 1)?).checked_sub(1) else {
        return Err(lua.arg_error(3, "offset must be 1 or greater"));
    };
    let (mut layout, mut results) = (Layout::new(&format), Vec::new());
    while let Some(field) = layout.next(lua, at)? {
        if results.len() == RESULTS_MAX {
            return Err(runtime_error("too many results to unpack"));
        }
        at += field.gap;
        let too_short = || lua.arg_error(2, "data string too short");
        let rest = frame::bytes(lua, data).get(at..).ok_or_else(too_short)?;
        let size = match (field.kind, field.size) {
            (Kind::Bytes, 0) => match results.pop() {
                Some(Val::Num(size)) => {
                    usize::try_from(number::truncate(size)).unwrap_or(usize::MAX)
                }
                _ => return Err(runtime_error("format 'c0' needs a previous size")),
            },
            (Kind::Terminated, _) => {
                let end = rest.iter().position(|&byte| byte == 0);
                meter::charge_scan(end.unwrap_or(rest.len()))?;
                end.ok_or_else(|| runtime_error("unfinished string in data"))?
            }
            (_, size) => size,
        };
        let bytes = rest.get(..size).ok_or_else(too_short)?.to_vec();
        at += size + usize::from(field.kind == Kind::Terminated);
        match field.kind {
            Kind::Padding => {}
            Kind::Bytes | Kind::Terminated => results.push(frame::new_string(lua, &bytes)?),
            _ => results.push(Val::Num(layout.decode(&field, &bytes))),
        }
    }
    results.push(Val::Num((at + 1) as f64));
    frame::finish(lua, &results)
}

fn size(lua: &mut LuaState) -> LuaResult<u32> {
    let format = frame::owned_string(lua, 1)?;
    let (mut layout, mut total) = (Layout::new(&format), 0);
    while let Some(field) = layout.next(lua, total)? {
        if field.size == 0 {
            let option = if field.kind == Kind::Bytes { "c0" } else { "s" };
            return Err(lua.arg_error(1, &format!("option '{option}' has no fixed size")));
        }
        total += field.gap + field.size;
    }
    frame::finish_number(lua, total as f64)
}
