//! Makes `AT TIME ZONE` return the local time of an instant, such as `now()`.
//!
//! DataFusion 56 gives instants a type without a zone, and so takes their UTC clock for a local
//! one. A session time zone would correct that, but would change the type and text of every result
//! that contains an instant. This module instead traces where each timestamp comes from, and adds
//! the zone only to the operand of `AT TIME ZONE`.

use std::collections::HashMap;
use std::mem::take;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::utils::base_type;
use datafusion::common::{Column, DFSchema, DFSchemaRef, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::expr::{Cast, Exists, InSubquery, SetComparison, TryCast};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Distinct, Expr, ExprSchemable, LogicalPlan, MaterializedCteId, MaterializedCtePlan, Subquery,
    cast,
};

use super::type_names::{WITH_ZONE, WITHOUT_ZONE};
use crate::notes;
use crate::relation::VERSION;

const NOTE: &str = "AT TIME ZONE reads a timestamp column as local times of that zone; if the \
                    column is in UTC, write x AT TIME ZONE 'UTC' AT TIME ZONE 'Europe/Vienna' to \
                    get the local time";
const UTC_NAMES: [&str; 7] = ["UTC", "Etc/UTC", "GMT", "Etc/GMT", "+00:00", "+0000", "+00"];

/// What a value stands for. A combination of values has the greatest of their meanings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Meaning {
    /// A local time, or a value that is not a timestamp.
    #[default]
    Other,
    /// A value of a timestamp column, which can be either a local time or an instant.
    Stored,
    /// An instant whose type has a zone.
    Zoned,
    /// An instant whose type may have no zone.
    Instant,
}

