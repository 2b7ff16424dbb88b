//! Converts between the columns of Parquet files and JSON values.

mod encode;
mod hints;
mod read;
mod write;

pub use read::{Reader, is_parquet};
pub use write::{Cell, FieldType, Writer};

/// The key, in the metadata of a file, of the JSON array that names the columns with JSON text.
const JSON_COLUMNS: &str = "breccia.json_columns";
/// The key, in the metadata of an export, of the definition of its table.
const DEFINITION: &str = "breccia.definition";
