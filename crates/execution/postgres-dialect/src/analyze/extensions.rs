//! The small additions to PostgreSQL's expressions: `exclude`, `replace`, `try_cast` and lists.

#[cfg(test)]
mod tests;

use breccia_postgres_values::cast::{self, coercion};
use breccia_postgres_values::{
    Call, Error, Modifier, Pattern, Result, Routine, SqlState, Type, Value,
};

use super::analyzer::Analyzer;
use super::containers::require_ordinary_bounds;
use super::namespace::Named;
use super::user_types::NamedType;
use super::{UNTYPED_LIST, fail};
use crate::syntax::ast::{Item, Name, Node, Position, StarChanges, TypeName};
use crate::tree::{Expr, ExprKind, RoutineRef};

/// Converts its first argument to the call's type. The second argument is the type's modifier.
pub(crate) const TRY_CAST: Routine =
    Routine::scalar("try_cast", &[Pattern::Any, Pattern::INT4], Pattern::Any, cast_or_null);

impl<'a> Analyzer<'a> {
    /// Expands a star. It may exclude a hidden column, which it omits anyway.
    pub(super) fn changed_star(
        &mut self,
        changes: &'a StarChanges,
        position: Position,
    ) -> Result<Vec<Named>> {
        let columns = self.star_columns(&changes.table)?.into_iter();
        let mut columns = columns.map(|it| self.copy_named(it)).collect::<Result<Vec<_>>>()?;
        for name in &changes.excluded {
            self.spend(columns.len())?;
            let is_qualified = !name.qualifiers.is_empty();
            let wanted = is_qualified.then(|| self.column(name, position)).transpose()?;
            let mut is_found = false;
            for column in columns.iter_mut().filter(|column| column.name == name.last) {
                if wanted.as_ref().is_none_or(|wanted| *wanted == column.expr) {
                    column.is_hidden = true;
                    is_found = true;
                }
            }
            if !is_found {
                return Err(self.undefined_column(name));
            }
        }
        columns.retain(|column| !column.is_hidden);
        for Item { node, alias } in &changes.replaced {
            let name = alias.as_deref().unwrap_or_default();
            // This rejects an ambiguous name.
            self.only_column(&mut columns.iter(), name)?;
            let Some(column) = columns.iter_mut().find(|column| column.name == name) else {
                return Err(self.undefined_column(&Name::plain(name)));
            };
            column.expr = self.expr(node)?;
            require_ordinary_bounds(&column.expr)?;
        }
        Ok(columns)
    }

    pub(super) fn try_cast(&mut self, operand: &'a Node, name: &TypeName) -> Result<Expr> {
        let NamedType { ty, modifier, domain: None } = self.named_type(name)? else {
            return Err(Error::unsupported("TRY_CAST to a domain"));
        };
        let mut operand = self.expr(operand)?;
        self.settle(&mut operand)?;
        if ty == Type::UNKNOWN || coercion(operand.ty, ty).is_none() {
            let message = format!("cannot cast type {} to {ty}", operand.ty);
            return fail(SqlState::CANNOT_COERCE, message);
        }
        if Type::of(ty.scalar).is_object() {
            return Err(Error::unsupported(format_args!("TRY_CAST to {ty}")));
        }
        let arguments = vec![operand, Expr::constant(modifier.0.into(), Type::INT4)];
        let kind = ExprKind::Call { routine: RoutineRef(&TRY_CAST), arguments };
        Ok(Expr { kind, ty, modifier })
    }

    /// Whether an item of `in` is an array that the client binds, and stands for its elements.
    pub(super) fn is_list_parameter(&self, left: &Expr, item: &Expr) -> bool {
        let mut core = item;
        while let ExprKind::Cast(operand) = &core.kind {
            core = operand;
        }
        let ExprKind::Parameter(index) = core.kind else { return false };
        let is_untyped_list =
            item.ty == Type::UNKNOWN && self.parameters.get(index) == Some(&UNTYPED_LIST);
        (item.ty.is_array || is_untyped_list)
            && left.ty != Type::UNKNOWN
            && left.ty.element().is_none()
            && !self.is_constant(core)
    }
}

fn cast_or_null(call: &Call<'_>) -> Result<Value> {
    let modifier = Modifier(i32::try_from(call.int(1)?).map_err(Error::internal)?);
    let result = cast::cast(call.value(0)?.clone(), call.ty(0)?, call.result, call.context)
        .and_then(|value| cast::apply_modifier(value, call.result, modifier, true));
    match result {
        // An exceeded limit or a cancellation says nothing about the value.
        Err(error) if !error.state().as_str().starts_with(['5', 'X']) => Ok(Value::Null),
        result => result,
    }
}
