//! The file `_SUCCESS`, which marks an export as complete.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::index::definitions::IndexDefinition;

/// The contents of the file `_SUCCESS`.
#[derive(Serialize, Deserialize)]
pub struct Summary {
    /// The names of the files.
    pub files: Vec<String>,
    /// The number of rows in all files.
    pub rows: u64,
    /// The share of the table that is exported, unless that is all of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<Share>,
    /// The JSON of the table's [definition](super::definition).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition: Option<Box<RawValue>>,
    /// The indexes of the table, in the exports of releases that wrote no definition.
    #[serde(default, skip_serializing)]
    pub indexes: Vec<IndexDefinition>,
}

/// One of the parts that together make up an export.
#[derive(Serialize, Deserialize)]
pub struct Share {
    /// The value of `--part`.
    pub part: String,
    /// The ID of the table, which changes when the table is replaced.
    pub table_id: u32,
    /// The value of `--prefix`.
    pub prefix_base64: String,
}
