//! Feeds an operator that computes or unnests columns as many rows at a time as fit in memory.

use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Schema;
use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::DataFusionError;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::expressions::{BinaryExpr, Column, InListExpr, Literal};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::unnest::{ListUnnest, UnnestExec};
use datafusion::physical_plan::{ExecutionPlan, SendableRecordBatchStream};
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::limits::SLICE_BYTES;
use crate::memory::Account;
use crate::{sizes, widths};

/// Bytes of a computed number, or of a number as text.
const VALUE_BYTES: usize = 16;

/// The memory that an operator allocates for its input rows.
pub(super) enum Cost {
    Expressions(Expressions),
    Unnest(Vec<ListUnnest>),
}

/// Any expression is assumed to copy the columns that it uses. The functions that can do more than
/// that reserve their own memory.
pub(super) struct Expressions {
    /// For each input column, how many expressions use it.
    uses: Vec<usize>,
    /// Bytes for each row: computed numbers, and constants that are repeated.
    row_bytes: usize,
}

impl Cost {
    /// The cost of an operator, if it has one input and allocates anything for it.
    pub(super) fn of(plan: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<Self>>> {
        let [input] = plan.children()[..] else { return Ok(None) };
        if let Some(unnest) = plan.downcast_ref::<UnnestExec>() {
            return Ok(Some(Arc::new(Self::Unnest(unnest.list_column_indices().to_vec()))));
        }
        let schema = input.schema();
        let uses = vec![0; schema.fields().len()];
        let mut cost = Expressions { uses, row_bytes: 0 };
        plan.apply_expressions(&mut |root| {
            cost.row_bytes += if root.is::<Column>() { 0 } else { VALUE_BYTES };
            root.apply(|expr| Ok(cost.add(expr, &schema)))
        })?;
        let sets = plan.downcast_ref::<AggregateExec>().map(|it| it.group_expr().groups().len());
        if let Some(sets @ 2..) = sets {
            // Every row joins one group of each grouping set.
            cost.row_bytes += sets * VALUE_BYTES;
            cost.uses.iter_mut().for_each(|uses| *uses += sets);
        }
        Ok((cost.row_bytes > 0).then(|| Arc::new(Self::Expressions(cost))))
    }

    /// The rows in slices. The cost of each is reserved until the next one is requested.
    pub(super) fn input(
        self: Arc<Self>,
        rows: SendableRecordBatchStream,
        account: Arc<Account>,
    ) -> SendableRecordBatchStream {
        let (schema, mut charge) = (rows.schema(), account.empty());
        let slices = rows
            .map_ok(move |batch| stream::iter(self.slices(&batch)).map(Ok::<_, DataFusionError>));
        let charged = slices.try_flatten().map(move |slice: Result<_>| {
            let (slice, bytes) = slice?;
            charge.check_cancelled()?;
            charge.resize(bytes)?;
            Ok(slice)
        });
        Box::pin(RecordBatchStreamAdapter::new(schema, charged))
    }

    /// The slices of a batch, each with the bytes to reserve for it.
    fn slices(&self, batch: &RecordBatch) -> Vec<(RecordBatch, usize)> {
        let rulers: Vec<_> = batch.columns().iter().map(|it| widths::ruler(it)).collect();
        let cost = |rows: Range<usize>| match self {
            Self::Expressions(Expressions { uses, row_bytes }) => {
                let used = rulers.iter().zip(uses).filter(|(_, uses)| **uses > 0);
                let copies: usize = used.map(|(it, uses)| it(rows.clone()) * uses).sum();
                // The plan itself is charged for one copy of its constants.
                copies + rows.len().saturating_sub(1) * row_bytes
            }
            Self::Unnest(lists) => rows.map(|row| unnested(batch, &rulers, lists, row)).sum(),
        };
        let parts = widths::divide(batch.num_rows(), SLICE_BYTES, &cost);
        let slice = |rows: Range<usize>| (batch.slice(rows.start, rows.len()), cost(rows));
        parts.into_iter().map(slice).collect()
    }
}

impl Expressions {
    fn add(&mut self, expr: &Arc<dyn PhysicalExpr>, schema: &Schema) -> TreeNodeRecursion {
        if let Some(literal) = expr.downcast_ref::<Literal>() {
            self.row_bytes += sizes::bytes_of_constant(literal.value());
        } else if let Some(list) = expr.downcast_ref::<InListExpr>() {
            // The items are only looked up.
            let _ = list.expr().apply(|expr| Ok(self.add(expr, schema)));
            return TreeNodeRecursion::Jump;
        } else if !expr.is::<Column>()
            && !expr.is::<BinaryExpr>()
            && expr.data_type(schema).is_ok_and(|of| !widths::is_fixed(&of))
        {
            for column in collect_columns(expr) {
                self.uses.get_mut(column.index()).into_iter().for_each(|it| *it += 1);
            }
        }
        TreeNodeRecursion::Continue
    }
}

/// Bytes that one row becomes: its other columns are repeated for every item of its lists.
fn unnested(
    batch: &RecordBatch,
    rulers: &[widths::Ruler<'_>],
    lists: &[ListUnnest],
    row: usize,
) -> usize {
    let row = row..row + 1;
    let items = lists.iter().filter_map(|list| {
        Some(widths::items(batch.columns().get(list.index_in_input_schema)?, &row, list.depth))
    });
    let items = items.max().unwrap_or(0).max(1);
    let deepest = lists.iter().map(|list| list.depth).max();
    let column = |(at, ruler): (usize, &widths::Ruler<'_>)| {
        let depths = lists.iter().filter(|list| list.index_in_input_schema == at);
        let is_repeated = depths.map(|list| list.depth).min() != deepest;
        ruler(row.clone()) * if is_repeated { items } else { 1 } + items * VALUE_BYTES
    };
    rulers.iter().enumerate().map(column).sum()
}
