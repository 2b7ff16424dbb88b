//! Evaluates a correlated subquery for many outer rows at once.
//!
//! The *domain* consists of the values of the outer columns that the subquery uses. It is joined to
//! the subquery's tables, and every operator above keeps the rows of different values apart.

use std::sync::Arc;

use datafusion::common::alias::AliasGenerator;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{Column, JoinType, NullEquality, Result, ScalarValue, plan_err};
use datafusion::functions::core::expr_fn::coalesce;
use datafusion::functions_window::row_number::row_number_udwf;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, FetchType, Join, Limit, LogicalPlan, LogicalPlanBuilder,
    MaterializedCtePlan, Operator, SkipType, SortExpr, Union, Window, WindowFrame, binary_expr,
    ident, lit,
};

use super::columns_of;
use super::shapes::{is_correlated, outer_columns};

/// Aggregates that return zero for no rows. All others return null.
const COUNTING: [&str; 2] = ["count", "approx_distinct"];

/// The outer values for which a subquery is evaluated.
pub(super) struct Domain<'a> {
    rows: LogicalPlan,
    columns: Vec<Column>,
    names: &'a AliasGenerator,
}

/// The rows of a plan for all values of a domain.
pub(super) struct Keyed {
    pub(super) rows: LogicalPlanBuilder,
    /// The additional columns that identify the value, one for each column of the domain.
    pub(super) keys: Vec<Expr>,
}

impl<'a> Domain<'a> {
    /// Returns the distinct values of the columns of `outer` that a subquery uses.
    pub(super) fn distinct(
        outer: &LogicalPlan,
        subquery: &LogicalPlan,
        names: &'a AliasGenerator,
    ) -> Result<Self> {
        let used = outer_columns(subquery);
        let mut columns = outer.schema().columns();
        columns.retain(|column| used.contains(column));
        let values = columns.iter().cloned().map(Expr::Column);
        let rows = LogicalPlanBuilder::from(outer.clone()).project(values)?.distinct()?.build()?;
        Ok(Self { rows, columns, names })
    }

    /// Returns all rows of `outer`. Duplicates have equal keys, so the subquery must process one
    /// row at a time.
    pub(super) fn all(outer: &LogicalPlan, names: &'a AliasGenerator) -> Self {
        Self { rows: outer.clone(), columns: outer.schema().columns(), names }
    }

    /// Returns the condition that joins outer rows to their results.
    pub(super) fn matches(&self, keys: &[Expr]) -> Expr {
        same_keys(&columns_of(&self.rows), keys)
    }

