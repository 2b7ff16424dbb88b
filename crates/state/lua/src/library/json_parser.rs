//! The parser behind `cjson.decode`.

use rilua::vm::state::LuaState;
use rilua::{LuaError, LuaResult, Val, runtime_error};

use super::format::take_while;
use super::json::NULL;
use crate::{frame, meter, tables};

/// The letter after a backslash, and the byte that the escape stands for.
pub(super) const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (b'b', 8),
    (b'f', 12),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
];

/// Parses a document. `is_lenient` admits `inf`, `nan`, hexadecimal numbers and leading zeros.
pub(super) fn parse(
    lua: &mut LuaState,
    text: &[u8],
    depth_max: usize,
    is_lenient: bool,
) -> LuaResult<Val> {
    let length = text.len();
    let mut parser =
        Parser { lua, length, rest: text, token: Token::End, offset: 0, depth_max, is_lenient };
    parser.advance()?;
    let value = parser.value(1)?;
    if parser.token == Token::End { Ok(value) } else { Err(parser.expected("the end")) }
}

#[derive(Clone, Copy, PartialEq)]
enum Token {
    Mark(u8),
    Scalar(Val),
    End,
    Invalid(&'static str),
}

struct Parser<'a> {
    lua: &'a mut LuaState,
    length: usize,
    rest: &'a [u8],
    /// The next token that the grammar has not consumed, which starts at `offset`.
    token: Token,
    offset: usize,
    depth_max: usize,
    is_lenient: bool,
}

