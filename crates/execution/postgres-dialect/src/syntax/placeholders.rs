//! `?` as a parameter. It is one wherever an operand is expected, and otherwise an operator.

use breccia_postgres_values::{Error, Result, SqlState};

use super::ast::Kind;
use super::parser::Parser;
use super::{Token, TokenKind, syntax_error, tokenize};

/// The operators of `jsonb` that contain a question mark.
const OPERATORS: [&str; 4] = ["?", "?|", "?&", "@?"];

/// The protocol counts parameters in 16 bits.
const PLACEHOLDERS_MAX: usize = u16::MAX as usize;

impl Parser<'_> {
    /// Consumes a `?`, and numbers it by its place in the statement.
    pub(super) fn placeholder(&mut self) -> Result<Kind> {
        let position = self.position();
        if self.placeholders.is_empty()
            && self.tokens.iter().any(|token| token.kind == TokenKind::Parameter)
        {
            return Err(syntax_error("a statement cannot have both ? and $1").at(position.0));
        }
        // The parser reads some lists twice.
        let number = self.placeholders.partition_point(|earlier| *earlier < self.index);
        if number == PLACEHOLDERS_MAX {
            let message = format!("a statement can have at most {PLACEHOLDERS_MAX} parameters");
            return Err(Error::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message).at(position.0));
        }
        if number == self.placeholders.len() {
            self.placeholders.push(self.index);
        }
        self.advance();
        Ok(Kind::Parameter(number))
    }
}

/// Splits an operator that only a placeholder can explain, as in `a=?` or `?+1`.
pub(super) fn separate(token: &Token) -> Result<Vec<Token>> {
    let mut separated = Vec::new();
    // Each character of an operator has one byte.
    let mut start = token.bytes.start;
    let mut before = token.position - 1;
    for piece in token.text.as_bytes().chunk_by(|left, right| *left != b'?' && *right != b'?') {
        for mut part in tokenize(&String::from_utf8_lossy(piece))? {
            part.position += before;
            part.bytes = start + part.bytes.start..start + part.bytes.end;
            separated.push(part);
        }
        start += piece.len();
        before += u32::try_from(piece.len()).map_err(Error::internal)?;
    }
    Ok(separated)
}

/// Whether a token needs [`separate`].
pub(super) fn hides_placeholder(token: &Token) -> bool {
    token.kind == TokenKind::Operator
        && token.text.contains('?')
        && !OPERATORS.contains(&token.text.as_str())
}
