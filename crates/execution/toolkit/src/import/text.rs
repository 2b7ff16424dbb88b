//! Conversion between a service's stored rows and the text in which they are exported.
//!
//! An import accepts each key and each value in either form. An exact export uses the text form
//! only if the import would turn that text back into the stored row, so the two never disagree.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_ring::key::first_component;
use breccia_shard::RowFormat;
use breccia_shard::row_format::SCALAR_COLUMN;
use bytes::Bytes;
use prost::Message;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor};
use serde::de::IgnoredAny;
use serde_json::Value;

/// The parts of a row that an export returns as stored bytes if their text would not restore them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exact {
    /// Only keys. Values are always JSON, which omits the fields that this release does not know.
    Keys,
    /// Keys and values.
    Rows,
}

/// The text form of a table's rows.
pub(super) struct TextForm {
    display: Arc<dyn RowFormat>,
    /// The message of the values, unless the table is merged or the service has no descriptors.
    message: Option<MessageDescriptor>,
    /// Whether a value can contain a map, whose entries are displayed in a random order.
    has_maps: bool,
    exact: Exact,
}

impl TextForm {
    pub(super) fn new(
        display: Arc<dyn RowFormat>,
        message: Option<MessageDescriptor>,
        exact: Exact,
    ) -> Self {
        let has_maps = message.as_ref().is_some_and(|it| has_maps(it, &mut BTreeSet::new()));
        Self { display, message, has_maps, exact }
    }

    /// Converts a key in either form to the stored key.
    pub(super) fn stored_key(&self, given: &Bytes) -> Result<Bytes, &'static str> {
        let key = match self.display.show_key(given) {
            Some(_) => Some(given.clone()),
            None => str::from_utf8(given).ok().and_then(|it| self.read_key(it)).map(Bytes::from),
        };
        match key {
            None => Err("it does not match the table's key type; write its components with \
                         slashes between them, as `breccia export` does"),
            Some(key) if first_component(&key).is_empty() => {
                Err("its first component is empty, so no call could read the row")
            }
            Some(key) => Ok(key),
        }
    }

    /// Converts a value in either form to the stored value. Stored bytes are kept as they are,
    /// including the fields that this release does not know.
    pub(super) fn stored_value(&self, given: &Bytes) -> Result<Bytes, String> {
        let Some(message) = &self.message else { return Ok(given.clone()) };
        let name = message.full_name();
        if is_json(message, given) {
            let parsed = parse(message, given);
            return parsed.map_err(|error| format!("it is not a valid {name}: {error}"));
        }
        // Some words are valid protobuf, but consist only of unknown fields.
        let is_text = !given.is_empty() && !given.iter().any(u8::is_ascii_control);
        match DynamicMessage::decode(message.clone(), given.clone()) {
            Ok(decoded) if !is_text || decoded.fields().next().is_some() => Ok(given.clone()),
            _ => Err(format!("it is not a {name}, either as JSON or in its protobuf encoding")),
        }
    }

    /// Whether importing `text` results in a value that is equal to `stored`.
    fn restores(&self, text: &str, stored: &[u8]) -> bool {
        let Some(message) = self.message.as_ref().filter(|it| is_json(it, text.as_bytes())) else {
            return false;
        };
        let decode = |value: &[u8]| DynamicMessage::decode(message.clone(), value).ok();
        // Equal messages can be encoded with their fields in different orders.
        parse(message, text.as_bytes()).is_ok_and(|value| {
            value == stored || decode(&value).is_some_and(|value| Some(value) == decode(stored))
        })
    }
}

impl RowFormat for TextForm {
    fn show_key(&self, key: &[u8]) -> Option<String> {
        let text = self.display.show_key(key)?;
        let restored = self.stored_key(&Bytes::copy_from_slice(text.as_bytes()));
        restored.is_ok_and(|restored| restored == key).then_some(text)
    }

    fn read_key(&self, text: &str) -> Option<Vec<u8>> {
        self.display.read_key(text)
    }

    fn show_value(&self, value: &[u8]) -> Option<String> {
        let mut text = self.display.show_value(value)?;
        if self.has_maps {
            let mut document: Value = serde_json::from_str(&text).ok()?;
            document.sort_all_objects();
            text = document.to_string();
        }
        (self.exact == Exact::Keys || self.restores(&text, value)).then_some(text)
    }
}

/// Whether a value is the JSON form of the message rather than its protobuf encoding. An encoding
/// starts with `{` only for a group, which proto3 lacks. The encodings of the well-known types,
/// whose JSON need not be an object, start with a control character or a space, or are not JSON.
fn is_json(message: &MessageDescriptor, value: &[u8]) -> bool {
    match value.first() {
        Some(b'{') => true,
        Some(first) if is_well_known(message) && first.is_ascii_graphic() => {
            serde_json::from_slice::<IgnoredAny>(value).is_ok()
        }
        _ => false,
    }
}

fn is_well_known(message: &MessageDescriptor) -> bool {
    message.package_name() == "google.protobuf"
}

/// Encodes the JSON form of a message. Unknown members are rejected, because they would be lost.
fn parse(message: &MessageDescriptor, text: &[u8]) -> Result<Bytes, serde_json::Error> {
    let mut reader = serde_json::Deserializer::from_slice(text);
    let parsed = match DynamicMessage::deserialize(message.clone(), &mut reader) {
        Ok(parsed) => reader.end().map(|()| parsed),
        Err(error) => parse_scalar_row(message, text).ok_or(error),
    };
    Ok(parsed?.encode_to_vec().into())
}

/// Parses a row whose only column holds a well-known type, such as `{"value":5}` from a CSV file.
fn parse_scalar_row(message: &MessageDescriptor, text: &[u8]) -> Option<DynamicMessage> {
    let mut row: serde_json::Map<String, Value> = serde_json::from_slice(text).ok()?;
    let value = row.remove(SCALAR_COLUMN).filter(|_| row.is_empty() && is_well_known(message))?;
    DynamicMessage::deserialize(message.clone(), value).ok()
}

fn has_maps(message: &MessageDescriptor, seen: &mut BTreeSet<String>) -> bool {
    seen.insert(message.full_name().to_owned())
        && message.fields().any(|field| match field.kind() {
            Kind::Message(inner) => field.is_map() || has_maps(&inner, seen),
            _ => false,
        })
}
