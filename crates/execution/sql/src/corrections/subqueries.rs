//! Turns subqueries into joins where DataFusion cannot.
//!
//! DataFusion handles a few common `shapes`, and only in a filter or a projection. Any other
//! subquery is evaluated once for all distinct values of the outer columns that it uses (`domain`),
//! reduced to one row for each of them (`value`), and joined back to the outer rows.

mod domain;
mod lateral;
mod shapes;
mod value;

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, JoinType, Result, plan_err};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    Expr, Filter, Join, LogicalPlan, LogicalPlanBuilder, MaterializedCte, MaterializedCteId,
    MaterializedCtePlan, MaterializedCteScan, Projection, ident,
};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercion;

use crate::expansion::TOO_COMPLEX;
use shapes::{has_subquery, is_correlated, needs_join, outer_columns, subquery_of};

/// The start of the error for a scalar subquery with several rows.
pub(crate) const SEVERAL_ROWS: &str = "a scalar subquery returned more than one row";

/// The maximum number of operators after a rewrite. Each level of nesting can double it.
const OPERATORS_MAX: usize = 1_000;

/// Rewrites subqueries from the innermost to the outermost. The rule must follow type coercion.
#[derive(Debug)]
pub(crate) struct JoinSubqueries;

impl AnalyzerRule for JoinSubqueries {
    fn name(&self) -> &str {
        "join_subqueries"
    }

    fn analyze(&self, plan: LogicalPlan, config: &ConfigOptions) -> Result<LogicalPlan> {
        let names = AliasGenerator::new();
        let plan = plan.transform_up_with_subqueries(|node| {
            let node = rewrite(node, &names)?;
            if node.transformed {
                check_size(&node.data)?;
            }
            Ok(node)
        })?;
        match plan.transformed {
            // Coercion also updates the schemas above the new joins.
            true => TypeCoercion::new().analyze(plan.data, config),
            false => Ok(plan.data),
        }
    }
}

fn rewrite(node: LogicalPlan, names: &AliasGenerator) -> Result<Transformed<LogicalPlan>> {
    let rewritten = match node {
        LogicalPlan::Subquery(mut subquery) => {
            // The references of nested subqueries are now its own.
            subquery.outer_ref_columns = subquery.subquery.all_out_ref_exprs();
            return Ok(Transformed::no(LogicalPlan::Subquery(subquery)));
        }
        LogicalPlan::Join(join) if lateral::subquery(&join.right).is_some() => {
            lateral::join(join, names)
        }
        node if !shapes::any_expression(&node, |it| subquery_of(it).is_some()) => {
            return Ok(Transformed::no(node));
        }
        LogicalPlan::Filter(it) if needs_join(&it.predicate, &it.input) => filter(it, names),
        LogicalPlan::Projection(it) if it.expr.iter().any(|expr| needs_join(expr, &it.input)) => {
            with_values(it.input, it.expr, names, |rows, exprs| rows.project(exprs))
        }
        LogicalPlan::Join(it) if it.join_type == JoinType::Inner => inner_join(it, names),
        LogicalPlan::Join(_)
        | LogicalPlan::Aggregate(_)
        | LogicalPlan::Window(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Distinct(_) => compute_in_inputs(node, names),
        LogicalPlan::Filter(_) | LogicalPlan::Projection(_) => return Ok(Transformed::no(node)),
        LogicalPlan::Limit(_) => plan_err!(
            "LIMIT and OFFSET cannot contain a subquery; write QUALIFY row_number() OVER (ORDER \
             BY ...) <= (SELECT ...) instead"
        ),
        _ => plan_err!("a subquery is not supported in this clause; compute it in a SELECT list"),
    };
    rewritten.map(Transformed::yes)
}

fn filter(filter: Filter, names: &AliasGenerator) -> Result<LogicalPlan> {
    let columns = columns_of(&filter.input);
    // The other conditions come first, so that they also restrict what the subqueries read.
    let (late, early): (Vec<_>, Vec<_>) =
        split_conjunction_owned(filter.predicate).into_iter().partition(has_subquery);
    let input = filtered(filter.input.into(), early)?.build()?;
    with_values(Arc::new(input), late, names, |rows, late| filtered(rows, late)?.project(columns))
}

fn filtered(rows: LogicalPlanBuilder, conditions: Vec<Expr>) -> Result<LogicalPlanBuilder> {
    match conjunction(conditions.into_iter().map(Expr::unalias)) {
        Some(condition) => rows.filter(condition),
        None => Ok(rows),
    }
}

/// Joins the subqueries of `exprs` to the input, and passes the expressions that use their values
/// to `finish`.
fn with_values(
    input: Arc<LogicalPlan>,
    exprs: Vec<Expr>,
    names: &AliasGenerator,
    finish: impl FnOnce(LogicalPlanBuilder, Vec<Expr>) -> Result<LogicalPlanBuilder>,
) -> Result<LogicalPlan> {
    let reads_input = exprs.iter().any(shapes::has_correlated_subquery);
    let build = |outer: LogicalPlan| {
        let mut values = value::Values::new(&outer, names);
        let exprs = exprs.into_iter().map(|expr| {
            let name = NamePreserver::new_for_projection().save(&expr);
            Ok(name.restore(expr.transform_down(|expr| values.replace(expr))?.data))
        });
        let exprs = exprs.collect::<Result<_>>()?;
        finish(values.into_rows(), exprs)?.build()
    };
    if reads_input { reading_twice(input, build) } else { build(Arc::unwrap_or_clone(input)) }
}

/// Builds a plan that reads `input` more than once. Rows that could differ each time are stored.
fn reading_twice(
    input: Arc<LogicalPlan>,
    build: impl FnOnce(LogicalPlan) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    const NAME: &str = "outer rows";
    if shapes::is_repeatable(&input)? {
        return build(Arc::unwrap_or_clone(input));
    }
    if is_correlated(&input) {
        return domain::unsupported("another one over a LIMIT, a window or arbitrary values");
    }
    let id = MaterializedCteId::next();
    let scan = MaterializedCteScan::new(id, NAME.to_owned(), Arc::clone(input.schema()));
    let reader = build(LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(scan)))?;
    let stored = MaterializedCte::try_new(id, NAME, input, Arc::new(reader))?;
    Ok(LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(stored)))
}

