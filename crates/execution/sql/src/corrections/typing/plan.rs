//! Applies the rules to each node of a plan, and passes the new column types on to their readers.

use std::collections::HashMap;
use std::mem::take;
use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::utils::base_type;
use datafusion::common::{DFSchema, DFSchemaRef, ExprSchema, NullEquality, Result, ScalarValue};
use datafusion::logical_expr::expr::{Cast, Exists, InSubquery, SetComparison, TryCast};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::type_coercion::binary::binary_numeric_coercion;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Distinct, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, MaterializedCteId,
    MaterializedCtePlan, Projection, Subquery, Union, Values, cast, lit,
};

use super::expression::{self, compared_types};
use super::frames;
use super::numerals::Numerals;
use super::operands::{Operands, meet, meet_all};
use crate::corrections::arithmetic;
use crate::corrections::instants::KeepInstants;

/// Gives every expression of a plan its type. The names of the columns do not change. The plan
/// must not have been analyzed yet.
pub(crate) fn rewrite(plan: LogicalPlan, numerals: &Numerals) -> Result<LogicalPlan> {
    let before = types_of(&plan);
    let mut rewriter = Rewriter {
        numerals,
        declares_decimals: declares_decimals(&plan)?,
        instants: KeepInstants::new(&ConfigOptions::default()),
        outer: Vec::new(),
        materialized: HashMap::new(),
    };
    let plan = rewriter.node(plan)?;
    if rewriter.declares_decimals {
        return Ok(plan);
    }
    // A client that uses no decimals gets none.
    let returned = |(after, before): (DataType, DataType)| match after.is_decimal() {
        true if before.is_floating() => before,
        _ => after,
    };
    let types: Vec<_> = types_of(&plan).into_iter().zip(before).map(returned).collect();
    with_types(Arc::new(plan), &types).map(Arc::unwrap_or_clone)
}

