//! Parses `declare`, `fetch` and `move`.

use breccia_postgres_values::Result;

use super::settings::value;
use super::{Command, Statement, query};
use crate::syntax::{Parser, TokenKind};

/// The declaration of a cursor.
#[derive(Debug, Clone)]
pub struct Declare {
    /// The name of the cursor.
    pub name: String,
    /// Whether the simple protocol returns binary values.
    pub is_binary: bool,
    /// Whether the cursor outlives its transaction.
    pub is_holdable: bool,
}

/// `fetch` or `move`.
#[derive(Debug, Clone)]
pub struct Fetch {
    /// The name of the cursor.
    pub cursor: String,
    /// The rows to take.
    pub direction: Direction,
    /// Whether the rows are only counted.
    pub is_move: bool,
}

/// The rows that a `fetch` takes.
#[derive(Debug, Clone, Copy)]
pub enum Direction {
    /// This many rows, or the current row again for 0.
    Forward(u64),
    /// All remaining rows.
    All,
    /// The row with this number, counted from 1.
    Absolute(u64),
    /// The row at this distance from the current one.
    Relative(u64),
    /// Any rows that only a scrollable cursor can reach.
    Backward,
}

pub(super) fn declare(parser: &mut Parser<'_>) -> Result<Statement> {
    let name = parser.identifier()?;
    let mut is_binary = false;
    while !parser.eat("cursor") {
        if parser.peek() == "scroll" {
            return Err(parser.unsupported("a scrollable cursor"));
        } else if parser.eat("binary") {
            is_binary = true;
        } else if !parser.eat("asensitive") && !parser.eat("insensitive") {
            parser.expect("no scroll")?;
        }
    }
    let is_holdable = !parser.eat("without hold") && parser.eat("with hold");
    parser.expect("for")?;
    Ok(Command::Declare(Declare { name, is_binary, is_holdable }).with(query(parser.rest())?))
}

pub(super) fn fetch(parser: &mut Parser<'_>, is_move: bool) -> Result<Fetch> {
    // A lone word is the cursor's name, even if it is `next`.
    let direction = if parser.rest().len() == 1 || parser.eat("next") {
        Direction::Forward(1)
    } else if parser.eat("first") {
        Direction::Absolute(1)
    } else if parser.eat("prior") || parser.eat("last") {
        Direction::Backward
    } else if parser.eat("absolute") {
        count(parser, Direction::Absolute)?
    } else if parser.eat("relative") {
        count(parser, Direction::Relative)?
    } else if parser.eat("backward") {
        amount(parser).map(|_| Direction::Backward)?
    } else {
        parser.eat("forward");
        amount(parser)?
    };
    _ = parser.eat("from") || parser.eat("in");
    Ok(Fetch { cursor: parser.identifier()?, direction, is_move })
}

fn amount(parser: &mut Parser<'_>) -> Result<Direction> {
    if parser
        .token()
        .is_some_and(|token| matches!(token.kind, TokenKind::Number | TokenKind::Operator))
    {
        return count(parser, Direction::Forward);
    }
    Ok(if parser.eat("all") { Direction::All } else { Direction::Forward(1) })
}

fn count(parser: &mut Parser<'_>, direction: fn(u64) -> Direction) -> Result<Direction> {
    let count: i64 = value(parser)?.parse().map_err(|_| parser.unexpected())?;
    Ok(u64::try_from(count).map_or(Direction::Backward, direction))
}
