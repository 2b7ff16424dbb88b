//! `string.format`.

use rilua::vm::state::LuaState;
use rilua::{LuaResult, runtime_error};

use crate::meter::{self, Buffer};
use crate::{dialect, frame, number};

/// From this length on, Lua copies a string itself, including its zero bytes.
const COPIED_BYTES_MIN: usize = 100;

pub(super) fn format(lua: &mut LuaState) -> LuaResult<u32> {
    let template = frame::owned_string(lua, 1)?;
    let (mut rest, mut output, mut index) = (template.as_slice(), Buffer::default(), 1);
    loop {
        output.write(take_while(&mut rest, |byte| byte != b'%'))?;
        if rest.split_off_first().is_none() {
            return frame::finish_string(lua, output.as_bytes());
        }
        if let Some(after) = rest.strip_prefix(b"%") {
            output.write(b"%")?;
            rest = after;
            continue;
        }
        index += 1;
        if index > frame::count(lua) {
            return Err(lua.arg_error(index, "no value"));
        }
        Directive::parse(&mut rest)?.write(lua, index, &mut output)?;
    }
}

/// Removes and returns the longest prefix whose bytes satisfy `accepts`.
pub(super) fn take_while<'a>(rest: &mut &'a [u8], accepts: impl Fn(u8) -> bool) -> &'a [u8] {
    let (taken, after) = rest.split_at(rest.iter().take_while(|&&byte| accepts(byte)).count());
    *rest = after;
    taken
}

struct Directive<'a> {
    flags: &'a [u8],
    width: usize,
    precision: Option<usize>,
    conversion: u8,
}

impl<'a> Directive<'a> {
    fn parse(rest: &mut &'a [u8]) -> LuaResult<Self> {
        let flags = take_while(rest, |byte| b"-+ #0".contains(&byte));
        if flags.len() > 5 {
            return Err(runtime_error("invalid format (repeated flags)"));
        }
        let width = parse_size(rest)?;
        let mut precision = None;
        if let Some(after) = rest.strip_prefix(b".") {
            *rest = after;
            precision = Some(parse_size(rest)?);
        }
        let conversion = rest.split_off_first().copied().unwrap_or(b' ');
        Ok(Self { flags, width, precision, conversion })
    }

    fn write(&self, lua: &mut LuaState, index: usize, output: &mut Buffer) -> LuaResult<()> {
        let (prefix, mut digits, may_pad_with_zeros) = match self.conversion {
            b'c' => {
                return self.character(frame::number(lua, index)?, output);
            }
            b's' => {
                let text = frame::string(lua, index)?;
                let text = frame::bytes(lua, text);
                let is_copied = self.precision.is_none() && text.len() >= COPIED_BYTES_MIN;
                let text = self.precision.and_then(|end| text.get(..end)).unwrap_or(text);
                let text = if is_copied { text } else { dialect::c_string(text) };
                return self.pad(output, "", text, false);
            }
            b'q' => return quote(&frame::owned_string(lua, index)?, output),
            b'd' | b'i' | b'o' | b'u' | b'x' | b'X' => {
                let (prefix, digits) = self.integer(frame::number(lua, index)?);
                let (prefix, digits) = self.apply_precision(prefix, &digits);
                (prefix, digits, self.precision.is_none())
            }
            b'e' | b'E' | b'f' | b'g' | b'G' => {
                let value = frame::number(lua, index)?;
                let sign = self.sign(value.is_nan() || value.is_sign_negative());
                (sign, self.keep_point(self.float(value.abs())), value.is_finite())
            }
            other => {
                let other = char::from(other);
                return Err(runtime_error(format!("invalid option '%{other}' to 'format'")));
            }
        };
        meter::charge(frame::FORMAT_COST + digits.len() / 2)?;
        if self.conversion.is_ascii_uppercase() {
            digits.make_ascii_uppercase();
        }
        self.pad(output, prefix, digits.as_bytes(), may_pad_with_zeros)
    }

