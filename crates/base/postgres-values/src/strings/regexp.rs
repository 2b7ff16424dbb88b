//! Functions and operators that take a regular expression.

mod compiled;
mod shape;
mod syntax;

use std::time::Instant;

use regex::Captures;

use self::compiled::{Compiled, Reads, too_costly};
use self::syntax::Options;
use super::{BOOL, INT4, TEXT, append, clamp, count, optional_int, split_after, text_or};
use crate::limits::{Effort, REGEXP_TIME_MAX};
use crate::{Call, Error, Items, Pattern, Result, Routine, Value, arrays};

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("~", &[TEXT, TEXT], BOOL, |call| test(call, "", true)),
    Routine::scalar("!~", &[TEXT, TEXT], BOOL, |call| test(call, "", false)),
    Routine::scalar("~*", &[TEXT, TEXT], BOOL, |call| test(call, "i", true)),
    Routine::scalar("!~*", &[TEXT, TEXT], BOOL, |call| test(call, "i", false)),
    Routine::scalar("~", &[Pattern::BPCHAR, TEXT], BOOL, |call| test(call, "", true)),
    Routine::scalar("!~", &[Pattern::BPCHAR, TEXT], BOOL, |call| test(call, "", false)),
    Routine::scalar("~*", &[Pattern::BPCHAR, TEXT], BOOL, |call| test(call, "i", true)),
    Routine::scalar("!~*", &[Pattern::BPCHAR, TEXT], BOOL, |call| test(call, "i", false)),
    Routine::scalar("regexp_like", &[TEXT; 2], BOOL, |call| test(call, "", true)),
    Routine::scalar("regexp_like", &[TEXT; 3], BOOL, |call| test(call, call.text(2)?, true)),
    Routine::scalar("substring", &[TEXT; 2], TEXT, substring),
    Routine::scalar("regexp_match", &[TEXT; 2], Pattern::TEXT_ARRAY, first_match),
    Routine::scalar("regexp_match", &[TEXT; 3], Pattern::TEXT_ARRAY, first_match),
    Routine::set("regexp_matches", &[TEXT; 2], Pattern::TEXT_ARRAY, all_matches),
    Routine::set("regexp_matches", &[TEXT; 3], Pattern::TEXT_ARRAY, all_matches),
    Routine::scalar("regexp_replace", &[TEXT; 3], TEXT, replace),
    Routine::scalar("regexp_replace", &[TEXT; 4], TEXT, replace),
    Routine::scalar("regexp_replace", &[TEXT, TEXT, TEXT, INT4], TEXT, replace_from),
    Routine::scalar("regexp_replace", &[TEXT, TEXT, TEXT, INT4, INT4], TEXT, replace_from),
    Routine::scalar("regexp_replace", &[TEXT, TEXT, TEXT, INT4, INT4, TEXT], TEXT, replace_from),
    Routine::scalar("regexp_count", &[TEXT; 2], INT4, count_matches),
    Routine::scalar("regexp_count", &[TEXT, TEXT, INT4], INT4, count_matches),
    Routine::scalar("regexp_count", &[TEXT, TEXT, INT4, TEXT], INT4, count_matches),
    Routine::scalar("regexp_substr", &[TEXT; 2], TEXT, nth_match),
    Routine::scalar("regexp_substr", &[TEXT, TEXT, INT4], TEXT, nth_match),
    Routine::scalar("regexp_substr", &[TEXT, TEXT, INT4, INT4], TEXT, nth_match),
    Routine::scalar("regexp_substr", &[TEXT, TEXT, INT4, INT4, TEXT], TEXT, nth_match),
    Routine::scalar("regexp_substr", &[TEXT, TEXT, INT4, INT4, TEXT, INT4], TEXT, nth_match),
    Routine::scalar("regexp_split_to_array", &[TEXT; 2], Pattern::TEXT_ARRAY, split),
    Routine::scalar("regexp_split_to_array", &[TEXT; 3], Pattern::TEXT_ARRAY, split),
    Routine::set("regexp_split_to_table", &[TEXT; 2], TEXT, |call| split(call).map(arrays::items)),
    Routine::set("regexp_split_to_table", &[TEXT; 3], TEXT, |call| split(call).map(arrays::items)),
];

fn test(call: &Call<'_>, flags: &str, expected: bool) -> Result<Value> {
    let text = call.text(0)?;
    let compiled = Compiled::for_text(text, call.text(1)?, Options::default().with(flags)?)?;
    Ok((compiled.regex.is_match(text) == expected).into())
}

/// Finds the matches of the second argument in the first, after `skipped` characters.
fn find<'a>(
    call: &Call<'a>,
    flags: &str,
    skipped: usize,
    reads: Reads,
) -> Result<impl Iterator<Item = Result<Captures<'a>>> + use<'a>> {
    let text = call.text(0)?;
    let compiled = Compiled::for_text(text, call.text(1)?, Options::default().with(flags)?)?;
    compiled.require_exact_positions(reads)?;
    let (before, _) = split_after(text, skipped);
    let mut next = (before.chars().count() == skipped).then_some(before.len());
    let started = Instant::now();
    let mut is_late = false;
    // Unlike the crate's iterator, PostgreSQL accepts an empty match right after another match.
    Ok(std::iter::from_fn(move || {
        if is_late {
            return Some(Err(too_costly()));
        }
        let captures = compiled.regex.captures_at(text, next?)?;
        let whole = captures.get_match();
        let step = if whole.is_empty() {
            text.get(whole.end()..)?.chars().next().map(char::len_utf8)
        } else {
            Some(0)
        };
        next = step.map(|step| whole.end() + step);
        is_late = started.elapsed() > REGEXP_TIME_MAX;
        Some(Ok(captures))
    }))
}

