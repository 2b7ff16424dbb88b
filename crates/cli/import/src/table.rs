//! Creates the table of an import, and declares its columns.

use std::collections::HashSet;

use breccia_client::{Code, Column, ColumnType, DecimalType, TableKind, TableOptions};
use breccia_command::client::Server;
use breccia_command::exit::Failure;
use breccia_transfer::table::{existing, fixed_columns, set_columns};
use breccia_types::table::live_name;

use super::schema::has_long_fraction;

/// The properties of imported rows that determine the kind of table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct RowForm {
    pub(super) has_versions: bool,
    /// Whether they are states of a monoid.
    pub(super) has_states: bool,
}

/// What an import does with the rows that its table had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// The rows remain, so the columns must still hold them.
    Adding,
    /// The rows are gone, so a column that they made `json` or a long decimal is inferred again.
    Replacing,
}

/// Whether a table with these options belongs to a service.
pub(super) async fn has_service(
    server: &Server,
    name: &str,
    options: &TableOptions,
) -> Result<bool, Failure> {
    // Every table of a service has such a rule.
    if !options.partition.has_components() {
        return Ok(false);
    }
    Ok(server.ask(server.table_owner(name)).await?.service.is_some())
}

/// The options of the table to create for these rows; `None` if the existing table can hold them.
pub(super) fn to_create(
    name: &str,
    existing: Option<&TableOptions>,
    rows: Option<RowForm>,
) -> Result<Option<TableOptions>, Failure> {
    let refuse = |reason: String| Err(Failure::fix(reason));
    let is_monoid = |kind: &TableKind| matches!(kind, TableKind::Monoid(_));
    match (existing.map(|options| &options.kind), rows) {
        (None, None) => refuse(format!(
            "the file has no rows, so the kind of table {name:?} cannot be determined: create it \
             with `breccia table create {name}`",
        )),
        (None, Some(rows)) if rows.has_states => refuse(format!(
            "the file contains states of a monoid table: create the table first with \
             `breccia table create {name} --monoid M`",
        )),
        (None, Some(rows)) => {
            let kind = if rows.has_versions { TableKind::Versioned } else { TableKind::Plain };
            Ok(Some(TableOptions { kind, ..TableOptions::default() }))
        }
        (Some(kind), Some(rows)) if rows.has_versions && *kind != TableKind::Versioned => {
            refuse(format!(
                "the rows have versions, but table {name:?} is {kind}: import them into a \
                 versioned table",
            ))
        }
        (Some(kind), Some(rows)) if is_monoid(kind) && !rows.has_states => refuse(format!(
            "table {name:?} is {kind}, but the file contains documents: import an export of a \
             monoid table, or merge rows with `breccia merge`",
        )),
        (Some(kind), Some(rows)) if rows.has_states && !is_monoid(kind) => refuse(format!(
            "the file contains states of a monoid table, but table {name:?} is {kind}"
        )),
        (Some(_), _) => Ok(None),
    }
}

/// Drops a table that this import has created, unless it has rows, so that a failure leaves
/// nothing.
pub(super) async fn drop_if_empty(server: &Server, name: &str) -> Result<(), Failure> {
    match server.rows_of(name).count().await {
        Ok(0) => server.ask(server.drop_table(name).keep_grants()).await?,
        Ok(_) => {}
        // Another client may have written rows in the meantime.
        Err(error) if error.code() == Some(Code::NotPermitted) => eprintln!(
            "the new table {name} was not removed, because checking that it is empty requires the \
             permission read; to remove it, run: breccia table drop {name} --keep-grants"
        ),
        Err(error) => return Err(server.failed(error)),
    }
    Ok(())
}

/// Widens the columns of a table to hold those of the file, and reports which change their type.
/// The rows are written by now, so a user who may not change the table gets a note, not an error.
/// A typed table stays as it is.
pub(super) async fn declare(
    server: &Server,
    name: &str,
    found: &[Column],
    key: Option<String>,
    load: Load,
) -> Result<(), Failure> {
    if server.ask_if_permitted(server.table_schema(name)).await?.is_some() {
        return Ok(());
    }
    // A user or another import may change the columns at any time, even while they are merged.
    let mut old = server.ask(server.table(name)).await?.description().options.clone();
    let columns = loop {
        let fixed = fixed_columns(server, name, &old).await?;
        let columns = columns_after(load, &old.columns, found, &fixed);
        let key = key.clone().or_else(|| old.key_template.clone());
        let Err(error) = set_columns(server, name, &old.columns, &columns, &fixed, key).await
        else {
            break columns;
        };
        if error.code() == Some(Code::NotPermitted) {
            if let Some(command) = alter_command(name, &old.columns, &columns) {
                eprintln!(
                    "the rows were written, but declaring their columns requires the permission \
                     manage; a user who has it can run: {command}"
                );
            }
            return Ok(());
        }
        match existing(server, name).await {
            Ok(Some(current)) if current.columns != old.columns => old = current,
            _ => return Err(server.failed(error)),
        }
    };
    report_types(&old.columns, &columns);
    if load == Load::Replacing {
        report_missing(name, &old.columns, found);
    }
    Ok(())
}

