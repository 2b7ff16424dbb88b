//! The operators of a fragment, as a list from the scan upward.
//!
//! ```text
//! 0 filter      condition | optional columns | rows in a batch | optional limit
//! 1 projection  expressions with names
//! 2 limit       rows
//! 3 top rows    sort keys | rows
//! 4 aggregation keys with names | their nulls | grouping sets | flag | aggregates | optional limit
//! ```
//!
//! The second phase, which combines partial results, follows from the topmost operator.

use std::iter::successors;
use std::sync::Arc;

use breccia_types::wire::{Reader, Writer};
use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::limit::LocalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;

use super::expressions::Expression;
use super::{Decoder, Encoder, Result, inexpressible, invalid};

type Plan = Arc<dyn ExecutionPlan>;

const FILTER: u8 = 0;
const PROJECTION: u8 = 1;
const LIMIT: u8 = 2;
const TOP_ROWS: u8 = 3;
const AGGREGATION: u8 = 4;

/// Operators are started and polled recursively.
const OPERATORS_MAX: usize = 512;

impl Encoder {
    pub(super) fn put_operators(&mut self, top: &Plan) -> Result<()> {
        let chain = successors(Some(top), |plan| plan.children().pop());
        // A stage is polled by hand, so it has no runtime to cooperate with.
        let chain = chain.filter(|plan| !plan.is::<CooperativeExec>());
        let mut operators: Vec<_> =
            chain.filter_map(|plan| Some((plan, plan.children().pop()?.schema()))).collect();
        if operators.len() > OPERATORS_MAX {
            return Err(inexpressible(format_args!("more than {OPERATORS_MAX} operators")));
        }
        operators.reverse();
        self.put_list(&operators, |this, (plan, input)| this.put_operator(plan, input))
    }

    fn put_operator(&mut self, plan: &Plan, input: &Schema) -> Result<()> {
        if let Some(filter) = plan.downcast_ref::<FilterExec>() {
            self.to().put_u8(FILTER);
            self.put_expression(filter.predicate(), input)?;
            let mut to = self.to();
            to.put_option(filter.projection().as_deref(), |to, columns| {
                to.put_many(columns, |to, column| to.put_count(*column));
            });
            to.put_count(filter.batch_size());
            to.put_option(plan.fetch(), Writer::put_count);
        } else if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
            self.to().put_u8(PROJECTION);
            self.put_list(projection.expr(), |this, it| {
                this.put_named(&it.expr, &it.alias, input)
            })?;
        } else if let Some(limit) = plan.downcast_ref::<LocalLimitExec>() {
            self.to().put_u8(LIMIT);
            self.to().put_count(limit.fetch());
        } else if let Some((sort, rows)) = plan.downcast_ref::<SortExec>().zip(plan.fetch()) {
            self.to().put_u8(TOP_ROWS);
            self.put_sort_keys(sort.expr(), input)?;
            self.to().put_count(rows);
        } else if let Some(aggregation) = plan.downcast_ref::<AggregateExec>() {
            self.to().put_u8(AGGREGATION);
            self.put_aggregation(aggregation, input)?;
        } else {
            return Err(inexpressible(plan.name()));
        }
        Ok(())
    }

    fn put_named(&mut self, expr: &Expression, name: &str, input: &Schema) -> Result<()> {
        self.put_expression(expr, input)?;
        self.to().put_bytes(name.as_bytes());
        Ok(())
    }

    fn put_sort_keys(&mut self, keys: &[PhysicalSortExpr], input: &Schema) -> Result<()> {
        self.put_list(keys, |this, key| {
            this.put_expression(&key.expr, input)?;
            this.to().put_bool(key.options.descending);
            this.to().put_bool(key.options.nulls_first);
            Ok(())
        })
    }

    fn put_aggregation(&mut self, aggregation: &AggregateExec, input: &Schema) -> Result<()> {
        let limit = aggregation.limit_options();
        if limit.is_some_and(|limit| limit.descending.is_some()) {
            return Err(inexpressible("an aggregation of the top groups"));
        }
        let groups = aggregation.group_expr();
        for keys in [groups.expr(), groups.null_expr()] {
            self.put_list(keys, |this, (key, name)| this.put_named(key, name, input))?;
        }
        self.to().put_many(groups.groups(), |to, set| {
            to.put_many(set, |to, is_omitted| to.put_bool(*is_omitted));
        });
        self.to().put_bool(groups.has_grouping_set());
        let calls: Vec<_> = aggregation.aggr_expr().iter().zip(aggregation.filter_expr()).collect();
        self.put_list(&calls, |this, (call, filter)| this.put_call(call, filter.as_ref(), input))?;
        self.to().put_option(limit.map(|limit| limit.limit), Writer::put_count);
        Ok(())
    }

    /// `function | arguments | name | sort keys | distinct | ignores nulls | reversed | filter`
    fn put_call(
        &mut self,
        call: &AggregateFunctionExpr,
        filter: Option<&Expression>,
        input: &Schema,
    ) -> Result<()> {
        self.put_aggregate_function(call.fun())?;
        self.put_list(&call.expressions(), |this, argument| this.put_expression(argument, input))?;
        self.to().put_bytes(call.name().as_bytes());
        self.put_sort_keys(call.order_bys(), input)?;
        for flag in [call.is_distinct(), call.ignore_nulls(), call.is_reversed(), filter.is_some()]
        {
            self.to().put_bool(flag);
        }
        filter.map_or(Ok(()), |filter| self.put_expression(filter, input))
    }
}

