//! Writes the engine's expressions, given the labels of their input columns.

use std::sync::Arc;

use breccia_postgres_dialect::explain::{ITEMS_MAX, aggregate, clipped, sort_key, window};
use breccia_postgres_dialect::translate::{CONSTANT_ROWS, DOCUMENT, WIDEN};
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::util::display::array_value_to_string;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CastExpr, Column, InListExpr, Literal, TryCastExpr, UnKnownColumn,
};
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_expr::window::{
    PlainAggregateWindowExpr, SlidingAggregateWindowExpr, StandardWindowExpr, WindowExpr,
};
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr, ScalarFunctionExpr};
use datafusion::physical_plan::windows::WindowUDFExpr;

use super::{Describer, UNKNOWN};
use crate::running::Watched;

type Expr = Arc<dyn PhysicalExpr>;

/// The functions that only change the form of their first argument, or check it.
const TRANSPARENT: [&str; 4] = [DOCUMENT, WIDEN, "nanvl", "single_value"];

impl Describer<'_> {
    pub(super) fn label(&self, expr: &Expr, columns: &[String]) -> String {
        if let Some(column) = expr.downcast_ref::<Column>() {
            return columns.get(column.index()).map_or(UNKNOWN, String::as_str).to_owned();
        }
        if let Some(constant) = expr.downcast_ref::<Literal>() {
            return clipped(literal(constant.value()));
        }
        if let Some(subquery) = expr.downcast_ref::<ScalarSubqueryExpr>() {
            return format!("({})", self.subplan_name(subquery.index().as_usize()));
        }
        if let Some(watched) = expr.downcast_ref::<Watched>() {
            return self.label(&watched.inner, columns);
        }
        if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
            let operands = self.labels(operands_of(binary), columns);
            let operator =
                if *binary.op() == Operator::NotEq { "<>" } else { &binary.op().to_string() };
            return clipped(format!("({})", operands.join(&format!(" {operator} "))));
        }
        if let Some(test) = expr.downcast_ref::<InListExpr>() {
            let mut items = self.labels(test.list().iter().take(ITEMS_MAX), columns);
            items.extend((test.len() > ITEMS_MAX).then(|| "…".to_owned()));
            let operator = if test.negated() { "NOT IN" } else { "IN" };
            let operand = self.label(test.expr(), columns);
            return clipped(format!("({operand} {operator} ({}))", items.join(", ")));
        }
        self.composed(expr, self.labels(expr.children(), columns))
    }

    pub(super) fn labels<'e>(
        &self,
        exprs: impl IntoIterator<Item = &'e Expr>,
        columns: &[String],
    ) -> Vec<String> {
        exprs.into_iter().map(|expr| self.label(expr, columns)).collect()
    }

    /// Writes a call, or any expression that the engine itself displays in SQL.
    fn composed(&self, expr: &Expr, operands: Vec<String>) -> String {
        let function = expr.downcast_ref::<ScalarFunctionExpr>().map(ScalarFunctionExpr::name);
        if expr.is::<CastExpr>()
            || expr.is::<TryCastExpr>()
            || function.is_some_and(|name| TRANSPARENT.contains(&name))
        {
            return operands.into_iter().next().unwrap_or_default();
        }
        if let Some(name) = function {
            return self.call(name, &operands);
        }
        let operands = operands.iter().map(|text| Arc::new(UnKnownColumn::new(text)) as Expr);
        let labeled = Arc::clone(expr).with_new_children(operands.collect());
        labeled.map_or_else(|_| UNKNOWN.to_owned(), |expr| clipped(format!("({expr})")))
    }

    fn call(&self, name: &str, arguments: &[String]) -> String {
        match self.programs.get(name) {
            Some(program) => program.describe(arguments),
            None => clipped(format!("{name}({})", arguments.join(", "))),
        }
    }

    pub(super) fn sort_keys(&self, keys: &[PhysicalSortExpr], columns: &[String]) -> Vec<String> {
        let text = |PhysicalSortExpr { expr, options }: &PhysicalSortExpr| {
            sort_key(&self.label(expr, columns), options.descending, options.nulls_first)
        };
        keys.iter().filter(|key| !key.expr.is::<Literal>()).map(text).collect()
    }

    pub(super) fn aggregate_call(
        &self,
        call: &AggregateFunctionExpr,
        filter: Option<&Expr>,
        columns: &[String],
    ) -> String {
        let name = call.fun().name();
        let mut arguments = self.labels(&call.expressions(), columns);
        if self.programs.contains_key(name) {
            return self.call(name, &arguments);
        }
        arguments.retain(|argument| name != "count" || argument != "1");
        aggregate(name, call.is_distinct(), &arguments, filter.map(|it| self.label(it, columns)))
    }

    pub(super) fn window_call(&self, call: &dyn WindowExpr, columns: &[String]) -> String {
        let any = call.as_any();
        let plain = any.downcast_ref().map(PlainAggregateWindowExpr::get_aggregate_expr);
        let sliding = any.downcast_ref().map(SlidingAggregateWindowExpr::get_aggregate_expr);
        let function = any.downcast_ref().map(StandardWindowExpr::get_standard_func_expr);
        let function = function.and_then(|it| it.as_any().downcast_ref::<WindowUDFExpr>());
        let text = match (plain.or(sliding), function) {
            (Some(aggregate), _) => self.aggregate_call(aggregate, None, columns),
            (_, Some(it)) => self.call(it.fun().name(), &self.labels(&call.expressions(), columns)),
            (None, None) => UNKNOWN.to_owned(),
        };
        let order_by = self.sort_keys(call.order_by(), columns);
        window(&text, &self.labels(call.partition_by(), columns), &order_by)
    }
}

/// Lists the operands of an operator, or of a whole chain of `and` or `or`.
fn operands_of(binary: &BinaryExpr) -> Vec<&Expr> {
    let chains = matches!(binary.op(), Operator::And | Operator::Or);
    let mut operands = Vec::new();
    let mut pending = vec![binary.right(), binary.left()];
    while let Some(expr) = pending.pop() {
        match expr.downcast_ref::<BinaryExpr>().filter(|it| chains && it.op() == binary.op()) {
            Some(inner) => pending.extend([inner.right(), inner.left()]),
            None => operands.push(expr),
        }
    }
    operands
}

fn literal(value: &ScalarValue) -> String {
    let text = || {
        let text = value.to_array().ok().and_then(|it| array_value_to_string(&it, 0).ok());
        text.unwrap_or_else(|| value.to_string())
    };
    match value.data_type() {
        _ if value.is_null() => "NULL".to_owned(),
        // The planner has called a program, whose result cannot be read without its type.
        DataType::List(_) => CONSTANT_ROWS.to_owned(),
        DataType::Binary => "(constant)".to_owned(),
        ty if ty.is_numeric() || ty == DataType::Boolean => text(),
        _ => format!("'{}'", text().replace('\'', "''")),
    }
}
