//! Redis collections as the command line sees them: rows with a version, and their JSON parts.

use anyhow::Result;
use breccia_client::{Row, Timestamp};
use breccia_store::collection::json;
use breccia_types::redis::Database;
use serde::Deserialize;
use serde_json::value::RawValue;

/// A page of the members of a collection.
#[derive(Debug, Deserialize)]
pub struct Part<'a> {
    /// The version of the collection, in microseconds since 1970.
    pub version: i64,
    /// The members, as JSON.
    #[serde(borrow)]
    pub members: Vec<&'a RawValue>,
}

impl<'a> Part<'a> {
    /// Parses the JSON of a part.
    pub fn read(part: &'a [u8]) -> Result<Self> {
        Ok(serde_json::from_slice(part)?)
    }
}

/// Whether a table stores a Redis database.
pub fn is_redis(table: &str) -> bool {
    Database::named(table).is_some()
}

/// Whether a row of this table is a collection whose members must be read separately.
pub fn omits_members(table: &str, row: &Row) -> bool {
    row.version.is_some() && is_redis(table) && !json::has_members(&row.value)
}

/// Whether an exported value with this version is one of the parts of a large collection.
pub fn is_part(value: &[u8], version: Timestamp) -> bool {
    json::kind_of(value).is_some_and(|kind| {
        let (kind, version) = (kind.name(), version.as_micros());
        value
            .starts_with(format!(r#"{{"type":"{kind}","version":{version},"members":["#).as_bytes())
    })
}
