//! Separates the literals of a statement from the rest of its text, in one pass without tokens.
//!
//! The scanner gives up on any spelling that is unusual. A mistake about what is a literal does no
//! harm, because a literal may vary only if the parser has found it too.

use std::borrow::Cow;

use breccia_postgres_values::Type;

/// The size of a text that has a shape. It bounds the time that a scan and its conversions take.
pub const SHAPE_BYTES_MAX: usize = 64 << 10;

/// A longer exponent stands for a number that is slow to expand.
const EXPONENT_DIGITS_MAX: usize = 2;

const QUERY_WORDS: [&str; 4] = ["select", "with", "values", "table"];
const WRITE_WORDS: [&str; 3] = ["insert", "update", "delete"];

/// The text of one query or write, divided into its literals and everything else.
#[derive(Debug)]
pub struct Shape<'a> {
    /// The text without the comments and semicolons around it. A byte from `0xf5` to `0xfc`, which
    /// UTF-8 lacks, stands for each literal or list of literals, and tells its type.
    pub outline: Vec<u8>,
    /// Whether the first word is `insert`, `update` or `delete`.
    pub starts_as_write: bool,
    pub(crate) text: &'a str,
    pub(crate) literals: Vec<Literal<'a>>,
    /// The highest number of a parameter.
    pub(crate) parameters: usize,
}

/// A number, a string, or the list of `in` if it has several numbers or several strings.
#[derive(Debug)]
pub(crate) struct Literal<'a> {
    /// The offset in the text, in bytes.
    pub(crate) start: usize,
    /// The spelling. A number includes its sign only if it is an item of a list.
    pub(crate) source: &'a str,
    /// `unknown` for a string. A list has the widest type of its items.
    pub(crate) ty: Type,
    /// Empty unless this is a list.
    pub(crate) items: Vec<Self>,
}

struct Scanner<'a> {
    text: &'a str,
    offset: usize,
}

impl<'a> Shape<'a> {
    /// Returns `None` unless the text looks like a single query or write in an ordinary spelling.
    #[must_use]
    pub fn scan(text: &'a str) -> Option<Self> {
        if text.len() > SHAPE_BYTES_MAX {
            return None;
        }
        let mut scanner = Scanner { text, offset: 0 };
        scanner.skip_blanks()?;
        let start = scanner.offset;
        let first = scanner.take_while(is_in_word);
        let is_first = |word: &&str| word.eq_ignore_ascii_case(first);
        let starts_as_write = WRITE_WORDS.iter().any(is_first);
        if !starts_as_write && !QUERY_WORDS.iter().any(is_first) && scanner.peek() != b'(' {
            return None;
        }
        scanner.offset = start;
        let mut shape = Self {
            outline: Vec::new(),
            starts_as_write,
            text,
            literals: Vec::new(),
            parameters: 0,
        };
        let mut end = start;
        while !scanner.is_at_end() && scanner.peek() != b';' {
            scanner.token(&mut shape)?;
            end = scanner.offset;
            scanner.skip_blanks()?;
        }
        while scanner.eat(b';') {
            scanner.skip_blanks()?;
        }
        // A caller appends whatever else identifies a plan.
        shape.outline.reserve(end - start + 128);
        let mut copied = start;
        for literal in &shape.literals {
            shape.outline.extend_from_slice(text.as_bytes().get(copied..literal.start)?);
            shape.outline.push(literal.marker());
            copied = literal.start + literal.source.len();
        }
        shape.outline.extend_from_slice(text.as_bytes().get(copied..end)?);
        scanner.is_at_end().then_some(shape)
    }
}

impl<'a> Literal<'a> {
    /// Returns a string without its quotes and escapes, or the digits of a number.
    pub(crate) fn content(&self) -> Cow<'a, str> {
        let Some((prefix, rest)) = self.source.split_once('\'') else { return self.source.into() };
        let mut content = Cow::Borrowed(rest.strip_suffix('\'').unwrap_or(rest));
        if content.contains('\'') {
            content = content.replace("''", "'").into();
        }
        if !prefix.is_empty() {
            content = content.replace(r"\\", r"\").into();
        }
        content
    }

    fn marker(&self) -> u8 {
        0xf5 + rank(self.ty) + 4 * u8::from(!self.items.is_empty())
    }
}

impl<'a> Scanner<'a> {
    /// Consumes a word, a literal, a quoted name, a parameter or any other character.
    fn token(&mut self, shape: &mut Shape<'a>) -> Option<()> {
        if self.is_at_literal() {
            shape.literals.push(self.literal()?);
        } else if self.eat(b'"') {
            self.take_while(|byte| byte != b'"');
            self.eat(b'"').then_some(())?;
        } else if self.eat(b'$') {
            let number: u16 = self.take_while(is_in_word).parse().ok()?;
            shape.parameters = shape.parameters.max(number.into());
        } else if is_in_word(self.peek()) {
            let word = self.take_while(is_in_word);
            // A prefix changes the meaning of the string's backslashes.
            if self.peek() == b'\'' {
                return None;
            }
            let after_word = self.offset;
            if word.eq_ignore_ascii_case("in") {
                match self.list() {
                    Some(list) => shape.literals.push(list),
                    None => self.offset = after_word,
                }
            }
        } else if self.rest().starts_with(b"&'") {
            // This can be the prefix `U&`.
            return None;
        } else {
            self.offset += 1;
        }
        Some(())
    }

