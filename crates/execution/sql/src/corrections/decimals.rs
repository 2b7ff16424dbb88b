//! The arithmetic of queries on tables with decimal columns, below feature level 14. From that
//! level on, `typing` takes its place.
//!
//! DataFusion reads `1.19` as a float, which would make `price * 1.19` a float too, and it
//! truncates the quotient and the average of decimals after a few digits. Here a literal next to a
//! decimal is a decimal, and `/` and `avg` return floats, as in DuckDB. Queries on other tables are
//! left alone, so that their results keep the types that they had before decimal columns existed.

use std::ops::ControlFlow;

use datafusion::arrow::array::{AsArray, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Decimal128Type};
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::expr::{Between, BinaryExpr, Case, InList, WindowFunctionDefinition};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Operator, cast, lit};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast;

use crate::corrections::exact::average_of_decimals;
use crate::corrections::instants::CHOOSING;
use crate::corrections::literals::{as_decimal, folded};
use crate::walk::visit_expressions;

/// The literals of a query that lose digits when they are read as floats.
pub(crate) struct Rounded(Vec<(f64, String)>);

impl Rounded {
    pub(crate) fn of(statement: &Statement) -> Self {
        let significant = |text: &str| {
            let digits = text.split(['e', 'E']).next().unwrap_or_default().replace(['.', '_'], "");
            digits.trim_matches('0').to_owned()
        };
        let mut rounded = Vec::new();
        if let Statement::Statement(statement) = statement {
            let _ = visit_expressions(statement.as_ref(), |expr| {
                if let ast::Expr::Value(literal) = expr
                    && let ast::Value::Number(text, _) = &literal.value
                    && text.len() > f64::DIGITS as usize
                    && let (Err(_), Ok(float)) = (text.parse::<u64>(), text.parse::<f64>())
                    && significant(text) != significant(&format!("{float:e}"))
                {
                    rounded.push((float, text.clone()));
                }
                ControlFlow::<()>::Continue(())
            });
        }
        Self(rounded)
    }
}

/// Rewrites a plan that has not been analyzed yet, if it reads a table with a decimal column.
pub(crate) fn rewrite(plan: LogicalPlan, rounded: &Rounded) -> Result<LogicalPlan> {
    let (mut has_decimals, mut is_recursive) = (false, false);
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            has_decimals |=
                scan.source.schema().fields().iter().any(|it| it.data_type().is_decimal());
        }
        is_recursive |= matches!(node, LogicalPlan::RecursiveQuery(_));
        Ok(TreeNodeRecursion::Continue)
    })?;
    // The column types of a recursive query are fixed by now.
    if !has_decimals || is_recursive {
        return Ok(plan);
    }
    let rewritten = plan.transform_up_with_subqueries(|node| {
        let (schema, names) = (merge_schema(&node.inputs()), NamePreserver::new(&node));
        let rewriter = Rewriter { schema: &schema, rounded };
        let node = node.map_expressions(|expr| {
            let name = names.save(&expr);
            let expr = expr.transform_up(|expr| rewriter.rewrite(expr).map(Transformed::yes))?;
            Ok(expr.update_data(|expr| name.restore(expr)))
        })?;
        // The nodes above must see the new types.
        node.data.recompute_schema().map(Transformed::yes)
    });
    Ok(rewritten?.data)
}

struct Rewriter<'a> {
    schema: &'a DFSchema,
    rounded: &'a Rounded,
}

impl Rewriter<'_> {
    fn rewrite(&self, mut expr: Expr) -> Result<Expr> {
        if let Some(result) = folded(&expr) {
            return Ok(lit(result));
        }
        let averages = |name: &str, args: &[Expr]| {
            name == "avg" && args.iter().any(|arg| self.is_decimal(arg))
        };
        match &mut expr {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Divide, right }) => {
                for side in [left, right].into_iter().filter(|side| self.is_decimal(side)) {
                    **side = cast(std::mem::take(side.as_mut()), DataType::Float64);
                }
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if *op != Operator::StringConcat => {
                self.unify(vec![left, right])?;
            }
            Expr::Between(Between { expr, low, high, .. }) => self.unify(vec![expr, low, high])?,
            Expr::InList(InList { expr, list, .. }) => {
                self.unify(list.iter_mut().chain([expr.as_mut()]).collect())?;
            }
            Expr::Case(Case { when_then_expr, else_expr, .. }) => {
                let results = when_then_expr.iter_mut().map(|(_, then)| then).chain(else_expr);
                self.unify(results.map(AsMut::as_mut).collect())?;
            }
            Expr::ScalarFunction(call) if CHOOSING.contains(&call.func.name()) => {
                self.unify(call.args.iter_mut().collect())?;
            }
            Expr::AggregateFunction(call) if averages(call.func.name(), &call.params.args) => {
                call.func = average_of_decimals();
            }
            Expr::WindowFunction(call) if averages(call.fun.name(), &call.params.args) => {
                call.fun = WindowFunctionDefinition::AggregateUDF(average_of_decimals());
            }
            _ => {}
        }
        Ok(expr)
    }

    fn is_decimal(&self, expr: &Expr) -> bool {
        matches!(expr.get_type(self.schema), Ok(DataType::Decimal128(..)))
    }

    /// Turns the float literals among the operands into decimals, if another operand is a decimal.
    fn unify(&self, operands: Vec<&mut Expr>) -> Result<()> {
        let float = |expr: &Expr| match expr {
            Expr::Literal(ScalarValue::Float64(float), _) => *float,
            _ => None,
        };
        if operands.iter().all(|it| float(it).is_none())
            || !operands.iter().any(|it| self.is_decimal(it))
        {
            return Ok(());
        }
        for operand in operands {
            let Some(float) = float(operand) else { continue };
            if let Some((_, text)) = self.rounded.0.iter().find(|(it, _)| *it == float.abs()) {
                return plan_err!(
                    "the literal {text} has too many digits to be exact; write it as \
                     cast('{text}' as decimal(P, S))"
                );
            }
            if let Some(decimal) = as_decimal(operand) {
                *operand = lit(decimal);
            }
        }
        Ok(())
    }
}

/// Rejects a result with a decimal that exceeds its precision, which would be shown truncated.
pub(crate) fn check_precision(batch: &RecordBatch) -> Result<()> {
    for (field, values) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        if let Some(decimals) = values.as_primitive_opt::<Decimal128Type>()
            && decimals.validate_decimal_precision(decimals.precision()).is_err()
        {
            return exec_err!(
                "a value of {:?} overflows a decimal with {} digits; cast the operands to double",
                field.name(),
                decimals.precision()
            );
        }
    }
    Ok(())
}
