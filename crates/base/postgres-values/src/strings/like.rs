//! The patterns of `like`, `ilike` and `similar to`.

use super::bytes::latin1;
use super::{BOOL, BYTEA, TEXT, lower, text_or};
use crate::limits::{Effort, check_size};
use crate::{Call, Error, Pattern, Result, Routine, SqlState, Value};

// A `character(n)` has its own overloads, because its padding takes part in the match.
pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("~~", &[TEXT, TEXT], BOOL, |call| Ok(like(call)?.into())),
    Routine::scalar("!~~", &[TEXT, TEXT], BOOL, |call| Ok((!like(call)?).into())),
    Routine::scalar("~~*", &[TEXT, TEXT], BOOL, |call| Ok(ilike(call)?.into())),
    Routine::scalar("!~~*", &[TEXT, TEXT], BOOL, |call| Ok((!ilike(call)?).into())),
    Routine::scalar("~~", &[Pattern::BPCHAR, TEXT], BOOL, |call| Ok(like(call)?.into())),
    Routine::scalar("!~~", &[Pattern::BPCHAR, TEXT], BOOL, |call| Ok((!like(call)?).into())),
    Routine::scalar("~~*", &[Pattern::BPCHAR, TEXT], BOOL, |call| Ok(ilike(call)?.into())),
    Routine::scalar("!~~*", &[Pattern::BPCHAR, TEXT], BOOL, |call| Ok((!ilike(call)?).into())),
    Routine::scalar("~~", &[BYTEA, BYTEA], BOOL, |call| Ok(like_bytes(call)?.into())),
    Routine::scalar("!~~", &[BYTEA, BYTEA], BOOL, |call| Ok((!like_bytes(call)?).into())),
    Routine::scalar("like_escape", &[TEXT, TEXT], TEXT, like_escape),
    Routine::scalar("similar_to_escape", &[TEXT], TEXT, similar_to_regexp),
    Routine::scalar("similar_to_escape", &[TEXT, TEXT], TEXT, similar_to_regexp),
];

fn like(call: &Call<'_>) -> Result<bool> {
    matches(call.text(0)?, call.text(1)?)
}

fn ilike(call: &Call<'_>) -> Result<bool> {
    matches(&lower(call.text(0)?), &lower(call.text(1)?))
}

fn like_bytes(call: &Call<'_>) -> Result<bool> {
    matches(&latin1(call.bytes(0)?), &latin1(call.bytes(1)?))
}

/// Returns whether a text matches a pattern of `like`, whose escape is the backslash.
pub fn matches(text: &str, pattern: &str) -> Result<bool> {
    let mut effort = Effort::new("the LIKE pattern", text.len() + pattern.len());
    let mut text = text.chars();
    let mut pattern = pattern.chars();
    // After a mismatch, only the latest `%` needs to take one more character.
    let mut retry_pattern = None;
    let mut retry_text = text.clone();
    while !text.as_str().is_empty() {
        effort.spend(1)?;
        let is_match = match pattern.next() {
            Some('%') if pattern.as_str().is_empty() => return Ok(true),
            Some('%') => {
                retry_pattern = Some(pattern.clone());
                retry_text = text.clone();
                true
            }
            Some('_') => text.next().is_some(),
            Some('\\') if pattern.as_str().is_empty() => {
                let message = "LIKE pattern must not end with escape character";
                return Err(Error::new(SqlState::INVALID_ESCAPE_SEQUENCE, message));
            }
            Some('\\') => pattern.next() == text.next(),
            expected => expected == text.next(),
        };
        if !is_match {
            let Some(retry_pattern) = &retry_pattern else { return Ok(false) };
            retry_text.next();
            text = retry_text.clone();
            pattern = retry_pattern.clone();
        }
    }
    Ok(pattern.all(|character| character == '%'))
}

fn escape_character(call: &Call<'_>) -> Result<Option<char>> {
    let mut characters = text_or(call, 1, "\\")?.chars();
    let escape = characters.next();
    if characters.next().is_some() {
        let message = "an escape string must be empty or one character";
        return Err(Error::new(SqlState::INVALID_ESCAPE_SEQUENCE, message));
    }
    Ok(escape)
}

/// Rewrites a pattern so that its escape character is the backslash.
fn like_escape(call: &Call<'_>) -> Result<Value> {
    let escape = escape_character(call)?;
    let mut result = String::new();
    let mut pattern = call.text(0)?.chars();
    while let Some(character) = pattern.next() {
        if Some(character) == escape {
            result.push('\\');
            result.extend(pattern.next());
        } else if character == '\\' {
            result.push_str(r"\\");
        } else {
            result.push(character);
        }
        check_size(result.len())?;
    }
    Ok(result.into())
}

fn similar_to_regexp(call: &Call<'_>) -> Result<Value> {
    let escape = escape_character(call)?;
    let mut result = "^(?:".to_owned();
    let mut pattern = call.text(0)?.chars();
    let mut bracket_depth = 0_usize;
    let mut bracket_start = 0;
    while let Some(character) = pattern.next() {
        match character {
            _ if Some(character) == escape => match pattern.next() {
                Some('"') if bracket_depth == 0 => {
                    return Err(Error::unsupported("a substring marker in SIMILAR TO"));
                }
                Some(escaped) => result.extend(['\\', escaped]),
                None => {}
            },
            '\\' => result.push_str(r"\\"),
            '[' => {
                if bracket_depth == 0 {
                    bracket_start = result.len();
                }
                bracket_depth += 1;
                result.push('[');
            }
            ']' if !matches!(result.get(bracket_start..), Some("[" | "[^")) => {
                bracket_depth = bracket_depth.saturating_sub(1);
                result.push(']');
            }
            _ if bracket_depth > 0 => result.push(character),
            '%' => result.push_str(".*"),
            '_' => result.push('.'),
            '(' => result.push_str("(?:"),
            '.' | '^' | '$' => result.extend(['\\', character]),
            _ => result.push(character),
        }
        check_size(result.len())?;
    }
    Ok((result + ")$").into())
}
