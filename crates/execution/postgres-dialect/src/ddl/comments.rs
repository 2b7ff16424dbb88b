//! `comment on`.

use breccia_postgres_values::{Error, Result, SqlState};
use breccia_schema::{Alteration, ColumnId, Commented};

use super::draft::has_constraint;
use super::names::Found;
use super::plan::schema_to_alter;
use super::{Planner, Table};
use crate::catalog::Relation;
use crate::syntax::ast::Name;
use crate::syntax::ddl::tree::{Kind, Subject};
use crate::syntax::syntax_error;

impl<'a> Planner<'a> {
    pub(super) fn comment(&mut self, subject: &Subject, text: Option<String>) -> Result<()> {
        let (table, on) = match subject {
            // Dumps repeat the comment that this extension has from the start.
            Subject::Object(Kind::Extension, name) if name.last == "plpgsql" => return Ok(()),
            Subject::Object(kind, name) => match self.find(*kind, name)? {
                Found::Namespace(stored) => {
                    let on = Commented::Relation;
                    return self.annotate(&stored, Alteration::SetComment { on, text });
                }
                Found::Table(table) => (table, Commented::Relation),
                Found::Index(it) => {
                    (&it.table, Commented::Index(Relation::Index(it).name().into()))
                }
                Found::Sequence(it) if it.is_standalone() => (&it.table, Commented::Relation),
                Found::Sequence(it) => {
                    (&it.table, Commented::Sequence(column_id(&it.table, &it.column)?))
                }
            },
            Subject::Column(name) => {
                let (table, column) = self.column(name)?;
                (table, Commented::Column(column))
            }
            Subject::Constraint { name, kind, of } => {
                let table = self.find(*kind, of)?.table()?;
                if !has_constraint(schema_to_alter(table)?, &table.bare_name(), name) {
                    let message = format!(
                        "constraint \"{name}\" for {} \"{of}\" does not exist",
                        kind.noun()
                    );
                    return Err(Error::new(SqlState::UNDEFINED_OBJECT, message));
                }
                (table, Commented::Constraint(name.clone()))
            }
        };
        self.plan.alter(table, Alteration::SetComment { on, text });
        Ok(())
    }

    /// Finds a column by a name that starts with that of its table.
    pub(super) fn column(&self, name: &Name) -> Result<(&'a Table, ColumnId)> {
        let unqualified = || syntax_error("column name must be qualified");
        let (last, qualifiers) = name.qualifiers.split_last().ok_or_else(unqualified)?;
        let table = self.table(&Name { qualifiers: qualifiers.to_vec(), last: last.clone() })?;
        Ok((table, column_id(table, &name.last)?))
    }
}

fn column_id(table: &Table, name: &str) -> Result<ColumnId> {
    schema_to_alter(table)?.column(name).map(|column| column.id).ok_or_else(|| {
        let message =
            format!("column \"{name}\" of relation \"{}\" does not exist", table.bare_name());
        Error::new(SqlState::UNDEFINED_COLUMN, message)
    })
}
