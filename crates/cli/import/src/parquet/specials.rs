//! Rejects the floats and dates that their columns cannot hold, unless `--null` names them.

use breccia_client::{Column, ColumnType};
use breccia_transfer::exported::parquet::text_of;

use crate::schema::Schema;

/// The checks for the rows of one file.
pub(super) struct Specials {
    /// The columns that can have such values, each with its position.
    checked: Vec<(usize, Column)>,
    nulls: Vec<String>,
}

impl Specials {
    /// `names` has all columns of the file, and `stored` their names in the table.
    pub(super) fn of(
        columns: &[Column],
        names: &[String],
        stored: &[String],
        schema: &Schema,
        is_typed: bool,
    ) -> Self {
        use ColumnType::{Date, Float, Json, Text, Timestamp};
        let checked = columns.iter().filter_map(|column| {
            let at = names.iter().position(|name| *name == column.name)?;
            let is_kept = matches!(schema.type_in_table(stored.get(at)?), Some(Text | Json));
            // An export has the dates that its table had.
            let is_date = matches!(column.column_type, Date | Timestamp) && !schema.is_export;
            let is_finite = column.column_type == Float && !is_typed;
            (!is_kept && (is_date || is_finite)).then(|| (at, column.clone()))
        });
        Self { checked: checked.collect(), nulls: schema.nulls.clone() }
    }

    pub(super) const fn has_nulls(&self) -> bool {
        !self.nulls.is_empty()
    }

    /// Replaces the missing values of a row with null, or returns the reason to reject it.
    pub(super) fn check(&self, values: &mut [&[u8]]) -> Result<(), String> {
        for null in &self.nulls {
            let missing = values.iter_mut().filter(|it| text_of(it).is_some_and(|it| it == *null));
            missing.for_each(|value| *value = b"null");
        }
        for (at, Column { name, column_type, .. }) in &self.checked {
            // NaN, the infinities and years without four digits are strings without a first digit.
            if let Some(json @ [b'"', first, ..]) = values.get(*at).copied()
                && !first.is_ascii_digit()
            {
                let text = text_of(json).unwrap_or_default();
                return Err(format!(
                    "{text} does not fit column {name}, which is {column_type}; to read it as null, \
                     use --null='{text}'; to keep it, declare the column as text"
                ));
            }
        }
        Ok(())
    }
}