/// Corrects each `AT TIME ZONE` of a plan. `typing` must run afterwards, to update the schemas.
pub(crate) fn convert_instants(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let find = |expr: &Expr| {
        Ok(if is_conversion(expr) { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    };
    let search = plan.apply_with_subqueries(|node| node.apply_expressions(|it| it.apply(find)))?;
    if search != TreeNodeRecursion::Stop {
        return Ok(plan);
    }
    let mut tracer = Tracer::default();
    let (plan, _) = tracer.node(plan)?;
    if tracer.is_ambiguous {
        notes::add(state, NOTE);
    }
    Ok(plan)
}

fn is_conversion(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.func.name() == "timezone")
}

/// The columns that an operator returns.
struct Columns {
    schema: DFSchemaRef,
    meanings: Vec<Meaning>,
}

#[derive(Default)]
struct Tracer {
    /// The inputs of the current operator, after those of the operators that enclose it.
    scopes: Vec<Columns>,
    materialized: HashMap<MaterializedCteId, Vec<Meaning>>,
    /// Whether a single zone is applied to a timestamp column.
    is_ambiguous: bool,
}

impl Tracer {
    /// Returns the corrected operator, and the meaning of each of its columns.
    fn node(&mut self, plan: LogicalPlan) -> Result<(LogicalPlan, Vec<Meaning>)> {
        let depth = self.scopes.len();
        let plan = self.inputs(plan)?;
        let schema = merge_schema(&plan.inputs());
        let mut computed = Vec::new();
        // A cast is not part of a column's name, so the names stay as they are.
        let plan = plan.map_expressions(|mut expr| {
            computed.push(self.expression(&mut expr, &schema)?);
            Ok(Transformed::yes(expr))
        })?;
        let inputs = self.scopes.split_off(depth);
        let meanings = self.output(&plan.data, &inputs, &computed);
        Ok((plan.data, meanings))
    }

    fn inputs(&mut self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let mut defined = match &plan {
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(cte)) => Some(cte.id),
            _ => None,
        };
        let plan = plan.map_children(|input| {
            let (input, meanings) = self.node(input)?;
            if let Some(id) = defined.take() {
                self.materialized.insert(id, meanings.clone());
            }
            self.scopes.push(Columns { schema: Arc::clone(input.schema()), meanings });
            Ok(Transformed::yes(input))
        })?;
        Ok(plan.data)
    }

    /// Returns the meanings of an operator's columns. `computed` has those of its expressions.
    fn output(&self, plan: &LogicalPlan, inputs: &[Columns], computed: &[Meaning]) -> Vec<Meaning> {
        let names = plan.expressions().into_iter().map(|expr| expr.qualified_name());
        let by_name: HashMap<_, _> = names.zip(computed).collect();
        let by_position = |at: usize| inputs.iter().filter_map(|it| it.meanings.get(at)).max();
        let width = plan.schema().fields().len();
        let meaning = |at: usize, column: &Column| match plan {
            LogicalPlan::TableScan(_) if column.name == VERSION => Some(&Meaning::Instant),
            LogicalPlan::TableScan(_) => Some(&Meaning::Stored),
            LogicalPlan::Projection(_) => computed.get(at),
            LogicalPlan::Values(_) => computed.iter().skip(at).step_by(width).max(),
            LogicalPlan::SubqueryAlias(_)
            | LogicalPlan::Union(_)
            | LogicalPlan::RecursiveQuery(_) => by_position(at),
            LogicalPlan::Unnest(unnest) => by_position(*unnest.dependency_indices.get(at)?),
            LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(scan)) => {
                self.materialized.get(&scan.id)?.get(at)
            }
            LogicalPlan::Distinct(Distinct::On(on)) => computed.get(on.on_expr.len() + at),
            LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) => {
                let own = by_name.get(&(column.relation.clone(), column.name.clone()));
                own.copied().or_else(|| find(inputs, column))
            }
            _ => find(inputs, column),
        };
        let columns = plan.schema().columns().into_iter().enumerate();
        columns.map(|(at, column)| meaning(at, &column).copied().unwrap_or_default()).collect()
    }

    fn expression(&mut self, expr: &mut Expr, schema: &DFSchema) -> Result<Meaning> {
        if is_conversion(expr) {
            return self.conversion(expr, schema, false);
        }
        let mut operands = Vec::new();
        let visited = take(expr).map_children(|mut operand| {
            operands.push(self.expression(&mut operand, schema)?);
            Ok(Transformed::yes(operand))
        })?;
        *expr = visited.data;
        let combined = |count: usize| match operands.iter().take(count).max() {
            // The common type of timestamps with and without a zone has no zone.
            Some(Meaning::Zoned) if count > 1 => Meaning::Instant,
            greatest => greatest.copied().unwrap_or_default(),
        };
        let meaning = match expr {
            Expr::Column(column) | Expr::OuterReferenceColumn(_, column) => {
                find(&self.scopes, column).copied().unwrap_or_default()
            }
            Expr::ScalarSubquery(subquery)
            | Expr::Exists(Exists { subquery, .. })
            | Expr::InSubquery(InSubquery { subquery, .. })
            | Expr::SetComparison(SetComparison { subquery, .. }) => self.subquery(subquery)?,
            Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) => {
                match field.name().as_str() {
                    WITH_ZONE => Meaning::Instant,
                    WITHOUT_ZONE => Meaning::Other,
                    _ => combined(1),
                }
            }
            Expr::ScalarFunction(call) => match call.func.name() {
                "now" | "from_unixtime" => Meaning::Instant,
                "to_local_time" => Meaning::Other,
                name if name.starts_with("to_timestamp") && is_number(&call.args, schema) => {
                    Meaning::Instant
                }
                _ => combined(operands.len()),
            },
            // The operands after the arguments only select and order the rows.
            Expr::AggregateFunction(call) => combined(call.params.args.len()),
            Expr::WindowFunction(call) => combined(call.params.args.len()),
            _ => combined(operands.len()),
        };
        let is_timestamp = |of: DataType| matches!(base_type(&of), DataType::Timestamp(..));
        if meaning != Meaning::Other && expr.get_type(schema).is_ok_and(is_timestamp) {
            return Ok(meaning);
        }
        Ok(Meaning::Other)
    }

    /// Returns the meaning of a subquery's first column.
    fn subquery(&mut self, subquery: &mut Subquery) -> Result<Meaning> {
        let (plan, meanings) = self.node(subquery.subquery.as_ref().clone())?;
        subquery.subquery = Arc::new(plan);
        Ok(meanings.first().copied().unwrap_or_default())
    }

    /// Corrects one `AT TIME ZONE`. `has_next` says whether another one follows it directly.
    fn conversion(
        &mut self,
        expr: &mut Expr,
        schema: &DFSchema,
        has_next: bool,
    ) -> Result<Meaning> {
        let Expr::ScalarFunction(call) = expr else { return Ok(Meaning::Other) };
        let [zone, operand] = call.args.as_mut_slice() else { return Ok(Meaning::Other) };
        let zone = zone.as_literal().and_then(|it| it.try_as_str().flatten());
        let is_utc = zone.is_some_and(|zone| UTC_NAMES.contains(&zone));
        let meaning = if is_conversion(operand) {
            self.conversion(operand, schema, true)?
        } else {
            self.expression(operand, schema)?
        };
        let has_zone = matches!(operand.get_type(schema), Ok(DataType::Timestamp(_, Some(_))));
        Ok(match meaning {
            // The clock is already right. The result keeps its `Z`, and a further zone converts it.
            Meaning::Instant if is_utc && !has_zone => Meaning::Instant,
            Meaning::Instant => {
                let in_utc = DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into()));
                *operand = cast(take(operand), in_utc);
                Meaning::Other
            }
            Meaning::Zoned => Meaning::Other,
            Meaning::Stored if !is_utc && !has_next => {
                self.is_ambiguous = true;
                Meaning::Zoned
            }
            Meaning::Stored | Meaning::Other => Meaning::Zoned,
        })
    }
}

/// Returns the meaning of a column in the last scope that has the column.
fn find<'a>(scopes: &'a [Columns], column: &Column) -> Option<&'a Meaning> {
    scopes.iter().rev().find_map(|it| it.meanings.get(it.schema.maybe_index_of_column(column)?))
}

fn is_number(args: &[Expr], schema: &DFSchema) -> bool {
    matches!(args, [only] if only.get_type(schema).is_ok_and(|it| it.is_numeric()))
}
