//! Reserves the memory of window functions, for which DataFusion does no accounting.
//!
//! A window operator keeps rows until their results are known, and a result can be as large as the
//! widest value of its frame (`max`, `first_value`) or as the whole frame (`array_agg`).

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::common::hash_utils::{RandomState, create_hashes};
use datafusion::common::{Result, ScalarValue};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::{WindowFrameBound, WindowFrameUnits};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::window::{
    PlainAggregateWindowExpr, SlidingAggregateWindowExpr, WindowExpr,
};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{ExecutionPlan, InputOrderMode, SendableRecordBatchStream};
use futures::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;

use crate::limits::SLICE_BYTES;
use crate::memory::{Account, Charge};
use crate::postgres::ProgramFunction;
use crate::widths;

/// Bytes of a numeric result.
const NUMBER_BYTES: usize = 8;
/// The rows in all frames of a slice. A function may visit each of them before it can be canceled.
const SLICE_VALUES_MAX: usize = 1 << 24;
/// The rows of a slice that is shortened because its frames are long.
const SLICE_ROWS_MIN: usize = 256;

/// One running partition of a window operator.
pub(super) struct Window {
    /// The functions whose results vary in size.
    functions: Vec<Function>,
    /// Bytes of the other results of a row.
    fixed_bytes: usize,
    /// The keys by which the input is sorted into window partitions.
    keys: Vec<Arc<dyn PhysicalExpr>>,
    /// Rows that are kept after their results, because later frames contain them.
    retained_rows: usize,
    /// Whether it keeps all rows, and returns results only at the end.
    is_blocking: bool,
    state: Mutex<State>,
}

struct Function {
    args: Vec<Arc<dyn PhysicalExpr>>,
    /// How many values of its partition a result can contain.
    values_max: usize,
}

struct State {
    charge: Charge,
    rows_read: usize,
    bytes_read: usize,
    rows_pending: usize,
    /// The hash of the keys of the current partition, and its rows so far.
    partition: (u64, usize),
    /// For each function, the total and the largest size of its arguments in that partition.
    args: Vec<(usize, usize)>,
    /// Bytes of the results of all earlier partitions.
    earlier_results: usize,
    /// Bytes of the results of one row, at most.
    widest_result: usize,
}

impl Window {
    pub(super) fn of(plan: &Arc<dyn ExecutionPlan>, account: &Arc<Account>) -> Option<Arc<Self>> {
        let (all, is_sorted) = match plan.downcast_ref::<BoundedWindowAggExec>() {
            Some(it) => (it.window_expr(), it.input_order_mode == InputOrderMode::Sorted),
            None => (plan.downcast_ref::<WindowAggExec>()?.window_expr(), true),
        };
        let varies = |it: &&Arc<dyn WindowExpr>| {
            it.field().is_ok_and(|field| !widths::is_fixed(field.data_type()))
        };
        let function = |it: &Arc<dyn WindowExpr>| Function {
            args: it.expressions(),
            values_max: if collects(it) { frame_rows(it).unwrap_or(usize::MAX) } else { 1 },
        };
        let functions: Vec<_> = all.iter().filter(varies).map(function).collect();
        let state = State {
            charge: account.empty(),
            rows_read: 0,
            bytes_read: 0,
            rows_pending: 0,
            partition: (0, 0),
            args: vec![(0, 0); functions.len()],
            earlier_results: 0,
            widest_result: 0,
        };
        Some(Arc::new(Self {
            fixed_bytes: (all.len() - functions.len()) * NUMBER_BYTES,
            functions,
            keys: if is_sorted { all.first()?.partition_by().to_vec() } else { Vec::new() },
            retained_rows: all.iter().filter_map(frame_rows).max().unwrap_or(0),
            is_blocking: plan.is::<WindowAggExec>(),
            state: Mutex::new(state),
        }))
    }

    /// The input, in slices whose results fit in memory.
    pub(super) fn input(
        self: Arc<Self>,
        rows: SendableRecordBatchStream,
    ) -> SendableRecordBatchStream {
        let (schema, this) = (rows.schema(), Arc::clone(&self));
        let slices = rows.map(move |batch| {
            let batch = batch?;
            let (rows, widest) = (batch.num_rows(), this.measure(&batch)?);
            let short = (SLICE_VALUES_MAX / this.retained_rows.max(1)).max(SLICE_ROWS_MIN);
            let fitting = short.min(SLICE_BYTES / widest.max(1));
            let step = if this.is_blocking { rows } else { fitting }.max(1);
            let slice = move |at| Ok::<_, DataFusionError>(batch.slice(at, step.min(rows - at)));
            Ok::<_, DataFusionError>(stream::iter((0..rows).step_by(step).map(slice)))
        });
        let admitted = slices.try_flatten().map(move |slice: Result<RecordBatch>| {
            slice.and_then(|slice| self.admit(slice.num_rows()).map(|()| slice))
        });
        Box::pin(RecordBatchStreamAdapter::new(schema, admitted))
    }

