//! Maps the algebra of a translation to DataFusion's logical plan.

mod select;
mod terms;

use std::collections::HashMap;
use std::sync::Arc;

use breccia_postgres_dialect::Translation;
use breccia_postgres_dialect::translate::algebra::{self, Join, Plan, Scan};
use breccia_postgres_dialect::tree::JoinKind;
use breccia_types::redis::Database;
use breccia_types::{Table, Timestamp};
use datafusion::arrow::datatypes::Schema;
use datafusion::common::{
    DFSchemaRef, JoinType, Result, Spans, TableReference, internal_datafusion_err,
    plan_datafusion_err, plan_err,
};
use datafusion::datasource::cte_worktable::CteWorkTable;
use datafusion::datasource::provider_as_source;
use datafusion::execution::SessionState;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder, Subquery, Union, lit};

use crate::expansion::{self, TOO_COMPLEX};
use crate::limits::{CONNECTIVES_MAX, JOINS_MAX, TRANSLATED_SELECTS_MAX};
use crate::relation::Relation;
use crate::typed::Schemas;
use crate::view::View;

/// The state of one lowering.
struct Lowering<'a> {
    translation: &'a Translation,
    state: &'a SessionState,
    tables: &'a [Arc<Table>],
    schemas: &'a Schemas,
    /// The columns of the relations so far, by their names, for the subqueries that read them.
    relations: HashMap<&'a str, DFSchemaRef>,
    /// The plan that reads each `with` query.
    readers: HashMap<u32, LogicalPlan>,
    selects: usize,
    joins: usize,
    unions: usize,
    connectives: usize,
}

/// Returns the plan of a translation whose programs the session has. Recurses deeply.
pub(crate) fn lower(
    translation: &Translation,
    state: &SessionState,
    tables: &[Arc<Table>],
    schemas: &Schemas,
) -> Result<LogicalPlan> {
    let mut lowering = Lowering {
        translation,
        state,
        tables,
        schemas,
        relations: HashMap::new(),
        readers: HashMap::new(),
        selects: 0,
        joins: 0,
        unions: 0,
        connectives: 0,
    };
    let plan = lowering.plan(&translation.plan)?;
    expansion::admit(&plan)?;
    Ok(plan)
}

impl<'a> Lowering<'a> {
    fn plan(&mut self, plan: &'a Plan) -> Result<LogicalPlan> {
        match plan {
            Plan::OneRow => LogicalPlanBuilder::empty(true).build(),
            Plan::Scan(scan) => {
                let source = provider_as_source(Arc::new(self.relation(scan)?));
                LogicalPlanBuilder::scan(TableReference::bare(&*scan.table), source, None)?.build()
            }
            Plan::Read(number) => {
                let missing = || internal_datafusion_err!("a WITH query is out of scope");
                let reader = self.readers.get(number).ok_or_else(missing)?;
                // Later steps visit the operators of a shared query once for each reader.
                expansion::check(reader)?;
                Ok(reader.clone())
            }
            Plan::Named(name, input) => {
                let input = self.plan(input)?;
                self.named(name, input)
            }
            Plan::Select(select) => {
                count(&mut self.selects, 1, TRANSLATED_SELECTS_MAX, "selects")?;
                self.select(select)
            }
            Plan::Join(join) => self.join(join),
            Plan::Union(inputs) => {
                if let [only] = &**inputs {
                    return self.plan(only);
                }
                count(&mut self.unions, inputs.len().saturating_sub(1), JOINS_MAX, "unions")?;
                let inputs = inputs.iter().map(|input| self.plan(input).map(Arc::new));
                Union::try_new_with_loose_types(inputs.collect::<Result<_>>()?)
                    .map(LogicalPlan::Union)
            }
            Plan::Recursion { number, terms, is_all } => self.recursion(*number, terms, *is_all),
        }
    }

    fn named(&mut self, name: &'a str, input: LogicalPlan) -> Result<LogicalPlan> {
        let plan = LogicalPlanBuilder::from(input).alias(TableReference::bare(name))?.build()?;
        self.relations.insert(name, Arc::clone(plan.schema()));
        Ok(plan)
    }