/// Whether a plan reads a table with a decimal column, or casts a value to a decimal.
fn declares_decimals(plan: &LogicalPlan) -> Result<bool> {
    let is_cast = |expr: &Expr| match expr {
        Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) => {
            Ok(base_type(field.data_type()).is_decimal())
        }
        _ => Ok(false),
    };
    let mut is_found = false;
    plan.apply_with_subqueries(|node| {
        is_found |= matches!(node, LogicalPlan::TableScan(_))
            && types_of(node).iter().any(DataType::is_decimal);
        node.apply_expressions(|expr| {
            is_found = is_found || expr.exists(is_cast)?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(is_found)
}

struct Rewriter<'a> {
    numerals: &'a Numerals,
    declares_decimals: bool,
    instants: KeepInstants,
    /// The columns that a subquery can refer to, with the innermost query last.
    outer: Vec<DFSchemaRef>,
    /// The new columns of the materialized `WITH` queries.
    materialized: HashMap<MaterializedCteId, DFSchemaRef>,
}

impl Rewriter<'_> {
    fn node(&mut self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let before = Arc::clone(plan.schema());
        let plan = self.inputs(plan)?;
        self.above_inputs(plan, &before)
    }

    fn inputs(&mut self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let depth = self.outer.len();
        let is_lateral = matches!(&plan, LogicalPlan::Join(join) if is_lateral(&join.right));
        let mut defined = match &plan {
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(cte)) => Some(cte.id),
            _ => None,
        };
        let plan = plan.map_children(|input| {
            let input = self.node(input)?;
            if let Some(id) = defined.take() {
                self.materialized.insert(id, Arc::clone(input.schema()));
            }
            if is_lateral {
                self.outer.push(Arc::clone(input.schema()));
            }
            Ok(Transformed::yes(input))
        })?;
        self.outer.truncate(depth);
        Ok(plan.data)
    }

    /// Rewrites a node whose inputs have their final types. `before` is its original schema.
    fn above_inputs(&mut self, plan: LogicalPlan, before: &DFSchema) -> Result<LogicalPlan> {
        let mut plan = match plan {
            LogicalPlan::Values(values) => return self.values(values),
            LogicalPlan::Union(Union { inputs, .. }) => return union(inputs),
            other => self.expressions(other)?,
        };
        match &mut plan {
            LogicalPlan::Sort(sort) => {
                self.operands(sort.input.schema()).merge_zeros_of_keys(&mut sort.expr);
            }
            LogicalPlan::Distinct(Distinct::On(distinct)) => {
                // The first sort keys must remain equal to the `ON` expressions.
                let operands = self.operands(distinct.input.schema());
                let keys = distinct.sort_expr.iter_mut().flatten().map(|key| &mut key.expr);
                keys.chain(&mut distinct.on_expr).for_each(|key| operands.merge_zeros(key));
            }
            LogicalPlan::Window(window) if frames::have_different_keys(&window.window_expr) => {
                let input = LogicalPlanBuilder::from(Arc::clone(&window.input));
                let mut calls = take(&mut window.window_expr).into_iter();
                return calls.try_fold(input, |input, call| input.window([call]))?.build();
            }
            // Only `INTERSECT` and `EXCEPT` are planned as joins in which nulls are equal.
            LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull => {
                join.left = widened(&join.left, &join.right)?;
                for (left, right) in &mut join.on {
                    compare_keys((left, &join.left), (right, &join.right))?;
                    self.operands(join.left.schema()).merge_zeros(left);
                    self.operands(join.right.schema()).merge_zeros(right);
                }
            }
            LogicalPlan::Join(join) => {
                for (left, right) in &mut join.on {
                    compare_keys((left, &join.left), (right, &join.right))?;
                }
            }
            LogicalPlan::AsOfJoin(join) => {
                let closest = (&mut join.match_condition.left, &mut join.match_condition.right);
                let keys = join.on.iter_mut().map(|(left, right)| (left, right));
                for (left, right) in keys.chain([closest]) {
                    compare_keys((left, &join.left), (right, &join.right))?;
                }
            }
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(scan)) => {
                if let Some(schema) = self.materialized.get(&scan.id) {
                    scan.schema = Arc::clone(schema);
                }
            }
            LogicalPlan::Subquery(lateral) => self.update_references(lateral),
            // The recursive term has been planned for the original types, and the scale of a
            // decimal could grow with each step.
            LogicalPlan::RecursiveQuery(query) => {
                let types = Vec::from_iter(before.fields().iter().map(|it| it.data_type().clone()));
                for term in [&mut query.static_term, &mut query.recursive_term] {
                    *term = with_types(Arc::clone(term), &types)?;
                }
            }
            _ => {}
        }
        plan.recompute_schema()
    }

    fn values(&mut self, Values { mut values, schema }: Values) -> Result<LogicalPlan> {
        let empty = Arc::new(DFSchema::empty());
        let operands = self.operands(&empty);
        for column in 0..schema.fields().len() {
            let mut cells = Vec::from_iter(values.iter_mut().filter_map(|row| row.get_mut(column)));
            for cell in &mut cells {
                // This undoes DataFusion's conversion to a common type; see `repeat_casts`.
                let written = match take(&mut **cell) {
                    Expr::Cast(Cast { expr, .. }) if operands.type_of(&expr).is_numeric() => *expr,
                    Expr::Literal(value, _) if value.is_null() => lit(ScalarValue::Null),
                    other => other,
                };
                **cell = self.expression(written, &empty)?;
            }
            operands.unify(&mut cells)?;
        }
        LogicalPlanBuilder::values(values)?.build()
    }

    fn expressions(&mut self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let (schema, names) = (Arc::new(merge_schema(&plan.inputs())), NamePreserver::new(&plan));
        let mut rewrite = |expr: Expr| {
            let name = names.save(&expr);
            Ok(Transformed::yes(name.restore(self.expression(expr, &schema)?)))
        };
        let plan = plan.map_expressions(|expr| match expr {
            Expr::Column(_) => Ok(Transformed::no(expr)),
            Expr::GroupingSet(_) => expr.map_children(&mut rewrite),
            _ => rewrite(expr),
        });
        Ok(plan?.data)
    }

    fn expression(&mut self, mut expr: Expr, schema: &DFSchemaRef) -> Result<Expr> {
        if expr.exists(|part| Ok(matches!(part, Expr::HigherOrderFunction(_))))? {
            expr = expr.resolve_lambda_variables(schema)?.data;
        }
        let operands = self.operands(schema);
        let rewritten = expr.transform_up(|mut expr| {
            self.leaf(&mut expr, schema)?;
            expression::rewrite(&mut expr, operands)?;
            let expr = self.instants.in_microseconds(expr, schema)?.data;
            Ok(Transformed::yes(arithmetic::check_overflow(expr, schema)))
        });
        Ok(rewritten?.data)
    }

    /// Updates the type of a literal, a subquery or a reference to an outer query.
    fn leaf(&mut self, expr: &mut Expr, schema: &DFSchemaRef) -> Result<()> {
        match expr {
            Expr::Literal(ScalarValue::Float64(Some(float)), _) => {
                if let Some(decimal) = self.numerals.decimal(*float) {
                    *expr = lit(decimal);
                }
            }
            Expr::ScalarSubquery(subquery)
            | Expr::Exists(Exists { subquery, .. })
            | Expr::InSubquery(InSubquery { subquery, .. })
            | Expr::SetComparison(SetComparison { subquery, .. }) => {
                self.outer.push(Arc::clone(schema));
                subquery.subquery = Arc::new(self.node(subquery.subquery.as_ref().clone())?);
                self.update_references(subquery);
                self.outer.pop();
            }
            _ => self.update_reference(expr),
        }
        Ok(())
    }

    const fn operands<'a>(&self, schema: &'a DFSchema) -> Operands<'a> {
        Operands { schema, declares_decimals: self.declares_decimals }
    }

    fn update_references(&self, subquery: &mut Subquery) {
        subquery.outer_ref_columns.iter_mut().for_each(|it| self.update_reference(it));
    }

    fn update_reference(&self, expr: &mut Expr) {
        if let Expr::OuterReferenceColumn(field, column) = expr
            && let Some(found) =
                self.outer.iter().rev().find_map(|schema| schema.field_from_column(column).ok())
        {
            *field = Arc::clone(found);
        }
    }
}

