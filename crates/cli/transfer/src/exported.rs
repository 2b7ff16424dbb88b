//! The NDJSON form of a row, which `export` writes and `import` restores byte for byte.
//!
//! A value that is a single-line JSON object or array is embedded unchanged. Any other UTF-8 value
//! is a JSON string, and any other value is base64 in the member `value_base64`. The merged state
//! of a row in a monoid table is base64 in `state_base64`. A deletion has `"deleted":true` instead
//! of a value. Keys are strings, or base64 in `key_base64`. `version` and `expires_at` are
//! microseconds since 1970. In a Redis database, a row with a version is a collection, or one of
//! its parts.

pub mod csv;
pub mod definition;
pub mod parquet;
pub mod summary;

use std::borrow::Cow;
use std::io::Write;

use anyhow::Result;
use breccia_command::payload::{from_base64, to_base64};
use breccia_types::{Slot, TableKind, TableOptions, Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// A row as it is exported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportedRow {
    /// The key.
    pub key: Bytes,
    /// The value, state or deletion.
    pub content: Content,
    /// The timestamp of the version, in a versioned table or of a Redis collection.
    pub version: Option<Timestamp>,
    /// The expiry time, if the row has one.
    pub expires_at: Option<Timestamp>,
}

/// What a row holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// A value.
    Value(Bytes),
    /// The encoded state of a monoid table's row.
    State(Bytes),
    /// A deletion: the row does not exist from this version on.
    Deleted,
}

impl Content {
    /// Bytes of the value or state.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Value(bytes) | Self::State(bytes) => bytes,
            Self::Deleted => &[],
        }
    }
}

/// The JSON structure of a line.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Form<'a> {
    /// The timestamp and the slot of a change, in the lines of `breccia changes`.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    at: Option<i64>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    slot: Option<u16>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    key_base64: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    value: Option<&'a RawValue>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    value_base64: Option<Cow<'a, str>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    state_base64: Option<Cow<'a, str>>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    deleted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<i64>,
}

impl ExportedRow {
    /// Writes the row as a line.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn write(&self, out: impl Write) -> Result<()> {
        self.write_change(None, out)
    }

    /// Writes the row as a line, with the timestamp and the slot of its change if they are given.
    ///
    /// # Errors
    /// If the output cannot be written.
    pub fn write_change(
        &self,
        change: Option<(Timestamp, Slot)>,
        mut out: impl Write,
    ) -> Result<()> {
        let key = std::str::from_utf8(&self.key).ok();
        let (value, state) = match &self.content {
            Content::Value(value) => (Some(value), None),
            Content::State(state) => (None, Some(state)),
            Content::Deleted => (None, None),
        };
        let text = value.and_then(|value| std::str::from_utf8(value).ok());
        let embedded =
            text.filter(|text| change.is_some() || !looks_like_bytes(text)).and_then(inlined);
        let quoted = match text {
            Some(text) if embedded.is_none() => {
                Some(RawValue::from_string(serde_json::to_string(text)?)?)
            }
            _ => None,
        };
        let encoded = if text.is_none() { value } else { None };
        let form = Form {
            at: change.map(|(at, _)| at.as_micros()),
            slot: change.map(|(_, slot)| slot.get()),
            key: key.map(Cow::Borrowed),
            key_base64: key.is_none().then(|| Cow::Owned(to_base64(&self.key))),
            value: embedded.or(quoted.as_deref()),
            value_base64: encoded.map(|value| Cow::Owned(to_base64(value))),
            state_base64: state.map(|state| Cow::Owned(to_base64(state))),
            deleted: self.content == Content::Deleted,
            version: self.version.map(Timestamp::as_micros),
            expires_at: self.expires_at.map(Timestamp::as_micros),
        };
        serde_json::to_writer(&mut out, &form)?;
        out.write_all(b"\n")?;
        Ok(())
    }

    /// Parses a line.
    ///
    /// # Errors
    /// The reason why the line is invalid.
    pub fn read(line: &str) -> Result<Self, String> {
        let form: Form<'_> = serde_json::from_str(line).map_err(|error| error.to_string())?;
        let key = match (form.key, form.key_base64) {
            (Some(key), None) => Bytes::from(key.into_owned()),
            (None, Some(key)) => from_base64(&key).map_err(|error| error.to_string())?,
            _ => return Err("the row must have either \"key\" or \"key_base64\"".to_owned()),
        };
        let content = match (form.value, form.value_base64, form.state_base64, form.deleted) {
            (Some(value), None, None, false) => Content::Value(value_of(value)?),
            (None, Some(value), None, false) => {
                Content::Value(from_base64(&value).map_err(|error| error.to_string())?)
            }
            (None, None, Some(state), false) => {
                Content::State(from_base64(&state).map_err(|error| error.to_string())?)
            }
            (None, None, None, true) => Content::Deleted,
            _ => {
                return Err("the row must have exactly one of \"value\", \"value_base64\", \
                            \"state_base64\" and \"deleted\""
                    .to_owned());
            }
        };
        Ok(Self {
            key,
            content,
            version: form.version.map(Timestamp::from_micros),
            expires_at: form.expires_at.map(Timestamp::from_micros),
        })
    }
}

