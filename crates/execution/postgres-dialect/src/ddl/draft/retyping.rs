//! Changes the types of columns.

use std::collections::BTreeSet;

use breccia_postgres_values::{Error, Modifier, Result, Scalar, SqlState, Type, quote_identifier};
use breccia_schema::{Alteration, Column, IdentityKind, Schema};

use super::Draft;
use crate::analyze::stored;
use crate::ddl::Computed;
use crate::ddl::links::are_comparable;
use crate::syntax::ast::{Node, TypeName};
use crate::syntax::ddl::expression;
use crate::syntax::ddl::tree::Clause;
use crate::tree::{Expr, ExprKind};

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
            let added =
                self.add_check(Some(&check.name), &expression(&check.sql)?, check.is_not_valid);
            added.map_err(|error| in_stored_text(&error, &check.sql))?;
        }
        retyped.into_iter().try_for_each(|id| self.retype_formulas(id))
    }

    fn retype(&mut self, name: &str, ty: &TypeName, using: Option<&Node>) -> Result<()> {
        let mut column = self.column(name)?.clone();
        let from = column.ty;
        if column.generation.is_some() || !self.generated_from(column.id).is_empty() {
            return Err(Error::unsupported(
                "changing the type of a generated column or of its inputs",
            )
            .with_hint("Drop the generated column, and add it again."));
        }
        let old_domain = column.domain.take();
        stored::set_type(&mut column, ty, &self.planner.scope)?;
        let Column { ty, modifier, .. } = column;
        let before =
            self.before.ok_or_else(|| Error::internal("a new table has no types to change"))?;
        let old_row = stored::RowScope { columns: &before.columns, ..self.row_scope() };
        let values = match using {
            Some(node) => old_row.value(node)?,
            None => old_row.value(&expression(&quote_identifier(name))?)?,
        };
        let given = values.ty;
        if !stored::is_assignable(given, ty) {
            let message = format!("column \"{name}\" needs an explicit cast to type {ty}");
            let target = ty.format(modifier);
            let hint = match using {
                Some(_) => format!("Cast the result of USING to {target}."),
                None => format!("Add USING {}::{target}.", quote_identifier(name)),
            };
            return Err(Error::new(SqlState::DATATYPE_MISMATCH, message).with_hint(hint));
        }
        let needs_zone = from != ty && [from.scalar, ty.scalar].contains(&Scalar::Timestamptz);
        if !ty.is_integer() && column.identity.is_some_and(|it| it.kind == IdentityKind::Serial) {
            return Err(Error::unsupported(format_args!("converting a serial column to {ty}")));
        }
        self.column_mut(name)?.clone_from(&column);
        let is_plain = is_plain_cast(&values, &column, before);
        let is_linked =
            self.schema.position_of(column.id).is_some_and(|it| self.schema.is_linked(it));
        if is_linked && !(is_plain && are_comparable(from, ty) && (from != ty || keeps_values(ty)))
        {
            return Err(Error::unsupported("converting the values of a column of a foreign key")
                .with_hint("Drop the constraint, and add it again."));
        }
        if column.domain != old_domain {
            let domain = column.domain.clone();
            self.alterations.push(Alteration::SetDomain { name: name.to_owned(), domain });
        }
        if is_plain && (!needs_zone || self.planner.scope.context.zone.is_utc()) {
            self.alterations.push(Alteration::Retype { name: name.to_owned(), ty, modifier });
        } else {
            self.compute(&column, Computed::Using(values));
        }
        let Some(default) = column.default else { return Ok(()) };
        let converted = self.set_default(name, Some(&expression(&default.sql)?));
        converted.map_err(|error| in_stored_text(&error, &default.sql))
    }
}

/// Whether another modifier rejects values rather than rounding them.
fn keeps_values(ty: Type) -> bool {
    ty != Type::NUMERIC && !ty.is_datetime()
}

/// Whether an expression only casts a column to its new type, as a rewrite does. That cast does not
/// truncate strings.
fn is_plain_cast(mut expr: &Expr, column: &Column, before: &Schema) -> bool {
    let is_text = |ty| matches!(ty, Type::TEXT | Type::VARCHAR);
    let old = before.column_with_id(column.id);
    let old_length = old.filter(|old| is_text(old.ty)).and_then(|old| old.modifier.length());
    while let ExprKind::Cast(operand) = &expr.kind
        && (expr.ty == column.ty || (is_text(expr.ty) && is_text(column.ty)))
        && [Modifier::NONE, column.modifier].contains(&expr.modifier)
    {
        let may_truncate = matches!(expr.ty.scalar, Scalar::Varchar | Scalar::Bpchar)
            && expr.modifier.length().is_some_and(|new| old_length.is_none_or(|old| new < old));
        if may_truncate {
            return false;
        }
        expr = operand;
    }
    matches!(expr.kind, ExprKind::Column(id) if Some(id.index()) == before.position_of(column.id))
}

/// Replaces an error's position, which does not refer to the statement, by the text.
fn in_stored_text(error: &Error, sql: &str) -> Error {
    Error::new(error.state(), error.message())
        .with_detail(format!("The table's definition contains {sql:.200}."))
}