/// The columns of a table after a load. Those that are `fixed` keep their types.
fn columns_after(
    load: Load,
    old: &[Column],
    found: &[Column],
    fixed: &HashSet<String>,
) -> Vec<Column> {
    let mut columns = merge_columns(old, found);
    for (new, old) in columns.iter_mut().zip(old) {
        if fixed.contains(&old.name) {
            new.column_type = old.column_type;
        } else if load == Load::Replacing
            && (old.column_type == ColumnType::Json || has_long_fraction(old.column_type))
            && let Some(found) = found.iter().find(|found| found.name == old.name)
        {
            new.column_type = found.column_type;
        }
    }
    columns
}

fn report_types(old: &[Column], new: &[Column]) {
    for (Column { name, column_type: old, .. }, new) in old.iter().zip(new) {
        let new = new.column_type;
        match *old {
            old if old == new => {}
            old if old == ColumnType::Json || has_long_fraction(old) => {
                eprintln!("changed the type of column {name} from {old} to {new}");
            }
            old => eprintln!(
                "changed the type of column {name} to {new}, because it has values that are not \
                 {old}"
            ),
        }
        if has_long_fraction(new) && !has_long_fraction(*old) && *old != ColumnType::Json {
            eprintln!(
                "warning: products of column {name} can now overflow; if its new decimal places \
                 are rounding errors, declare it as {old} with `breccia table alter`, and import \
                 the file with --round"
            );
        }
    }
}

/// Warns of the columns that are absent or null in every row of a replacement.
fn report_missing(table: &str, old: &[Column], found: &[Column]) {
    let table = live_name(table).unwrap_or(table);
    for Column { name, .. } in old {
        if found.iter().all(|column| column.name != *name) {
            eprintln!(
                "warning: the new rows have no values in column {name}; if it is obsolete, remove \
                 it with `breccia table alter {table} --drop-column='{}'`",
                name.replace('\'', r"'\''")
            );
        }
    }
}

/// Returns a note on each column that becomes `json` only because a file disagrees with the earlier
/// ones.
pub(super) fn notes_on_disagreements(earlier: &[Column], own: &[Column]) -> Vec<String> {
    let note = |Column { name, column_type, .. }: &Column| {
        let other = earlier.iter().find(|column| column.name == *name)?.column_type;
        let becomes_json = ![other, *column_type].contains(&ColumnType::Json)
            && merge_types(other, *column_type) == ColumnType::Json;
        becomes_json.then(|| {
            format!(
                "column {name} is json, which queries sort as text, because it is {column_type} in \
                 this file and {other} in an earlier one"
            )
        })
    };
    own.iter().filter_map(note).collect()
}

/// The command that declares the columns which are new or have another type; `None` if none is.
fn alter_command(table: &str, old: &[Column], new: &[Column]) -> Option<String> {
    let is_declared = |column: &&Column| {
        old.iter().any(|old| old.name == column.name && old.column_type == column.column_type)
    };
    let options = new.iter().filter(|column| !is_declared(column)).map(|column| {
        let name = column.name.replace('\'', r"'\''");
        format!(" --column='{name}:{}'", column.column_type)
    });
    let options: String = options.collect();
    (!options.is_empty()).then(|| format!("breccia table alter {table}{options}"))
}

/// The columns of a table that has rows of both descriptions, the old ones first.
pub(super) fn merge_columns(old: &[Column], found: &[Column]) -> Vec<Column> {
    let mut merged = old.to_vec();
    for column in &mut merged {
        let other = found.iter().find(|other| other.name == column.name);
        column.nullable |= other.is_none_or(|other| other.nullable);
        if let Some(other) = other {
            column.column_type = merge_types(column.column_type, other.column_type);
        }
    }
    for column in found.iter().filter(|new| old.iter().all(|other| other.name != new.name)) {
        merged.push(Column { nullable: column.nullable || !old.is_empty(), ..column.clone() });
    }
    merged
}

