//! Functions that measure, cut, search and change text.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::{
    BOOL, INT4, TEXT, append, clamp, count, lower, optional_int, split_after, text_or, to_lower,
    to_upper, upper,
};
use crate::limits::check_size;
use crate::{Call, Error, Items, Pattern, Result, Routine, SqlState, Type, Value, arrays, cast};

pub(super) const ROUTINES: &[Routine] = &[
    Routine::scalar("||", &[TEXT, TEXT], TEXT, |call| join(&[call.text(0)?, call.text(1)?])),
    Routine::scalar("||", &[TEXT, Pattern::AnyNonArray], TEXT, join_as_text),
    Routine::scalar("||", &[Pattern::AnyNonArray, TEXT], TEXT, join_as_text),
    Routine::scalar("length", &[TEXT], INT4, length),
    Routine::scalar("length", &[Pattern::BPCHAR], INT4, unpadded_length),
    Routine::scalar("char_length", &[TEXT], INT4, length),
    Routine::scalar("character_length", &[TEXT], INT4, length),
    Routine::scalar("octet_length", &[TEXT], INT4, octet_length),
    Routine::scalar("octet_length", &[Pattern::BPCHAR], INT4, octet_length),
    Routine::scalar("bit_length", &[TEXT], INT4, |call| Ok(count(call.text(0)?.len() * 8))),
    Routine::scalar("lower", &[TEXT], TEXT, |call| Ok(lower(call.text(0)?).into())),
    Routine::scalar("upper", &[TEXT], TEXT, |call| Ok(upper(call.text(0)?).into())),
    Routine::scalar("initcap", &[TEXT], TEXT, initcap),
    Routine::scalar("substring", &[TEXT, INT4], TEXT, substring),
    Routine::scalar("substring", &[TEXT, INT4, INT4], TEXT, substring),
    Routine::scalar("substr", &[TEXT, INT4], TEXT, substring),
    Routine::scalar("substr", &[TEXT, INT4, INT4], TEXT, substring),
    Routine::scalar("overlay", &[TEXT, TEXT, INT4], TEXT, overlay),
    Routine::scalar("overlay", &[TEXT, TEXT, INT4, INT4], TEXT, overlay),
    Routine::scalar("left", &[TEXT, INT4], TEXT, left),
    Routine::scalar("right", &[TEXT, INT4], TEXT, right),
    Routine::scalar("position", &[TEXT, TEXT], INT4, position),
    Routine::scalar("strpos", &[TEXT, TEXT], INT4, position),
    Routine::scalar("starts_with", &[TEXT, TEXT], BOOL, starts_with),
    Routine::scalar("^@", &[TEXT, TEXT], BOOL, starts_with),
    Routine::scalar("btrim", &[TEXT], TEXT, |call| Ok(call.text(0)?.trim_matches(' ').into())),
    Routine::scalar("ltrim", &[TEXT], TEXT, |call| {
        Ok(call.text(0)?.trim_start_matches(' ').into())
    }),
    Routine::scalar("rtrim", &[TEXT], TEXT, |call| Ok(call.text(0)?.trim_end_matches(' ').into())),
    Routine::scalar("btrim", &[TEXT, TEXT], TEXT, |call| {
        Ok(call.text(0)?.trim_matches(one_of(call.text(1)?)).into())
    }),
    Routine::scalar("ltrim", &[TEXT, TEXT], TEXT, |call| {
        Ok(call.text(0)?.trim_start_matches(one_of(call.text(1)?)).into())
    }),
    Routine::scalar("rtrim", &[TEXT, TEXT], TEXT, |call| {
        Ok(call.text(0)?.trim_end_matches(one_of(call.text(1)?)).into())
    }),
    Routine::scalar("lpad", &[TEXT, INT4], TEXT, |call| pad(call, true)),
    Routine::scalar("lpad", &[TEXT, INT4, TEXT], TEXT, |call| pad(call, true)),
    Routine::scalar("rpad", &[TEXT, INT4], TEXT, |call| pad(call, false)),
    Routine::scalar("rpad", &[TEXT, INT4, TEXT], TEXT, |call| pad(call, false)),
    Routine::scalar("repeat", &[TEXT, INT4], TEXT, repeat),
    Routine::scalar("reverse", &[TEXT], TEXT, |call| {
        Ok(call.text(0)?.chars().rev().collect::<String>().into())
    }),
    Routine::scalar("replace", &[TEXT, TEXT, TEXT], TEXT, replace),
    Routine::scalar("translate", &[TEXT, TEXT, TEXT], TEXT, translate),
    Routine::scalar("split_part", &[TEXT, TEXT, INT4], TEXT, split_part),
    Routine::scalar("string_to_array", &[TEXT; 2], Pattern::TEXT_ARRAY, split).accepting_nulls(),
    Routine::scalar("string_to_array", &[TEXT; 3], Pattern::TEXT_ARRAY, split).accepting_nulls(),
    Routine::set("string_to_table", &[TEXT; 2], TEXT, split_to_set).accepting_nulls(),
    Routine::set("string_to_table", &[TEXT; 3], TEXT, split_to_set).accepting_nulls(),
    Routine::scalar("ascii", &[TEXT], INT4, |call| {
        Ok(call.text(0)?.chars().next().map_or(0, u32::from).into())
    }),
    Routine::scalar("chr", &[INT4], TEXT, chr),
];

