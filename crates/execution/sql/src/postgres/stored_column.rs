//! Reads one column of a stored row as a query would, for passes over untyped tables.

use breccia_lookup::{Decoder, Field};
use breccia_postgres_values::{Error, Result, SqlState, Type, Value};
use breccia_store::RowRef;
use breccia_types::Table;

/// Reads `_key`, `_value`, a declared column of an untyped table, or a number in a monoid's state.
#[derive(Debug)]
pub struct StoredColumn {
    name: String,
    /// `None` if the table no longer has the column.
    decoder: Option<Decoder>,
}

impl StoredColumn {
    /// Creates a reader for the column that had this name and type when a statement was analyzed.
    #[must_use]
    pub fn new(table: &Table, name: &str, ty: Type) -> Self {
        let field = Field::untyped(table, name).filter(|field| {
            field.ty() == ty && !matches!(field, Field::Version | Field::RedisType)
        });
        let decoder = field.map(|field| Decoder::new(table.id, [field].into(), None));
        Self { name: name.to_owned(), decoder }
    }

    /// Returns the column's value in a row.
    ///
    /// # Errors
    /// The row does not fit the column, or the table no longer has that column.
    pub fn read(&mut self, key: &[u8], value: &[u8]) -> Result<Value> {
        let Some(decoder) = &mut self.decoder else {
            let message = format!("column \"{}\" has changed since the statement began", self.name);
            return Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message));
        };
        Ok(decoder.decode(RowRef { key, value, version: None })?.pop().unwrap_or_default())
    }
}