impl Parser<'_> {
    fn value(&mut self, depth: usize) -> LuaResult<Val> {
        match self.token {
            Token::Scalar(value) => self.advance().map(|()| value),
            Token::Mark(b'[' | b'{') if depth > self.depth_max => Err(self.too_deep(depth)),
            Token::Mark(b'[') => self.container(b']', depth),
            Token::Mark(b'{') => self.container(b'}', depth),
            _ => Err(self.expected("value")),
        }
    }

    fn container(&mut self, close: u8, depth: usize) -> LuaResult<Val> {
        let table = tables::new(self.lua, 0, 0)?;
        self.advance()?;
        let mut count = 0;
        while let Some(key) = self.next_key(close, count)? {
            let value = self.value(depth + 1)?;
            tables::set(self.lua, table, key, value)?;
            count += 1;
        }
        Ok(Val::Table(table))
    }

    /// Consumes what precedes the next value of a container, or the container's end.
    fn next_key(&mut self, close: u8, count: usize) -> LuaResult<Option<Val>> {
        if self.token == Token::Mark(close) {
            return self.advance().map(|()| None);
        }
        let is_array = close == b']';
        if count > 0 {
            self.skip(b',', if is_array { "comma or array end" } else { "comma or object end" })?;
        }
        if is_array {
            return Ok(Some(Val::Num((count + 1) as f64)));
        }
        let Token::Scalar(key @ Val::Str(_)) = self.token else {
            return Err(self.expected("object key string"));
        };
        self.advance()?;
        self.skip(b':', "colon")?;
        Ok(Some(key))
    }

    fn skip(&mut self, mark: u8, name: &str) -> LuaResult<()> {
        if self.token == Token::Mark(mark) { self.advance() } else { Err(self.expected(name)) }
    }

    fn advance(&mut self) -> LuaResult<()> {
        meter::charge(1)?;
        take_while(&mut self.rest, |byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.offset = self.length - self.rest.len();
        (self.token, self.rest) = match self.rest {
            [] | [0, ..] => (Token::End, self.rest),
            [mark @ (b'[' | b']' | b'{' | b'}' | b',' | b':'), rest @ ..] => {
                (Token::Mark(*mark), rest)
            }
            [b't', b'r', b'u', b'e', rest @ ..] => (Token::Scalar(Val::Bool(true)), rest),
            [b'f', b'a', b'l', b's', b'e', rest @ ..] => (Token::Scalar(Val::Bool(false)), rest),
            [b'n', b'u', b'l', b'l', rest @ ..] => (Token::Scalar(NULL), rest),
            [b'"', rest @ ..] => {
                self.rest = rest;
                (self.string()?, self.rest)
            }
            _ => (self.number(), self.rest),
        };
        Ok(())
    }

    fn string(&mut self) -> LuaResult<Token> {
        let mut text = Vec::new();
        let reason = loop {
            text.extend(take_while(&mut self.rest, |byte| !matches!(byte, b'"' | b'\\' | 0)));
            let (unescaped, rest) = match self.rest {
                [b'"', rest @ ..] => {
                    self.rest = rest;
                    return frame::new_string(self.lua, &text).map(Token::Scalar);
                }
                [b'\\', b'u', ..] => match unicode_escape(self.rest) {
                    Some(decoded) => decoded,
                    None => break "invalid unicode escape code",
                },
                [b'\\', letter, rest @ ..] => match ESCAPES.iter().find(|e| e.0 == *letter) {
                    Some(&(_, byte)) => (char::from(byte), rest),
                    None => break "invalid escape code",
                },
                _ => break "unexpected end of string",
            };
            text.extend(unescaped.encode_utf8(&mut [0; 4]).bytes());
            self.rest = rest;
        };
        self.offset = self.length - self.rest.len();
        Ok(Token::Invalid(reason))
    }

    fn number(&mut self) -> Token {
        let word = take_while(&mut self.rest, |b| b.is_ascii_alphanumeric() || b"+-.".contains(&b));
        let word = str::from_utf8(word).unwrap_or_default();
        let digits = word.strip_prefix('-').unwrap_or(word);
        let is_standard = match digits.as_bytes() {
            [b'0', b'0'..=b'9' | b'x' | b'X', ..] => false,
            digits => digits.first().is_some_and(u8::is_ascii_digit),
        };
        let sign = if digits.len() < word.len() { -1.0 } else { 1.0 };
        let value = match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
            Some(hex) => u64::from_str_radix(hex, 16).ok().map(|value| sign * value as f64),
            None => word.parse().ok().filter(|_| !word.starts_with('.')),
        };
        match value.filter(|_| is_standard || self.is_lenient) {
            Some(value) => Token::Scalar(Val::Num(value)),
            None if word.starts_with(|first: char| first == '-' || first.is_ascii_digit()) => {
                Token::Invalid("invalid number")
            }
            None => Token::Invalid("invalid token"),
        }
    }

    fn too_deep(&self, depth: usize) -> LuaError {
        let at = self.offset + 1;
        runtime_error(format!("Found too many nested data structures ({depth}) at character {at}"))
    }

    fn expected(&self, name: &str) -> LuaError {
        let found = match self.token {
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b',') => "T_COMMA",
            Token::Mark(_) => "T_COLON",
            Token::Scalar(Val::Str(_)) => "T_STRING",
            Token::Scalar(Val::Num(_)) => "T_NUMBER",
            Token::Scalar(Val::Bool(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(reason) => reason,
        };
        runtime_error(format!("Expected {name} but found {found} at character {}", self.offset + 1))
    }
}

/// Decodes one `\uXXXX`, or two that form a surrogate pair.
fn unicode_escape(text: &[u8]) -> Option<(char, &[u8])> {
    let (first, rest) = code_unit(text)?;
    if let Some(character) = char::from_u32(first.into()) {
        return Some((character, rest));
    }
    let (second, rest) = code_unit(rest)?;
    Some((char::decode_utf16([first, second]).next()?.ok()?, rest))
}

fn code_unit(text: &[u8]) -> Option<(u16, &[u8])> {
    let (digits, rest) = text.strip_prefix(b"\\u")?.split_at_checked(4)?;
    let digits = str::from_utf8(digits).ok().filter(|digits| !digits.starts_with('+'))?;
    Some((u16::from_str_radix(digits, 16).ok()?, rest))
}
