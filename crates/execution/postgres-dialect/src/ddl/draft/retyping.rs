//! Changes the types of columns.

use std::collections::BTreeSet;

use breccia_postgres_values::{Error, Modifier, Result, Scalar, SqlState, Type, quote_identifier};
use breccia_schema::{Alteration, Column, IdentityKind};

use super::Draft;
use crate::analyze::stored;
use crate::syntax::ast::{Node, TypeName};
use crate::syntax::ddl::expression;
use crate::syntax::ddl::tree::Clause;
use crate::tree::ExprKind;

impl Draft<'_, '_> {
    pub(super) fn retype_columns(&mut self, clauses: &[Clause]) -> Result<()> {
        let mut retyped = BTreeSet::new();
        let mut checks = Vec::new();
        for clause in clauses {
            let Clause::Retype { column, ty, using } = clause else { continue };
            let id = self.column(column)?.id;
            if !retyped.insert(id) {
                return Err(Error::unsupported("changing a column's type twice in one statement"));
            }
            for check in self.take_checks(id) {
                self.alterations.push(Alteration::DropConstraint { name: check.name.clone() });
                checks.push(check);
            }
            self.retype(column, ty, using.as_ref())?;
        }
        // A check may compare two columns that both change.
        for check in checks {
            let added = self.add_check(Some(&check.name), &expression(&check.sql)?);
            added.map_err(|error| in_stored_text(&error, &check.sql))?;
        }
        Ok(())
    }

    fn retype(&mut self, name: &str, ty: &TypeName, using: Option<&Node>) -> Result<()> {
        let mut column = self.column(name)?.clone();
        let from = column.ty;
        stored::set_type(&mut column, ty, &self.planner.scope)?;
        let Column { ty, modifier, .. } = column;
        let given = using.map_or(Ok(from), |node| self.plain_cast(node, &column))?;
        if !stored::is_assignable(given, ty) {
            let message = format!("column \"{name}\" needs an explicit cast to type {ty}");
            let hint = format!("Add USING {}::{}.", quote_identifier(name), ty.format(modifier));
            return Err(Error::new(SqlState::DATATYPE_MISMATCH, message).with_hint(hint));
        }
        let needs_zone = from != ty && [from.scalar, ty.scalar].contains(&Scalar::Timestamptz);
        if needs_zone && !self.planner.scope.context.zone.is_utc() {
            let what = format!("converting {from} to {ty} in a time zone other than UTC");
            return Err(Error::unsupported(what));
        }
        if !ty.is_integer() && column.identity.is_some_and(|it| it.kind == IdentityKind::Serial) {
            return Err(Error::unsupported(format_args!("converting a serial column to {ty}")));
        }
        self.column_mut(name)?.clone_from(&column);
        self.alterations.push(Alteration::Retype { name: name.to_owned(), ty, modifier });
        let Some(default) = column.default else { return Ok(()) };
        let converted = self.set_default(name, Some(&expression(&default.sql)?));
        converted.map_err(|error| in_stored_text(&error, &default.sql))
    }

    /// Returns the type of a `using` clause, which may only cast the column to its new type.
    fn plain_cast(&mut self, node: &Node, column: &Column) -> Result<Type> {
        let is_text = |ty| matches!(ty, Type::TEXT | Type::VARCHAR);
        let whole = self.row_scope().value(node)?;
        let mut expr = &whole;
        while let ExprKind::Cast(operand) = &expr.kind
            && (expr.ty == column.ty || (is_text(expr.ty) && is_text(column.ty)))
            && [Modifier::NONE, column.modifier].contains(&expr.modifier)
        {
            self.truncates |= expr.modifier != Modifier::NONE
                && matches!(expr.ty.scalar, Scalar::Varchar | Scalar::Bpchar);
            expr = operand;
        }
        match expr.kind {
            ExprKind::Column(id) if Some(id.index()) == self.schema.position_of(column.id) => {
                Ok(whole.ty)
            }
            _ => Err(Error::unsupported("a USING clause other than a cast to the new type")
                .with_hint("Add a column, update it, drop the old one, and rename the new one.")),
        }
    }
}

/// Replaces an error's position, which does not refer to the statement, by the text.
fn in_stored_text(error: &Error, sql: &str) -> Error {
    Error::new(error.state(), error.message())
        .with_detail(format!("The table's definition contains {sql:.200}."))
}
