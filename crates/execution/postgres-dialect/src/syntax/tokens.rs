//! The tokens that the parser reads.

use std::ops::Range;
use std::vec;

use breccia_postgres_values::{Error, Result, SqlState, meter};

use super::lexer::{Lexeme, Lexer, characters};
use super::{TEXT_BYTES_MAX, placeholders};

/// A word, literal or symbol. Spaces and comments are not tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The kind of token.
    pub kind: TokenKind,
    /// The content, without quotes or escapes.
    pub text: String,
    /// The position in the text, in characters from 1.
    pub position: u32,
    /// The bytes of the text that the token covers.
    pub bytes: Range<usize>,
}

/// The kinds of [`Token`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// A keyword or a name without quotes, folded to lower case.
    Word,
    /// A name in double quotes.
    Quoted,
    /// A string in any form of quotes.
    String,
    /// A number without a sign. An integer of 32 bits is in plain decimal, whatever its spelling.
    Number,
    /// A parameter, such as `$1`.
    Parameter,
    /// An operator, such as `*` or `->>`.
    Operator,
    /// Any other symbol, such as `(`, `;` or `::`.
    Punctuation,
}

impl Token {
    /// The text of a keyword or a symbol. It is empty for literals and quoted names.
    pub fn symbol(&self) -> &str {
        match self.kind {
            TokenKind::Word | TokenKind::Operator | TokenKind::Punctuation => &self.text,
            _ => "",
        }
    }

    /// The size in memory.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.text.len().next_multiple_of(8)
    }
}

/// The start of a token in a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    offset: usize,
    position: u32,
}

impl Place {
    /// The start of any text.
    pub const START: Self = Self { offset: 0, position: 1 };
}

/// Reads the tokens of a text one by one.
pub(crate) struct Tokens<'a> {
    text: &'a str,
    lexer: Lexer<'a>,
    /// The remaining parts of an operator that has been split.
    pending: vec::IntoIter<Token>,
    /// The place of the token that was read last.
    pub(crate) last: Place,
}

/// Splits a text of at most [`TEXT_BYTES_MAX`] bytes into tokens.
pub fn tokenize(text: &str) -> Result<Vec<Token>> {
    let mut reader = Tokens::new(text, Place::START)?;
    let mut tokens = Vec::new();
    while let Some(token) = reader.read()? {
        meter::retain(token.size_bytes())?;
        tokens.push(token);
    }
    Ok(tokens)
}

impl<'a> Tokens<'a> {
    pub(crate) fn new(text: &'a str, from: Place) -> Result<Self> {
        if text.len() > TEXT_BYTES_MAX {
            let message = format!("the statement exceeds the limit of {TEXT_BYTES_MAX} bytes");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let lexer = Lexer::new(text).at(from.offset);
        Ok(Self { text, lexer, pending: vec::IntoIter::default(), last: from })
    }

    pub(crate) fn read(&mut self) -> Result<Option<Token>> {
        if let Some(part) = self.pending.next() {
            return Ok(Some(part));
        }
        let Some(Lexeme { kind, text, bytes }) = self.lexer.read()? else { return Ok(None) };
        let position = self.last.position + characters(self.text, self.last.offset..bytes.start);
        self.last = Place { offset: bytes.start, position };
        let mut text = text.into_owned();
        if kind == TokenKind::Word {
            text.make_ascii_lowercase();
        }
        let token = Token { kind, text, position, bytes };
        if !placeholders::hides_placeholder(&token) {
            return Ok(Some(token));
        }
        self.pending = placeholders::separate(&token)?.into_iter();
        Ok(self.pending.next())
    }
}
