//! A line of an import, in the form of a REST scan or in that of `breccia export`.

use breccia_types::kv::Expiry;
use breccia_types::table::RowKind;
use breccia_types::{RequestError, TableOptions, Timestamp};
use bytes::Bytes;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::Mode;
use crate::http::command::RowCommand;
use crate::http::rest::extract::invalid;
use crate::http::rest::octets::{Octets, decode_base64};
use crate::http::rest::rows::{content, expiry};

/// One line of an import.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields key and value")]
pub(super) struct RowLine<'a> {
    key: Option<Octets>,
    key_base64: Option<String>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
    encoded_state: Option<Octets>,
    state_base64: Option<String>,
    ttl_ms: Option<u64>,
    expires_at_micros: Option<i64>,
    /// The expiry time in an export. It applies to plain tables, and to the states of a table that
    /// has a time to live.
    expires_at: Option<i64>,
    #[serde(alias = "version")]
    version_micros: Option<i64>,
    /// Deletes the row. In a versioned table, the row has no value from this version on.
    #[serde(default)]
    deleted: bool,
    /// Whether the line has a `presented` field. Scans of monoid tables write that field, and their
    /// `value` is then an encoded state.
    #[serde(default, rename = "presented", deserialize_with = "is_there")]
    is_presented: bool,
}

/// Returns true for a field with any value.
fn is_there<'de, D: Deserializer<'de>>(member: D) -> Result<bool, D::Error> {
    IgnoredAny::deserialize(member).map(|_| true)
}

impl RowLine<'_> {
    pub(super) fn key(&self, is_derived: bool) -> Result<Bytes, RequestError> {
        let key = either("key", self.key.clone(), self.key_base64.as_deref())?;
        let key = key.map(|key| key.0).or((is_derived && !self.deleted).then(Bytes::new));
        key.ok_or_else(|| invalid("line", "missing field `key`".to_owned()))
    }

    pub(super) fn into_command(
        self,
        key: Bytes,
        mode: Mode,
        options: &TableOptions,
        default_expiry: Option<Expiry>,
    ) -> Result<RowCommand, RequestError> {
        let version = self.version_micros.map(Timestamp::from_micros);
        let value = self.value.map(value_of).transpose()?;
        let mut value = either("value", value, self.value_base64.as_deref())?;
        let mut state = either("encoded_state", self.encoded_state, self.state_base64.as_deref())?;
        if self.expires_at.is_some() && self.expires_at_micros.is_some() {
            let reason = "specify expires_at or expires_at_micros, not both";
            return Err(invalid("expires_at", reason.to_owned()));
        }
        let follows_table = options.kind.row_kind() != RowKind::Plain
            && (version.is_some() || state.is_some() && options.ttl.is_none());
        let expires_at = self.expires_at_micros.or(self.expires_at.filter(|_| !follows_table));
        if self.deleted {
            if mode == Mode::Merge {
                return Err(invalid("deleted", "a deletion cannot be merged".to_owned()));
            }
            if value.is_some() || state.is_some() || self.ttl_ms.is_some() || expires_at.is_some() {
                let reason = "a deletion may have only a key and a version";
                return Err(invalid("deleted", reason.to_owned()));
            }
            return Ok(RowCommand::Delete { key, version });
        }
        if self.is_presented && state.is_none() {
            state = value.take();
        }
        let content = content("value", value, state)?;
        if mode == Mode::Merge {
            return Ok(RowCommand::Merge { key, content });
        }
        let expiry = expiry(self.ttl_ms, expires_at)?.or(default_expiry);
        Ok(RowCommand::Put { key, content, expiry, version })
    }
}

/// Returns the bytes of a field that an export writes under another name if they are not text.
fn either(
    name: &'static str,
    plain: Option<Octets>,
    base64: Option<&str>,
) -> Result<Option<Octets>, RequestError> {
    match (plain, base64) {
        (plain, None) => Ok(plain),
        (None, Some(text)) => decode_base64(text).map(Some).map_err(|why| invalid(name, why)),
        (Some(_), Some(_)) => {
            Err(invalid(name, "specify this field or its base64 form, not both".to_owned()))
        }
    }
}

/// A string and `{"base64": "…"}` stand for their bytes. Any other JSON is stored as it is written.
fn value_of(value: &RawValue) -> Result<Octets, RequestError> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Encoded {
        base64: String,
    }

    let text = value.get();
    if text.starts_with('"') {
        return serde_json::from_str(text).map_err(|error| invalid("value", error.to_string()));
    }
    if text.starts_with('{')
        && let Ok(encoded) = serde_json::from_str::<Encoded>(text)
    {
        return decode_base64(&encoded.base64).map_err(|why| invalid("value", why));
    }
    Ok(Octets(Bytes::copy_from_slice(text.as_bytes())))
}