    fn character(&self, value: f64, output: &mut Buffer) -> LuaResult<()> {
        let value = number::truncate(value);
        let code = number::low_byte(value.cast_unsigned());
        if dialect::is_legacy() || code != 0 && i32::try_from(value).is_ok() {
            return self.pad(output, "", &[code], false);
        }
        // The character is a zero byte, at which Lua ends the item.
        output.fill(b' ', if self.flags.contains(&b'-') { 0 } else { self.width.saturating_sub(1) })
    }

    fn apply_precision(&self, prefix: &'static str, digits: &str) -> (&'static str, String) {
        let digits = format!("{digits:0>0$}", self.precision.unwrap_or(0));
        let needs_zero = self.conversion == b'o' && self.flags.contains(&b'#');
        match digits.as_bytes() {
            _ if dialect::is_legacy() => (prefix, digits),
            [b'0', ..] if needs_zero => ("", digits),
            b"0" if self.precision == Some(0) => (prefix, String::new()),
            _ => (prefix, digits),
        }
    }

    /// With the flag `#`, a finite number has a decimal point even if it has no decimals.
    fn keep_point(&self, mut digits: String) -> String {
        let end = digits.bytes().take_while(u8::is_ascii_digit).count();
        if self.flags.contains(&b'#') && end > 0 && !digits.contains('.') && !dialect::is_legacy() {
            digits.insert(end, '.');
        }
        digits
    }

    fn integer(&self, value: f64) -> (&'static str, String) {
        let (signed, bits) = (number::truncate(value), number::to_bits(value));
        let base = |prefix| if self.flags.contains(&b'#') && bits != 0 { prefix } else { "" };
        match self.conversion {
            b'o' => (base("0"), format!("{bits:o}")),
            b'x' => (base("0x"), format!("{bits:x}")),
            b'X' => (base("0X"), format!("{bits:x}")),
            b'u' => ("", bits.to_string()),
            _ => (self.sign(signed < 0), signed.unsigned_abs().to_string()),
        }
    }

    fn float(&self, magnitude: f64) -> String {
        let precision = self.precision.unwrap_or(6);
        match (number::name(magnitude), self.conversion) {
            (Some(name), _) => name.trim_start_matches('-').into(),
            (_, b'f') => format!("{magnitude:.precision$}"),
            (_, b'e' | b'E') => number::scientific(magnitude, precision),
            _ if self.flags.contains(&b'#') => number::general_with_zeros(magnitude, precision),
            _ => number::general(magnitude, precision),
        }
    }

    fn sign(&self, is_negative: bool) -> &'static str {
        match (is_negative, self.flags.contains(&b'+'), self.flags.contains(&b' ')) {
            (true, _, _) => "-",
            (_, true, _) => "+",
            (_, _, true) => " ",
            _ => "",
        }
    }

    fn pad(&self, output: &mut Buffer, prefix: &str, body: &[u8], zeros: bool) -> LuaResult<()> {
        let padding = self.width.saturating_sub(prefix.len() + body.len());
        let (before, between, after) = if self.flags.contains(&b'-') {
            (0, 0, padding)
        } else if zeros && self.flags.contains(&b'0') {
            (0, padding, 0)
        } else {
            (padding, 0, 0)
        };
        output.fill(b' ', before)?;
        output.write(prefix.as_bytes())?;
        output.fill(b'0', between)?;
        output.write(body)?;
        output.fill(b' ', after)
    }
}

fn parse_size(rest: &mut &[u8]) -> LuaResult<usize> {
    let digits = take_while(rest, |byte| byte.is_ascii_digit());
    if digits.len() > 2 {
        return Err(runtime_error("invalid format (width or precision too long)"));
    }
    Ok(digits.iter().fold(0, |size, digit| 10 * size + usize::from(digit - b'0')))
}

fn quote(mut rest: &[u8], output: &mut Buffer) -> LuaResult<()> {
    output.write(b"\"")?;
    loop {
        output.write(take_while(&mut rest, |byte| !b"\"\\\n\r\0".contains(&byte)))?;
        match rest.split_off_first() {
            Some(b'\r') => output.write(b"\\r")?,
            Some(0) => output.write(b"\\000")?,
            Some(&byte) => output.write(&[b'\\', byte])?,
            None => return output.write(b"\""),
        }
    }
}