/// The bytes that a JSON value in a line stands for.
fn value_of(value: &RawValue) -> Result<Bytes, String> {
    if value.get().starts_with('"') {
        let text: String = serde_json::from_str(value.get()).map_err(|error| error.to_string())?;
        return Ok(Bytes::from(text));
    }
    Ok(Bytes::copy_from_slice(value.get().as_bytes()))
}

/// Whether a document has the form in which REST encodes bytes. An export writes such a document
/// as a string, because the REST import would decode it.
fn looks_like_bytes(text: &str) -> bool {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Encoded {
        #[serde(rename = "base64")]
        _text: String,
    }

    // The search spares most rows the cost of a parse error. A name can be written with escapes.
    text.starts_with('{')
        && (text.contains("base64") || text.contains("\\u00"))
        && serde_json::from_str::<Encoded>(text).is_ok()
}

/// The text as raw JSON, if it is a single-line object or array that can be embedded in a line.
pub(crate) fn inlined(text: &str) -> Option<&RawValue> {
    let brackets = (text.starts_with('{') && text.ends_with('}'))
        || (text.starts_with('[') && text.ends_with(']'));
    if !brackets || text.contains(['\n', '\r']) {
        return None;
    }
    serde_json::from_str(text).ok()
}

/// Whether the rows of a table can have expiry times of their own.
const fn has_expiry_times(options: &TableOptions) -> bool {
    match options.kind {
        TableKind::Plain => true,
        TableKind::Monoid(_) => options.ttl.is_some(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(key: &'static [u8], value: &'static [u8]) -> String {
        let row = ExportedRow {
            key: Bytes::from_static(key),
            content: Content::Value(Bytes::from_static(value)),
            version: Some(Timestamp::from_micros(7)),
            expires_at: None,
        };
        let mut out = Vec::new();
        row.write(&mut out).expect("writes");
        let line = String::from_utf8(out).expect("UTF-8");
        assert!(line.ends_with('\n') && line.matches('\n').count() == 1, "{line}");
        assert_eq!(ExportedRow::read(&line).as_ref(), Ok(&row));
        line
    }

    #[test]
    fn every_value_comes_back_byte_for_byte() {
        for value in [
            &b"{\"a\": 1.50, \"a\":2 }"[..],
            b"[1, 2]",
            b"{\"a\":\n1}",
            b"{not json}",
            b" {\"a\":1}",
            b"text",
            b"5",
            b"null",
            b"\"quoted\"",
            b"",
            b"\xff\x00",
            b"line\nbreak\r",
            b"{\"deep\":1e999}",
        ] {
            line(b"k", value);
            line(b"\xfe", value);
        }
    }

    #[test]
    fn states_of_monoids_come_back_as_states() {
        let row = ExportedRow {
            key: Bytes::from_static(b"k"),
            content: Content::State(Bytes::from_static(b"{}")),
            version: None,
            expires_at: Some(Timestamp::from_micros(9)),
        };
        let mut out = Vec::new();
        row.write(&mut out).expect("writes");
        let line = String::from_utf8(out).expect("UTF-8");
        assert_eq!(line, "{\"key\":\"k\",\"state_base64\":\"e30=\",\"expires_at\":9}\n");
        assert_eq!(ExportedRow::read(&line), Ok(row));
    }

    #[test]
    fn deletions_come_back_as_deletions() {
        let row = ExportedRow {
            key: Bytes::from_static(b"k"),
            content: Content::Deleted,
            version: Some(Timestamp::from_micros(9)),
            expires_at: None,
        };
        let mut out = Vec::new();
        row.write(&mut out).expect("writes");
        let line = String::from_utf8(out).expect("UTF-8");
        assert_eq!(line, "{\"key\":\"k\",\"deleted\":true,\"version\":9}\n");
        assert_eq!(ExportedRow::read(&line), Ok(row));
    }

    #[test]
    fn documents_stand_in_the_line_as_they_are() {
        assert_eq!(
            line(b"k", b"{\"a\": 1}"),
            "{\"key\":\"k\",\"value\":{\"a\": 1},\"version\":7}\n"
        );
        assert_eq!(line(b"k", b"5"), "{\"key\":\"k\",\"value\":\"5\",\"version\":7}\n");
    }

    #[test]
    fn a_line_of_another_form_is_refused() {
        for text in [
            "{}",
            "{\"key\":\"a\"}",
            "{\"value\":1}",
            "{\"key\":\"a\",\"value\":1,\"more\":2}",
            "{\"key\":\"a\",\"value\":1,\"deleted\":true}",
            "{\"key\":\"a\",\"value\":null}",
            "{\"key\":\"a\",\"key_base64\":\"YQ==\",\"value\":1}",
            "[1]",
            "",
        ] {
            assert!(ExportedRow::read(text).is_err(), "{text}");
        }
    }
}
