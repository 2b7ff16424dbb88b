//! Creates a table from the definition in an export, or checks that an existing one can hold it.

use std::collections::HashSet;

use breccia_client::{Column, ColumnType, Table, TableKind, TableOptions};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_files::Input;
use breccia_schema::{Check, quote_identifier};
use breccia_transfer::exported::definition::Definition;
use breccia_transfer::index::definitions::{self, IndexDefinition};
use breccia_transfer::replace;
use breccia_transfer::table::fixed_columns;
use breccia_types::sql_name::SqlName;
use serde_json::Value;

use super::replacement::read_summary;
use super::table::{self, RowForm, merge_columns};

/// The number of decimal digits that a float preserves.
const FLOAT_DIGITS: u8 = 15;

/// The table that an import creates. It is empty if the table exists.
#[derive(Default)]
pub(super) struct Creation {
    pub(super) options: Option<TableOptions>,
    export: Option<Definition>,
    /// The indexes to create once the rows are written.
    pub(super) indexes: Vec<IndexDefinition>,
    /// The checks that the exported rows may violate, which are also added afterward.
    unvalidated: Vec<Check>,
}

impl Creation {
    /// Chooses the table for these rows, or checks that the existing one can hold them. `listed`
    /// are the indexes of an export that has no definition.
    pub(super) async fn plan(
        server: &Server,
        name: &str,
        existing: Option<&TableOptions>,
        (form, exports): (Option<RowForm>, Vec<Definition>),
        listed: Vec<IndexDefinition>,
    ) -> Result<Self, Failure> {
        let options = match exports.as_slice() {
            [] => table::to_create(name, existing, form)?,
            exports => to_create(server, name, existing, exports).await?,
        };
        let mut export = exports.into_iter().next();
        let mut indexes = export.as_ref().map_or(listed, |export| export.indexes.clone());
        let typed = export.as_ref().and_then(|export| export.typed.as_ref());
        if typed.is_some() {
            let uniques = names_in(typed, "/schema/uniques");
            indexes.retain(|index| index.implied_by().is_none_or(|name| uniques.contains(&name)));
        }
        if options.is_none() {
            definitions::report_missing(server, name, &indexes).await;
            return Ok(Self::default());
        }
        for key in names_in(typed, "/schema/foreign_keys") {
            definitions::report_unlinked(name, key);
        }
        let typed = export.as_mut().and_then(|export| export.typed.as_mut());
        let unvalidated = typed.map_or(Ok(Vec::new()), take_unvalidated)?;
        Ok(Self { options, export, indexes, unvalidated })
    }

    /// Adds the checks that the table was created without, if it has been kept.
    pub(super) async fn add_checks(&self, server: &Server, name: &str) -> Result<(), Failure> {
        let SqlName { database, schema, name } = SqlName::of(name);
        let table = [&database, &schema, &name].map(|part| quote_identifier(part)).join(".");
        for Check { name: check, sql, .. } in &self.unvalidated {
            let check = quote_identifier(check);
            let statement = format!(
                "alter table if exists {table} add constraint {check} check ({sql}) not valid"
            );
            server.ask(server.execute(statement)).await?;
        }
        Ok(())
    }

    /// Whether the table gets the definition of an export, which its rows must not change.
    pub(super) const fn is_copy(&self) -> bool {
        self.export.is_some()
    }

    /// Creates the table, unless it exists.
    pub(super) async fn create(&self, server: &Server, name: &str) -> Result<(), Failure> {
        let Some(options) = &self.options else { return Ok(()) };
        if let Some(typed) = self.export.as_ref().and_then(|export| export.typed.as_ref()) {
            let creating = server.create_from_schema(name, options, typed.to_string());
            return server.ask(creating).await.map(drop);
        }
        server.ask(server.create_table(name, options.clone())).await?;
        let Some(export) = &self.export else { return Ok(()) };
        record_inferred(server, name, export).await
    }

    /// Creates the staged copy of the table, whether or not the table exists.
    pub(super) async fn stage(
        &self,
        server: &Server,
        name: &str,
        discard: bool,
    ) -> Result<Table, Failure> {
        let staged = replace::stage(server, name, self.options.as_ref(), discard).await?;
        let copy = staged.description();
        match &self.export {
            Some(Definition { typed: Some(typed), .. }) => {
                server.ask(server.restore_schema(name, copy.id, Some(typed.to_string()))).await?;
            }
            Some(export) => record_inferred(server, &copy.name, export).await?,
            None => {}
        }
        Ok(staged)
    }
}

