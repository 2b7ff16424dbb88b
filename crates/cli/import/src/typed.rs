//! Reads files for a typed table, whose node supplies the keys, defaults and identities.

use breccia_client::{ColumnType, TableOptions, TableSchema};
use breccia_command::exit::Failure;
use breccia_transfer::exported::csv::KEY;
use breccia_transfer::exported::{Content, ExportedRow};
use breccia_types::export::is_definition;

use super::Import;
use super::format::{Format, export_delimiter};
use super::keys::Keys;
use super::schema::Schema;

impl Import {
    /// Returns the rules for the files. They widen no type.
    pub(super) fn typed_schema(
        &self,
        options: &TableOptions,
        typed: &TableSchema,
    ) -> Result<Schema, Failure> {
        let mut schema =
            Schema { is_typed: true, is_export: false, ..self.schema(options.columns.clone()) };
        for (column, declared) in schema.columns.iter_mut().zip(&typed.columns) {
            let is_string = declared.sql_type == "text" || declared.sql_type.contains("char");
            if matches!(declared.sql_type.as_str(), "json" | "jsonb") {
                schema.json_columns.push(column.name.clone());
            }
            let has_zone = declared.sql_type.ends_with(" with time zone");
            if declared.sql_type == "real"
                || column.column_type == ColumnType::Timestamp && !has_zone
            {
                schema.narrow.insert(column.name.clone());
            }
            if column.column_type == ColumnType::Json {
                // The node parses the text of a field, as for the other types that only it knows.
                column.column_type = ColumnType::Text;
            } else if column.column_type != ColumnType::Text || is_string {
                schema.fixed.insert(column.name.clone());
            } else if declared.sql_type.starts_with("numeric") {
                schema.numerics.insert(column.name.clone());
            }
        }
        if typed.primary_key == [KEY] {
            return Ok(schema);
        }
        if !typed.primary_key.is_empty() && self.key.is_some() && self.key != options.key_template {
            return Err(Failure::usage(format!(
                "table {:?} takes its keys from its primary key ({}): omit --key",
                self.table,
                typed.primary_key.join(", ")
            )));
        }
        schema.primary_key = Some(Keys::provisional(&typed.primary_key, self.version.clone()));
        Ok(schema)
    }

    /// The first given option that cannot apply to an export.
    pub(super) fn option_for_keyed_files(&self) -> Option<&'static str> {
        let options = [
            self.no_header.then_some("--no-header"),
            (!self.columns.is_empty()).then_some("--columns"),
            self.layout.no_quotes.then_some("--no-quotes"),
            self.decimal.map(|_| "--decimal"),
            (!self.nulls.is_empty()).then_some("--null"),
            self.drop_padding.then_some("--drop-padding"),
            self.strict_types.then_some("--strict-types"),
        ];
        options.into_iter().flatten().next()
    }
}

impl Schema {
    /// Returns the keys for a text that begins with `first`, unless it is an export.
    pub(super) fn keys_of_text(&self, format: Format, first: &[u8]) -> Option<Keys> {
        let keys = self.primary_key.as_ref()?;
        let is_export = match format {
            Format::Ndjson => self.is_exported_line(first.split(|byte| *byte == b'\n').next()?),
            _ => export_delimiter(first).is_some(),
        };
        (!is_export).then(|| keys.clone())
    }

    /// The line may have been cut short.
    fn is_exported_line(&self, line: &[u8]) -> bool {
        if is_definition(line) {
            return true;
        }
        let line = String::from_utf8_lossy(line);
        let row = ExportedRow::read(&line);
        if self.type_in_table("key").is_none() {
            return row.is_ok() || line.starts_with("{\"key\":");
        }
        // The table's own rows look like an export, in which the value has this column again.
        line.starts_with("{\"key\":")
            && line.contains("\"value\":{")
            && line.matches("\"key\":").count() > 1
            || row.is_ok_and(|row| row.content == Content::Deleted)
                && self.type_in_table("deleted").is_none()
    }
}
