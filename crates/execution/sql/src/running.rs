//! Runs the part of a query that stays on the node that received it. This part has dedicated
//! threads, so that a long computation does not block the node's other work, and it stops when the
//! client stops waiting.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use datafusion::arrow::array::{AsArray, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Decimal128Type, Schema};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{Result, exec_err};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{
    CrossJoinExec, HashJoinExec, NestedLoopJoinExec, NestedLoopJoinExecBuilder,
};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

use crate::admission::Turn;
use crate::delivery::deliver;
use crate::error::SqlError;
use crate::limits::{MEMORY_WAIT_MAX, RESULT_BATCH_BYTES};
use crate::memory::{Account, Charge, Memory, Role, scratch};
use crate::{guard, widths};

/// The stack of each thread.
const STACK_BYTES: usize = 8 << 20;
/// Bytes that a value takes in JSON or CSV besides its data and its column name.
const ENCODED_VALUE_BYTES: usize = 16;

/// The query threads, which start with the first query.
#[derive(Debug)]
pub(crate) struct Workers {
    runtime: OnceLock<Runtime>,
    memory: Arc<Memory>,
}

impl Workers {
    pub(crate) const fn new(memory: Arc<Memory>) -> Self {
        Self { runtime: OnceLock::new(), memory }
    }

    fn runtime(&self) -> std::io::Result<&Runtime> {
        if let Some(runtime) = self.runtime.get() {
            return Ok(runtime);
        }
        // As many threads as serve requests, which `--threads` sets.
        let threads = Handle::current().metrics().num_workers();
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(threads).thread_name("breccia-sql").enable_time();
        let memory = Arc::clone(&self.memory);
        builder.on_thread_start(move || {
            scratch::set_default(memory.account(Role::Query, MEMORY_WAIT_MAX));
        });
        // Each operator is started from within its parent, and a plan can be deep.
        let built = builder.thread_stack_size(STACK_BYTES).build()?;
        // Another query may have been the first.
        if let Err(spare) = self.runtime.set(built) {
            spare.shutdown_background();
        }
        self.runtime.get().ok_or_else(|| std::io::Error::other("the query threads are not running"))
    }

    /// Runs a plan. Dropping the stream ends it.
    pub(crate) fn run(
        &self,
        job: Job,
    ) -> Result<BoxStream<'static, Result<RecordBatch, SqlError>>, SqlError> {
        let runtime = self.runtime().map_err(|error| SqlError::failed(&error))?;
        let Job { plan, context, account, plan_memory, turn } = job;
        let batches = stream::once(async move { guard::merged(&plan, &context) }).try_flatten();
        let mut encoding = account.empty();
        let slices = batches.map_ok(|batch| stream::iter(slices(&batch)).map(Ok)).try_flatten();
        let (mut turn, own) = (Some(turn), Arc::clone(&account));
        let slices = slices.map(move |slice: Result<RecordBatch>| {
            let _held = &plan_memory;
            turn.take();
            let charged = slice.and_then(|slice| {
                check_precision(&slice)?;
                encoding.resize(encoding_bytes(&slice)).map(|()| slice)
            });
            charged.map_err(|error| SqlError::of_running(&error, &own))
        });
        Ok(deliver(slices, account, runtime.handle()))
    }
}

/// Rejects a result with a decimal that exceeds its precision, which would be shown truncated.
fn check_precision(batch: &RecordBatch) -> Result<()> {
    for (field, values) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        if let Some(decimals) = values.as_primitive_opt::<Decimal128Type>()
            && decimals.validate_decimal_precision(decimals.precision()).is_err()
        {
            return exec_err!(
                "a value of {:?} overflows a decimal with {} digits; cast the operands to double",
                field.name(),
                decimals.precision()
            );
        }
    }
    Ok(())
}

impl Drop for Workers {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // This may be dropped on a runtime, where blocking is not allowed.
            runtime.shutdown_background();
        }
    }
}

