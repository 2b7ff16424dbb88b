//! The options of a sequence or an identity.

use breccia_postgres_values::{Error, Result, Type};

use super::eat_any;
use super::tree::{Given, SequenceOptions};
use crate::syntax::{Parser, TokenKind};

/// Reads options until the end of the statement or of their list.
pub(super) fn options(parser: &mut Parser<'_>) -> Result<Box<SequenceOptions>> {
    let mut options = Box::default();
    while parser.token().is_some() && parser.peek() != ")" {
        option(parser, &mut options)?;
    }
    Ok(options)
}

/// Reads options in parentheses, if there are any.
pub(super) fn enclosed_options(parser: &mut Parser<'_>) -> Result<Box<SequenceOptions>> {
    if !parser.eat("(") {
        return Ok(Box::default());
    }
    let options = options(parser)?;
    parser.expect(")").map(|()| options)
}

pub(super) fn option(parser: &mut Parser<'_>, options: &mut SequenceOptions) -> Result<()> {
    if parser.eat("as") {
        let ty = Type::from_name(&parser.type_name()?.name.last).filter(|ty| ty.is_integer());
        let message = "sequence type must be smallint, integer, or bigint";
        options.ty = Some(ty.ok_or_else(|| Error::invalid_parameter(message))?);
    } else if eat_any(parser, &["increment by", "increment"]) {
        options.increment = Some(number(parser)?);
    } else if eat_any(parser, &["start with", "start"]) {
        options.start = Some(number(parser)?);
    } else if parser.eat("cache") {
        options.cache = Some(number(parser)?);
    } else if parser.eat("minvalue") {
        options.min = Some(Given(Some(number(parser)?)));
    } else if parser.eat("maxvalue") {
        options.max = Some(Given(Some(number(parser)?)));
    } else if parser.eat("no minvalue") {
        options.min = Some(Given(None));
    } else if parser.eat("no maxvalue") {
        options.max = Some(Given(None));
    } else if parser.eat("cycle") {
        options.cycles = Some(true);
    } else if parser.eat("no cycle") {
        options.cycles = Some(false);
    } else if parser.eat("restart") {
        let has_number = parser.eat("with")
            || matches!(parser.peek(), "-" | "+")
            || parser.token().is_some_and(|token| token.kind == TokenKind::Number);
        options.restart = Some(Given(has_number.then(|| number(parser)).transpose()?));
    } else if parser.eat("owned by none") {
        options.owner = Some(Given(None));
    } else if parser.eat("owned by") {
        options.owner = Some(Given(Some(parser.name()?)));
    } else if parser.eat("sequence name") {
        options.name = Some(parser.name()?);
    } else if !eat_any(parser, &["logged", "unlogged"]) {
        return Err(parser.unexpected());
    }
    Ok(())
}

fn number(parser: &mut Parser<'_>) -> Result<i64> {
    let sign = ["-", "+"].into_iter().find(|sign| parser.eat(sign)).unwrap_or_default();
    let digits = parser.take(TokenKind::Number).ok_or_else(|| parser.unexpected())?;
    let number = format!("{sign}{digits}");
    number.parse().map_err(|_| Error::invalid_text(Type::INT8, &number))
}
