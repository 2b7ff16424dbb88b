//! Allows any expression at the start of a tuple that is compared with another.
//!
//! DataFusion 56 accepts only a column or a plain literal there. Paging with `(n, _key) > ($1, $2)`
//! would thus fail at a negative number, or with a parameter that has a type.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, Statement};

use crate::walk::visit_expressions_mut;

/// Writes such tuples as the structs that DataFusion makes of all others.
pub(crate) fn write_as_structs(statement: &mut Statement) {
    let _: ControlFlow<()> = visit_expressions_mut(statement, |expr| {
        match expr {
            Expr::BinaryOp { left, right, .. } => {
                write_as_struct(left);
                write_as_struct(right);
            }
            Expr::InList { expr, list, .. } => {
                write_as_struct(expr);
                list.iter_mut().for_each(write_as_struct);
            }
            _ => {}
        }
        ControlFlow::Continue(())
    });
}

fn write_as_struct(operand: &mut Expr) {
    if let Expr::Tuple(values) = operand
        && let Some(first) = values.first()
        && !matches!(first, Expr::Identifier(_) | Expr::CompoundIdentifier(_) | Expr::Value(_))
    {
        *operand = Expr::Struct { values: std::mem::take(values), fields: Vec::new() };
    }
}
