//! Converts defaults and checks between their syntax and their stored form.

use breccia_postgres_values::{Context, Result, Scalar, Type, Value, cast, text};
use breccia_schema::{Column, ColumnDefault, DefaultKind};

use super::printer::{Columns, Printer};
use crate::analyze::stored::RowScope;
use crate::syntax::ast::Kind;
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

/// Removes redundant parentheses from the stored text of an expression over a table's columns.
pub(crate) fn prettify(sql: &str, table: &UserTable, scope: &Scope<'_>) -> Result<String> {
    let (columns, node) = (table.typed_columns(), expression(sql)?);
    if matches!(&*node.kind, Kind::Cast(operand, _) if matches!(*operand.kind, Kind::String(_))) {
        return Ok(sql.to_owned());
    }
    // The expression may name a sequence that the user cannot see.
    let scope = Scope { catalog: scope.catalog.complete(), ..*scope };
    let expr = RowScope { scope, table: &table.bare_name(), columns }.value(&node)?;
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
        ("gen_random_uuid" | "uuidv4" | "uuid_generate_v4", Type::UUID) => DefaultKind::Uuid,
        _ if may_vary(expr, column.ty) => DefaultKind::Expression,
        // As in PostgreSQL, a default that does not fit fails only when it is used.
        _ => json_of(expr, column, &Context::default())
            .map_or(DefaultKind::Expression, DefaultKind::Constant),
    };
    let sql = match &expr.kind {
        // Such a number was written as a string, and tools compare the text with PostgreSQL's.
        ExprKind::Constant(value) if expr.ty == column.ty && needs_quotes(value, expr.ty) => {
            format!("'{}'::{}", text::to_string(value, expr.ty, &Context::default())?, expr.ty)
        }
        _ => stored_text(expr, &[])?,
    };
    Ok(Some(ColumnDefault { sql, kind }))
}

fn needs_quotes(value: &Value, ty: Type) -> bool {
    match value {
        Value::Numeric(number) => number.scale() == 0,
        _ => matches!(ty, Type::INT2 | Type::INT8 | Type::FLOAT4 | Type::FLOAT8),
    }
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
