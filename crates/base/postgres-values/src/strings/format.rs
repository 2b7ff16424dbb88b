//! Functions that turn values of any type into text.

use super::functions::{cast_to_text, repeated};
use super::{TEXT, append, clamp, quote_identifier};
use crate::Pattern::{Any, AnyElement};
use crate::limits::check_size;
use crate::{Call, Error, Result, Routine, SqlState, Type, Value, text};

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("concat", &[Any], TEXT, |call| concat(call, 0, ""))
        .variadic()
        .accepting_nulls(),
    Routine::scalar("concat_ws", &[TEXT, Any], TEXT, concat_ws).variadic().accepting_nulls(),
    Routine::scalar("format", &[TEXT], TEXT, format),
    Routine::scalar("format", &[TEXT, Any], TEXT, format).variadic().accepting_nulls(),
    Routine::scalar("quote_literal", &[TEXT], TEXT, quote),
    Routine::scalar("quote_literal", &[AnyElement], TEXT, quote),
    Routine::scalar("quote_nullable", &[TEXT], TEXT, quote).accepting_nulls(),
    Routine::scalar("quote_nullable", &[AnyElement], TEXT, quote).accepting_nulls(),
];

/// Returns the text form of an argument, or `None` for null.
fn output(call: &Call<'_>, index: usize) -> Result<Option<String>> {
    match call.values.get(index) {
        None => Err(Error::invalid_parameter("too few arguments for format()")),
        Some(Value::Null) => Ok(None),
        Some(value) => text::to_string(value, call.ty(index)?, call.context).map(Some),
    }
}

fn concat(call: &Call<'_>, first: usize, separator: &str) -> Result<Value> {
    let mut result = String::new();
    let mut before = "";
    for index in first..call.values.len() {
        if let Some(part) = output(call, index)? {
            append(&mut result, before)?;
            append(&mut result, &part)?;
            before = separator;
        }
    }
    Ok(result.into())
}

fn concat_ws(call: &Call<'_>) -> Result<Value> {
    let Value::Text(separator) = call.value(0)? else { return Ok(Value::Null) };
    concat(call, 1, separator)
}

fn quote(call: &Call<'_>) -> Result<Value> {
    if call.value(0)?.is_null() {
        return Ok("NULL".into());
    }
    Ok(literal(cast_to_text(call, 0)?.text()?)?.into())
}

fn literal(text: &str) -> Result<String> {
    check_size(text.len() + text.matches(['\\', '\'']).count())?;
    let prefix = if text.contains('\\') { "E" } else { "" };
    Ok(format!("{prefix}'{}'", text.replace('\\', r"\\").replace('\'', "''")))
}

fn format(call: &Call<'_>) -> Result<Value> {
    let Value::Text(template) = call.value(0)? else { return Ok(Value::Null) };
    let mut template = Template { call, rest: template, last_argument: 0 };
    let mut result = String::new();
    while let Some((before, after)) = template.rest.split_once('%') {
        template.rest = after;
        append(&mut result, before)?;
        append(&mut result, &template.specifier()?)?;
    }
    append(&mut result, template.rest)?;
    Ok(result.into())
}

struct Template<'a> {
    call: &'a Call<'a>,
    rest: &'a str,
    last_argument: usize,
}

impl Template<'_> {
    /// Expands `[position$][-][width]type`.
    fn specifier(&mut self) -> Result<String> {
        if self.eat('%') {
            return Ok("%".to_owned());
        }
        let position = self.position()?;
        let is_left_aligned = self.rest.starts_with('-');
        self.rest = self.rest.trim_start_matches('-');
        let width = self.width()?;
        let value = self.argument(position)?;
        let text = if self.eat('s') {
            value.unwrap_or_default()
        } else if self.eat('L') {
            value.map_or(Ok("NULL".to_owned()), |value| literal(&value))?
        } else if self.eat('I') {
            let null =
                || Error::new(SqlState::NULL_VALUE_NOT_ALLOWED, "null cannot be an identifier");
            quote_identifier(&value.ok_or_else(null)?).into_owned()
        } else {
            return Err(Error::invalid_parameter("a format() specifier must end with s, I or L"));
        };
        let padding = repeated(" ", clamp(width.abs()).saturating_sub(text.chars().count()))?;
        Ok(if is_left_aligned || width < 0 { text + &padding } else { padding + &text })
    }

    fn position(&mut self) -> Result<Option<usize>> {
        let start = self.rest;
        let position = self.number()?;
        if !self.eat('$') {
            self.rest = start;
            return Ok(None);
        }
        if position == 0 {
            return Err(Error::invalid_parameter("the arguments of format() are numbered from 1"));
        }
        Ok(Some(clamp(position)))
    }

    fn width(&mut self) -> Result<i64> {
        if !self.eat('*') {
            return self.number();
        }
        let position = self.position()?;
        let Some(width) = self.argument(position)? else { return Ok(0) };
        text::parse(&width, Type::INT4, self.call.context)?.int()
    }

    fn argument(&mut self, position: Option<usize>) -> Result<Option<String>> {
        self.last_argument = position.unwrap_or(self.last_argument + 1);
        output(self.call, self.last_argument)
    }

    fn number(&mut self) -> Result<i64> {
        let (digits, rest) =
            self.rest.split_at(self.rest.bytes().take_while(u8::is_ascii_digit).count());
        self.rest = rest;
        if digits.is_empty() {
            Ok(0)
        } else {
            text::parse(digits, Type::INT4, self.call.context)?.int()
        }
    }

    fn eat(&mut self, expected: char) -> bool {
        self.rest.strip_prefix(expected).inspect(|rest| self.rest = rest).is_some()
    }
}
