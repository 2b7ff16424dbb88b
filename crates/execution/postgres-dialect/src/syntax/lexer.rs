//! PostgreSQL's lexical rules, in one pass that allocates only for unusual literals.

use std::borrow::Cow;
use std::ops::Range;

use breccia_postgres_values::limits::NAME_BYTES_MAX;
use breccia_postgres_values::{Context, Error, Result, Type, text};

use super::{TokenKind, escapes, syntax_error};

/// A token that borrows from the text. A word still has its case.
pub(super) struct Lexeme<'a> {
    pub kind: TokenKind,
    /// The content, without quotes or escapes. An integer of 32 bits is in plain decimal.
    pub text: Cow<'a, str>,
    pub bytes: Range<usize>,
}

#[derive(Clone, Copy)]
pub(super) struct Lexer<'a> {
    text: &'a str,
    offset: usize,
    /// The end of the signs that follow an operator, each of which is an operator of its own.
    signs_end: usize,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { text, offset: 0, signs_end: 0 }
    }

    /// Continues at the first token of a statement.
    pub(super) fn at(self, offset: usize) -> Self {
        Self { offset, ..self }
    }

    /// Reads the next token, or returns `None` at the end.
    pub(super) fn read(&mut self) -> Result<Option<Lexeme<'a>>> {
        self.skip_blanks()?;
        let start = self.offset;
        if self.rest().is_empty() {
            return Ok(None);
        }
        match self.token() {
            Ok((kind, text)) => Ok(Some(Lexeme { kind, text, bytes: start..self.offset })),
            Err(error) => Err(self.locate(error, start)),
        }
    }

    fn token(&mut self) -> Result<(TokenKind, Cow<'a, str>)> {
        let start = self.offset;
        let kind = match self.rest() {
            [b'\'', ..] => return Ok((TokenKind::String, self.string()?)),
            [b'"', ..] => return Ok((TokenKind::Quoted, self.quoted_name()?)),
            [b'e' | b'E', b'\'', ..] => return Ok((TokenKind::String, self.escape_string()?)),
            [b'u' | b'U', b'&', b'\'' | b'"', ..] => return self.unicode(),
            [b'b' | b'B' | b'x' | b'X', b'\'', ..] => {
                return Err(Error::unsupported("a bit string"));
            }
            // `N'a'` is short for `nchar 'a'`.
            [b'n' | b'N', b'\'', ..] => {
                self.offset += 1;
                return Ok((TokenKind::Word, "nchar".into()));
            }
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
                return Ok((TokenKind::Number, self.number()?));
            }
            [b'$', b'0'..=b'9', ..] => {
                self.offset += 1;
                self.skip_while(|byte| byte.is_ascii_digit());
                self.end_number(start)?;
                TokenKind::Parameter
            }
            [b'$', ..] => return Ok((TokenKind::String, self.dollar_string()?.into())),
            [first, ..] if starts_word(*first) => {
                self.skip_while(is_in_word);
                TokenKind::Word
            }
            [first, ..] if is_in_operator(*first) => {
                self.operator()?;
                TokenKind::Operator
            }
            rest => {
                self.offset += if matches!(rest, [b':', b':' | b'=', ..]) { 2 } else { 1 };
                TokenKind::Punctuation
            }
        };
        Ok((kind, self.since(start).into()))
    }

    fn operator(&mut self) -> Result<()> {
        let start = self.offset;
        self.offset += 1;
        if start < self.signs_end {
            return Ok(());
        }
        while is_in_operator(self.peek())
            && !matches!(self.rest(), [b'-', b'-', ..] | [b'/', b'*', ..])
        {
            self.offset += 1;
        }
        // Signs end an operator only if it has a character that standard SQL lacks, as in `@-`.
        let symbols = self.since(start);
        if symbols.bytes().all(|byte| b"+-*/<>=".contains(&byte)) {
            self.signs_end = self.offset;
            self.offset = start + symbols.trim_end_matches(['+', '-']).len().max(1);
        }
        if self.offset - start > NAME_BYTES_MAX {
            return Err(syntax_error("the operator is too long"));
        }
        Ok(())
    }

    fn number(&mut self) -> Result<Cow<'a, str>> {
        let start = self.offset;
        let radix = match self.rest() {
            [b'0', b'x' | b'X', ..] => 16,
            [b'0', b'o' | b'O', ..] => 8,
            [b'0', b'b' | b'B', ..] => 2,
            _ => 10,
        };
        if radix == 10 {
            self.decimal();
        } else {
            self.offset += 2;
            // Without digits, the letter is left over, and is reported as junk.
            if !self.digits(radix) {
                self.offset = start + 1;
            }
        }
        self.end_number(start)?;
        let digits = self.since(start);
        let is_plain = !matches!(digits.as_bytes(), [b'0', b'0'..=b'9' | b'A'.., ..])
            && !digits.as_bytes().contains(&b'_');
        if !is_plain && let Ok(value) = text::parse(digits, Type::INT4, &Context::default()) {
            return Ok(value.int()?.to_string().into());
        }
        Ok(digits.into())
    }

    fn decimal(&mut self) {
        self.digits(10);
        if self.eat(b'.') && self.peek() != b'_' {
            self.digits(10);
        }
        self.offset += match self.rest() {
            [b'e' | b'E', b'0'..=b'9', ..] => 1,
            [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => 2,
            _ => return,
        };
        self.digits(10);
    }

    /// Consumes digits, each of which may follow an underscore. Returns whether there were any.
    fn digits(&mut self, radix: u32) -> bool {
        let start = self.offset;
        loop {
            self.offset += match self.rest() {
                [digit, ..] if char::from(*digit).is_digit(radix) => 1,
                [b'_', digit, ..] if char::from(*digit).is_digit(radix) => 2,
                _ => return self.offset > start,
            };
        }
    }

    /// Rejects a word that directly follows a number or a parameter.
    fn end_number(&mut self, start: usize) -> Result<()> {
        if starts_word(self.peek()) {
            self.skip_while(is_in_word);
            return Err(syntax_error(format!("invalid number \"{:.200}\"", self.since(start))));
        }
        Ok(())
    }

    fn quoted_name(&mut self) -> Result<Cow<'a, str>> {
        match self.quoted(b'"', false)? {
            "" => Err(syntax_error("a quoted name cannot be empty")),
            name if name.contains('"') => Ok(name.replace("\"\"", "\"").into()),
            name => Ok(name.into()),
        }
    }

    fn string(&mut self) -> Result<Cow<'a, str>> {
        let mut content = self.string_part()?;
        while self.continues() {
            content.to_mut().push_str(&self.string_part()?);
        }
        Ok(content)
    }

    fn string_part(&mut self) -> Result<Cow<'a, str>> {
        let part = self.quoted(b'\'', false)?;
        Ok(if part.contains('\'') { part.replace("''", "'").into() } else { part.into() })
    }

    fn escape_string(&mut self) -> Result<Cow<'a, str>> {
        self.offset += 1;
        let mut bytes = Vec::new();
        loop {
            escapes::backslashes(self.quoted(b'\'', true)?, &mut bytes)?;
            if !self.continues() {
                return Ok(text::utf8(&bytes)?.to_owned().into());
            }
        }
    }

    /// Reads `U&'…'` or `U&"…"`, with the `uescape` clause that may follow.
    fn unicode(&mut self) -> Result<(TokenKind, Cow<'a, str>)> {
        self.offset += 2;
        let kind = if self.peek() == b'"' { TokenKind::Quoted } else { TokenKind::String };
        let content = if kind == TokenKind::Quoted { self.quoted_name() } else { self.string() }?;
        let mut ahead = *self;
        ahead.skip_blanks()?;
        let mut escape = Cow::Borrowed("\\");
        if ahead.skip_while(is_in_word).eq_ignore_ascii_case("uescape") {
            ahead.skip_blanks()?;
            escape = match ahead.rest() {
                [b'\'', ..] => ahead.string()?,
                [b'e' | b'E', b'\'', ..] => ahead.escape_string()?,
                [b'$', ..] => ahead.dollar_string()?.into(),
                _ => return Err(syntax_error("UESCAPE must be followed by a string")),
            };
            *self = ahead;
        }
        Ok((kind, escapes::code_points(&content, &escape)?.into()))
    }

    fn dollar_string(&mut self) -> Result<&'a str> {
        let start = self.offset;
        self.offset += 1;
        if starts_word(self.peek()) {
            self.skip_while(|byte| byte != b'$' && is_in_word(byte));
        }
        if !self.eat(b'$') {
            return Err(syntax_error("syntax error at or near \"$\""));
        }
        let tag = self.since(start);
        let rest = self.text.get(self.offset..).unwrap_or_default();
        let (content, _) = rest.split_once(tag).ok_or_else(|| unterminated("string"))?;
        self.offset += content.len() + tag.len();
        Ok(content)
    }

    /// Consumes a pair of quotes, and returns the unchanged text between them.
    fn quoted(&mut self, quote: u8, has_escapes: bool) -> Result<&'a str> {
        self.offset += 1;
        let start = self.offset;
        loop {
            self.skip_while(|byte| byte != quote && !(has_escapes && byte == b'\\'));
            match self.rest() {
                [b'\\', _, ..] => self.offset += 2,
                [_, second, ..] if *second == quote => self.offset += 2,
                [first, ..] if *first == quote => break,
                _ => return Err(unterminated(if quote == b'"' { "name" } else { "string" })),
            }
        }
        let content = self.since(start);
        self.offset += 1;
        Ok(content)
    }

    /// Moves to the next part of a string, if only spaces and line comments with a line break
    /// precede it.
    fn continues(&mut self) -> bool {
        let mut ahead = *self;
        ahead.skip_spaces();
        let continues = ahead.peek() == b'\'' && ahead.since(self.offset).contains(['\n', '\r']);
        if continues {
            *self = ahead;
        }
        continues
    }

    fn skip_blanks(&mut self) -> Result<()> {
        self.skip_spaces();
        while self.rest().starts_with(b"/*") {
            self.skip_block_comment()?;
            self.skip_spaces();
        }
        Ok(())
    }

    /// Consumes spaces and line comments.
    fn skip_spaces(&mut self) {
        loop {
            match self.rest() {
                [b' ' | b'\t'..=b'\r', ..] => self.offset += 1,
                [b'-', b'-', ..] => {
                    self.skip_while(|byte| !matches!(byte, b'\n' | b'\r'));
                }
                _ => return,
            }
        }
    }

    fn skip_block_comment(&mut self) -> Result<()> {
        let start = self.offset;
        let mut depth = 0_usize;
        loop {
            match self.rest() {
                [b'/', b'*', ..] => depth += 1,
                [b'*', b'/', ..] => depth -= 1,
                [] => return Err(self.locate(unterminated("comment"), start)),
                _ => {
                    self.offset += 1;
                    continue;
                }
            }
            self.offset += 2;
            if depth == 0 {
                return Ok(());
            }
        }
    }

    fn skip_while(&mut self, test: impl Fn(u8) -> bool) -> &'a str {
        let start = self.offset;
        let rest = self.rest();
        self.offset += rest.iter().position(|byte| !test(*byte)).unwrap_or(rest.len());
        self.since(start)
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

    fn since(&self, start: usize) -> &'a str {
        self.text.get(start..self.offset).unwrap_or_default()
    }

    fn locate(&self, error: Error, offset: usize) -> Error {
        error.at(1 + characters(self.text, 0..offset))
    }
}

/// Counts the characters in some bytes of a text.
pub(super) fn characters(text: &str, bytes: Range<usize>) -> u32 {
    u32::try_from(text.get(bytes).unwrap_or_default().chars().count()).unwrap_or(0)
}

fn unterminated(what: &str) -> Error {
    syntax_error(format!("syntax error: unterminated {what}"))
}

fn starts_word(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'A'..=b'Z' | b'_' | 0x80..)
}

fn is_in_word(byte: u8) -> bool {
    starts_word(byte) || matches!(byte, b'0'..=b'9' | b'$')
}

fn is_in_operator(byte: u8) -> bool {
    b"=<>*+-/|~!@#%^&`?".contains(&byte)
}