    /// The output, whose rows are no longer pending.
    pub(super) fn output(
        self: Arc<Self>,
        rows: SendableRecordBatchStream,
    ) -> SendableRecordBatchStream {
        let schema = rows.schema();
        let rows = rows.inspect_ok(move |batch| {
            let mut state = self.state.lock();
            state.rows_pending = state.rows_pending.saturating_sub(batch.num_rows());
            let input_bytes = state.bytes_read;
            state.charge.shrink_to(input_bytes);
        });
        Box::pin(RecordBatchStreamAdapter::new(schema, rows))
    }

    /// Takes account of a batch, and returns the most bytes that the results of a row can have.
    fn measure(&self, batch: &RecordBatch) -> Result<usize> {
        let mut state = self.state.lock();
        state.rows_read += batch.num_rows();
        state.bytes_read += widths::of_batch(batch);
        if self.functions.is_empty() {
            return Ok(self.fixed_bytes);
        }
        let mut hashes = vec![0; batch.num_rows()];
        create_hashes(&evaluate(&self.keys, batch)?, &RandomState::default(), &mut hashes)?;
        let args = self.functions.iter().map(|function| evaluate(&function.args, batch));
        let args = args.collect::<Result<Vec<_>>>()?;
        let rulers: Vec<Vec<_>> =
            args.iter().map(|args| args.iter().map(|it| widths::ruler(it)).collect()).collect();
        for (row, hash) in hashes.into_iter().enumerate() {
            if hash != state.partition.0 {
                state.earlier_results = self.results(&state);
                state.partition = (hash, 0);
                state.args.fill((0, 0));
            }
            state.partition.1 += 1;
            for ((total, largest), rulers) in state.args.iter_mut().zip(&rulers) {
                let bytes: usize = rulers.iter().map(|ruler| ruler(row..row + 1)).sum();
                (*total, *largest) = (*total + bytes, bytes.max(*largest));
            }
            state.widest_result = self.result_of_row(&state).max(state.widest_result);
        }
        Ok(state.widest_result + self.fixed_bytes)
    }

    /// Reserves memory for more rows and their results. Both are copied once on their way out.
    fn admit(&self, rows: usize) -> Result<()> {
        let mut state = self.state.lock();
        state.charge.check_cancelled()?;
        state.rows_pending += rows;
        let kept = state.rows_pending.saturating_add(self.retained_rows).min(state.rows_read);
        let input = kept * state.bytes_read.div_ceil(state.rows_read.max(1));
        let results = state.rows_pending.saturating_mul(state.widest_result);
        let results = results.min(self.results(&state));
        let bytes = results.saturating_add(input + state.rows_pending * self.fixed_bytes);
        state.charge.resize(bytes.saturating_mul(2))
    }

    /// Bytes of the results of all rows so far.
    fn results(&self, state: &State) -> usize {
        let current = state.partition.1.saturating_mul(self.result_of_row(state));
        state.earlier_results.saturating_add(current)
    }

    /// Bytes of the results of one row of the current partition.
    fn result_of_row(&self, state: &State) -> usize {
        let functions = self.functions.iter().zip(&state.args);
        functions
            .map(|(it, (total, largest))| largest.saturating_mul(it.values_max).min(*total))
            .sum()
    }
}

fn evaluate(exprs: &[Arc<dyn PhysicalExpr>], batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
    exprs.iter().map(|expr| expr.evaluate(batch)?.into_array(batch.num_rows())).collect()
}

/// Whether the result contains all values of the frame.
fn collects(function: &Arc<dyn WindowExpr>) -> bool {
    let any = function.as_any();
    let plain = any.downcast_ref().map(PlainAggregateWindowExpr::get_aggregate_expr);
    let sliding = any.downcast_ref().map(SlidingAggregateWindowExpr::get_aggregate_expr);
    let called =
        plain.or(sliding).and_then(|it| it.fun().inner().downcast_ref::<ProgramFunction>());
    called.is_some_and(|function| function.program.collects())
}

/// The most rows that a frame has, if its definition says so.
fn frame_rows(function: &Arc<dyn WindowExpr>) -> Option<usize> {
    let frame = function.get_window_frame();
    let distance = |bound: &WindowFrameBound| match bound {
        WindowFrameBound::CurrentRow => Some(0),
        WindowFrameBound::Preceding(ScalarValue::UInt64(rows))
        | WindowFrameBound::Following(ScalarValue::UInt64(rows)) => usize::try_from((*rows)?).ok(),
        WindowFrameBound::Preceding(_) | WindowFrameBound::Following(_) => None,
    };
    let rows = distance(&frame.start_bound)?.checked_add(distance(&frame.end_bound)?)?;
    rows.checked_add(1).filter(|_| frame.units == WindowFrameUnits::Rows)
}
