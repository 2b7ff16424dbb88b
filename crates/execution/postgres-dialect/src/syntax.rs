//! The tokens of a statement, and the grammar of queries.

pub(crate) mod ast;
mod calls;
pub(crate) mod ddl;
mod escapes;
mod extensions;
mod hints;
mod lexer;
mod operands;
mod operators;
mod parser;
mod placeholders;
mod queries;
mod redaction;
mod shape;
mod sources;
mod tokens;
mod types;
pub(crate) mod writes;

use breccia_postgres_values::Result;

pub(crate) use hints::{ASOF_HINT, add_hint};
pub(crate) use parser::{Parser, syntax_error, too_complex};
pub use redaction::without_values;
pub(crate) use shape::Literal;
pub use shape::{SHAPE_BYTES_MAX, Shape};
pub(crate) use tokens::Tokens;
pub use tokens::{Place, Token, TokenKind, tokenize};

/// The size of a text of statements.
pub const TEXT_BYTES_MAX: usize = 16 << 20;

/// The depth of a query's tree, which bounds the stack of every later step.
///
/// An operator or a call counts once, a join or a query of `with` twice, and a subquery five times.
/// Lists, including chains of `and`, `or` and `union`, add little or no depth.
pub const DEPTH_MAX: usize = 200;

/// A query whose names and types are not resolved yet.
#[derive(Debug, Clone, PartialEq)]
pub struct QuerySyntax(pub(crate) std::sync::Arc<ast::Query>);

impl QuerySyntax {
    /// Parses one query without a final semicolon.
    pub fn parse(text: &str) -> Result<Self> {
        Self::from_tokens(&tokenize(text)?)
    }

    /// Parses the query of a view, which shares [`DEPTH_MAX`] with the `depth` levels around it.
    pub(crate) fn parse_below(text: &str, depth: usize) -> Result<Self> {
        let tokens = tokenize(text)?;
        let mut parser = Parser::new(&tokens)?.below(depth);
        let query = parser.query()?;
        parser.finish()?;
        Ok(Self(query.into()))
    }

    /// Parses all of `tokens` as one query. A query that writes or locks rows fails with `0A000`.
    pub fn from_tokens(tokens: &[Token]) -> Result<Self> {
        let mut parser = Parser::new(tokens)?;
        let mut query = parser.query()?;
        parser.finish()?;
        let numbered = tokens.iter().filter(|token| token.kind == TokenKind::Parameter);
        let numbers = numbered.filter_map(|token| token.text.trim_start_matches('$').parse().ok());
        query.placeholders = numbers.max().unwrap_or(parser.placeholders.len());
        Ok(Self(query.into()))
    }
}
