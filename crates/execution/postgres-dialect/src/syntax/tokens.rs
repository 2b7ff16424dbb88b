//! The tokens that the parser reads.

use std::ops::Range;

use breccia_postgres_values::{Error, Result, SqlState};

use super::TEXT_BYTES_MAX;
use super::lexer::{Lexeme, Lexer, characters};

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
}

/// Splits a text of at most [`TEXT_BYTES_MAX`] bytes into tokens.
pub fn tokenize(text: &str) -> Result<Vec<Token>> {
    if text.len() > TEXT_BYTES_MAX {
        let message = format!("the statement exceeds the limit of {TEXT_BYTES_MAX} bytes");
        return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message));
    }
    let mut lexer = Lexer::new(text);
    let mut tokens = Vec::new();
    let mut position = 1;
    let mut counted = 0;
    while let Some(Lexeme { kind, text: content, bytes }) = lexer.read()? {
        position += characters(text, counted..bytes.start);
        counted = bytes.start;
        let mut content = content.into_owned();
        if kind == TokenKind::Word {
            content.make_ascii_lowercase();
        }
        tokens.push(Token { kind, text: content, position, bytes });
    }
    super::placeholders::separate(tokens)
}