/// The narrowest type that holds values of both.
fn merge_types(old: ColumnType, new: ColumnType) -> ColumnType {
    use ColumnType::{Date, Decimal, Float, Integer, Json, Text, Timestamp};
    let exact = |column_type| match column_type {
        Decimal(decimal) => Some(decimal),
        Integer => DecimalType::new(19, 0),
        _ => None,
    };
    match (old, new) {
        _ if old == new => old,
        (Integer | Float | Decimal(_), Integer | Float | Decimal(_)) => {
            exact(old).zip(exact(new)).and_then(|(old, new)| old.union(new)).map_or(Float, Decimal)
        }
        (Date | Timestamp, Date | Timestamp) => Timestamp,
        (Text | Date | Timestamp, Text | Date | Timestamp) => Text,
        _ => Json,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Asked, all};
    use super::*;

    fn column(name: &str, column_type: ColumnType, nullable: bool) -> Column {
        Column { name: name.to_owned(), column_type, nullable }
    }

    /// The kind of table that is created for a file, beside a table of the kind given.
    fn created(
        asked: Asked<'_>,
        text: &str,
        kind: Option<&str>,
    ) -> anyhow::Result<Option<TableKind>> {
        let kind = kind.map(|kind| kind.parse().expect("a kind"));
        let existing = kind.map(|kind| TableOptions { kind, ..TableOptions::default() });
        let rows = asked.open("a.ndjson", text)?;
        Ok(to_create("t", existing.as_ref(), rows.kind())?.map(|options| options.kind))
    }

    const ROW: &str = r#"{"a":1,"b":2}"#;

    #[test]
    fn an_absent_table_is_created_as_the_rows_need_it() {
        let plain = created(Asked::key("{a}"), ROW, None);
        assert_eq!(plain.expect("valid"), Some(TableKind::Plain));
        let versioned = created(Asked::key("{a}").version("b"), ROW, None);
        assert_eq!(versioned.expect("valid"), Some(TableKind::Versioned));
    }

    #[test]
    fn a_key_is_needed_unless_the_file_is_an_export() {
        let message = created(Asked::default(), ROW, None).expect_err("no key");
        assert!(message.to_string().contains("a, b"), "{message}");
        let export = created(Asked::default(), r#"{"key":"a","value":1}"#, None);
        assert_eq!(export.expect("an export"), Some(TableKind::Plain));
        let mut rows = Asked::default().open("a.json", r#"{"key":"a","value":1}"#).expect("valid");
        all(&mut *rows);
        assert_eq!(rows.columns(), None, "a value without members describes nothing");
    }

    #[test]
    fn a_file_without_rows_changes_no_table_and_makes_none() {
        assert!(created(Asked::default(), "", None).is_err());
        assert_eq!(created(Asked::default(), "", Some("versioned")).expect("nothing"), None);
        assert_eq!(Asked::default().open("a.ndjson", "").expect("nothing").columns(), None);
    }

    #[test]
    fn rows_that_do_not_fit_the_kind_of_the_table_are_refused() {
        let (keyed, export) = (Asked::key("{a}"), Asked::default());
        assert!(created(keyed.version("b"), ROW, Some("plain")).is_err());
        assert!(created(keyed, ROW, Some("monoid:sum:i64")).is_err());
        assert!(created(keyed, ROW, Some("versioned")).is_ok());
        let states = r#"{"key":"a","state_base64":"AA=="}"#;
        assert!(created(export, states, Some("plain")).is_err());
        assert!(created(export, states, None).is_err());
        assert!(created(export, states, Some("monoid:sum:i64")).is_ok());
    }

    #[test]
    fn the_rows_of_an_export_widen_the_description_that_the_table_has() {
        let text = r#"{"key":"a","value":{"a":1.5}}"#;
        let mut rows = Asked::default().open("a.ndjson", text).expect("an export");
        all(&mut *rows);
        let old = [column("a", ColumnType::Integer, false)];
        let merged = merge_columns(&old, &rows.columns().expect("columns"));
        assert_eq!(merged, [column("a", ColumnType::Float, false)]);
    }

    #[test]
    fn a_second_file_adds_columns_and_widens_types_to_hold_its_values() {
        let old = [
            column("a", ColumnType::Integer, false),
            column("b", ColumnType::Text, false),
            column("c", ColumnType::Timestamp, false),
            column("zip", ColumnType::Text, false),
        ];
        let new = [
            column("a", ColumnType::Float, false),
            column("c", ColumnType::Text, true),
            column("d", ColumnType::Text, false),
            column("zip", ColumnType::Integer, true),
        ];
        assert_eq!(
            merge_columns(&old, &new),
            [
                column("a", ColumnType::Float, false),
                column("b", ColumnType::Text, true),
                column("c", ColumnType::Text, true),
                column("zip", ColumnType::Json, true),
                column("d", ColumnType::Text, true),
            ]
        );
    }

    #[test]
    fn a_column_without_any_value_in_a_second_file_keeps_its_type() {
        let old = [column("delay", ColumnType::Float, false)];
        for (name, text) in [("a.csv", "a,delay\n1,\n"), ("a.json", r#"{"a":1,"delay":null}"#)] {
            let mut rows = Asked::key("{a}").open(name, text).expect("valid");
            all(&mut *rows);
            let merged = merge_columns(&old, &rows.columns().expect("columns"));
            assert_eq!(merged[0], column("delay", ColumnType::Float, true));
        }
    }
}
