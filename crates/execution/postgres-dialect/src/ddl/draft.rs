//! Applies the clauses of `create table` or `alter table` to a copy of the schema.

mod columns;
mod constraints;
mod foreign_keys;
mod formulas;
mod identities;
mod like;
mod retyping;

use std::borrow::Cow;
use std::collections::BTreeMap;

use breccia_postgres_values::{Error, Result, SqlState, meter};
use breccia_schema::{Alteration, Check, Column, ColumnId, Schema};
use breccia_types::sql_name::SqlName;

pub(super) use self::constraints::has_constraint;
pub(super) use self::foreign_keys::random;
pub(super) use self::formulas::formula;
use super::{Computed, Planner, Table};
use crate::analyze::stored::RowScope;
use crate::syntax::ddl::tree::{Clause, Filler};
use crate::syntax::too_complex;

/// The clauses of one statement, each of which takes time for every column.
const CLAUSES_MAX: usize = 4_096;

pub(super) struct Draft<'d, 'a> {
    planner: &'d mut Planner<'a>,
    stored: &'d str,
    /// The name without the schema.
    table: Cow<'d, str>,
    /// `None` if the table is being created, as is `before`.
    existing: Option<&'d Table>,
    before: Option<&'d Schema>,
    /// The schema so far. The programs of older checks keep the positions of `before`.
    pub schema: Schema,
    /// The steps that lead from `before` to `schema`.
    pub alterations: Vec<Alteration>,
    pub computed: BTreeMap<ColumnId, Computed>,
}

impl<'d, 'a> Draft<'d, 'a> {
    /// Applies the clauses in PostgreSQL's order: removals, types, new columns, and then the rest.
    pub(super) fn of(
        planner: &'d mut Planner<'a>,
        stored: &'d str,
        existing: Option<(&'d Table, &'d Schema)>,
        schema: Schema,
        clauses: &[Clause],
    ) -> Result<Self> {
        if clauses.len() > CLAUSES_MAX {
            return Err(too_complex());
        }
        let (existing, before) = existing.unzip();
        let mut draft = Self {
            planner,
            stored,
            table: SqlName::of(stored).name,
            existing,
            before,
            schema,
            alterations: Vec::new(),
            computed: BTreeMap::new(),
        };
        for clause in clauses {
            meter::check()?;
            draft.remove_or_rename(clause)?;
        }
        draft.retype_columns(clauses)?;
        draft.add(clauses)?;
        Ok(draft)
    }

    fn remove_or_rename(&mut self, clause: &Clause) -> Result<()> {
        match clause {
            Clause::DropColumn { name, if_exists, cascades } => self
                .drop_column(name, *cascades)
                .or_else(|error| self.planner.skip(error, *if_exists)),
            Clause::DropConstraint { name, if_exists, .. } => {
                self.drop_constraint(name).or_else(|error| self.planner.skip(error, *if_exists))
            }
            Clause::DropIdentity { column, if_exists } => self.drop_identity(column, *if_exists),
            Clause::DropNotNull { column } => self.drop_not_null(column, SqlState::SYNTAX_ERROR),
            Clause::SetDefault { column, default: None } => self.set_default(column, None),
            Clause::RenameColumn { from, to } => self.rename_column(from, to),
            Clause::RenameConstraint { from, to } => self.rename_constraint(from, to),
            Clause::DropExpression { column, if_exists } => {
                self.drop_expression(column, *if_exists)
            }
            Clause::Hint(Some(column)) => self.column(column).map(drop),
            Clause::SetOptions(_) => {
                Err(Error::unsupported("changing options along with other actions"))
            }
            _ => Ok(()),
        }
    }

    fn add(&mut self, clauses: &[Clause]) -> Result<()> {
        let mut constraints = Vec::new();
        for clause in clauses {
            match clause {
                Clause::AddColumn { column, if_not_exists: true }
                    if self.schema.column(&column.name).is_some() =>
                {
                    let error = self.duplicate(SqlState::DUPLICATE_COLUMN, "column", &column.name);
                    self.planner.skip(error, true)?;
                }
                Clause::AddColumn { column, .. } => {
                    self.add_column(column)?;
                    constraints.extend(&column.constraints);
                }
                Clause::Like { table, parts } => self.copy_columns(table, parts)?,
                Clause::AddConstraint(constraint) => constraints.push(constraint),
                _ => {}
            }
        }
        for clause in clauses {
            match clause {
                Clause::SetDefault { column, default: Some(default) } => {
                    self.set_default(column, Some(default))?;
                }
                // An expression may read columns that are declared after its own.
                Clause::AddColumn { column, .. } => {
                    if let Some(Filler::Generated { value, is_virtual }) = &column.filler {
                        self.generate(&column.name, value, *is_virtual)?;
                    }
                }
                Clause::Like { table, parts } => self.copy_rules(table, parts)?,
                _ => {}
            }
        }
        self.check_generations()?;
        self.add_constraints(&constraints)?;
        for clause in clauses {
            match clause {
                Clause::ValidateConstraint { name } => self.validate_constraint(name)?,
                Clause::RetimeConstraint { name, timing } => self.retime(name, *timing)?,
                _ => {}
            }
        }
        clauses.iter().try_for_each(|clause| self.change_identity(clause))
    }

    /// Has the table copied, with these values in a column.
    fn compute(&mut self, column: &Column, values: Computed) {
        let Column { id, ty, modifier, .. } = *column;
        self.computed.insert(id, values);
        self.alterations.push(Alteration::Recompute { name: column.name.clone(), ty, modifier });
    }

    fn row_scope(&self) -> RowScope<'_> {
        RowScope { scope: self.planner.scope, table: &self.table, columns: &self.schema.columns }
    }

    /// Whether an object in the table's schema has this name.
    fn is_taken(&self, name: &str) -> bool {
        self.planner.is_taken(&SqlName::of(self.stored).sibling(name))
    }

    fn ids(&self, names: &[String]) -> Result<Vec<ColumnId>> {
        names.iter().map(|name| self.column(name).map(|column| column.id)).collect()
    }

    fn column(&self, name: &str) -> Result<&Column> {
        self.schema
            .column(name)
            .ok_or_else(|| self.missing(SqlState::UNDEFINED_COLUMN, "column", name))
    }

    fn column_mut(&mut self, name: &str) -> Result<&mut Column> {
        let id = self.column(name)?.id;
        let found = self.schema.columns.iter_mut().find(|column| column.id == id);
        found.ok_or_else(|| Error::internal("no such column"))
    }

    /// Removes the checks that read a column. No check may have been added yet.
    fn take_checks(&mut self, column: ColumnId) -> Vec<Check> {
        let Some(position) = self.before.and_then(|before| before.position_of(column)) else {
            return Vec::new();
        };
        self.schema
            .checks
            .extract_if(.., |check| check.program.columns().contains(&position))
            .collect()
    }

    fn missing(&self, state: SqlState, kind: &str, name: &str) -> Error {
        Error::new(
            state,
            format!("{kind} \"{name}\" of relation \"{}\" does not exist", self.table),
        )
    }

    fn duplicate(&self, state: SqlState, kind: &str, name: &str) -> Error {
        Error::new(
            state,
            format!("{kind} \"{name}\" of relation \"{}\" already exists", self.table),
        )
    }
}
