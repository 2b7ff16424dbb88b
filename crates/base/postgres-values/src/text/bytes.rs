//! The text of `bytea`, and of the single byte `"char"`.

use crate::{Error, Result, Type, Value};

pub(super) fn parse(text: &str) -> Result<Vec<u8>> {
    text.strip_prefix("\\x").map_or_else(|| parse_escaped(text), parse_hex)
}

/// Parses pairs of hexadecimal digits, with optional white space between the pairs.
pub(crate) fn parse_hex(text: &str) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len() / 2);
    let mut digits = text.chars();
    while let Some(high) = digits.find(|digit| !matches!(digit, ' ' | '\t' | '\n' | '\r')) {
        let byte = digits.next().and_then(|low| hex_pair(high, low));
        bytes.push(byte.ok_or_else(|| Error::invalid_parameter("invalid hexadecimal data"))?);
    }
    Ok(bytes)
}

pub(crate) fn hex_pair(high: char, low: char) -> Option<u8> {
    u8::try_from(high.to_digit(16)? * 16 + low.to_digit(16)?).ok()
}

/// Parses text in which a backslash precedes another backslash or three octal digits.
pub(crate) fn parse_escaped(text: &str) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut unread = text.as_bytes();
    loop {
        let (byte, rest) = match unread {
            [] => return Ok(bytes),
            [b'\\', b'\\', rest @ ..] => (b'\\', rest),
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', rest @ ..] => {
                (octal([*a, *b, *c]), rest)
            }
            [b'\\', ..] => return Err(Error::invalid_text(Type::BYTEA, text)),
            [byte, rest @ ..] => (*byte, rest),
        };
        bytes.push(byte);
        unread = rest;
    }
}

pub(crate) fn write_hex(bytes: &[u8], out: &mut String) {
    out.reserve(2 * bytes.len());
    for byte in bytes {
        for digit in [byte >> 4, byte & 15] {
            out.push(char::from(if digit < 10 { b'0' + digit } else { b'a' + digit - 10 }));
        }
    }
}

/// The byte of the `"char"` with this text.
pub(crate) fn char_code(text: &str) -> u8 {
    match *text.as_bytes() {
        [b'\\', a @ b'0'..=b'7', b @ b'0'..=b'7', c @ b'0'..=b'7'] => octal([a, b, c]),
        [first, ..] => first,
        [] => 0,
    }
}

/// The `"char"` with this byte.
pub(crate) fn char_value(code: u8) -> Value {
    match code {
        0 => "".into(),
        1..=127 => char::from(code).to_string().into(),
        _ => format!("\\{code:o}").into(),
    }
}

fn octal(digits: [u8; 3]) -> u8 {
    digits.iter().fold(0, |byte, digit| (byte << 3) | (digit & 7))
}
