//! Parses `explain`, `prepare` and `execute`.

use breccia_postgres_values::{Error, Result, Type, text};

use super::settings::value;
use super::{Command, Statement, query};
use crate::explain::{Format, Options};
use crate::syntax::ast::Kind;
use crate::syntax::{Parser, Token, syntax_error, tokenize};

pub(super) fn explain(parser: &mut Parser<'_>) -> Result<Statement> {
    let mut options = Options::default();
    if parser.peek() == "(" && !parser.is_query_ahead(0) {
        parser.expect("(")?;
        explain_option(parser, &mut options)?;
        while parser.eat(",") {
            explain_option(parser, &mut options)?;
        }
        parser.expect(")")?;
    } else {
        options.analyzes = parser.eat("analyze") || parser.eat("analyse");
        parser.eat("verbose");
    }
    if matches!(parser.peek(), "execute" | "declare") {
        return Err(parser.unsupported("EXPLAIN of a statement that is not a query"));
    }
    Command::Explain(options).with_query_or_write(parser.rest())
}

/// Reads an option. Most only select details of PostgreSQL's plans, and have no effect.
fn explain_option(parser: &mut Parser<'_>, options: &mut Options) -> Result<()> {
    let name = parser.label()?;
    match name.as_str() {
        "analyze" | "analyse" => options.analyzes = flag(parser, &name)?,
        "costs" => options.has_estimates = flag(parser, &name)?,
        "summary" => options.has_summary = flag(parser, &name)?,
        "buffers" | "memory" | "settings" | "timing" | "verbose" | "wal" => {
            flag(parser, &name)?;
        }
        "format" => {
            options.format = match value(parser)?.to_lowercase().as_str() {
                "text" => Format::Text,
                "json" => Format::Json,
                format => {
                    let error = Error::unsupported(format_args!("the EXPLAIN format \"{format}\""));
                    return Err(error.with_hint("Use the format text or json."));
                }
            }
        }
        "generic_plan" | "serialize" => {
            return Err(Error::unsupported(format_args!("the EXPLAIN option \"{name}\"")));
        }
        _ => return Err(syntax_error(format!("unrecognized EXPLAIN option \"{name}\""))),
    }
    Ok(())
}

/// Reads the value of a Boolean option in a list, which is true if it is omitted.
pub(super) fn flag(parser: &mut Parser<'_>, name: &str) -> Result<bool> {
    if matches!(parser.peek(), "," | ")") {
        return Ok(true);
    }
    text::parse_bool(&value(parser)?)
        .ok_or_else(|| syntax_error(format!("{name} requires a Boolean value")))
}

pub(super) fn prepare(parser: &mut Parser<'_>) -> Result<Statement> {
    let name = parser.identifier()?;
    let mut types = Vec::new();
    if parser.peek() == "(" {
        types = parser.enclosed_list(|parser| {
            Ok(Some(parser.type_name()?.resolve()?).filter(|&ty| ty != Type::UNKNOWN))
        })?;
    } else if name == "transaction" && parser.peek() != "as" {
        return Err(Error::unsupported("two-phase commit"));
    }
    parser.expect("as")?;
    Command::Prepare { name, types }.with_query_or_write(parser.rest())
}

pub(super) fn execute(parser: &mut Parser<'_>) -> Result<Statement> {
    let name = parser.identifier()?;
    let arguments = parser.rest();
    if arguments.is_empty() {
        let command = Command::Execute { name, untyped: Vec::new() };
        return Ok(Statement::Command { command, query: None });
    }
    let untyped = parser.enclosed_list(|parser| {
        Ok(matches!(*parser.expr()?.kind, Kind::String(_) | Kind::Parameter(_)))
    })?;
    parser.finish()?;
    let command = Command::Execute { name, untyped };
    Ok(command.with(query(&[&tokenize("values")?, arguments].concat())?))
}

/// Consumes a pair of parentheses, and returns the tokens between them.
pub(super) fn enclosed<'a>(parser: &mut Parser<'a>) -> Result<&'a [Token]> {
    parser.expect("(")?;
    let tokens = parser.rest();
    let mut depth = 0_usize;
    for length in 0..tokens.len() {
        match parser.advance() {
            ")" if depth == 0 => return Ok(tokens.split_at(length).0),
            ")" => depth -= 1,
            "(" => depth += 1,
            _ => {}
        }
    }
    Err(parser.unexpected())
}