fn join(parts: &[&str]) -> Result<Value> {
    check_size(parts.iter().map(|part| part.len()).sum())?;
    Ok(parts.concat().into())
}

pub(super) fn cast_to_text(call: &Call<'_>, index: usize) -> Result<Value> {
    cast::cast(call.value(index)?.clone(), call.ty(index)?, Type::TEXT, call.context)
}

fn join_as_text(call: &Call<'_>) -> Result<Value> {
    join(&[cast_to_text(call, 0)?.text()?, cast_to_text(call, 1)?.text()?])
}

fn length(call: &Call<'_>) -> Result<Value> {
    Ok(count(call.text(0)?.chars().count()))
}

fn unpadded_length(call: &Call<'_>) -> Result<Value> {
    Ok(count(call.text(0)?.trim_end_matches(' ').chars().count()))
}

fn octet_length(call: &Call<'_>) -> Result<Value> {
    Ok(count(call.text(0)?.len()))
}

fn initcap(call: &Call<'_>) -> Result<Value> {
    let mut result = String::new();
    let mut is_in_word = false;
    for character in call.text(0)?.chars() {
        result.push(if is_in_word { to_lower(character) } else { to_upper(character) });
        is_in_word = character.is_alphabetic() || character.is_ascii_digit();
    }
    Ok(result.into())
}

/// Returns the positions, counted from 0, that a call of `substring` selects.
pub(super) fn substring_range(call: &Call<'_>) -> Result<Range<usize>> {
    let start = call.int(1)? - 1;
    match optional_int(call, 2)? {
        Some(..0) => Err(negative_length()),
        Some(length) => Ok(clamp(start)..clamp(start + length)),
        None => Ok(clamp(start)..usize::MAX),
    }
}

fn negative_length() -> Error {
    Error::new(SqlState::SUBSTRING_ERROR, "negative substring length not allowed")
}

fn substring(call: &Call<'_>) -> Result<Value> {
    let range = substring_range(call)?;
    let (_, rest) = split_after(call.text(0)?, range.start);
    Ok(split_after(rest, range.len()).0.into())
}

fn overlay(call: &Call<'_>) -> Result<Value> {
    let text = call.text(0)?;
    let inserted = call.text(1)?;
    let start = call.int(2)?;
    let end = start + optional_int(call, 3)?.unwrap_or(count(inserted.chars().count()).int()?);
    if start < 1 {
        return Err(negative_length());
    }
    if i32::try_from(end).is_err() {
        return Err(Error::out_of_range(Type::INT4));
    }
    join(&[split_after(text, clamp(start - 1)).0, inserted, split_after(text, clamp(end - 1)).1])
}

fn left(call: &Call<'_>) -> Result<Value> {
    let text = call.text(0)?;
    let kept = match call.int(1)? {
        length @ 0.. => clamp(length),
        length => text.chars().count().saturating_sub(clamp(-length)),
    };
    Ok(split_after(text, kept).0.into())
}

fn right(call: &Call<'_>) -> Result<Value> {
    let text = call.text(0)?;
    let skipped = match call.int(1)? {
        length @ 0.. => text.chars().count().saturating_sub(clamp(length)),
        length => clamp(-length),
    };
    Ok(split_after(text, skipped).1.into())
}

