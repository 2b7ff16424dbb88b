//! Compares numbers with a column of mixed types, as in `size = 42` where `size` can also be `XL`.
//!
//! DataFusion casts any text that is compared with a number, and fails on `XL`.

use datafusion::arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{BinaryExpr, Case, InList};
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::{Expr, ExprSchemable, Operator, binary_expr, cast, try_cast};

/// Makes non-numeric text unequal to every number. Text and numbers have no order, so `size > 42`
/// still fails with DataFusion's error, which names the text.
#[derive(Debug)]
pub(crate) struct CompareMixed;

const fn is_equality(op: Operator) -> bool {
    use Operator::{Eq, IsDistinctFrom, IsNotDistinctFrom, NotEq};
    matches!(op, Eq | NotEq | IsDistinctFrom | IsNotDistinctFrom)
}

fn is_number(expr: &Expr) -> bool {
    matches!(expr, Expr::Literal(value, _) if value.data_type().is_numeric() && !value.is_null())
}

/// Compares the text as a number if it is numeric, and as text otherwise.
fn by_either(text: Expr, number: DataType, compare: impl Fn(Expr, DataType) -> Expr) -> Expr {
    let as_number = try_cast(text.clone(), number.clone());
    let is_none = Box::new(as_number.clone().is_null());
    let by_text = Box::new(compare(text, DataType::Utf8));
    let by_number = Box::new(compare(as_number, number));
    Expr::Case(Case::new(None, vec![(is_none, by_text)], Some(by_number)))
}

fn compared(text: Expr, op: Operator, number: &Expr, schema: &DFSchema) -> Result<Expr> {
    Ok(by_either(text, number.get_type(schema)?, |side, data_type| {
        binary_expr(side, op, cast(number.clone(), data_type))
    }))
}

impl FunctionRewrite for CompareMixed {
    fn name(&self) -> &str {
        "compare_mixed"
    }

    fn rewrite(
        &self,
        expr: Expr,
        schema: &DFSchema,
        _: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        let is_text = |expr: &Expr| {
            matches!(expr, Expr::Column(_)) && matches!(expr.get_type(schema), Ok(DataType::Utf8))
        };
        Ok(match expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right })
                if is_equality(op) && is_text(&left) && is_number(&right) =>
            {
                Transformed::yes(compared(*left, op, &right, schema)?)
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right })
                if is_equality(op) && is_number(&left) && is_text(&right) =>
            {
                Transformed::yes(compared(*right, op, &left, schema)?)
            }
            Expr::InList(InList { expr, list, negated })
                if is_text(&expr) && !list.is_empty() && list.iter().all(is_number) =>
            {
                let is_integer = |item: &Expr| matches!(item.get_type(schema), Ok(DataType::Int64));
                let number = match list.iter().all(is_integer) {
                    true => DataType::Int64,
                    false => DataType::Float64,
                };
                Transformed::yes(by_either(*expr, number, |side, data_type| {
                    let items = list.iter().map(|item| cast(item.clone(), data_type.clone()));
                    side.in_list(items.collect(), negated)
                }))
            }
            other => Transformed::no(other),
        })
    }
}