    /// Removes the references to the domain from a plan. References to other queries remain.
    pub(super) fn evaluate(&self, plan: &LogicalPlan) -> Result<Keyed> {
        if self.columns.is_empty() {
            return Ok(Keyed { rows: plan.clone().into(), keys: Vec::new() });
        }
        match plan {
            LogicalPlan::EmptyRelation(empty) if empty.produce_one_row => self.values(),
            _ if !is_correlated(plan) => {
                self.values()?.map(|rows, _| rows.cross_join(plan.clone()))
            }
            LogicalPlan::Filter(filter) => self
                .evaluate(&filter.input)?
                .map(|rows, keys| rows.filter(self.bind(&filter.predicate, keys)?)),
            LogicalPlan::Projection(projection) => {
                self.evaluate(&projection.input)?.map(|rows, keys| {
                    rows.project([self.bind_named(&projection.expr, keys)?, keys.to_vec()].concat())
                })
            }
            LogicalPlan::SubqueryAlias(alias) => {
                let Keyed { rows, keys } = self.evaluate(&alias.input)?;
                let columns = renamed(columns_of(&alias.input), plan).chain(keys.clone());
                Ok(Keyed { rows: rows.project(columns)?, keys })
            }
            LogicalPlan::Distinct(Distinct::All(input)) => {
                self.evaluate(input)?.map(|rows, keys| {
                    rows.project([columns_of(input), keys.to_vec()].concat())?.distinct()
                })
            }
            LogicalPlan::Unnest(unnest) => self.evaluate(&unnest.input)?.map(|rows, _| {
                rows.unnest_columns_with_options(
                    unnest.exec_columns.clone(),
                    unnest.options.clone(),
                )
            }),
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(stored)) => {
                self.evaluate(&stored.continuation)?.map(|rows, _| {
                    let stored =
                        stored.with_new_inputs(Arc::clone(&stored.cte), rows.build()?.into());
                    Ok(LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(stored)).into())
                })
            }
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => self.evaluate(&sort.input),
            LogicalPlan::Subquery(lateral) => self.evaluate(&lateral.subquery),
            LogicalPlan::Aggregate(aggregate) => self.aggregate(aggregate),
            LogicalPlan::Window(window) => self.window(window),
            LogicalPlan::Limit(limit) => self.limit(limit),
            LogicalPlan::Join(join) => self.join(join),
            LogicalPlan::Union(union) => self.union(union, plan),
            _ => unsupported("DISTINCT ON, VALUES, ASOF JOIN or recursion that uses outer columns"),
        }
    }

    fn values(&self) -> Result<Keyed> {
        self.with_keys(self.rows.clone().into(), Vec::new(), columns_of(&self.rows))
    }

    /// Projects the columns and the keys, and gives the keys new names.
    fn with_keys(
        &self,
        rows: LogicalPlanBuilder,
        columns: Vec<Expr>,
        keys: Vec<Expr>,
    ) -> Result<Keyed> {
        let names: Vec<_> = keys.iter().map(|_| self.names.next("__outer")).collect();
        let keys = keys.into_iter().zip(&names).map(|(key, name)| key.alias(name));
        let rows = rows.project(columns.into_iter().chain(keys))?;
        Ok(Keyed { rows, keys: names.into_iter().map(ident).collect() })
    }

    fn aggregate(&self, aggregate: &Aggregate) -> Result<Keyed> {
        if aggregate.group_expr.iter().any(|it| matches!(it, Expr::GroupingSet(_))) {
            return unsupported("ROLLUP, CUBE or GROUPING SETS");
        }
        // In standard SQL, such an aggregate belongs to the outer query.
        if aggregate.aggr_expr.iter().any(|it| it.contains_outer() && !it.any_column_refs()) {
            return plan_err!(
                "an aggregate in a subquery cannot use only outer columns; compute it in a WITH \
                 clause, and refer to the result"
            );
        }
        let groups = self.evaluate(&aggregate.input)?.map(|rows, keys| {
            let groups = [self.bind_named(&aggregate.group_expr, keys)?, keys.to_vec()].concat();
            rows.aggregate(groups, self.bind_named(&aggregate.aggr_expr, keys)?)
        })?;
        if !aggregate.group_expr.is_empty() {
            return Ok(groups);
        }
        // Without GROUP BY, a value that has no rows still has a result.
        let mut results = Vec::new();
        for (call, (table, field)) in aggregate.aggr_expr.iter().zip(aggregate.schema.iter()) {
            let result = Expr::Column(Column::from((table, field)));
            results.push(match call.clone().unalias_nested().data {
                Expr::AggregateFunction(call) if COUNTING.contains(&call.func.name()) => {
                    let zero = lit(ScalarValue::new_zero(field.data_type())?);
                    coalesce(vec![result, zero]).alias_qualified(table.cloned(), field.name())
                }
                _ => result,
            });
        }
        self.values()?.map(|rows, keys| {
            rows.join_on(groups.rows.build()?, JoinType::Left, [same_keys(keys, &groups.keys)])?
                .project([results, keys.to_vec()].concat())
        })
    }

    fn window(&self, window: &Window) -> Result<Keyed> {
        self.evaluate(&window.input)?.map(|rows, keys| {
            let calls = window.window_expr.iter().map(|original| {
                let mut expr = self.bind(original, keys)?.unalias_nested().data;
                if let Expr::WindowFunction(call) = &mut expr {
                    call.params.partition_by.extend_from_slice(keys);
                }
                Ok(NamePreserver::new_for_projection().save(original).restore(expr))
            });
            rows.window(calls.collect::<Result<Vec<_>>>()?)
        })
    }

    fn limit(&self, limit: &Limit) -> Result<Keyed> {
        let (SkipType::Literal(skip), FetchType::Literal(fetch)) =
            (limit.get_skip_type()?, limit.get_fetch_type()?)
        else {
            return plan_err!("write the LIMIT and OFFSET of a correlated subquery as numbers");
        };
        let order = match limit.input.as_ref() {
            // A sort by columns that are not selected is below the projection.
            above @ (LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_)) => {
                let swapped = above.clone().map_children(|input| {
                    let limit = Limit { input: Arc::new(input), ..limit.clone() };
                    Ok(Transformed::yes(LogicalPlan::Limit(limit)))
                })?;
                return self.evaluate(&swapped.data);
            }
            LogicalPlan::Sort(sort) => sort.expr.as_slice(),
            _ => &[],
        };
        self.evaluate(&limit.input)?.map(|rows, keys| {
            let order = order.iter().map(|by| Ok(by.with_expr(self.bind(&by.expr, keys)?)));
            let number = row_number(keys.to_vec(), order.collect::<Result<_>>()?);
            let (name, last) =
                (self.names.next("__row"), skip.saturating_add(fetch.unwrap_or(usize::MAX)));
            rows.window([number.alias(&name)])?
                .filter(ident(name).between(lit(skip as u64 + 1), lit(last as u64)))
        })
    }

    fn join(&self, join: &Join) -> Result<Keyed> {
        use JoinType::{Full, Inner, Right, RightAnti, RightMark, RightSemi};
        let follows_right = matches!(join.join_type, Right | RightSemi | RightAnti | RightMark)
            || (join.join_type == Inner && is_correlated(&join.right));
        let side = |plan: &LogicalPlan, has_keys: bool| match has_keys
            || join.join_type == Full
            || is_correlated(plan)
        {
            true => self.evaluate(plan),
            false => Ok(Keyed { rows: plan.clone().into(), keys: Vec::new() }),
        };
        let (left, right) = (side(&join.left, !follows_right)?, side(&join.right, follows_right)?);
        let keys = if follows_right { right.keys.clone() } else { left.keys.clone() };
        let equals = match join.null_equality {
            NullEquality::NullEqualsNull => Operator::IsNotDistinctFrom,
            NullEquality::NullEqualsNothing => Operator::Eq,
        };
        let pairs = join.on.iter().cloned().map(|(left, right)| binary_expr(left, equals, right));
        let on =
            pairs.chain(join.filter.clone()).fold(same_keys(&left.keys, &right.keys), Expr::and);
        let rows =
            left.rows.join_on(right.rows.build()?, join.join_type, [self.bind(&on, &keys)?])?;
        if join.join_type != Full {
            return Ok(Keyed { rows, keys });
        }
        let either =
            keys.into_iter().zip(right.keys).map(|(left, right)| coalesce(vec![left, right]));
        let columns = join.schema.columns().into_iter().map(Expr::Column);
        self.with_keys(rows, columns.collect(), either.collect())
    }

    fn union(&self, union: &Union, plan: &LogicalPlan) -> Result<Keyed> {
        let inputs = union.inputs.iter().map(|input| {
            let Keyed { rows, keys } = self.evaluate(input)?;
            rows.project([columns_of(input), keys].concat())?.build().map(Arc::new)
        });
        let all =
            LogicalPlan::Union(Union::try_new_with_loose_types(inputs.collect::<Result<_>>()?)?);
        let mut columns = columns_of(&all);
        let keys = columns.split_off(union.schema.fields().len());
        self.with_keys(all.into(), renamed(columns, plan).collect(), keys)
    }

    /// Binds expressions whose names the operators above use.
    fn bind_named(&self, exprs: &[Expr], keys: &[Expr]) -> Result<Vec<Expr>> {
        let names = NamePreserver::new_for_projection();
        exprs.iter().map(|expr| Ok(names.save(expr).restore(self.bind(expr, keys)?))).collect()
    }

    /// Replaces references to the domain with the keys.
    fn bind(&self, expr: &Expr, keys: &[Expr]) -> Result<Expr> {
        let bind = |expr: Expr| {
            if let Expr::OuterReferenceColumn(_, column) = &expr
                && let Some((_, key)) = self.columns.iter().zip(keys).find(|(it, _)| *it == column)
            {
                return Ok(Transformed::yes(key.clone()));
            }
            Ok(Transformed::no(expr))
        };
        expr.clone().transform_up(bind).data()
    }
}