    fn relation(&self, scan: &Scan) -> Result<Relation> {
        let table = self.tables.iter().find(|table| table.name == scan.table);
        let changed = || plan_datafusion_err!("table {:?} no longer has these rows", scan.table);
        let table = table.ok_or_else(changed)?;
        let view = match scan.view {
            algebra::View::Current => View::Present,
            algebra::View::Versions => View::Versions,
            algebra::View::AsOf(micros) => View::AsOf(Timestamp::from_micros(micros)),
            algebra::View::States => View::States,
            algebra::View::Members => {
                View::Members(Database::of_table(table.id).ok_or_else(changed)?)
            }
        };
        let mut relation = match view {
            View::Present => Relation::new(Arc::clone(table)),
            _ if view.fits(table) => Relation::seen(Arc::clone(table), view),
            _ => return Err(changed()),
        };
        let names = Vec::from_iter(scan.columns.iter().map(String::as_str));
        if let Some(schema) = self.schemas.get(&table.id) {
            relation = relation.with_schema(schema, &names);
        }
        for name in names {
            relation = relation.with_state_column(name).unwrap_or(relation);
        }
        Ok(relation.with_alias(scan.alias.clone()))
    }

    fn join(&mut self, join: &'a Join) -> Result<LogicalPlan> {
        count(&mut self.joins, 1, JOINS_MAX, "joins")?;
        let left = self.plan(&join.left)?;
        let right = match &join.right {
            Plan::Named(name, input) if join.is_lateral => {
                let lateral = self.subquery(input)?;
                let input = if lateral.outer_ref_columns.is_empty() {
                    Arc::unwrap_or_clone(lateral.subquery)
                } else {
                    LogicalPlan::Subquery(lateral)
                };
                self.named(name, input)?
            }
            right => self.plan(right)?,
        };
        let condition = match &join.condition {
            Some(condition) => self.expr(condition, &merge_schema(&[&left, &right]))?,
            None if join.kind == JoinKind::Inner => {
                return LogicalPlanBuilder::from(left).cross_join(right)?.build();
            }
            None => lit(true),
        };
        let kind = match join.kind {
            JoinKind::Inner => JoinType::Inner,
            JoinKind::Left => JoinType::Left,
            JoinKind::Right => JoinType::Right,
            JoinKind::Full => JoinType::Full,
        };
        LogicalPlanBuilder::from(left).join_on(right, kind, [condition])?.build()
    }

    fn recursion(
        &mut self,
        number: u32,
        [first, next]: &'a [Plan; 2],
        is_all: bool,
    ) -> Result<LogicalPlan> {
        let name = name_of(number);
        let first = self.plan(first)?;
        // Later iterations can have nulls where the first has none.
        let fields =
            first.schema().fields().iter().map(|it| it.as_ref().clone().with_nullable(true));
        let previous = CteWorkTable::new(&name, Arc::new(Schema::new(Vec::from_iter(fields))));
        let source = provider_as_source(Arc::new(previous));
        let reader =
            LogicalPlanBuilder::scan(TableReference::bare(&*name), source, None)?.build()?;
        self.readers.insert(number, reader);
        LogicalPlanBuilder::from(first).to_recursive_query(name, self.plan(next)?, !is_all)?.build()
    }

    fn subquery(&mut self, plan: &'a Plan) -> Result<Subquery> {
        let subquery = Arc::new(self.plan(plan)?);
        expansion::check(&subquery)?;
        Ok(Subquery {
            outer_ref_columns: subquery.all_out_ref_exprs(),
            subquery,
            spans: Spans::new(),
        })
    }

    fn add_connectives(&mut self, operands: usize) -> Result<()> {
        count(&mut self.connectives, operands.saturating_sub(1), CONNECTIVES_MAX, "ANDs and ORs")
    }
}

/// Returns the name of a `with` query. No table has a space in its name.
fn name_of(number: u32) -> String {
    format!("with {number}")
}

/// Counts the parts of a plan that can each add a level to it.
fn count(total: &mut usize, added: usize, limit: usize, what: &str) -> Result<()> {
    *total += added;
    if *total > limit {
        return plan_err!("{TOO_COMPLEX}: its plan would have more than {limit} {what}");
    }
    Ok(())
}
