//! Writes rows, packed or as JSON objects.

use crate::json::quoted;
use crate::packed::pack;
use crate::{Column, ColumnId, Error, Result, Schema, Value};

/// The room that is reserved for each value of a row.
const VALUE_BYTES: usize = 24;

/// Writes the rows of one schema.
#[derive(Clone, Debug)]
pub struct RowEncoder {
    columns: Vec<Column>,
    form: Form,
}

#[derive(Clone, Debug)]
enum Form {
    /// Has the text before each value, such as `,"name":`.
    Json(Vec<String>),
    /// Has the highest id.
    Packed(ColumnId),
}

impl RowEncoder {
    /// Creates an encoder for the form that the table stores.
    pub fn new(schema: &Schema) -> Self {
        if !schema.is_packed {
            return Self::json(schema);
        }
        Self { columns: schema.columns.clone(), form: Form::Packed(schema.last_column_id) }
    }

    /// Creates an encoder for the form that clients send.
    pub fn json(schema: &Schema) -> Self {
        let leads = schema.columns.iter().enumerate().map(|(position, column)| {
            format!("{}{}:", if position == 0 { "" } else { "," }, quoted(&column.name))
        });
        Self { columns: schema.columns.clone(), form: Form::Json(leads.collect()) }
    }

    /// Encodes a row that has a value for each column. Applies modifiers, but tests no constraint.
    pub fn encode(&self, row: &[Value]) -> Result<Vec<u8>> {
        self.encode_with(|position, column, out| column.encode(value_at(row, position)?, out))
    }

    /// Encodes a row. `write` appends the JSON value of the column at each position, which it may
    /// omit only in a packed row.
    pub fn encode_with(
        &self,
        mut write: impl FnMut(usize, &Column, &mut String) -> Result<()>,
    ) -> Result<Vec<u8>> {
        let mut out = String::with_capacity(VALUE_BYTES * self.columns.len());
        match &self.form {
            Form::Json(leads) => {
                out.push('{');
                for (position, (column, lead)) in self.columns.iter().zip(leads).enumerate() {
                    out.push_str(lead);
                    write(position, column, &mut out)?;
                }
                out.push('}');
                Ok(out.into_bytes())
            }
            Form::Packed(highest_id) => {
                let mut ends = Vec::with_capacity(highest_id.0.into());
                for (position, column) in self.columns.iter().enumerate() {
                    ends.resize(usize::from(column.id.0).saturating_sub(1), out.len());
                    write(position, column, &mut out)?;
                    ends.push(out.len());
                }
                ends.resize(highest_id.0.into(), out.len());
                Ok(pack(&out, &ends))
            }
        }
    }
}

pub(crate) fn value_at(values: &[Value], position: usize) -> Result<&Value> {
    values.get(position).ok_or_else(|| Error::internal("a column or an argument is missing"))
}
