//! Serializers for the fields whose JSON form differs from their protobuf form.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Serialize, Serializer};

use crate::v1::{IndexState, Severity};

impl Severity {
    /// Returns the name of the severity, as shown in JSON and on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Info | Self::Unspecified => "info",
        }
    }
}

pub(crate) fn severity<S: Serializer>(number: &i32, to: S) -> Result<S::Ok, S::Error> {
    Severity::try_from(*number).unwrap_or_default().name().serialize(to)
}

pub(crate) fn index_state<S: Serializer>(number: &i32, to: S) -> Result<S::Ok, S::Error> {
    IndexState::try_from(*number).unwrap_or_default().name().serialize(to)
}

pub(crate) fn null_if_empty<S: Serializer>(text: &str, to: S) -> Result<S::Ok, S::Error> {
    Some(text).filter(|text| !text.is_empty()).serialize(to)
}

/// Embeds a JSON document that protobuf carries as text.
pub(crate) fn document<S: Serializer>(text: &Option<String>, to: S) -> Result<S::Ok, S::Error> {
    let document = text.as_deref().map(serde_json::from_str::<serde_json::Value>);
    document.transpose().map_err(serde::ser::Error::custom)?.serialize(to)
}

/// Writes bytes as a string if they are valid UTF-8, and as `{"base64": "..."}` otherwise.
pub(crate) fn octets<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => to.serialize_str(text),
        Err(_) => to.collect_map([("base64", STANDARD.encode(bytes))]),
    }
}

pub(crate) fn optional_octets<S: Serializer>(
    bytes: &Option<Bytes>,
    to: S,
) -> Result<S::Ok, S::Error> {
    match bytes {
        Some(bytes) => octets(bytes, to),
        None => to.serialize_none(),
    }
}

/// Writes an id as a string, because JavaScript would round the number.
pub(crate) fn digits<S: Serializer>(id: &u64, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(id)
}

/// Embeds JSON texts as they are, so that numbers keep their digits.
pub(crate) fn documents<S: Serializer>(texts: &[String], out: S) -> Result<S::Ok, S::Error> {
    let parsed: Result<Vec<&serde_json::value::RawValue>, _> =
        texts.iter().map(|text| serde_json::from_str(text)).collect();
    out.collect_seq(parsed.map_err(<S::Error as serde::ser::Error>::custom)?)
}