/// Moves the conditions that have subqueries into a filter above the join.
fn inner_join(mut join: Join, names: &AliasGenerator) -> Result<LogicalPlan> {
    let conditions = join.filter.take().into_iter().flat_map(split_conjunction_owned);
    let (late, early): (Vec<_>, Vec<_>) = conditions.partition(has_subquery);
    join.filter = conjunction(early);
    match filtered(LogicalPlan::Join(join).into(), late)?.build()? {
        above @ LogicalPlan::Filter(_) => rewrite(above, names).data(),
        join => Ok(join),
    }
}

/// Moves each subquery of an operator into a projection of the input whose columns it uses.
fn compute_in_inputs(node: LogicalPlan, names: &AliasGenerator) -> Result<LogicalPlan> {
    let (columns, preserver) = (columns_of(&node), NamePreserver::new(&node));
    let schemas: Vec<_> = node.inputs().iter().map(|it| Arc::clone(it.schema())).collect();
    let mut projections: Vec<_> = node.inputs().into_iter().map(columns_of).collect();
    let mut hoist = |expr: Expr| {
        let mut used: Vec<Column> = match subquery_of(&expr) {
            Some(subquery) => outer_columns(&subquery.subquery),
            // A `CASE` moves as a whole, because it may guard a subquery against several rows.
            None if schemas.len() == 1 && matches!(expr, Expr::Case(_)) && has_subquery(&expr) => {
                Vec::new()
            }
            None => return Ok(Transformed::no(expr)),
        };
        used.extend(expr.column_refs().into_iter().cloned());
        used.retain(|column| schemas.iter().any(|schema| schema.has_column(column)));
        let side = schemas.iter().position(|schema| used.iter().all(|it| schema.has_column(it)));
        let Some(projection) = side.and_then(|side| projections.get_mut(side)) else {
            return plan_err!(
                "a subquery in the ON clause of an outer join cannot use both sides; find the \
                 matching keys with an inner join in a WITH clause, and LEFT JOIN its result"
            );
        };
        let name = names.next("__subquery");
        projection.push(expr.alias(&name));
        Ok(Transformed::yes(ident(name)))
    };
    let node = node.map_expressions(|expr| {
        let name = preserver.save(&expr);
        Ok(expr.transform_down(&mut hoist)?.update_data(|expr| name.restore(expr)))
    })?;
    let mut projections = projections.into_iter();
    let node = node.data.map_children(|input| {
        let exprs = projections.next().unwrap_or_default();
        let projection = LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(input))?);
        rewrite(projection, names).data().map(Transformed::yes)
    })?;
    LogicalPlanBuilder::from(node.data.recompute_schema()?).project(columns)?.build()
}

fn columns_of(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().columns().into_iter().map(Expr::Column).collect()
}

fn check_size(plan: &LogicalPlan) -> Result<()> {
    let mut operators = 0;
    plan.apply_with_subqueries(|_| {
        operators += 1;
        if operators > OPERATORS_MAX {
            return plan_err!(
                "{TOO_COMPLEX}: its subqueries need a plan of more than {OPERATORS_MAX} operators; \
                 write the inner ones as joins with GROUP BY"
            );
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(())
}
