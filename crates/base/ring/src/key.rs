//! The order-preserving encoding of the keys of services' rows.
//!
//! ```text
//! key         component 00 | component 00 | ...
//! component   its bytes, with 00 written as 01 02 and 01 as 01 03
//! text        its bytes
//! number      80 + n | n bytes, big endian; below zero 7f - n | n bytes of its complement, inverted
//! Down        the inverted bytes of the number
//! first       several parts of a partition key have 01 01 between them
//! ```
//!
//! The first component, which determines the shard, therefore ends at the first 00. This is the
//! partition rule `before:0x00`.

mod parts;
mod tuples;

const END: u8 = 0;
const ESCAPE: u8 = 1;
const JOINT: u8 = 1;
const ZERO: u8 = 2;
const ONE: u8 = 3;

/// A number that sorts in descending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Down<T>(pub T);

/// A type that can be a component of a key: text, bytes, an integer or `bool`.
pub trait Part: Sized + AsPart<Self> {
    /// Decodes the unescaped bytes of a component.
    #[doc(hidden)]
    fn take(raw: &[u8]) -> Option<Self>;

    /// Formats the value for display.
    #[doc(hidden)]
    fn show(&self) -> String;

    /// Parses the display form.
    #[doc(hidden)]
    fn parse(text: &str) -> Option<Self>;

    /// The name of the type in a stored schema; `None` for an application's own type.
    #[doc(hidden)]
    #[must_use]
    fn part_type() -> Option<&'static str> {
        None
    }
}

/// A type that can be the first component of a key: a [`Part`], or a tuple of parts.
pub trait First: Sized {
    /// Decodes a component from its escaped form in the key.
    #[doc(hidden)]
    fn take_first(component: &[u8]) -> Option<Self>;

    /// Formats a component for display, with commas between its parts.
    #[doc(hidden)]
    fn show_first(component: &[u8]) -> Option<String>;

    /// Parses the display form into an encoded component.
    #[doc(hidden)]
    fn parse_first(text: &str) -> Option<Vec<u8>>;

    /// The [names](Part::part_type) of the component's parts.
    #[doc(hidden)]
    #[must_use]
    fn first_types() -> Option<Vec<&'static str>> {
        None
    }
}

/// The key of a table's rows: a [`Part`], or a tuple whose first component is a [`First`].
///
/// Rows with the same first component are in the same shard, so a function can read and write them
/// together. Rows sort by their components.
pub trait Key: Sized {
    /// Decodes a key. Returns `None` if the bytes are not a key of this type.
    #[doc(hidden)]
    fn decode(key: &[u8]) -> Option<Self>;

    /// Formats a key for display, with slashes between its components.
    #[doc(hidden)]
    fn show_key(key: &[u8]) -> Option<String>;

    /// Parses the display form into an encoded key. Any extra slashes belong to the last component.
    #[doc(hidden)]
    fn parse_key(text: &str) -> Option<Vec<u8>>;

    /// The [names](Part::part_type) of the parts of each component.
    #[doc(hidden)]
    #[must_use]
    fn key_types() -> Option<Vec<Vec<&'static str>>> {
        None
    }
}

/// A value that can be passed as a part of a key, either owned or borrowed.
pub trait AsPart<P> {
    /// Writes the component without its terminator.
    #[doc(hidden)]
    fn put(self, to: &mut Vec<u8>);
}

/// A value that can be passed as the first component of a key.
pub trait AsFirst<F> {
    /// Writes the component without its terminator.
    #[doc(hidden)]
    fn put_first(self, to: &mut Vec<u8>);
}

/// A value that can be passed as a key.
pub trait AsKey<K> {
    /// Encodes the key.
    #[doc(hidden)]
    fn encode(self) -> Vec<u8>;
}

/// A key prefix: a tuple of some or all of a key's leading components, such as `(host,)` or
/// `(host, day)`. The empty tuple `()` matches all rows.
pub trait AsPrefix<K> {
    /// Encodes the prefix.
    #[doc(hidden)]
    fn encode_prefix(self) -> Vec<u8>;
}

/// A key prefix that matches the beginning of a key's first component, which must be text. For
/// example, `StartsWith("sho")` matches `shoe`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StartsWith<'t>(pub &'t str);

