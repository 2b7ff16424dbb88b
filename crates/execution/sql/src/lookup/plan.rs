//! Reads the condition, order and limit of a stage from its finished plan, which stays unchanged.

use std::iter::successors;
use std::sync::Arc;

use breccia_types::Index;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr, ScalarFunctionExpr};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::expressions::{
    BinaryExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, LikeExpr, Literal, NotExpr,
};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;

use super::operand::Operand;
use super::{Choice, Comparison, Condition, NoIndex, SortKey, Top};
use crate::cut::{Kind, StagePlan};
use crate::relation::Source;
use crate::view::View;

type Expression = Arc<dyn PhysicalExpr>;

/// Finds the indexes for a stage. Returns `None` if the table has none, and none could help.
pub(crate) fn choose(stage: &StagePlan, indexes: &[Index]) -> Option<Result<Choice, NoIndex>> {
    let scan = &stage.scan;
    let obstacle = if scan.view != View::Present {
        Some(NoIndex::View)
    } else {
        stage.keys.are_single_keys().then_some(NoIndex::ByKey)
    };
    if indexes.is_empty() || !scan.has_plain_keys() {
        let selects = stage.kind == Kind::Best || last_filter(stage).is_some();
        let may_have_one = scan.has_plain_keys() && scan.members().next().is_some();
        return (selects && may_have_one && obstacle.is_none()).then_some(Err(NoIndex::Missing));
    }
    if let Some(obstacle) = obstacle {
        return Some(Err(obstacle));
    }
    let (condition, top) = selection(stage);
    Some(Choice::new(&scan.table, indexes, &condition, top.as_ref()))
}

/// The filter whose output the first limit of a stage counts.
pub(crate) fn last_filter(stage: &StagePlan) -> Option<&Arc<dyn ExecutionPlan>> {
    selecting(stage).into_iter().rfind(|operator| operator.is::<FilterExec>())
}

/// The operators from the scan up to the first limit. A filter above a limit must not change which
/// rows the limit counts.
fn selecting(stage: &StagePlan) -> Vec<&Arc<dyn ExecutionPlan>> {
    if stage.scan.limit.is_some() {
        return Vec::new();
    }
    let operators = successors(Some(&stage.plan), |plan| plan.children().pop());
    let mut operators: Vec<_> = operators.filter(|plan| !plan.is::<AggregateExec>()).collect();
    operators.reverse();
    if let Some(limit) = operators.iter().position(|operator| operator.fetch().is_some()) {
        operators.truncate(limit + 1);
    }
    operators
}

/// The condition of a stage, and its order and limit if it has a limit.
pub(crate) fn selection(stage: &StagePlan) -> (Condition, Option<Top>) {
    let mut inputs = Inputs::of_scan(stage);
    let mut conditions = Vec::new();
    let mut order = Vec::new();
    let mut rows = None;
    // A shard runs the filters twice over the rows that count toward a limit.
    let mut is_repeatable = true;
    let mut has_volatile_column = false;
    for operator in selecting(stage) {
        if let Some(filter) = operator.downcast_ref::<FilterExec>() {
            conditions.push(inputs.condition(filter.predicate()));
            is_repeatable &= !has_volatile_column && !is_volatile(filter.predicate());
            if let Some(columns) = filter.projection() {
                inputs = Inputs(columns.iter().map(|at| inputs.at(*at)).collect());
            }
        } else if let Some(projection) = operator.downcast_ref::<ProjectionExec>() {
            has_volatile_column |= projection.expr().iter().any(|made| is_volatile(&made.expr));
            inputs =
                Inputs(projection.expr().iter().map(|made| inputs.operand(&made.expr)).collect());
        } else if let Some(sort) = operator.downcast_ref::<SortExec>() {
            order = sort.expr().iter().map(|key| inputs.sort_key(key)).collect();
        }
        rows = operator.fetch();
    }
    (Condition::All(conditions), rows.filter(|_| is_repeatable).map(|rows| Top { order, rows }))
}

/// The condition that a column of the scan equals one of these values.
pub(crate) fn one_of(
    stage: &StagePlan,
    column: usize,
    values: &[ScalarValue],
) -> Option<Condition> {
    let operand = Inputs::of_scan(stage).at(column)?;
    let equalities = values.iter().map(|value| operand.tested(Operator::Eq, value));
    equalities.collect::<Option<Vec<_>>>().map(Condition::Any)
}

/// The meaning of each input column of an operator.
struct Inputs(Vec<Option<Operand>>);

impl Inputs {
    fn of_scan(stage: &StagePlan) -> Self {
        let schema = stage.scanned();
        let operands = stage.scan.sources.iter().zip(schema.fields()).map(|(source, field)| {
            let stored = field.data_type().clone();
            let operand = Operand { name: field.name().clone(), stored, cast: None };
            matches!(source, Source::Key | Source::Member(_)).then_some(operand)
        });
        Self(operands.collect())
    }