/// Whether the right input of a join refers to the left one.
fn is_lateral(input: &LogicalPlan) -> bool {
    match input {
        LogicalPlan::SubqueryAlias(alias) => is_lateral(&alias.input),
        other => matches!(other, LogicalPlan::Subquery(_)),
    }
}

fn union(inputs: Vec<Arc<LogicalPlan>>) -> Result<LogicalPlan> {
    let all: Vec<_> = inputs.iter().map(|input| types_of(input)).collect();
    let common = |(at, own)| meet_all(own, all.iter().filter_map(|types| types.get::<usize>(at)));
    let inputs = inputs.into_iter().zip(&all).map(|(input, own)| {
        with_types(input, &own.iter().enumerate().map(common).collect::<Result<Vec<_>>>()?)
    });
    Union::try_new_with_loose_types(inputs.collect::<Result<_>>()?).map(LogicalPlan::Union)
}

/// Gives the left input of `INTERSECT` or `EXCEPT` the types that are common to both inputs.
fn widened(left: &Arc<LogicalPlan>, right: &LogicalPlan) -> Result<Arc<LogicalPlan>> {
    if let LogicalPlan::Distinct(Distinct::All(rows)) = left.as_ref() {
        return Ok(Arc::new(LogicalPlan::Distinct(Distinct::All(widened(rows, right)?))));
    }
    let common = |(own, other): (DataType, DataType)| {
        let (own, other) = (meet(&own, &other)?, meet(&other, &own)?);
        Ok(binary_numeric_coercion(&own, &other).unwrap_or(own))
    };
    let types = types_of(left).into_iter().zip(types_of(right)).map(common);
    with_types(Arc::clone(left), &types.collect::<Result<Vec<_>>>()?)
}

/// Converts a pair of join keys, each of which is given with its input.
fn compare_keys(left: (&mut Expr, &LogicalPlan), right: (&mut Expr, &LogicalPlan)) -> Result<()> {
    let (of_left, of_right) =
        compared_types(&left.0.get_type(left.1.schema())?, &right.0.get_type(right.1.schema())?)?;
    for ((key, input), to) in [(left, of_left), (right, of_right)] {
        *key = take(key).unalias().cast_to(&to, input.schema())?;
    }
    Ok(())
}

fn types_of(plan: &LogicalPlan) -> Vec<DataType> {
    plan.schema().fields().iter().map(|field| field.data_type().clone()).collect()
}

/// Casts the columns of a plan, and keeps their names.
fn with_types(plan: Arc<LogicalPlan>, types: &[DataType]) -> Result<Arc<LogicalPlan>> {
    if types_of(&plan) == types {
        return Ok(plan);
    }
    let columns = plan.schema().iter().zip(types).map(|((table, field), to)| {
        let column = Expr::from((table, field));
        match field.data_type() == to {
            true => column,
            false => cast(column, to.clone()).alias_qualified(table.cloned(), field.name()),
        }
    });
    let columns = columns.collect();
    Ok(Arc::new(LogicalPlan::Projection(Projection::try_new(columns, plan)?)))
}
