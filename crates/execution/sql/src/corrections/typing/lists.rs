//! Plans `= ANY ([…])` as `IN (…)`, and `<> ALL ([…])` as `NOT IN (…)`.
//!
//! An array gives its items one type before they meet the value, so quoted numbers and dates, which
//! are common in parameters, would stay text.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Statement};

use crate::walk::visit_expressions_mut;

/// Rewrites the comparisons with array literals in a statement.
pub(super) fn rewrite(statement: &mut Statement) {
    let _ = visit_expressions_mut(statement, |expr| {
        if let Some(list) = as_list(expr) {
            *expr = list;
        }
        ControlFlow::<()>::Continue(())
    });
}

/// Returns the `IN` form of a comparison with an array literal.
pub(crate) fn as_list(expr: &Expr) -> Option<Expr> {
    let (value, items, negated) = match expr {
        Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. } => (left, right, false),
        Expr::AllOp { left, compare_op: BinaryOperator::NotEq, right } => (left, right, true),
        _ => return None,
    };
    match items.as_ref() {
        Expr::Array(array) if !array.elem.is_empty() => {
            Some(Expr::InList { expr: value.clone(), list: array.elem.clone(), negated })
        }
        _ => None,
    }
}