/// Returns the names in a list within the exported definition of a typed table.
fn names_in<'a>(typed: Option<&'a Value>, list: &str) -> Vec<&'a str> {
    let items = typed.and_then(|typed| typed.pointer(list)?.as_array());
    items.into_iter().flatten().filter_map(|item| item.get("name")?.as_str()).collect()
}

/// Removes the checks that are `not valid` from the exported definition of a typed table.
fn take_unvalidated(typed: &mut Value) -> Result<Vec<Check>, Failure> {
    let checks = typed.pointer_mut("/schema/checks").and_then(Value::as_array_mut);
    let is_unvalidated = |check: &mut Value| check.get("is_not_valid") == Some(&Value::Bool(true));
    let taken = checks.into_iter().flat_map(|all| all.extract_if(.., is_unvalidated));
    let checks: Vec<Check> = serde_json::from_value(taken.collect())
        .map_err(|error| Failure::fix(format!("the export has an unreadable check: {error}")))?;
    match checks.iter().find(|check| !stays_enclosed(&check.sql)) {
        Some(Check { name, .. }) => Err(Failure::fix(format!(
            "check {name:?} of the export is not one expression: export the table again"
        ))),
        None => Ok(checks),
    }
}

/// Whether SQL that is put between parentheses cannot close them, and so add to its statement.
///
/// Comments, dollar quotes and escape strings could hide a quote from this test. A node never prints
/// them in a check, so they are rejected.
fn stays_enclosed(sql: &str) -> bool {
    let mut depth = 0_usize;
    let mut quote = None;
    let mut previous = ' ';
    for next in sql.chars() {
        match (quote, previous, next) {
            (Some(open), ..) => quote = quote.filter(|_| next != open),
            (_, _, ';' | '$') | (_, '-', '-') | (_, '/', '*') | (_, 'e' | 'E', '\'') => {
                return false;
            }
            (_, _, '\'' | '"') => quote = Some(next),
            (_, _, '(') => depth += 1,
            (_, _, ')') if depth == 0 => return false,
            (_, _, ')') => depth -= 1,
            _ => {}
        }
        previous = next;
    }
    depth == 0 && quote.is_none()
}

/// Returns the definition in the file `_SUCCESS` of a part, which is the only place for it in CSV.
pub(super) fn beside(input: &Input) -> Result<Option<Definition>, Failure> {
    let marker = input.marker.as_deref().filter(|_| input.is_part());
    let summary = marker.and_then(|marker| read_summary(marker).ok()?);
    let json = summary.and_then(|summary| summary.definition);
    json.map(|json| Definition::read(json.get().as_bytes())).transpose()
}

/// Returns the options of the table to create for these exports, or checks the existing table.
async fn to_create(
    server: &Server,
    name: &str,
    existing: Option<&TableOptions>,
    exports: &[Definition],
) -> Result<Option<TableOptions>, Failure> {
    let Some(existing) = existing else {
        let [only] = exports else {
            return Err(Failure::fix(format!(
                "the files were exported with different definitions of their table: create table \
                 {name:?} first, for example by importing one of them"
            )));
        };
        return Ok(Some(only.options.clone()));
    };
    // A node checks each value of a typed table.
    let is_typed = server.ask_if_permitted(server.table_schema(name)).await?.is_some();
    let fixed = fixed_columns(server, name, existing).await?;
    for export in exports {
        check_kind(name, &existing.kind, &export.options.kind)?;
        if !is_typed {
            check_columns(name, &existing.columns, &fixed, &export.options.columns)?;
        }
    }
    Ok(None)
}

fn check_kind(name: &str, own: &TableKind, exported: &TableKind) -> Result<(), Failure> {
    if own == exported || (own, exported) == (&TableKind::Versioned, &TableKind::Plain) {
        return Ok(());
    }
    Err(Failure::fix(format!(
        "the exported table is {exported}, but table {name:?} is {own}: import the rows into a new \
         table, or into a {exported} table"
    )))
}