fn position(call: &Call<'_>) -> Result<Value> {
    Ok(position_in(call.text(0)?, call.text(1)?))
}

pub(super) fn position_in(text: &str, part: &str) -> Value {
    count(text.split_once(part).map_or(0, |(before, _)| before.chars().count() + 1))
}

fn starts_with(call: &Call<'_>) -> Result<Value> {
    Ok(call.text(0)?.starts_with(call.text(1)?).into())
}

fn one_of(characters: &str) -> impl Fn(char) -> bool {
    let mut set = BTreeSet::new();
    set.extend(characters.chars());
    move |character| set.contains(&character)
}

fn pad(call: &Call<'_>, is_left: bool) -> Result<Value> {
    let length = clamp(call.int(1)?);
    let (text, _) = split_after(call.text(0)?, length);
    let fill = text_or(call, 2, " ")?;
    let fill_length = fill.chars().count().max(1);
    let missing = length - text.chars().count();
    let whole = repeated(fill, missing / fill_length)?;
    let (partial, _) = split_after(fill, missing % fill_length);
    if is_left { join(&[&whole, partial, text]) } else { join(&[text, &whole, partial]) }
}

fn repeat(call: &Call<'_>) -> Result<Value> {
    Ok(repeated(call.text(0)?, clamp(call.int(1)?))?.into())
}

pub(super) fn repeated(text: &str, times: usize) -> Result<String> {
    check_size(text.len().saturating_mul(times))?;
    Ok(text.repeat(times))
}

/// Splits a text. An empty delimiter occurs nowhere.
fn parts<'a>(text: &'a str, delimiter: &'a str) -> impl Iterator<Item = &'a str> + Clone {
    text.splitn(if delimiter.is_empty() { 1 } else { usize::MAX }, delimiter)
}

fn replace(call: &Call<'_>) -> Result<Value> {
    let mut result = String::new();
    for (index, part) in parts(call.text(0)?, call.text(1)?).enumerate() {
        if index > 0 {
            append(&mut result, call.text(2)?)?;
        }
        append(&mut result, part)?;
    }
    Ok(result.into())
}

fn translate(call: &Call<'_>) -> Result<Value> {
    let mut targets = call.text(2)?.chars();
    let mut mapping = BTreeMap::new();
    for source in call.text(1)?.chars() {
        mapping.entry(source).or_insert(targets.next());
    }
    let mut result = String::new();
    for character in call.text(0)?.chars() {
        result.extend(mapping.get(&character).copied().unwrap_or(Some(character)));
        check_size(result.len())?;
    }
    Ok(result.into())
}

fn split_part(call: &Call<'_>) -> Result<Value> {
    let mut parts = parts(call.text(0)?, call.text(1)?);
    let index = match call.int(2)? {
        0 => return Err(Error::invalid_parameter("field position must not be zero")),
        number @ 1.. => Some(clamp(number - 1)),
        number => parts.clone().count().checked_sub(clamp(-number)),
    };
    Ok(index.and_then(|index| parts.nth(index)).unwrap_or_default().into())
}

fn split(call: &Call<'_>) -> Result<Value> {
    let Value::Text(text) = call.value(0)? else { return Ok(Value::Null) };
    let element = |part: &str| {
        let value = Value::from(part);
        Ok(if call.values.get(2) == Some(&value) { Value::Null } else { value })
    };
    match call.value(1)? {
        Value::Text(delimiter) if !text.is_empty() => {
            arrays::collect(&mut parts(text, delimiter).map(element))
        }
        _ => arrays::collect(&mut text.split_inclusive(|_| true).map(element)),
    }
}

fn split_to_set(call: &Call<'_>) -> Result<Items> {
    Ok(arrays::items(split(call)?))
}

fn chr(call: &Call<'_>) -> Result<Value> {
    let code = u32::try_from(call.int(0)?)
        .map_err(|_| Error::invalid_parameter("character number must be positive"))?;
    match char::from_u32(code) {
        Some(character) if code != 0 => Ok(character.to_string().into()),
        _ => Err(Error::new(
            SqlState::PROGRAM_LIMIT_EXCEEDED,
            format!("{code} is not the number of a valid character"),
        )),
    }
}