fn escape(raw: &[u8], to: &mut Vec<u8>) {
    for byte in raw {
        match *byte {
            0 => to.extend([ESCAPE, ZERO]),
            1 => to.extend([ESCAPE, ONE]),
            byte => to.push(byte),
        }
    }
}

/// Returns the original bytes of a component, or `None` if it has an invalid escape sequence.
#[must_use]
pub fn unescape(component: &[u8]) -> Option<Vec<u8>> {
    let mut raw = Vec::with_capacity(component.len());
    let mut bytes = component.iter();
    while let Some(byte) = bytes.next() {
        raw.push(match *byte {
            ESCAPE => match *bytes.next()? {
                ZERO => 0,
                ONE => 1,
                _ => return None,
            },
            byte => byte,
        });
    }
    Some(raw)
}

/// Returns the components of a key, still escaped.
pub(crate) fn components(key: &[u8]) -> Option<impl Iterator<Item = &[u8]>> {
    Some(key.strip_suffix(&[END])?.split(|byte| *byte == END))
}

/// Returns the first component of a key, still escaped.
#[must_use]
pub fn first_component(key: &[u8]) -> &[u8] {
    key.split(|byte| *byte == END).next().unwrap_or_default()
}

/// Splits a key into its first component and the rest.
#[must_use]
pub fn split_first(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = key.iter().position(|byte| *byte == END)?;
    Some((key.get(..at)?, key.get(at + 1..)?))
}

/// The parts of a first component.
fn parts(component: &[u8]) -> Vec<&[u8]> {
    let (mut parts, mut start, mut at) = (Vec::new(), 0, 0);
    while let Some(byte) = component.get(at) {
        if *byte == ESCAPE {
            if component.get(at + 1) == Some(&JOINT) {
                parts.push(component.get(start..at).unwrap_or_default());
                start = at + 2;
            }
            at += 1;
        }
        at += 1;
    }
    parts.push(component.get(start..).unwrap_or_default());
    parts
}

/// Formats a key for an error message, with slashes between its components.
#[must_use]
pub fn shown(key: &[u8]) -> String {
    const SHOWN_MAX: usize = 100;
    let components = key.strip_suffix(&[END]).unwrap_or(key).split(|byte| *byte == END);
    let shown = components.map(show_component).collect::<Vec<_>>().join("/");
    let end = shown.char_indices().nth(SHOWN_MAX).map_or(shown.len(), |(at, _)| at);
    format!("{:?}", shown.get(..end).unwrap_or_default())
}

/// Formats one escaped component of a key of any type, with commas between its parts.
#[must_use]
pub fn show_component(component: &[u8]) -> String {
    let parts = parts(component).into_iter().map(|part| {
        let raw = unescape(part).unwrap_or_else(|| part.to_vec());
        match (String::from_utf8(raw.clone()), take_number(&raw)) {
            (Ok(text), None) => text,
            (Ok(text), Some(_)) if !text.contains(char::is_control) => text,
            (_, Some(number)) => number.to_string(),
            (Err(_), None) => hex::encode(raw),
        }
    });
    parts.collect::<Vec<_>>().join(",")
}

fn put_number(number: i128, to: &mut Vec<u8>) {
    let magnitude = if number < 0 { !number } else { number }.to_be_bytes();
    let zeros = magnitude.iter().take_while(|byte| **byte == 0).count();
    let digits = magnitude.get(zeros..).unwrap_or_default();
    let length = u8::try_from(digits.len()).unwrap_or_default();
    if number < 0 {
        to.push(0x7f - length);
        to.extend(digits.iter().map(|digit| !digit));
    } else {
        to.push(0x80 + length);
        to.extend(digits);
    }
}

fn take_number(raw: &[u8]) -> Option<i128> {
    let (head, digits) = raw.split_first()?;
    let (is_negative, length) = match head {
        0x80..=0x90 => (false, head - 0x80),
        0x6f..=0x7f => (true, 0x7f - head),
        _ => return None,
    };
    if digits.len() != usize::from(length) {
        return None;
    }
    let digit = |number: i128, digit: &u8| {
        number << 8 | i128::from(if is_negative { !digit } else { *digit })
    };
    let magnitude = digits.iter().fold(0, digit);
    Some(if is_negative { !magnitude } else { magnitude })
}

#[cfg(test)]
mod tests;