impl Decoder<'_> {
    pub(super) fn take_operators(&mut self, leaf: Plan) -> Result<Plan> {
        let count = self.from.take_count(1)?;
        if count > OPERATORS_MAX {
            return Err(invalid("number of operators"));
        }
        (0..count).try_fold(leaf, |input, _| self.take_operator(input))
    }

    fn take_operator(&mut self, input: Plan) -> Result<Plan> {
        let schema = input.schema();
        Ok(match self.from.take_u8()? {
            FILTER => Arc::new(self.take_filter(input)?),
            PROJECTION => Arc::new(ProjectionExec::try_new(self.take_named(&schema)?, input)?),
            LIMIT => Arc::new(LocalLimitExec::new(input, self.from.take_number()?)),
            TOP_ROWS => {
                let keys = LexOrdering::new(self.take_sort_keys(&schema)?);
                let sort = SortExec::new(keys.ok_or(invalid("sort"))?, input);
                let rows = self.from.take_number()?;
                Arc::new(sort.with_preserve_partitioning(true).with_fetch(Some(rows)))
            }
            AGGREGATION => Arc::new(self.take_aggregation(input)?),
            tag => return Err(self.from.unknown("operator", tag).into()),
        })
    }

    fn take_filter(&mut self, input: Plan) -> Result<FilterExec> {
        let condition = self.take_expression(&input.schema())?;
        let columns = self.from.take_option(|from| from.take_many(1, Reader::take_number))?;
        let filter = FilterExecBuilder::new(condition, input)
            .apply_projection(columns)?
            .with_batch_size(self.from.take_number::<usize>()?.max(1))
            .with_fetch(self.from.take_option(Reader::take_number)?);
        Ok(filter.build()?)
    }

    fn take_named(&mut self, input: &Schema) -> Result<Vec<(Expression, String)>> {
        self.take_list(|this| Ok((this.take_expression(input)?, this.from.take_text()?)))
    }

    fn take_sort_keys(&mut self, input: &Schema) -> Result<Vec<PhysicalSortExpr>> {
        self.take_list(|this| {
            let key = this.take_expression(input)?;
            let options = SortOptions::new(this.from.take_bool()?, this.from.take_bool()?);
            Ok(PhysicalSortExpr::new(key, options))
        })
    }

    fn take_aggregation(&mut self, input: Plan) -> Result<AggregateExec> {
        let schema = input.schema();
        let keys = self.take_named(&schema)?;
        let nulls = self.take_named(&schema)?;
        let sets = self.from.take_many(1, |from| from.take_many(1, Reader::take_bool))?;
        if sets.iter().any(|set| set.len() != keys.len()) {
            return Err(invalid("grouping set"));
        }
        let groups = PhysicalGroupBy::new(keys, nulls, sets, self.from.take_bool()?);
        let (calls, filters) = self.take_list(|this| this.take_call(&schema))?.into_iter().unzip();
        let aggregation =
            AggregateExec::try_new(AggregateMode::Partial, groups, calls, filters, input, schema)?;
        // The limit only lets `distinct` stop early.
        let limit = self.from.take_option(Reader::take_number)?;
        let limited =
            limit.and_then(|rows| aggregation.clone().try_optimize_distinct_soft_limit(rows));
        Ok(limited.map_or(aggregation, |limited| limited.data))
    }

    fn take_call(
        &mut self,
        input: &SchemaRef,
    ) -> Result<(Arc<AggregateFunctionExpr>, Option<Expression>)> {
        let function = self.take_aggregate_function()?;
        let arguments = self.take_list(|this| this.take_expression(input))?;
        let call = AggregateExprBuilder::new(function, arguments)
            .schema(Arc::clone(input))
            .alias(self.from.take_text()?)
            .order_by(self.take_sort_keys(input)?)
            .with_distinct(self.from.take_bool()?)
            .with_ignore_nulls(self.from.take_bool()?)
            .with_reversed(self.from.take_bool()?);
        let filter = self.from.take_bool()?.then(|| self.take_expression(input)).transpose()?;
        Ok((Arc::new(call.build()?), filter))
    }
}
