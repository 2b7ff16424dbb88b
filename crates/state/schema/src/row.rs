//! Writes rows as JSON objects.

use crate::json::quoted;
use crate::{Column, Error, Result, Schema, Value};

/// Writes the rows of one schema. Nulls are explicit, so that a new column's default, which fills
/// absent members, never replaces one.
#[derive(Clone, Debug)]
pub struct RowEncoder {
    columns: Vec<Column>,
    /// The text before each value, such as `,"name":`.
    leads: Vec<String>,
}

impl RowEncoder {
    /// Creates an encoder.
    pub fn new(schema: &Schema) -> Self {
        let leads = schema.columns.iter().enumerate().map(|(position, column)| {
            format!("{}{}:", if position == 0 { "" } else { "," }, quoted(&column.name))
        });
        Self { columns: schema.columns.clone(), leads: leads.collect() }
    }

    /// Appends a row that has a value for each column. Applies modifiers, but tests no constraint.
    pub fn encode(&self, row: &[Value], out: &mut String) -> Result<()> {
        self.encode_with(out, |position, column, out| column.encode(value_at(row, position)?, out))
    }

    /// Appends a row. `write` appends the JSON value of the column at each position.
    pub fn encode_with(
        &self,
        out: &mut String,
        mut write: impl FnMut(usize, &Column, &mut String) -> Result<()>,
    ) -> Result<()> {
        out.push('{');
        for (position, (column, lead)) in self.columns.iter().zip(&self.leads).enumerate() {
            out.push_str(lead);
            write(position, column, out)?;
        }
        out.push('}');
        Ok(())
    }
}

pub(crate) fn value_at(values: &[Value], position: usize) -> Result<&Value> {
    values.get(position).ok_or_else(|| Error::internal("a column or an argument is missing"))
}
