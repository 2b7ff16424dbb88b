//! Checks the options that only `copy … from` has, and resolves its table and columns.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::Schema;

use super::{CopyFormat, CopyOptions, ForcedColumns};
use crate::analyze::writes::check_is_table;
use crate::catalog::{Relation, Scope, TableColumn, UserTable};
use crate::syntax::ast::Name;
use crate::syntax::syntax_error;

/// A `copy … from stdin` whose names are not resolved yet.
#[derive(Debug)]
pub struct CopyFrom {
    table: Name,
    /// Empty for all visible columns.
    columns: Vec<String>,
    options: CopyOptions,
    input: InputOptions,
    null: Option<ForcedColumns>,
    not_null: Option<ForcedColumns>,
}

/// The options of `copy` that apply only to input.
#[derive(Debug, Clone)]
pub struct InputOptions {
    /// Whether the header must have the names of the columns.
    pub matches_header: bool,
    /// The text that stands for a column's default.
    pub default: Option<String>,
    /// How many rows with invalid values may be skipped.
    pub skipped_rows_max: u64,
    /// Whether the number of skipped rows is reported.
    pub reports_total: bool,
    /// Whether each skipped row is reported.
    pub reports_rows: bool,
    /// The encoding of text and CSV.
    pub encoding: CopyEncoding,
}

/// The encodings that `copy` can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyEncoding {
    /// UTF-8.
    Utf8,
    /// ISO 8859-1.
    Latin1,
    /// Windows code page 1252.
    Win1252,
}

/// A `copy … from stdin` that is ready for its data.
#[derive(Debug)]
pub struct CopyTarget {
    /// The table.
    pub table: Arc<UserTable>,
    /// The table's schema.
    pub schema: Arc<Schema>,
    /// The columns, in the order of the fields.
    pub columns: Vec<CopyColumn>,
    /// The format of the data.
    pub options: CopyOptions,
    /// The treatment of the header, of defaults and of invalid rows.
    pub input: InputOptions,
}

/// The column that one field of each row is for.
#[derive(Debug)]
pub struct CopyColumn {
    /// The position in the table.
    pub position: usize,
    /// The name and the type.
    pub definition: TableColumn,
    /// Whether the text for null is a null even in quotes.
    pub forces_null: bool,
    /// Whether the text for null is a value even without quotes.
    pub forces_not_null: bool,
}

/// The options for input that a statement names.
#[derive(Default)]
pub(super) struct GivenInput {
    pub(super) matches_header: bool,
    /// No result depends on this option, because rows never need freezing.
    pub(super) freezes: Option<bool>,
    pub(super) null: Option<ForcedColumns>,
    pub(super) not_null: Option<ForcedColumns>,
    pub(super) default: Option<String>,
    pub(super) on_error: Option<String>,
    pub(super) reject_limit: Option<String>,
    pub(super) verbosity: Option<String>,
    pub(super) encoding: Option<String>,
}

impl GivenInput {
    /// Rejects the options in `copy … to`.
    pub(super) fn check_absent(&self) -> Result<()> {
        if self.matches_header || self.default.is_some() {
            return Err(Error::unsupported("HEADER MATCH or DEFAULT in COPY TO"));
        }
        if self.encoding().ok() != Some(CopyEncoding::Utf8) {
            return Err(Error::unsupported("an encoding other than UTF8 in COPY TO"));
        }
        let handles_errors = self.on_error.is_some() || self.reject_limit.is_some();
        if self.freezes == Some(true) || self.forces_columns() || handles_errors {
            return Err(Error::invalid_parameter(
                "FREEZE, FORCE_NULL, FORCE_NOT_NULL, ON_ERROR and REJECT_LIMIT need COPY FROM",
            ));
        }
        Ok(())
    }

    fn encoding(&self) -> Result<CopyEncoding> {
        let name = self.encoding.as_deref().unwrap_or("utf8");
        match name.replace(['-', '_'], "").to_ascii_lowercase().as_str() {
            "utf8" => Ok(CopyEncoding::Utf8),
            "latin1" | "iso88591" => Ok(CopyEncoding::Latin1),
            "win1252" | "windows1252" => Ok(CopyEncoding::Win1252),
            _ => Err(Error::unsupported("an encoding other than UTF8, LATIN1 or WIN1252")
                .with_hint("To load this file, use `breccia import --encoding`.")),
        }
    }

    fn forces_columns(&self) -> bool {
        self.null.is_some() || self.not_null.is_some()
    }

    fn skipped_rows_max(&self) -> Result<u64> {
        let skips = choice("ON_ERROR", self.on_error.as_deref(), &["stop", "ignore"])? == "ignore";
        let Some(limit) = &self.reject_limit else { return Ok(if skips { u64::MAX } else { 0 }) };
        limit.parse::<u64>().ok().filter(|&limit| skips && limit > 0).ok_or_else(|| {
            Error::invalid_parameter("REJECT_LIMIT needs a positive number and ON_ERROR IGNORE")
        })
    }
}

