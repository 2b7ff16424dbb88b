//! Restores the arrays and objects of a JSON column, which a query has returned as text.

use breccia_transfer::exported::parquet::text_of;
use serde_json::value::RawValue;

/// The conversion of one column.
#[derive(Default)]
pub(super) struct Restore {
    count: u64,
}

impl Restore {
    /// Returns the JSON that must replace a value, if any.
    pub(super) fn convert(&mut self, json: &[u8]) -> Option<Vec<u8>> {
        let text = text_of(json).filter(|text| text.starts_with(['[', '{']))?;
        let nested: &RawValue = serde_json::from_str(&text).ok()?;
        self.count += 1;
        Some(nested.get().replace(['\n', '\r'], " ").into())
    }

    pub(super) fn note(&self, column: &str) -> String {
        format!(
            "column {column} is json, but the file has text: arrays and objects are parsed ({} in \
             total), and any other values are stored as strings",
            self.count
        )
    }
}
