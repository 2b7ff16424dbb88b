//! The expressions of generated columns and of indexes.

use breccia_postgres_values::{Body, Error, Result, SqlState};
use breccia_schema::{Alteration, Column, ColumnId, Formula, Generation, IndexForm, Unique};

use super::Draft;
use crate::analyze::stored::{RowScope, is_assignable};
use crate::ddl::dependents::forms;
use crate::ddl::expressions::stored_text;
use crate::syntax::ast::Node;
use crate::syntax::ddl::expression;
use crate::tree::{self, Expr, ExprKind};
use crate::write;

impl Draft<'_, '_> {
    pub(super) fn generate(&mut self, name: &str, value: &Node, is_virtual: bool) -> Result<()> {
        let column = self.column(name)?;
        // `add column if not exists` has skipped this column.
        if self.before.is_some_and(|before| before.position_of(column.id).is_some()) {
            return Ok(());
        }
        let (ty, expr) = (column.ty, self.row_scope().value(value)?);
        if !is_assignable(expr.ty, ty) {
            let message =
                format!("column \"{name}\" has type {ty}, but its expression has type {}", expr.ty);
            return Err(Error::new(SqlState::DATATYPE_MISMATCH, message));
        }
        let sql = stored_text(&expr, &self.schema.columns)?;
        let cast = if expr.ty == ty { expr } else { Expr::new(ExprKind::Cast(Box::new(expr)), ty) };
        let formula = Formula { sql, ..formula(&cast, &self.schema.columns, true)? };
        self.set_generation(name, Some(Box::new(Generation { formula, is_virtual })))
    }

    pub(super) fn check_generations(&self) -> Result<()> {
        let mut generated = self.schema.columns.iter().filter(|it| it.generation.is_some());
        let Some(column) = generated.find(|it| !self.generated_from(it.id).is_empty()) else {
            return Ok(());
        };
        let message = format!(
            "cannot use generated column \"{}\" in column generation expression",
            column.name
        );
        Err(Error::new(SqlState::INVALID_OBJECT_DEFINITION, message))
    }

    pub(super) fn drop_expression(&mut self, name: &str, if_exists: bool) -> Result<()> {
        if self.column(name)?.generation.is_some() {
            return self.set_generation(name, None);
        }
        let message = format!("column \"{name}\" is not a generated column");
        if !if_exists {
            return Err(Error::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message));
        }
        self.planner.notice(format!("{message}, skipping"));
        Ok(())
    }

    fn set_generation(&mut self, name: &str, generation: Option<Box<Generation>>) -> Result<()> {
        self.column_mut(name)?.generation.clone_from(&generation);
        self.alterations.push(Alteration::RewordGeneration { name: name.to_owned(), generation });
        Ok(())
    }

    /// Returns the names of the generated columns that read a column.
    pub(super) fn generated_from(&self, id: ColumnId) -> Vec<String> {
        let reads = |it: &&Column| it.generation.iter().any(|it| it.formula.columns.contains(&id));
        self.schema.columns.iter().filter(reads).map(|it| it.name.clone()).collect()
    }

    /// Returns the indexes with an expression that reads a column.
    fn forms_reading(&self, id: ColumnId) -> Vec<(String, IndexForm)> {
        let all =
            forms(&self.schema).filter(|(_, it)| it.formulas().any(|it| it.columns.contains(&id)));
        all.map(|(name, form)| (name.clone(), form.clone())).collect()
    }

    /// Gives the expressions the new name of a column.
    pub(super) fn reword_formulas(&mut self, id: ColumnId, old_columns: &[Column]) -> Result<()> {
        let reworded = |draft: &Self, sql: &str| {
            let old_row = RowScope { columns: old_columns, ..draft.row_scope() };
            stored_text(&old_row.value(&expression(sql)?)?, &draft.schema.columns)
        };
        for name in self.generated_from(id) {
            let Some(mut generation) = self.column(&name)?.generation.clone() else { continue };
            generation.formula.sql = reworded(self, &generation.formula.sql)?;
            self.set_generation(&name, Some(generation))?;
        }
        for (name, mut form) in self.forms_reading(id) {
            for formula in form.formulas_mut() {
                formula.sql = reworded(self, &formula.sql)?;
            }
            self.alterations.push(Alteration::RewordIndex { name, form });
        }
        Ok(())
    }

    /// Analyzes the expressions of indexes again, after a column has got another type.
    pub(super) fn retype_formulas(&mut self, id: ColumnId) -> Result<()> {
        for (name, form) in self.forms_reading(id) {
            let unique = self.schema.uniques.extract_if(.., |it| it.name == name).next();
            let form = self.reanalyzed(form, unique.is_some())?;
            if let Some(Unique { is_constraint, .. }) = unique {
                self.alterations.push(Alteration::DropConstraint { name: name.clone() });
                self.put_unique(name, form, is_constraint);
            } else {
                self.alterations.push(Alteration::RewordIndex { name, form });
            }
        }
        Ok(())
    }

    /// Returns a form whose expressions refer to the present columns.
    pub(super) fn reanalyzed(&self, mut form: IndexForm, is_unique: bool) -> Result<IndexForm> {
        for old in form.formulas_mut() {
            let expr = self.row_scope().value(&expression(&old.sql)?)?;
            *old = formula(&expr, &self.schema.columns, is_unique)?;
        }
        Ok(form)
    }
}

/// Converts an expression over `columns`. It gets a program if the shards must evaluate it.
pub(in crate::ddl) fn formula(
    expr: &Expr,
    columns: &[Column],
    is_evaluated: bool,
) -> Result<Formula> {
    let needs_session = |part: &Expr| {
        matches!(&part.kind, ExprKind::Call { routine, .. }
            if matches!(routine.body, Body::Session) || routine.arguments.is_empty())
    };
    if expr.is_volatile() || expr.contains(&needs_session) {
        let message = "an index or a generated column can only call immutable functions";
        return Err(Error::new(SqlState::INVALID_OBJECT_DEFINITION, message));
    }
    let mut read = Vec::new();
    let mut compact = expr.clone();
    let mut pending = vec![&mut compact];
    while let Some(part) = pending.pop() {
        if let ExprKind::Column(reference) = &mut part.kind
            && let Some(column) = columns.get(reference.index())
        {
            read.extend(Some(column.id).filter(|id| !read.contains(id)));
            let position = read.iter().take_while(|id| **id != column.id).count();
            *reference = tree::ColumnId(u32::try_from(position).map_err(Error::internal)?);
        }
        pending.extend(part.children_mut());
    }
    let program = is_evaluated.then(|| write::compile(&compact)).transpose()?;
    Ok(Formula { sql: stored_text(expr, columns)?, ty: expr.ty, columns: read, program })
}
