//! The grammar of a whole statement that writes, which may do so in its `with` clause.

use breccia_postgres_values::Result;

use super::{Write, clauses};
use crate::syntax::ast::{Alias, Body, Name, Query};
use crate::syntax::{Parser, Token};

const VERBS: [&str; 4] = ["insert", "update", "delete", "merge"];

#[derive(Debug)]
pub(crate) enum Statement {
    Single(Write),
    Compound(Compound),
    Constraints(SetConstraints),
}

/// A statement with a write in its `with` clause.
#[derive(Debug)]
pub(crate) struct Compound {
    pub parts: Vec<Part>,
    pub last: Last,
}

/// An item of `with`.
#[derive(Debug)]
pub(crate) enum Part {
    /// A query without rows, which holds the item.
    Query(Box<Query>),
    Write(Alias, Box<Write>),
}

/// What follows `with`.
#[derive(Debug)]
pub(crate) enum Last {
    Query(Box<Query>),
    Write(Box<Write>),
}

#[derive(Debug)]
pub(crate) struct SetConstraints {
    /// Empty for `all`.
    pub names: Vec<Name>,
    pub is_deferred: bool,
}

impl Statement {
    pub(crate) fn starts(tokens: &[Token]) -> bool {
        let symbol = |at: usize| tokens.get(at).map_or("", Token::symbol);
        writes_last(tokens)
            || writes_in_with(tokens)
            || (symbol(0) == "set" && symbol(1) == "constraints" && symbol(2) != ".")
    }

    /// Returns the statement, and the number of parameters that it spells `?`.
    pub(crate) fn parse(tokens: &[Token]) -> Result<(Self, usize)> {
        let shortened = without_calls_of_merge_action(tokens);
        let tokens = shortened.as_deref().unwrap_or(tokens);
        let parser = &mut Parser::new(tokens)?;
        let statement = if parser.eat("set constraints") {
            Self::Constraints(set_constraints(parser)?)
        } else if writes_in_with(tokens) {
            Self::Compound(parser.nested(4, compound)?)
        } else {
            Self::Single(parser.nested(4, clauses)?)
        };
        parser.finish()?;
        Ok((statement, parser.placeholders.len()))
    }
}

/// Whether the tokens start as a write does, possibly after `with`.
fn writes_last(tokens: &[Token]) -> bool {
    let mut symbols = tokens.iter().map(Token::symbol);
    let mut first = symbols.next();
    if first == Some("with") {
        let mut depth = 0_usize;
        let mut follows_group = false;
        first = symbols.find(|symbol| {
            let is_found = follows_group && !matches!(*symbol, "as" | ",");
            match *symbol {
                "(" => depth += 1,
                ")" => depth = depth.saturating_sub(1),
                _ => {}
            }
            follows_group = depth == 0 && *symbol == ")";
            is_found
        });
    }
    first.is_some_and(|first| VERBS.contains(&first))
}

fn writes_in_with(tokens: &[Token]) -> bool {
    if tokens.first().is_none_or(|first| first.symbol() != "with") {
        return false;
    }
    let mut depth = 0_usize;
    tokens.array_windows().enumerate().any(|(at, [before, token])| {
        match token.symbol() {
            "(" => depth += 1,
            ")" => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 1
            && token.symbol() == "("
            && matches!(before.symbol(), "as" | "materialized")
            && tokens.get(at + 2..).is_some_and(writes_last)
    })
}

/// In the `returning` of `merge`, the analysis provides `merge_action` as a hidden column.
fn without_calls_of_merge_action(tokens: &[Token]) -> Option<Vec<Token>> {
    let is_call = |at: usize| {
        let symbols = tokens.iter().skip(at).take(3).map(Token::symbol);
        symbols.eq(["merge_action", "(", ")"])
    };
    tokens.iter().find(|token| token.symbol() == "merge_action")?;
    let is_kept = |at: &usize| !(1..=2).any(|back| at.checked_sub(back).is_some_and(is_call));
    Some((0..tokens.len()).filter(is_kept).filter_map(|at| tokens.get(at).cloned()).collect())
}

fn compound(parser: &mut Parser<'_>) -> Result<Compound> {
    parser.expect("with")?;
    let is_recursive = parser.eat("recursive");
    let mut parts = parser.list(part)?;
    for part in &mut parts {
        if let Part::Query(holder) = part {
            holder.is_recursive = is_recursive;
        }
    }
    parser.grow(2 * parts.len())?;
    let last = match parser.peek() {
        "with" => return Err(parser.unexpected()),
        word if VERBS.contains(&word) => Last::Write(Box::new(clauses(parser)?)),
        _ => Last::Query(parser.query()?),
    };
    Ok(Compound { parts, last })
}

fn part(parser: &mut Parser<'_>) -> Result<Part> {
    let start = parser.index;
    let alias = parser.cte_head()?;
    if parser.eat("(") && writes_last(parser.rest()) {
        let write = parser.nested(4, clauses)?;
        parser.expect(")")?;
        return Ok(Part::Write(alias, Box::new(write)));
    }
    parser.index = start;
    let mut holder = Body::Values(Vec::new()).into_query();
    holder.ctes.push(parser.cte()?);
    Ok(Part::Query(holder))
}

fn set_constraints(parser: &mut Parser<'_>) -> Result<SetConstraints> {
    let names = if parser.eat("all") { Vec::new() } else { parser.list(Parser::name)? };
    let is_deferred = parser.eat("deferred");
    if !is_deferred {
        parser.expect("immediate")?;
    }
    Ok(SetConstraints { names, is_deferred })
}