impl Keyed {
    /// Adds operators that keep the keys.
    fn map(
        self,
        add: impl FnOnce(LogicalPlanBuilder, &[Expr]) -> Result<LogicalPlanBuilder>,
    ) -> Result<Self> {
        Ok(Self { rows: add(self.rows, &self.keys)?, keys: self.keys })
    }
}

/// Gives expressions the names of the columns of `like`.
pub(super) fn renamed(exprs: Vec<Expr>, like: &LogicalPlan) -> impl Iterator<Item = Expr> {
    let named = exprs.into_iter().zip(like.schema().columns());
    named.map(|(expr, column)| expr.alias_qualified(column.relation, column.name))
}

fn same_keys(left: &[Expr], right: &[Expr]) -> Expr {
    let pairs = left.iter().cloned().zip(right.iter().cloned());
    let equal = pairs.map(|(left, right)| binary_expr(left, Operator::IsNotDistinctFrom, right));
    equal.reduce(Expr::and).unwrap_or_else(|| lit(true))
}

pub(super) fn unsupported<T>(what: &str) -> Result<T> {
    plan_err!(
        "a correlated subquery cannot contain {what}; compute that part for all rows in a WITH \
         clause, and apply the conditions on outer columns to its result"
    )
}

/// Returns `row_number() OVER (…)` with a frame that does not keep a partition in memory.
fn row_number(partition_by: Vec<Expr>, order_by: Vec<SortExpr>) -> Expr {
    let mut call = WindowFunction::new(row_number_udwf(), Vec::new());
    call.params.partition_by = partition_by;
    call.params.order_by = order_by;
    call.params.window_frame = WindowFrame::new(Some(true));
    call.into()
}
