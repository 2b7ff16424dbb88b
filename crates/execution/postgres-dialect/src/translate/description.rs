//! Shows the call of a program as the expression that the client wrote.

use breccia_postgres_values::Value;

use super::program::{Operation, Program};
use super::source::PACKED;
use crate::explain::{aggregate, clipped, expression};
use crate::tree::{Expr, ExprKind};

/// The name of a list of constant rows in a plan, as in PostgreSQL.
pub const CONSTANT_ROWS: &str = "\"*VALUES*\"";

impl Program {
    /// Returns the text of a call for a plan, given the texts of its arguments.
    pub fn describe(&self, arguments: &[String]) -> String {
        let name_of = |expr: &Expr| match expr.kind {
            ExprKind::Column(id) => arguments.get(id.index()).cloned(),
            _ => None,
        };
        let text = |expr: &Expr| match &expr.kind {
            ExprKind::Subscript { array, index } if array.ty == PACKED => {
                format!("{}.column{}", expression(array, &name_of), expression(index, &name_of))
            }
            _ => expression(expr, &name_of),
        };
        let mut operands = self.definition.exprs.iter();
        match &self.definition.operation {
            Operation::Scalar | Operation::FrameKey => operands.map(text).collect(),
            Operation::Rows(_) => CONSTANT_ROWS.to_owned(),
            Operation::Generate { generators, .. } => {
                let calls = Vec::from_iter(generators.iter().map(|call| {
                    let own = operands.by_ref().take(call.arguments.len()).map(text);
                    format!("{}({})", call.routine.name, Vec::from_iter(own).join(", "))
                }));
                clipped(calls.join(", "))
            }
            Operation::Aggregate(call) => {
                let always = ExprKind::Constant(Value::Bool(true));
                let filter = operands.next().filter(|filter| filter.kind != always).map(text);
                let own = Vec::from_iter(operands.take(call.arguments.len()).map(text));
                aggregate(call.routine.name, call.is_distinct, &own, filter)
            }
        }
    }
}
