//! Splits a text into statements. A long script is parsed in parts, so that the syntax trees of its
//! statements are never all in memory.

use breccia_postgres_values::{Result, SqlState, meter};

use super::{Statement, USUAL, statement};
use crate::syntax::{Place, Token, TokenKind, Tokens, add_hint};

/// Consecutive statements of a text.
#[derive(Debug, Default)]
pub struct Part {
    /// The statements, without empty ones.
    pub statements: Vec<Statement>,
    /// An estimate of their memory, which the receiver must charge while it keeps them.
    pub size_bytes: usize,
    /// The start of the next statement, if there is one.
    pub rest: Option<Place>,
}

/// Parses statements that semicolons separate, and omits empty ones.
///
/// # Errors
/// The text is too long, or has a syntax error anywhere.
pub fn parse(text: &str) -> Result<Vec<Statement>> {
    Ok(Part::parse(text, Place::START, usize::MAX)?.statements)
}

impl Part {
    /// Parses the statements after `from` until they take `bytes_max`. The temporary memory is
    /// reported to the thread's meter.
    ///
    /// # Errors
    /// The text is too long, or one of these statements has a syntax error.
    pub fn parse(text: &str, from: Place, bytes_max: usize) -> Result<Self> {
        let mut part = Self::default();
        let bare = text.strip_suffix(';').unwrap_or(text);
        if let Some((_, usual)) = USUAL.iter().find(|(it, _)| it.eq_ignore_ascii_case(bare)) {
            part.statements.push(Statement::Command { command: usual.clone(), query: None });
            return Ok(part);
        }
        let mut reader = Tokens::new(text, from)?;
        let mut tokens = Vec::new();
        let mut token_bytes = 0;
        let mut held = meter::Hold::default();
        while let Some(token) = reader.read()? {
            if token.symbol() == ";" {
                part.push(&tokens, text)?;
                tokens.clear();
                token_bytes = 0;
            } else if tokens.is_empty() && part.size_bytes >= bytes_max {
                part.rest = Some(reader.last);
                break;
            } else {
                token_bytes += token.size_bytes();
                part.size_bytes += tree_bytes(&token);
                held.grow_to(token_bytes + part.size_bytes)?;
                tokens.push(token);
            }
        }
        part.push(&tokens, text)?;
        Ok(part)
    }

    fn push(&mut self, tokens: &[Token], text: &str) -> Result<()> {
        if tokens.is_empty() {
            return Ok(());
        }
        self.statements.push(match statement(tokens, text) {
            Ok(statement) => statement,
            Err(error) if error.state() == SqlState::SYNTAX_ERROR => {
                return Err(add_hint(error, tokens));
            }
            Err(error) => Statement::Rejected(error),
        });
        meter::check()
    }
}

/// Estimates what a token adds to a syntax tree. A keyword can stand for a whole clause.
fn tree_bytes(token: &Token) -> usize {
    let node_bytes = match (token.kind, token.symbol()) {
        (_, "," | ")") => 0,
        (_, "select" | "values" | "table") => 512,
        (TokenKind::Word, _) => 192,
        _ => 112,
    };
    node_bytes + token.text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_ends_before_a_statement_and_errors_count_from_the_start_of_the_text() {
        let text = "select 'é';; select 2; ; select 3 4";
        let first = Part::parse(text, Place::START, 1).unwrap();
        let second = Part::parse(text, first.rest.unwrap(), 1).unwrap();
        assert_eq!([first.statements.len(), second.statements.len()], [1, 1]);
        let error = Part::parse(text, second.rest.unwrap(), 1).unwrap_err();
        assert_eq!(error.position(), Some(35));
        assert_eq!(Part::parse("select 1; ;", Place::START, 1).unwrap().rest, None);
    }
}
