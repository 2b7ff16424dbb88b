//! Parses `set`, and the names in `show` and `reset`.

use breccia_postgres_values::{Result, quote_identifier};

use super::Command;
use super::transactions::modes;
use crate::syntax::{Parser, TokenKind};

/// The phrases of standard SQL that stand for the name of a setting.
const PHRASES: [(&str, &str); 3] = [
    ("time zone", "timezone"),
    ("session authorization", "session_authorization"),
    ("transaction isolation level", "transaction_isolation"),
];

/// A change of one setting.
#[derive(Debug, Clone)]
pub struct Assignment {
    /// The name of the setting.
    pub name: String,
    /// The new value, or `None` for the default.
    pub value: Option<String>,
}

pub(super) fn set(parser: &mut Parser<'_>) -> Result<Command> {
    let is_local = parser.ahead(1) != "." && parser.eat("local");
    if !is_local && !matches!(parser.ahead(1), "authorization" | "characteristics" | ".") {
        parser.eat("session");
    }
    if parser.eat("transaction snapshot") {
        let identifier = parser.take(TokenKind::String).ok_or_else(|| parser.unexpected())?;
        return Ok(Command::SetSnapshot(identifier.to_owned()));
    }
    if parser.eat("transaction") {
        return Ok(Command::Set { assignments: modes(parser, "")?, is_local: true });
    }
    let assignments = if parser.eat("session characteristics as transaction") {
        modes(parser, "default_")?
    } else {
        vec![assignment(parser)?]
    };
    Ok(Command::Set { assignments, is_local })
}

fn assignment(parser: &mut Parser<'_>) -> Result<Assignment> {
    let is_phrase = matches!(parser.ahead(1), "zone" | "authorization");
    let mut name = name(parser)?;
    if !is_phrase && !parser.eat("to") && !parser.eat("=") {
        match name.as_str() {
            "names" => name = "client_encoding".to_owned(),
            "schema" => name = "search_path".to_owned(),
            "role" => {}
            _ => return Err(parser.unexpected()),
        }
    }
    if parser.eat("default") || (is_phrase && parser.eat("local")) {
        return Ok(Assignment { name, value: None });
    }
    let value = match name.to_ascii_lowercase().as_str() {
        "search_path" => {
            parser.list(|parser| Ok(quote_identifier(&value(parser)?).into_owned()))?.join(", ")
        }
        "datestyle" => parser.list(value)?.join(", "),
        "timezone" if parser.eat("interval") => {
            let offset = value(parser)?;
            parser.eat("hour to minute");
            format!("interval '{offset}'")
        }
        _ => value(parser)?,
    };
    Ok(Assignment { name, value: Some(value) })
}

pub(super) fn name_or_all(parser: &mut Parser<'_>) -> Result<Option<String>> {
    if parser.eat("all") { Ok(None) } else { name(parser).map(Some) }
}

fn name(parser: &mut Parser<'_>) -> Result<String> {
    if let Some((_, name)) = PHRASES.into_iter().find(|(phrase, _)| parser.eat(phrase)) {
        return Ok(name.to_owned());
    }
    let mut parts = vec![parser.identifier()?];
    while parser.eat(".") {
        parts.push(parser.identifier()?);
    }
    Ok(parts.join("."))
}

/// Reads a word, a string or a signed number.
pub(super) fn value(parser: &mut Parser<'_>) -> Result<String> {
    if matches!(parser.peek(), "+" | "-") {
        let sign = parser.advance().trim_start_matches('+');
        let digits = parser.take(TokenKind::Number).ok_or_else(|| parser.unexpected())?;
        return Ok(if digits == "0" { digits.to_owned() } else { format!("{sign}{digits}") });
    }
    match parser.take(TokenKind::String).or_else(|| parser.take(TokenKind::Number)) {
        Some(literal) => Ok(literal.to_owned()),
        None => parser.label(),
    }
}