/// Skips the matches before `first`, but no error.
fn starting_at<T>(
    matches: impl Iterator<Item = Result<T>>,
    first: usize,
) -> impl Iterator<Item = Result<T>> {
    matches
        .enumerate()
        .filter_map(move |(index, found)| (index >= first || found.is_err()).then_some(found))
}

/// Returns an optional integer argument, which must not be less than `minimum`.
fn at_least(call: &Call<'_>, index: usize, minimum: i64, default: i64) -> Result<usize> {
    let number = optional_int(call, index)?.unwrap_or(default);
    if number < minimum {
        return Err(Error::invalid_parameter(format!(
            "argument {} must be at least {minimum}",
            index + 1
        )));
    }
    Ok(clamp(number))
}

/// Returns the text of a group. Without parentheses, the whole match counts as the first group.
fn group(captures: &Captures<'_>, number: usize) -> Value {
    let number = if number == 1 && captures.len() == 1 { 0 } else { number };
    captures.get(number).map(|found| found.as_str()).into()
}

fn groups(captures: Result<Captures<'_>>) -> Result<Value> {
    let captures = captures?;
    arrays::collect(&mut (1..captures.len().max(2)).map(|number| Ok(group(&captures, number))))
}

fn substring(call: &Call<'_>) -> Result<Value> {
    Ok(find(call, "", 0, Reads::Groups)?
        .next()
        .transpose()?
        .map(|captures| group(&captures, 1))
        .into())
}

fn first_match(call: &Call<'_>) -> Result<Value> {
    find(call, text_or(call, 2, "")?, 0, Reads::Groups)?.next().map_or(Ok(Value::Null), groups)
}

fn all_matches(call: &Call<'_>) -> Result<Items> {
    let flags = text_or(call, 2, "")?;
    let limit = if flags.contains('g') { usize::MAX } else { 1 };
    let matches = find(call, &flags.replace('g', ""), 0, Reads::Groups)?;
    arrays::collect(&mut matches.take(limit).map(groups)).map(arrays::items)
}

fn count_matches(call: &Call<'_>) -> Result<Value> {
    let mut matches =
        find(call, text_or(call, 3, "")?, at_least(call, 2, 1, 1)? - 1, Reads::Whole)?;
    matches.try_fold(0, |total, found| found.map(|_| total + 1)).map(count)
}

fn nth_match(call: &Call<'_>) -> Result<Value> {
    let number = at_least(call, 5, 0, 0)?;
    let reads = if number == 0 { Reads::Whole } else { Reads::Groups };
    let matches = find(call, text_or(call, 4, "")?, at_least(call, 2, 1, 1)? - 1, reads)?;
    let index = at_least(call, 3, 1, 1)? - 1;
    let found = starting_at(matches, index).next().transpose()?;
    Ok(found.map(|captures| group(&captures, number)).into())
}

fn replace(call: &Call<'_>) -> Result<Value> {
    let flags = text_or(call, 3, "")?;
    substitute(call, flags, 0, (!flags.contains('g')).then_some(0))
}

fn replace_from(call: &Call<'_>) -> Result<Value> {
    let only = at_least(call, 4, 0, 1)?.checked_sub(1);
    substitute(call, text_or(call, 5, "")?, at_least(call, 3, 1, 1)? - 1, only)
}

/// Replaces the match with the index `only`, or else every match.
fn substitute(call: &Call<'_>, flags: &str, skipped: usize, only: Option<usize>) -> Result<Value> {
    let text = call.text(0)?;
    let replacement = call.text(2)?;
    let has_reference =
        replacement.as_bytes().windows(2).any(|pair| matches!(pair, [b'\\', b'1'..=b'9']));
    let reads = if has_reference { Reads::Groups } else { Reads::Whole };
    let matches = find(call, &flags.replace('g', ""), skipped, reads)?;
    let mut effort = Effort::new("the replacement", text.len());
    let mut result = String::new();
    let mut copied = 0;
    for captures in starting_at(matches, only.unwrap_or(0)).take(only.map_or(usize::MAX, |_| 1)) {
        let captures = captures?;
        effort.spend(replacement.len())?;
        let whole = captures.get_match();
        append(&mut result, text.get(copied..whole.start()).unwrap_or_default())?;
        expand(replacement, &captures, &mut result)?;
        copied = whole.end();
    }
    append(&mut result, text.get(copied..).unwrap_or_default())?;
    Ok(result.into())
}

fn expand(mut replacement: &str, captures: &Captures<'_>, result: &mut String) -> Result<()> {
    let captured = |number: u8| captures.get(number.into()).map_or("", |found| found.as_str());
    while let Some((before, after)) = replacement.split_once('\\') {
        append(result, before)?;
        replacement = after.get(1..).unwrap_or_default();
        let part = match after.bytes().next() {
            Some(digit @ b'1'..=b'9') => captured(digit - b'0'),
            Some(b'&') => captured(0),
            Some(b'\\') => "\\",
            _ => {
                replacement = after;
                "\\"
            }
        };
        append(result, part)?;
    }
    append(result, replacement)
}

fn split(call: &Call<'_>) -> Result<Value> {
    let text = call.text(0)?;
    let mut parts = arrays::Builder::default();
    let mut start = 0;
    for captures in find(call, text_or(call, 2, "")?, 0, Reads::Whole)? {
        let delimiter = captures?.get_match();
        if delimiter.start() < text.len() && delimiter.end() > start {
            parts.push(text.get(start..delimiter.start()).into())?;
            start = delimiter.end();
        }
    }
    parts.push(text.get(start..).into())?;
    Ok(parts.finish())
}
