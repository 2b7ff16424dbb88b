//! Orders the conditions of a filter by their cost.
//!
//! SQL leaves that order open, but PostgreSQL tests cheap conditions first, and queries such as
//! `where 10 / a > 5 and a <> 0` depend on it.

use super::native::OPERANDS_MAX;
use crate::tree::{Expr, ExprKind, conjuncts};

/// Returns the filter with its cheapest conditions first, or `None` if it stays as it is.
pub(super) fn cheapest_first(filter: &Expr) -> Option<Expr> {
    let mut conditions = conjuncts(Some(filter));
    // The cost of a subquery would depend on statistics.
    if conditions.len() > OPERANDS_MAX || filter.has_subquery() {
        return None;
    }
    if conditions.is_sorted_by_key(|condition| cost(condition)) {
        return None;
    }
    conditions.sort_by_cached_key(|condition| cost(condition));
    Some(Expr::new(ExprKind::And(conditions.into_iter().cloned().collect()), filter.ty))
}

/// Estimates the number of function calls that PostgreSQL makes for one row.
pub(crate) fn cost(condition: &Expr) -> usize {
    let mut calls = 0;
    condition.walk(&mut |expr| {
        calls += match &expr.kind {
            ExprKind::Cast(operand) => match (operand.ty.category(), expr.ty.category()) {
                ('S', 'S') => 0,
                // A cast from or to a string calls an output function and an input function.
                ('S', _) | (_, 'S') => 2,
                _ => 1,
            },
            ExprKind::Call { .. }
            | ExprKind::IsDistinct { .. }
            | ExprKind::NullIf { .. }
            | ExprKind::Extreme { .. }
            | ExprKind::Quantified { .. } => 1,
            _ => 0,
        };
    });
    calls
}
