//! Functions and operators of `text` and `bytea`.

mod bytes;
mod format;
mod functions;
mod hashes;
mod keywords;
mod like;
mod regexp;

pub use keywords::{Keyword, keywords, quote_identifier};
pub use like::matches as matches_like;

use crate::limits::check_size;
use crate::{Call, Pattern, Result, Routine, Value};

pub(crate) const ROUTINES: &[&[Routine]] = &[
    functions::ROUTINES,
    bytes::ROUTINES,
    format::ROUTINES,
    hashes::ROUTINES,
    keywords::ROUTINES,
    like::ROUTINES,
    regexp::ROUTINES,
];

const BOOL: Pattern = Pattern::BOOL;
const BYTEA: Pattern = Pattern::BYTEA;
const INT4: Pattern = Pattern::INT4;
const TEXT: Pattern = Pattern::TEXT;

/// Appends `part`, unless the text would exceed the size of a value.
pub(crate) fn append(text: &mut String, part: &str) -> Result<()> {
    check_size(text.len() + part.len())?;
    text.push_str(part);
    Ok(())
}

/// Converts a length or a position to an integer value.
pub(crate) fn count(number: usize) -> Value {
    Value::Int(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Converts an argument to a length. A negative number counts as 0.
pub(crate) fn clamp(number: i64) -> usize {
    usize::try_from(number).unwrap_or(0)
}

/// Splits a text after a number of characters, or at its end.
fn split_after(text: &str, characters: usize) -> (&str, &str) {
    text.split_at(text.char_indices().nth(characters).map_or(text.len(), |(offset, _)| offset))
}

fn text_or<'a>(call: &Call<'a>, index: usize, default: &'a str) -> Result<&'a str> {
    call.values.get(index).map_or(Ok(default), Value::text)
}

fn optional_int(call: &Call<'_>, index: usize) -> Result<Option<i64>> {
    call.values.get(index).map(Value::int).transpose()
}

/// Unicode's simple case mapping, which never changes the number of characters.
fn to_lower(character: char) -> char {
    character.to_lowercase().next().unwrap_or(character)
}

fn to_upper(character: char) -> char {
    let mut full = character.to_uppercase();
    if full.len() == 1 {
        return full.next().unwrap_or(character);
    }
    // Of the letters that expand, only those with an iota subscript also have a simple mapping.
    let distance = match u32::from(character) {
        0x1f80..=0x1f87 | 0x1f90..=0x1f97 | 0x1fa0..=0x1fa7 => 8,
        0x1fb3 | 0x1fc3 | 0x1ff3 => 9,
        _ => 0,
    };
    char::from_u32(u32::from(character) + distance).unwrap_or(character)
}

fn lower(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_lowercase() } else { text.chars().map(to_lower).collect() }
}

fn upper(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_uppercase() } else { text.chars().map(to_upper).collect() }
}
