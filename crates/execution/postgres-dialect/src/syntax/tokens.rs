//! Splits text into tokens, and corrects `sqlparser` where PostgreSQL splits differently.

use std::ops::Range;

use breccia_postgres_values::{Error, Result, SqlState};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::tokenizer::{Location, Token as Raw, Tokenizer};

use super::{TEXT_BYTES_MAX, syntax_error};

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
    /// A number without a sign.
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
    let mut reader = Reader { text, offset: 0, position: 1, tokens: Vec::new() };
    while reader.offset < text.len() {
        reader.read()?;
    }
    let mut tokens = Vec::with_capacity(reader.tokens.len());
    for token in reader.tokens {
        if token.kind == TokenKind::Operator {
            split_operator(token, &mut tokens)?;
        } else {
            tokens.push(token);
        }
    }
    Ok(tokens)
}

struct Reader<'a> {
    text: &'a str,
    offset: usize,
    position: u32,
    tokens: Vec<Token>,
}

impl<'a> Reader<'a> {
    fn rest(&self) -> &'a str {
        self.text.get(self.offset..).unwrap_or_default()
    }

    fn read(&mut self) -> Result<()> {
        let mut found = Vec::new();
        let outcome = Tokenizer::new(&PostgreSqlDialect {}, self.rest())
            .tokenize_with_location_into_buf(&mut found);
        for raw in found {
            self.push(raw.token, raw.span.start, raw.span.end)?;
        }
        match outcome {
            Ok(()) => Ok(()),
            // The library takes the end of `(t)._key` for a malformed number.
            Err(_) if self.rest().starts_with("._") => {
                self.push(Raw::Period, Location::new(1, 1), Location::new(1, 2))
            }
            Err(error) => {
                Err(syntax_error(format!("syntax error: {}", error.message)).at(self.position))
            }
        }
    }

    fn push(&mut self, raw: Raw, mut location: Location, end: Location) -> Result<()> {
        let start = self.offset;
        let position = self.position;
        let mut characters = self.rest().chars();
        while location != end
            && let Some(character) = characters.next()
        {
            self.offset += character.len_utf8();
            self.position += 1;
            location.column += 1;
            if character == '\n' {
                location = Location::new(location.line + 1, 1);
            }
        }
        if matches!(raw, Raw::Whitespace(_)) {
            return Ok(());
        }
        let source = self.text.get(start..self.offset).unwrap_or_default();
        let (kind, text) = classify(raw, source).map_err(|error| error.at(position))?;
        if let Some(last) = self.tokens.last_mut() {
            let gap = self.text.get(last.bytes.end..start).unwrap_or_default();
            let continues = match (last.kind, kind) {
                (TokenKind::Operator, TokenKind::Operator)
                | (TokenKind::Number, TokenKind::Word) => gap.is_empty(),
                // A continuation would inherit the first part's escapes, which the library ignores.
                (TokenKind::String, TokenKind::String) => {
                    gap.contains('\n') && source.starts_with('\'') && !source.contains('\\')
                }
                _ => false,
            };
            if continues {
                last.text.push_str(&text);
                last.bytes.end = self.offset;
                return Ok(());
            }
        }
        self.tokens.push(Token { kind, text, position, bytes: start..self.offset });
        Ok(())
    }
}

fn classify(raw: Raw, source: &str) -> Result<(TokenKind, String)> {
    let kind = match raw {
        Raw::Word(word) if word.value.is_empty() => {
            return Err(syntax_error("a quoted name cannot be empty"));
        }
        Raw::Word(word) if word.quote_style.is_some() => {
            return Ok((TokenKind::Quoted, word.value));
        }
        Raw::UnicodeStringLiteral(text) if text.contains('\0') => {
            return Err(syntax_error("invalid Unicode escape value"));
        }
        Raw::SingleQuotedString(text)
        | Raw::EscapedStringLiteral(text)
        | Raw::UnicodeStringLiteral(text) => return Ok((TokenKind::String, text)),
        Raw::DollarQuotedString(string) => return Ok((TokenKind::String, string.value)),
        Raw::Word(_) => TokenKind::Word,
        Raw::Number(..) => TokenKind::Number,
        Raw::HexStringLiteral(_) if source.starts_with('0') => TokenKind::Number,
        Raw::HexStringLiteral(_) | Raw::SingleQuotedByteStringLiteral(_) => {
            return Err(Error::unsupported("a bit string"));
        }
        Raw::NationalStringLiteral(_) => {
            return Err(Error::unsupported("a string with the prefix N"));
        }
        Raw::Placeholder(_) => TokenKind::Parameter,
        Raw::Comma | Raw::LParen | Raw::RParen => TokenKind::Punctuation,
        _ if source.starts_with(|first| "+-*/<>=~!@#%^&|`?".contains(first)) => TokenKind::Operator,
        _ => TokenKind::Punctuation,
    };
    Ok((kind, source.to_ascii_lowercase()))
}

/// Separates the signs that follow a standard operator, as in `a>=-1`.
fn split_operator(mut token: Token, tokens: &mut Vec<Token>) -> Result<()> {
    if token.text.contains("--") || token.text.contains("/*") {
        return Err(Error::unsupported("a comment directly after this operator").at(token.position));
    }
    let mut length = token.text.len();
    if token.text.bytes().all(|byte| b"+-*/<>=".contains(&byte)) {
        length = token.text.trim_end_matches(['+', '-']).len().max(1);
    }
    let signs = token.text.split_off(length);
    token.bytes.end -= signs.len();
    let offsets = token.bytes.end..;
    let positions = (token.position..).skip(length);
    tokens.push(token);
    for ((sign, offset), position) in signs.chars().zip(offsets).zip(positions) {
        tokens.push(Token {
            kind: TokenKind::Operator,
            text: sign.into(),
            position,
            bytes: offset..offset + 1,
        });
    }
    Ok(())
}