    /// Consumes several numbers or several strings in parentheses.
    fn list(&mut self) -> Option<Literal<'a>> {
        let mut items = Vec::new();
        let mut separator = b'(';
        while self.eat_after_spaces(separator) {
            separator = b',';
            self.take_while(is_space);
            items.push(self.literal()?);
        }
        let [first, .., last] = items.as_slice() else { return None };
        let start = first.start;
        let source = self.text.get(start..last.start + last.source.len())?;
        let ty = items.iter().map(|item| item.ty).max_by_key(|ty| rank(*ty))?;
        let is_mixed = ty == Type::UNKNOWN && items.iter().any(|item| item.ty != ty);
        (self.eat(b')') && !is_mixed).then_some(Literal { start, source, ty, items })
    }

    fn is_at_literal(&self) -> bool {
        matches!(self.rest(), [b'0'..=b'9' | b'\'', ..] | [b'e' | b'E', b'\'', ..])
    }

    fn literal(&mut self) -> Option<Literal<'a>> {
        let start = self.offset;
        let ty = match self.rest() {
            [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..] => self.number(),
            [b'\'', ..] | [b'e' | b'E', b'\'', ..] => self.string().map(|()| Type::UNKNOWN),
            _ => None,
        }?;
        Some(Literal { start, source: self.text.get(start..self.offset)?, ty, items: Vec::new() })
    }

    fn number(&mut self) -> Option<Type> {
        let is_digit = |byte: u8| byte.is_ascii_digit();
        let start = self.offset;
        self.eat(b'-');
        self.take_while(is_digit);
        if self.eat(b'.') {
            self.take_while(is_digit);
        }
        if self.eat(b'e') || self.eat(b'E') {
            self.offset += usize::from(matches!(self.peek(), b'+' | b'-'));
            (1..=EXPONENT_DIGITS_MAX).contains(&self.take_while(is_digit).len()).then_some(())?;
        }
        if is_in_word(self.peek()) || self.peek() == b'.' {
            return None;
        }
        Some(match self.text.get(start..self.offset)?.parse::<i64>() {
            Ok(number) if i32::try_from(number).is_ok() => Type::INT4,
            Ok(_) => Type::INT8,
            Err(_) => Type::NUMERIC,
        })
    }

    /// Of the escapes of `E'…'`, only `\\` is accepted, because drivers write no others.
    fn string(&mut self) -> Option<()> {
        let has_escapes = self.peek() != b'\'';
        self.offset += 1 + usize::from(has_escapes);
        loop {
            self.take_while(|byte| byte != b'\'' && !(has_escapes && byte == b'\\'));
            match self.rest() {
                [b'\'', b'\'', ..] | [b'\\', b'\\', ..] => self.offset += 2,
                _ => return self.eat(b'\'').then_some(()),
            }
        }
    }

    /// Consumes spaces and comments. Gives up on a comment that is nested or has no end.
    fn skip_blanks(&mut self) -> Option<()> {
        loop {
            match self.rest() {
                [byte, ..] if is_space(*byte) => self.offset += 1,
                [b'-', b'-', ..] => {
                    self.take_while(|byte| !matches!(byte, b'\n' | b'\r'));
                }
                [b'/', b'*', ..] => {
                    let rest = self.text.get(self.offset + 2..)?;
                    let comment = rest.get(..rest.find("*/")? + 2)?;
                    if comment.contains("/*") {
                        return None;
                    }
                    self.offset += 2 + comment.len();
                }
                _ => return Some(()),
            }
        }
    }

    /// `test` must treat all bytes outside ASCII alike.
    fn take_while(&mut self, test: impl Fn(u8) -> bool) -> &'a str {
        let start = self.offset;
        let rest = self.rest();
        self.offset += rest.iter().position(|byte| !test(*byte)).unwrap_or(rest.len());
        self.text.get(start..self.offset).unwrap_or_default()
    }

    fn eat_after_spaces(&mut self, byte: u8) -> bool {
        self.take_while(is_space);
        self.eat(byte)
    }

    fn eat(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == byte;
        self.offset += usize::from(is_next);
        is_next
    }

    /// Returns zero at the end.
    fn peek(&self) -> u8 {
        self.text.as_bytes().get(self.offset).copied().unwrap_or(0)
    }

    fn rest(&self) -> &'a [u8] {
        self.text.as_bytes().get(self.offset..).unwrap_or_default()
    }

    fn is_at_end(&self) -> bool {
        self.offset >= self.text.len()
    }
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

fn rank(ty: Type) -> u8 {
    match ty {
        Type::INT4 => 0,
        Type::INT8 => 1,
        Type::NUMERIC => 2,
        _ => 3,
    }
}
