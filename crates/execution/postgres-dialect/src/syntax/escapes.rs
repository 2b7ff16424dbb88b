//! The escapes of `E'…'`, `U&'…'` and `U&"…"`.

use breccia_postgres_values::{Error, Result, SqlState};

use super::syntax_error;

/// Appends the bytes that one part of an `E'…'` stands for. They need not be valid UTF-8.
pub(super) fn backslashes(part: &str, out: &mut Vec<u8>) -> Result<()> {
    let mut rest = part.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        if let Some(code) = backslash_code(&mut rest)? {
            let character = character(code, || backslash_code(&mut rest))?;
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            continue;
        }
        rest = after;
        out.push(match (first, after) {
            (b'\\', [b'0'..=b'7', ..]) => byte(&mut rest, 8, 3),
            (b'\\', [b'x', digit, ..]) if digit.is_ascii_hexdigit() => {
                rest.split_off_first();
                byte(&mut rest, 16, 2)
            }
            // A quote is always doubled here.
            (b'\\' | b'\'', [second, after @ ..]) => {
                rest = after;
                match second {
                    b'b' => 0x08,
                    b't' => b'\t',
                    b'n' => b'\n',
                    b'v' => 0x0b,
                    b'f' => 0x0c,
                    b'r' => b'\r',
                    other => *other,
                }
            }
            _ => first,
        });
    }
    Ok(())
}

/// Reads up to `length` digits, and keeps the low eight bits of their number.
fn byte(rest: &mut &[u8], radix: u32, length: usize) -> u8 {
    let (number, _) = digits(rest, radix, length);
    let [low, ..] = number.to_le_bytes();
    low
}

/// Reads `\uXXXX` or `\UXXXXXXXX`, if one comes next.
fn backslash_code(rest: &mut &[u8]) -> Result<Option<u32>> {
    let [b'\\', letter @ (b'u' | b'U'), after @ ..] = *rest else { return Ok(None) };
    *rest = after;
    let code = hexadecimal(rest, if *letter == b'u' { 4 } else { 8 });
    code.map(Some).ok_or_else(|| {
        Error::new(SqlState::INVALID_ESCAPE_SEQUENCE, "invalid Unicode escape")
            .with_hint("Write \\u with four hexadecimal digits, or \\U with eight.")
    })
}

/// Replaces the escapes in the content of `U&'…'` or `U&"…"`.
pub(super) fn code_points(content: &str, escape: &str) -> Result<String> {
    let escape = match *escape.as_bytes() {
        [byte] if !byte.is_ascii_hexdigit() && !b"+'\" \t\n\x0b\x0c\r".contains(&byte) => byte,
        _ => return Err(syntax_error("invalid Unicode escape character")),
    };
    let mut out = Vec::with_capacity(content.len());
    let mut rest = content.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        if let Some(code) = escaped_code(&mut rest, escape)? {
            let character = character(code, || escaped_code(&mut rest, escape))?;
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        } else {
            out.push(first);
            rest = after.get(usize::from(first == escape)..).unwrap_or_default();
        }
    }
    String::from_utf8(out).map_err(Error::internal)
}

/// Reads `\XXXX` or `\+XXXXXX`, unless the next character is no escape or a doubled one.
fn escaped_code(rest: &mut &[u8], escape: u8) -> Result<Option<u32>> {
    let (after, length) = match rest.strip_prefix(&[escape]) {
        None => return Ok(None),
        Some([second, ..]) if *second == escape => return Ok(None),
        Some([b'+', after @ ..]) => (after, 6),
        Some(after) => (after, 4),
    };
    *rest = after;
    hexadecimal(rest, length).map(Some).ok_or_else(|| syntax_error("invalid Unicode escape"))
}

/// The character for a code. `next` reads the second half of a surrogate pair.
fn character(code: u32, next: impl FnOnce() -> Result<Option<u32>>) -> Result<char> {
    let code = match code {
        0xd800..0xdc00 => match next()? {
            Some(low @ 0xdc00..0xe000) => 0x1_0000 + ((code & 0x3ff) << 10) + (low & 0x3ff),
            _ => return Err(syntax_error("invalid Unicode surrogate pair")),
        },
        _ => code,
    };
    let character = char::from_u32(code).filter(|character| *character != '\0');
    character.ok_or_else(|| syntax_error("invalid Unicode escape value"))
}

fn hexadecimal(rest: &mut &[u8], length: usize) -> Option<u32> {
    let (number, count) = digits(rest, 16, length);
    (count == length).then_some(number)
}

/// Reads up to `length` digits, and returns their number and their count.
fn digits(rest: &mut &[u8], radix: u32, length: usize) -> (u32, usize) {
    let digits = rest.iter().take(length).map_while(|byte| char::from(*byte).to_digit(radix));
    let (number, count) =
        digits.fold((0, 0), |(number, count), digit| (number * radix + digit, count + 1));
    *rest = rest.get(count..).unwrap_or_default();
    (number, count)
}
