//! Negates ranks and row numbers, which DataFusion rejects because their type is unsigned.

use std::ops::ControlFlow;

use datafusion::common::DataFusionError;
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, UnaryOperator, Value};

use crate::walk::visit_expressions_mut;

/// Whether planning failed because an unsigned integer is negated.
pub(crate) fn is_unsigned(error: &DataFusionError) -> bool {
    error.diagnostic().is_some_and(|it| it.message.starts_with("- cannot be used with UInt"))
}

/// Replaces `-x` with `x * -1`, whose result is signed. Negative literals stay as they are.
pub(crate) fn multiply_instead(statement: &mut Statement) {
    let Statement::Statement(statement) = statement else { return };
    let _: ControlFlow<()> = visit_expressions_mut(statement, |expr| {
        if let Expr::UnaryOp { op: UnaryOperator::Minus, expr: operand } = expr
            && !matches!(**operand, Expr::Value(_) | Expr::Interval(_))
        {
            let one = Box::new(Expr::value(Value::Number("1".to_owned(), false)));
            let right = Box::new(Expr::UnaryOp { op: UnaryOperator::Minus, expr: one });
            *expr = Expr::BinaryOp { left: operand.clone(), op: BinaryOperator::Multiply, right };
        }
        ControlFlow::Continue(())
    });
}
