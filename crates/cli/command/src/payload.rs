//! The text forms of keys and values, which are arbitrary bytes.
//!
//! Text is shown unchanged. Bytes that are not UTF-8, or that contain control characters, are shown
//! as `base64:...`. For bytes that are not UTF-8, JSON documents have the member `key_base64` or
//! `value_base64` instead of `key` or `value`. An argument on the command line is taken literally,
//! unless `--key-base64` or `--value-base64` is given.

use std::borrow::Cow;

use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::exit::Failure;

/// The prefix that marks base64 in text output.
const BASE64_MARK: &str = "base64:";

/// Formats the bytes as one line for a terminal.
pub fn show(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(char::is_control) && !text.starts_with(BASE64_MARK) => {
            Cow::Borrowed(text)
        }
        _ => Cow::Owned(format!("{BASE64_MARK}{}", STANDARD.encode(bytes))),
    }
}

/// Formats the bytes as a CSV field: text is unchanged, and other bytes are marked as in [`show`].
pub fn to_field(bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.starts_with(BASE64_MARK) => Cow::Borrowed(text),
        _ => Cow::Owned(format!("{BASE64_MARK}{}", STANDARD.encode(bytes))),
    }
}

/// The bytes that a field of CSV stands for.
///
/// # Errors
/// [`Failure`] if it is marked as base64 and is not.
pub fn from_field(text: &str) -> Result<Bytes, Failure> {
    match text.strip_prefix(BASE64_MARK) {
        Some(encoded) => from_base64(encoded),
        None => Ok(Bytes::copy_from_slice(text.as_bytes())),
    }
}

/// Puts the bytes into a JSON document: text under `name`, other bytes under
/// `<name>_base64`.
pub fn insert(document: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => document.insert(name.to_owned(), Value::from(text)),
        Err(_) => document.insert(format!("{name}_base64"), STANDARD.encode(bytes).into()),
    };
}

/// A key as a member of a JSON document.
#[derive(Debug, Serialize)]
pub enum Key {
    /// A key that is UTF-8.
    #[serde(rename = "key")]
    Text(String),
    /// Any other key.
    #[serde(rename = "key_base64")]
    Base64(String),
}

impl Key {
    /// The key as text if it is UTF-8, and otherwise as base64.
    pub fn of(bytes: &[u8]) -> Self {
        str::from_utf8(bytes)
            .map_or_else(|_| Self::Base64(to_base64(bytes)), |text| Self::Text(text.into()))
    }
}

/// Base64 of any bytes.
pub fn to_base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// The bytes of a base64 text.
///
/// # Errors
/// [`Failure`] if it is not base64.
pub fn from_base64(text: &str) -> Result<Bytes, Failure> {
    match STANDARD.decode(text) {
        Ok(bytes) => Ok(Bytes::from(bytes)),
        Err(error) => Err(Failure::usage(format!("{text:?} is not valid base64: {error}"))),
    }
}

/// The bytes that an argument of the command line stands for.
///
/// # Errors
/// [`Failure`] if it should be base64 and is not.
pub fn read(text: &str, is_base64: bool) -> Result<Bytes, Failure> {
    if is_base64 { from_base64(text) } else { Ok(Bytes::copy_from_slice(text.as_bytes())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_shown_as_it_is_and_other_bytes_are_marked() {
        assert_eq!(show("naïve {1}".as_bytes()), "naïve {1}");
        assert_eq!(show(b"\xff\x00"), "base64:/wA=");
        assert_eq!(show(b"a\x1b[2J"), "base64:YRtbMko=");
        assert_eq!(show(b"base64:YQ=="), "base64:YmFzZTY0OllRPT0=");
    }

    #[test]
    fn fields_give_back_the_same_bytes() {
        for bytes in [&b""[..], b"a\r\nb", b"\xff\x00", b"base64:", b"base64:YQ=="] {
            assert_eq!(from_field(&to_field(bytes)).expect("a field"), bytes);
        }
        assert_eq!(to_field(b"a\nb"), "a\nb");
        assert!(from_field("base64:?").is_err());
    }

    #[test]
    fn documents_name_the_encoding_of_a_member() {
        let mut document = Map::new();
        insert(&mut document, "key", b"a\nb");
        insert(&mut document, "value", b"\xff");
        assert_eq!(Value::Object(document).to_string(), r#"{"key":"a\nb","value_base64":"/w=="}"#);
    }

    #[test]
    fn arguments_are_literal_unless_a_flag_says_base64() {
        assert_eq!(read("base64:YQ==", false).expect("text"), "base64:YQ==");
        assert_eq!(read("YQ==", true).expect("base64"), "a");
        assert!(read("?", true).is_err());
    }
}
