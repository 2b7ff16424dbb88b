//! Adds, renames and drops columns, and sets their defaults.

use breccia_postgres_values::{Error, Modifier, Result, SqlState, Type};
use breccia_schema::{Alteration, Check, Column, ColumnId, Identity, IdentityKind};

use super::Draft;
use crate::analyze::stored;
use crate::ddl::Computed;
use crate::ddl::expressions::{json_of, stored_default, stored_text};
use crate::ddl::identities::check_start;
use crate::syntax::ast::Node;
use crate::syntax::ddl::expression;
use crate::syntax::ddl::tree::{Filler, NewColumn};

/// The names of PostgreSQL's system columns.
const RESERVED_NAMES: &[&str] = &["cmax", "cmin", "ctid", "tableoid", "xmax", "xmin"];

impl Draft<'_, '_> {
    pub(super) fn add_column(&mut self, syntax: &NewColumn) -> Result<()> {
        self.check_column_name(&syntax.name)?;
        let scope = self.planner.scope;
        let id = ColumnId(self.schema.last_column_id.0.saturating_add(1));
        let mut column = Column::new(id, &syntax.name, Type::UNKNOWN, Modifier::NONE);
        stored::set_type(&mut column, &syntax.ty, &scope)?;
        let mut json = None;
        let mut varies = false;
        match syntax.filler {
            None => {}
            Some(Filler::Default(ref node)) => {
                let expr = stored::default(node, &column, &scope)?;
                column.default = stored_default(&expr, &column)?;
                varies = expr.is_volatile();
                if self.before.is_some() && column.default.is_some() && !varies {
                    json = Some(json_of(&expr, &column, &scope)?);
                }
            }
            Some(Filler::Identity(identity)) => {
                check_start(column.ty, identity.start)?;
                column.identity = Some(identity);
                column.sequence = self.other_sequence_name(&column.name);
                column.is_not_null = true;
                varies = true;
            }
        }
        self.schema.last_column_id = id;
        self.schema.columns.push(column.clone());
        self.alterations.push(Alteration::AddColumn { column: column.clone(), fill: json });
        if varies && self.before.is_some() {
            self.compute(&column, Computed::Default);
        }
        Ok(())
    }

    fn check_column_name(&self, name: &str) -> Result<()> {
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
        let id = self.column(from)?.id;
        self.check_column_name(to)?;
        let old_columns = self.schema.columns.clone();
        to.clone_into(&mut self.column_mut(from)?.name);
        self.alterations.push(Alteration::RenameColumn { from: from.into(), to: to.into() });
        for Check { name, sql, .. } in self.take_checks(id) {
            let old_row = stored::RowScope { columns: &old_columns, ..self.row_scope() };
            let sql = stored_text(&old_row.check(&expression(&sql)?)?, &self.schema.columns)?;
            self.alterations.push(Alteration::RewordCheck { name, sql });
        }
        Ok(())
    }

    pub(super) fn drop_column(&mut self, name: &str) -> Result<()> {
        let id = self.column(name)?.id;
        self.take_checks(id);
        if self.schema.key.columns().contains(&id) {
            self.schema.key = breccia_schema::Key::Generated;
        }
        self.schema.uniques.retain(|unique| !unique.columns.contains(&id));
        self.schema.columns.retain(|column| column.id != id);
        self.alterations.push(Alteration::DropColumn { name: name.to_owned() });
        Ok(())
    }

    pub(super) fn set_default(&mut self, name: &str, node: Option<&Node>) -> Result<()> {
        let scope = self.planner.scope;
        let column = self.column_mut(name)?;
        check_not_identity(column, SqlState::SYNTAX_ERROR)?;
        let default = match node {
            Some(node) => stored_default(&stored::default(node, column, &scope)?, column)?,
            None => None,
        };
        column.default.clone_from(&default);
        // The counter of a serial column is its default.
        if column.identity.take().is_some() {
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
