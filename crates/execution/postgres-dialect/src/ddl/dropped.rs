//! Columns that a transaction has dropped, but that exist until it commits.

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::Alteration;

use super::names::unused_name;
use crate::UserTable;
use crate::syntax::ddl::tree::{Clause, Constraint, NewColumn, Rule};

/// Returns a clause that frees the name of a dropped column, if one of `clauses` reuses that name.
pub(super) fn preliminary_rename(table: &UserTable, clauses: &[Clause]) -> Result<Option<Clause>> {
    for name in table.columns.iter().filter(|it| it.is_dropped).map(|it| &it.name) {
        if clauses.iter().any(|clause| given_name(clause) == Some(name)) {
            let to = unused_name(name, "", "dropped", &|it| table.position(it).is_some());
            return Ok(Some(Clause::RenameColumn { from: name.clone(), to }));
        }
        if clauses.iter().any(|clause| needed_name(clause) == Some(name)) {
            return Err(undefined(name));
        }
    }
    Ok(None)
}

fn given_name(clause: &Clause) -> Option<&String> {
    match clause {
        Clause::AddColumn { column: NewColumn { name, .. }, .. }
        | Clause::RenameColumn { to: name, .. } => Some(name),
        _ => None,
    }
}

fn needed_name(clause: &Clause) -> Option<&String> {
    match clause {
        Clause::DropColumn { name: column, if_exists: false }
        | Clause::RenameColumn { from: column, .. }
        | Clause::Retype { column, .. }
        | Clause::SetDefault { column, .. }
        | Clause::DropNotNull { column }
        | Clause::AddConstraint(Constraint { rule: Rule::NotNull(column), .. }) => Some(column),
        _ => None,
    }
}

/// Rejects a new constraint on a dropped column, which the commit would silently remove.
pub(super) fn check_alterations(table: &UserTable, alterations: &[Alteration]) -> Result<()> {
    for alteration in alterations {
        let positions = match alteration {
            Alteration::AddCheck(check) => check.program.columns(),
            Alteration::AddUnique { columns, .. } | Alteration::AddPrimaryKey { columns, .. } => {
                columns.iter().filter_map(|name| table.position(name)).collect()
            }
            _ => continue,
        };
        let mut columns = positions.iter().filter_map(|position| table.columns.get(*position));
        if let Some(column) = columns.find(|column| column.is_dropped) {
            return Err(undefined(&column.name));
        }
    }
    Ok(())
}

fn undefined(name: &str) -> Error {
    Error::new(SqlState::UNDEFINED_COLUMN, format!("column \"{name}\" does not exist"))
}
