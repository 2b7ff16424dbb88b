//! Adds, renames and drops columns, and sets their defaults.

use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type};
use breccia_schema::{Alteration, Check, Column, ColumnId, Identity, IdentityKind, SequenceOwner};

use super::Draft;
use crate::analyze::stored;
use crate::ddl::Computed;
use crate::ddl::expressions::{json_of, stored_default, stored_text};
use crate::ddl::names::sequence_of;
use crate::ddl::renames::sequence_name;
use crate::ddl::sequences::configured;
use crate::syntax::ast::Node;
use crate::syntax::ddl::expression;
use crate::syntax::ddl::tree::{Filler, NewColumn};
use crate::tree::Expr;

/// The names of PostgreSQL's system columns.
const RESERVED_NAMES: &[&str] = &["cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"];

impl Draft<'_, '_> {
    pub(super) fn add_column(&mut self, syntax: &NewColumn) -> Result<()> {
        self.check_column_name(&syntax.name)?;
        let scope = self.planner.scope;
        let id = ColumnId(self.schema.last_column_id.0.saturating_add(1));
        let mut column = Column::new(id, &syntax.name, Type::UNKNOWN, Modifier::NONE);
        stored::set_type(&mut column, &syntax.ty, &scope)?;
        let mut default = None;
        match &syntax.filler {
            None if self.before.is_some() => {
                let inherited = column.effective_default().map(|it| expression(&it.sql));
                default =
                    inherited.map(|node| stored::default(&node?, &column, &scope)).transpose()?;
            }
            None | Some(Filler::Generated { .. }) => {}
            Some(Filler::Default(node)) => {
                let expr = stored::default(node, &column, &scope)?;
                column.default = stored_default(&expr, &column)?;
                default = Some(expr);
            }
            Some(Filler::Identity(kind, options)) => {
                column.identity = Some(configured(None, *kind, column.ty, options)?);
                column.sequence = self.new_sequence_name(&column.name, options.name.as_ref())?;
                column.is_not_null = true;
            }
        }
        let varies = matches!(syntax.filler, Some(Filler::Identity(..) | Filler::Generated { .. }))
            || default.as_ref().is_some_and(Expr::is_volatile);
        let fill = default.filter(|_| self.before.is_some() && !varies);
        let json = fill.map(|expr| json_of(&expr, &column, &scope)).transpose()?;
        self.schema.last_column_id = id;
        self.schema.columns.push(column.clone());
        self.alterations.push(Alteration::AddColumn { column: column.clone(), fill: json });
        if varies && self.before.is_some() {
            self.compute(&column, Computed::Default);
        }
        Ok(())
    }

    pub(super) fn check_column_name(&self, name: &str) -> Result<()> {
        if RESERVED_NAMES.contains(&name) {
            let message = format!("the name \"{name}\" is reserved for a system column");
            return Err(Error::new(SqlState::DUPLICATE_COLUMN, message));
        }
        if self.schema.column(name).is_some() {
            return Err(self.duplicate(SqlState::DUPLICATE_COLUMN, "column", name));
        }
        Ok(())
    }

    /// A rename is the only clause of its statement, so only the alterations must be complete.
    pub(super) fn rename_column(&mut self, from: &str, to: &str) -> Result<()> {
        let column = self.column(from)?;
        let id = column.id;
        let sequence = column.identity.map(|_| sequence_of(&self.table, column));
        self.check_column_name(to)?;
        let old_columns = self.schema.columns.clone();
        to.clone_into(&mut self.column_mut(from)?.name);
        self.alterations.push(Alteration::RenameColumn { from: from.into(), to: to.into() });
        for Check { name, sql, .. } in self.take_checks(id) {
            let old_row = stored::RowScope { columns: &old_columns, ..self.row_scope() };
            let sql = stored_text(&old_row.check(&expression(&sql)?)?, &self.schema.columns)?;
            self.alterations.push(Alteration::RewordCheck { name, sql });
        }
        self.alterations.extend(sequence.map(|name| sequence_name(&self.table, to, name)));
        self.reword_formulas(id, &old_columns)
    }

    pub(super) fn drop_column(&mut self, name: &str, cascades: bool) -> Result<()> {
        let id = self.column(name)?.id;
        for generated in self.generated_from(id) {
            let [needed, dependent] =
                [name, &generated].map(|it| format!("column {it} of table {}", self.table));
            self.planner.cascade(&needed, &dependent, cascades)?;
            self.drop_column(&generated, cascades)?;
        }
        self.take_checks(id);
        if self.schema.key.columns().contains(&id) {
            self.schema.key = breccia_schema::Key::Generated;
        }
        self.schema.uniques.retain(|unique| !unique.to_form().uses(id));
        self.schema.indexes.retain(|index| !index.form.uses(id));
        self.schema.foreign_keys.retain(|key| !key.columns.contains(&id));
        self.schema.columns.retain(|column| column.id != id);
        self.alterations.push(Alteration::DropColumn { name: name.to_owned() });
        Ok(())
    }

    pub(super) fn set_default(&mut self, name: &str, node: Option<&Node>) -> Result<()> {
        let scope = self.planner.scope;
        let column = self.column(name)?;
        check_not_identity(column, SqlState::SYNTAX_ERROR)?;
        if column.generation.is_some() {
            let message = format!("column \"{name}\" is a generated column");
            return Err(Error::new(SqlState::SYNTAX_ERROR, message));
        }
        let default = match node {
            Some(node) => stored_default(&stored::default(node, column, &scope)?, column)?,
            None => None,
        };
        if self.make_serial(name, default.as_ref())? {
            return Ok(());
        }
        let column = self.column_mut(name)?;
        let id = column.id;
        column.default.clone_from(&default);
        // The counter of a serial column is its default, but its sequence stays.
        if column.identity.take().is_some() {
            if let Some(table) = self.existing {
                let owner = SequenceOwner { table: table.name.clone(), column: id };
                self.planner.detach_counter(table, name, Some(owner))?;
            }
            self.alterations
                .push(Alteration::SetIdentity { name: name.to_owned(), identity: None });
        }
        self.alterations.push(Alteration::SetDefault { name: name.to_owned(), default });
        Ok(())
    }
}

/// Fails with `state` if the column was declared as an identity. A serial column passes.
pub(super) fn check_not_identity(column: &Column, state: SqlState) -> Result<()> {
    match column.identity {
        None | Some(Identity { kind: IdentityKind::Serial, .. }) => Ok(()),
        Some(_) => {
            Err(Error::new(state, format!("column \"{}\" is an identity column", column.name)))
        }
    }
}