fn check_columns(
    name: &str,
    own: &[Column],
    fixed: &HashSet<String>,
    exported: &[Column],
) -> Result<(), Failure> {
    let merged = merge_columns(own, exported);
    for Column { name: column, column_type: wanted, .. } in exported {
        let Some((own, merged)) = own.iter().zip(&merged).find(|(own, _)| own.name == *column)
        else {
            continue;
        };
        // An import widens an inferred column only to a type that holds its values exactly.
        let may_widen = !fixed.contains(column)
            && matches!(merged.column_type, ColumnType::Decimal(_) | ColumnType::Timestamp);
        if !may_widen && !holds(own.column_type, *wanted) {
            return Err(Failure::fix(format!(
                "column {column} is {wanted} in the export, but {} in table {name:?}: change its \
                 type with `breccia table alter`, or export the table with --rows-only to check \
                 only the values",
                own.column_type
            )));
        }
    }
    Ok(())
}

/// Whether a column of one type holds every value of another.
fn holds(own: ColumnType, other: ColumnType) -> bool {
    use ColumnType::{Date, Decimal, Float, Integer, Json, Text, Timestamp};
    match (own, other) {
        (Json, _)
        | (Float | Decimal(_), Integer)
        | (Timestamp, Date)
        | (Text, Date | Timestamp) => true,
        (Float, Decimal(other)) => other.precision() <= FLOAT_DIGITS,
        (Decimal(own), Decimal(other)) => own.union(other) == Some(own),
        _ => own == other,
    }
}

/// Returns the columns that an import adds to those of its table: the exported ones instead of
/// those that it has `found`, so that undeclared fields remain undeclared.
pub(super) fn columns(
    exports: &[Definition],
    in_table: &[Column],
    found: Option<Vec<Column>>,
) -> Option<Vec<Column>> {
    // The columns of a typed table only approximate its types.
    if exports.is_empty() || exports.iter().any(|export| export.typed.is_some()) {
        return found;
    }
    let exported = exports.iter().map(|export| export.options.columns.clone());
    let mut columns = exported.reduce(|all, own| merge_columns(&all, &own))?;
    let has = |columns: &[Column], name: &str| columns.iter().any(|column| column.name == name);
    for column in found.into_iter().flatten() {
        if has(in_table, &column.name) && !has(&columns, &column.name) {
            columns.push(column);
        }
    }
    Some(columns).filter(|columns| !columns.is_empty())
}

async fn record_inferred(server: &Server, name: &str, export: &Definition) -> Result<(), Failure> {
    let TableOptions { columns, key_template, .. } = &export.options;
    if columns.is_empty() {
        return Ok(());
    }
    let inferred = export.inferred.clone();
    let recording = server.set_inferred_columns(name, columns, key_template.clone(), inferred);
    server.ask(recording).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_from_a_file_cannot_add_actions_to_its_statement() {
        for (sql, is_enclosed) in [
            ("((n > 0) AND (s <> ')''; --$'::text))", true),
            (r#"("a)""b" ~ '\d(')"#, true),
            ("true), drop column n, add check (true", false),
            ("true) not valid; drop table t; alter table u add check (true", false),
            ("true /* ( */), drop column n, add check (true /* ) */", false),
            ("true -- (\n), drop column n, add check (true -- )\n", false),
            ("s = $$($$), drop column n, add check (s = $$)$$", false),
            (r"s = e'\''), drop column n, add check (s = e'\''", false),
            ("(true", false),
            ("s = '", false),
        ] {
            assert_eq!(stays_enclosed(sql), is_enclosed, "{sql}");
        }
    }

    #[test]
    fn a_column_that_cannot_hold_the_exported_type_rejects_the_export() {
        let column = |text: &str| {
            let column_type = text.parse().expect("a type");
            [Column { name: "n".to_owned(), column_type, nullable: true }]
        };
        for (own, is_fixed, exported, fits) in [
            ("float", false, "decimal(20,2)", false),
            ("float", true, "decimal(9,2)", true),
            ("integer", false, "decimal(20,2)", true),
            ("integer", false, "float", false),
            ("integer", true, "decimal(20,2)", false),
            ("decimal(22,3)", true, "decimal(20,2)", true),
            ("decimal(20,1)", true, "decimal(20,2)", false),
            ("text", true, "integer", false),
        ] {
            let fixed = is_fixed.then(|| "n".to_owned()).into_iter().collect();
            let checked = check_columns("t", &column(own), &fixed, &column(exported));
            assert_eq!(checked.is_ok(), fits, "{own} {exported}");
        }
    }
}