/// A plan that is ready to run: it is [interruptible] and [guarded](guard::guarded).
pub(crate) struct Job {
    pub(crate) plan: Arc<dyn ExecutionPlan>,
    pub(crate) context: Arc<TaskContext>,
    pub(crate) account: Arc<Account>,
    pub(crate) plan_memory: Charge,
    /// Held until the first rows are ready.
    pub(crate) turn: Turn,
}

/// A batch in slices that are small when they are encoded.
fn slices(batch: &RecordBatch) -> Vec<RecordBatch> {
    let fields = batch.schema_ref().fields().iter();
    let row_bytes: usize = fields.map(|field| field.name().len() + ENCODED_VALUE_BYTES).sum();
    let ruler = widths::batch_ruler(batch);
    let cost = |rows: Range<usize>| rows.len() * row_bytes + ruler(rows);
    let parts = widths::divide(batch.num_rows(), RESULT_BATCH_BYTES, &cost);
    parts.into_iter().map(|rows| batch.slice(rows.start, rows.len())).collect()
}

/// Bytes that encoding an oversized row takes: the encoder's buffer, and its output.
fn encoding_bytes(slice: &RecordBatch) -> usize {
    if widths::of_batch(slice) > RESULT_BATCH_BYTES { 2 * widths::escaped(slice) } else { 0 }
}

/// Makes the joins of a plan cancelable. A join can compare or produce rows for hours without
/// yielding, and a task can be aborted only when it yields.
pub(crate) fn interruptible(
    plan: Arc<dyn ExecutionPlan>,
    given_up: &CancellationToken,
) -> Result<Arc<dyn ExecutionPlan>> {
    let watched = |filter: &JoinFilter| {
        let inner = Arc::clone(filter.expression());
        let watched = Watched { inner, given_up: given_up.clone() };
        let columns = filter.column_indices().to_vec();
        JoinFilter::new(Arc::new(watched), columns, Arc::clone(filter.schema()))
    };
    let interrupting = plan.transform_up(|node| {
        let join: Arc<dyn ExecutionPlan> = if let Some(join) = node.downcast_ref::<HashJoinExec>() {
            Arc::new(join.builder().with_filter(join.filter().map(watched)).build()?)
        } else if let Some(join) = node.downcast_ref::<NestedLoopJoinExec>() {
            let builder = NestedLoopJoinExecBuilder::from(join);
            Arc::new(builder.with_filter(join.filter().map(watched)).build()?)
        } else if node.is::<CrossJoinExec>() {
            node
        } else {
            return Ok(Transformed::no(node));
        };
        Ok(Transformed::yes(Arc::new(CooperativeExec::new(join))))
    });
    interrupting.data()
}

/// An expression that fails once the query is canceled.
#[derive(Debug)]
pub(crate) struct Watched {
    pub(crate) inner: Arc<dyn PhysicalExpr>,
    given_up: CancellationToken,
}

impl PartialEq for Watched {
    fn eq(&self, other: &Self) -> bool {
        self.inner.eq(&other.inner)
    }
}

impl Eq for Watched {}

impl Hash for Watched {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.inner.hash(state);
    }
}

impl fmt::Display for Watched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl PhysicalExpr for Watched {
    fn data_type(&self, schema: &Schema) -> Result<DataType> {
        self.inner.data_type(schema)
    }

    fn nullable(&self, schema: &Schema) -> Result<bool> {
        self.inner.nullable(schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        if self.given_up.is_cancelled() {
            return exec_err!("the query was canceled");
        }
        // A join evaluates its filter many times for one batch.
        scratch::release();
        self.inner.evaluate(batch)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.inner]
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        let inner = children.into_iter().next().unwrap_or_else(|| Arc::clone(&self.inner));
        Ok(Arc::new(Self { inner, given_up: self.given_up.clone() }))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt_sql(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 7)]
    async fn queries_have_as_many_threads_as_the_runtime_that_serves_requests() {
        let workers = Workers::new(Memory::new(0));
        assert_eq!(workers.runtime().expect("starts").metrics().num_workers(), 7);
    }
}