    fn at(&self, position: usize) -> Option<Operand> {
        self.0.get(position)?.clone()
    }

    fn sort_key(&self, key: &PhysicalSortExpr) -> SortKey {
        SortKey {
            column: self.column(&key.expr),
            is_descending: key.options.descending,
            nulls_first: key.options.nulls_first,
        }
    }

    fn condition(&self, expr: &Expression) -> Condition {
        self.known_condition(expr).unwrap_or(Condition::Unknown)
    }

    fn known_condition(&self, expr: &Expression) -> Option<Condition> {
        if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
            let sides = || vec![self.condition(binary.left()), self.condition(binary.right())];
            return match *binary.op() {
                Operator::And => Some(Condition::All(sides())),
                Operator::Or => Some(Condition::Any(sides())),
                operator if binary.left().is::<Literal>() => {
                    self.operand(binary.right())?.tested(operator.swap()?, constant(binary.left())?)
                }
                operator => {
                    self.operand(binary.left())?.tested(operator, constant(binary.right())?)
                }
            };
        }
        if let Some(list) = expr.downcast_ref::<InListExpr>() {
            let operand = self.operand(list.expr()).filter(|_| !list.negated())?;
            let items = list.list().iter().map(|it| operand.tested(Operator::Eq, constant(it)?));
            return items.collect::<Option<Vec<_>>>().map(Condition::Any);
        }
        if let Some(test) = expr.downcast_ref::<IsNullExpr>() {
            return self.column(test.arg()).map(Condition::IsNull);
        }
        if let Some(test) = expr.downcast_ref::<IsNotNullExpr>() {
            return self.column(test.arg()).map(Condition::IsNotNull);
        }
        if let Some(like) = expr.downcast_ref::<LikeExpr>() {
            let is_plain = !like.negated() && !like.case_insensitive();
            let column = self.column(like.expr()).filter(|_| is_plain)?;
            return Some(Condition::like(&column, constant(like.pattern())?.try_as_str()??));
        }
        if let Some([text, prefix]) = arguments(expr, "starts_with") {
            return Some(Condition::prefix(&self.column(text)?, constant(prefix)?.try_as_str()??));
        }
        if let Some(value) = constant(expr) {
            return value.is_null().then(|| Condition::Any(Vec::new()));
        }
        let negated = expr.downcast_ref::<NotExpr>().map(NotExpr::arg);
        let wanted = ScalarValue::Boolean(Some(negated.is_none()));
        self.operand(negated.unwrap_or(expr))?.compared(Comparison::Equal, &wanted)
    }

    /// The name of the column whose unchanged values an expression returns.
    fn column(&self, expr: &Expression) -> Option<String> {
        self.operand(expr).filter(|it| it.cast.is_none()).map(|operand| operand.name)
    }

    fn operand(&self, expr: &Expression) -> Option<Operand> {
        if let Some(column) = expr.downcast_ref::<Column>() {
            return self.at(column.index());
        }
        if let Some(cast) = expr.downcast_ref::<CastExpr>() {
            return self.operand(cast.expr())?.cast_to(cast.cast_type());
        }
        // The planner adds zero to floats that it sorts, which turns -0 into 0, as an index does.
        let sum = expr.downcast_ref::<BinaryExpr>().filter(|it| *it.op() == Operator::Plus)?;
        if *constant(sum.right())? != ScalarValue::Float64(Some(0.0)) {
            return None;
        }
        self.operand(sum.left())
    }
}

impl Operand {
    fn tested(&self, operator: Operator, value: &ScalarValue) -> Option<Condition> {
        let comparison = match operator {
            Operator::Eq | Operator::IsNotDistinctFrom => Comparison::Equal,
            Operator::Lt => Comparison::Less,
            Operator::LtEq => Comparison::LessOrEqual,
            Operator::Gt => Comparison::Greater,
            Operator::GtEq => Comparison::GreaterOrEqual,
            _ => return None,
        };
        if !value.is_null() {
            return self.compared(comparison, value);
        }
        match operator {
            Operator::IsNotDistinctFrom => {
                self.cast.is_none().then(|| Condition::IsNull(self.name.clone()))
            }
            _ => Some(Condition::Any(Vec::new())),
        }
    }
}

fn constant(expr: &Expression) -> Option<&ScalarValue> {
    expr.downcast_ref::<Literal>().map(Literal::value)
}

/// The arguments of a call to the function with this name.
fn arguments<'e>(expr: &'e Expression, name: &str) -> Option<&'e [Expression]> {
    let call = expr.downcast_ref::<ScalarFunctionExpr>()?;
    (call.name() == name).then(|| call.args())
}
