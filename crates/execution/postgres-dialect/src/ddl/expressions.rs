//! Converts defaults and checks between their syntax and their stored form.

use breccia_postgres_values::{Context, Result, Scalar, Type, cast};
use breccia_schema::{Column, ColumnDefault, DefaultKind};

use super::printer::{Columns, Printer};
use crate::analyze::stored::RowScope;
use crate::syntax::ddl::expression;
use crate::tree::{Expr, ExprKind};
use crate::{Environment, Scope, UserTable, evaluate};

/// Returns the text under which a schema stores an expression.
pub(super) fn stored_text(expr: &Expr, columns: &[Column]) -> Result<String> {
    let sql = Printer { columns: Columns::Table(columns), is_pretty: false }.print(expr)?;
    // The added parentheses must not make the text too deep for later statements.
    expression(&sql)?;
    Ok(sql)
}

/// Removes redundant parentheses from the stored text of a table's default or check.
pub(crate) fn prettify(sql: &str, table: &UserTable, scope: &Scope<'_>) -> Result<String> {
    let columns = table.typed_columns();
    let expr = RowScope { scope: *scope, table: &table.name, columns }.value(&expression(sql)?)?;
    Printer { columns: Columns::Table(columns), is_pretty: true }.print(&expr)
}

/// Returns `None` for the default `null`.
pub(super) fn stored_default(expr: &Expr, column: &Column) -> Result<Option<ColumnDefault>> {
    let function = match &expr.kind {
        ExprKind::Constant(value) if value.is_null() => return Ok(None),
        ExprKind::Call { routine, .. } => routine.name,
        _ => "",
    };
    let kind = match (function, column.ty) {
        (
            "now" | "current_timestamp" | "transaction_timestamp" | "localtimestamp",
            Type::TIMESTAMP | Type::TIMESTAMPTZ,
        )
        | ("now" | "current_date", Type::DATE) => DefaultKind::Now,
        ("gen_random_uuid" | "uuidv4", Type::UUID) => DefaultKind::Uuid,
        _ if may_vary(expr, column.ty) => DefaultKind::Expression,
        // As in PostgreSQL, a default that does not fit fails only when it is used.
        _ => json_of(expr, column, &Context::default())
            .map_or(DefaultKind::Expression, DefaultKind::Constant),
    };
    Ok(Some(ColumnDefault { sql: stored_text(expr, &[])?, kind }))
}

/// Whether the value, converted to `ty`, might depend on the time or the connection.
fn may_vary(expr: &Expr, ty: Type) -> bool {
    if expr.ty == ty && matches!(expr.kind, ExprKind::Constant(_)) {
        return false;
    }
    ty.scalar == Scalar::Timestamptz
        || expr.is_volatile()
        || expr.contains(&|part| Type::of(part.ty.scalar).is_datetime())
}

/// Evaluates a default, and returns its JSON.
pub(super) fn json_of(
    expr: &Expr,
    column: &Column,
    environment: &dyn Environment,
) -> Result<String> {
    let value = evaluate(expr, &[], &[], environment)?;
    let value = cast::cast(value, expr.ty, column.ty, environment.context())?;
    let mut json = String::new();
    column.encode(&cast::apply_modifier(value, column.ty, column.modifier, false)?, &mut json)?;
    Ok(json)
}