/// Returns the value of an option. The first choice is the default.
fn choice(option: &str, given: Option<&str>, choices: &[&'static str]) -> Result<&'static str> {
    let found = choices.iter().find(|it| given.is_none_or(|given| given.eq_ignore_ascii_case(it)));
    found.copied().ok_or_else(|| {
        Error::invalid_parameter(format!("{option} must be one of: {}", choices.join(", ")))
    })
}

impl CopyFrom {
    pub(super) fn new(
        table: Name,
        columns: Vec<String>,
        options: CopyOptions,
        given: GivenInput,
    ) -> Result<Self> {
        let skipped_rows_max = given.skipped_rows_max()?;
        let is_csv = options.format == CopyFormat::Csv;
        if options.format == CopyFormat::Binary && (given.default.is_some() || skipped_rows_max > 0)
        {
            return Err(syntax_error("the binary format has no DEFAULT or ON_ERROR IGNORE"));
        }
        if given.forces_columns() && !is_csv {
            return Err(Error::unsupported("FORCE_NULL or FORCE_NOT_NULL without the CSV format"));
        }
        if let Some(text) = &given.default {
            let is_reserved = |byte| byte == options.delimiter || (is_csv && byte == options.quote);
            if text.contains(['\r', '\n']) {
                return Err(Error::invalid_parameter("the text for DEFAULT contains a line break"));
            }
            if *text == options.null || text.bytes().any(is_reserved) {
                return Err(Error::unsupported(
                    "a DEFAULT that equals NULL or contains the delimiter or the quote",
                ));
            }
        }
        let verbosity =
            choice("LOG_VERBOSITY", given.verbosity.as_deref(), &["default", "verbose", "silent"])?;
        let input = InputOptions {
            encoding: given.encoding()?,
            matches_header: given.matches_header,
            default: given.default,
            skipped_rows_max,
            reports_total: verbosity != "silent",
            reports_rows: verbosity == "verbose",
        };
        Ok(Self { table, columns, options, input, null: given.null, not_null: given.not_null })
    }

    /// Looks up the table and the columns.
    pub fn resolve(&self, scope: &Scope<'_>) -> Result<CopyTarget> {
        let table = self.find_table(scope)?;
        let schema = table.schema.clone().ok_or_else(|| {
            Error::unsupported("COPY into an untyped table").with_hint(
                "Use `breccia import`, or convert the table: ALTER TABLE ... SET (typed = true).",
            )
        })?;
        let generated = |at: usize| schema.columns.get(at).filter(|it| it.generation.is_some());
        let mut given = positions(&table, &self.columns)?;
        if given.is_empty() {
            let visible = table.columns.iter().enumerate().filter(|(_, column)| !column.is_hidden);
            given.extend(
                visible.map(|(position, _)| position).filter(|it| generated(*it).is_none()),
            );
        }
        if let Some(column) = given.iter().find_map(|it| generated(*it)) {
            let message = format!("column \"{}\" is a generated column", column.name);
            return Err(Error::new(SqlState::INVALID_COLUMN_REFERENCE, message)
                .with_detail("Generated columns cannot be used in COPY."));
        }
        let null = forced(self.null.as_ref(), &table, &given)?;
        let not_null = forced(self.not_null.as_ref(), &table, &given)?;
        let column = |position: usize| {
            Some(CopyColumn {
                position,
                definition: table.columns.get(position)?.clone(),
                forces_null: null.contains(&position),
                forces_not_null: not_null.contains(&position),
            })
        };
        let columns = given.into_iter().filter_map(column).collect();
        let options = self.options.clone();
        Ok(CopyTarget { table, schema, columns, options, input: self.input.clone() })
    }

    fn find_table(&self, scope: &Scope<'_>) -> Result<Arc<UserTable>> {
        let name = &self.table;
        let schema = match name.qualifiers.as_slice() {
            [] => None,
            [schema] => Some(schema.as_str()),
            [database, schema] if database == scope.session.database() => Some(schema.as_str()),
            _ => return Err(Error::unsupported("a reference to another database")),
        };
        match scope.find_relation(schema, &name.last) {
            Some(Relation::Table(table)) => {
                check_is_table(table, "copy to").map(|()| Arc::clone(table))
            }
            Some(_) => {
                let message = format!("\"{name}\" is not a user table");
                Err(Error::new(SqlState::WRONG_OBJECT_TYPE, message))
            }
            None => {
                let message = format!("relation \"{name}\" does not exist");
                Err(Error::new(SqlState::UNDEFINED_TABLE, message))
            }
        }
    }
}

fn positions(table: &UserTable, names: &[String]) -> Result<Vec<usize>> {
    let mut positions = Vec::new();
    for name in names {
        let found = table.columns.iter().position(|it| it.name == *name && !it.is_hidden);
        let position = found.ok_or_else(|| {
            let message = format!("table \"{}\" has no column \"{name}\"", table.sql_name().name);
            Error::new(SqlState::UNDEFINED_COLUMN, message)
        })?;
        if positions.contains(&position) {
            let message = format!("column \"{name}\" is listed twice");
            return Err(Error::new(SqlState::DUPLICATE_COLUMN, message));
        }
        positions.push(position);
    }
    Ok(positions)
}

fn forced(
    option: Option<&ForcedColumns>,
    table: &UserTable,
    given: &[usize],
) -> Result<Vec<usize>> {
    let forced = match option {
        None => Vec::new(),
        Some(ForcedColumns::All) => given.to_vec(),
        Some(ForcedColumns::Columns(names)) => positions(table, names)?,
    };
    if forced.iter().any(|position| !given.contains(position)) {
        let message = "FORCE_NULL or FORCE_NOT_NULL names a column that is not copied";
        return Err(Error::new(SqlState::INVALID_COLUMN_REFERENCE, message));
    }
    Ok(forced)
}
