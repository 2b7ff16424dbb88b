//! Runs a stage's plan over rows that are pushed into it, on the thread that reads them.
//!
//! DataFusion's operators pull their input, but a shard's rows come from a scan that must not be
//! blocked. The plan's stream is therefore polled manually whenever a batch is full: it consumes
//! the batch, computes, and returns `Pending`. This works because no operator of a stage hands work
//! to another task.

use std::collections::VecDeque;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::common::{Result, internal_err, resources_err};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryPool;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::stream;
use parking_lot::Mutex;

use crate::leaf::Origin;
use crate::limits::STAGE_MEMORY_BYTES;
use crate::memory::{Account, Charge};
use crate::statistics::distinct::Values;
use crate::widths;

/// Batches on their way into a plan.
#[derive(Debug, Clone, Default)]
pub(crate) struct Feed(Arc<Mutex<Fed>>);

#[derive(Debug, Default)]
struct Fed {
    batches: VecDeque<RecordBatch>,
    is_over: bool,
}

impl fmt::Display for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("of one shard")
    }
}

impl Origin for Feed {
    const NAME: &'static str = "Rows";

    /// The pushed batches. The caller that pushes must also poll, because the stream never wakes a
    /// task.
    fn rows(
        &self,
        schema: &SchemaRef,
        _: usize,
        _: &Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let feed = self.clone();
        let batches = stream::poll_fn(move |_| {
            let mut fed = feed.0.lock();
            match fed.batches.pop_front() {
                Some(batch) => Poll::Ready(Some(Ok(batch))),
                None if fed.is_over => Poll::Ready(None),
                None => Poll::Pending,
            }
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(Arc::clone(schema), batches)))
    }
}

/// A plan that is being run.
pub(crate) struct Pump {
    feed: Feed,
    plan: SendableRecordBatchStream,
    results: Vec<RecordBatch>,
    /// Covers the results.
    output: Charge,
    /// Covers the largest input batch so far.
    input: Charge,
    /// The memory of the operators.
    pool: Arc<dyn MemoryPool>,
    counts_state: bool,
    /// Collects the values of the pushed rows for a sample.
    pub(crate) values: Option<Values>,
}

impl Pump {
    /// Runs `plan`, whose leaf reads `feed`.
    /// `input` is what has been reserved for the batches that will be pushed.
    pub(crate) fn new(
        feed: Feed,
        plan: SendableRecordBatchStream,
        account: &Arc<Account>,
        input: Charge,
        pool: Arc<dyn MemoryPool>,
    ) -> Self {
        Self {
            feed,
            plan,
            results: Vec::new(),
            output: account.empty(),
            input,
            pool,
            counts_state: false,
            values: None,
        }
    }

    /// Makes [`Pump::bytes`] include the state that the operators will emit when their input ends.
    pub(crate) fn count_state(&mut self) {
        self.counts_state = true;
    }

    /// Bytes of the results so far.
    pub(crate) fn bytes(&self) -> usize {
        self.output.bytes() + if self.counts_state { self.pool.reserved() } else { 0 }
    }

    /// Processes a batch. Returns `Break` if the plan needs no more rows.
    pub(crate) fn push(&mut self, batch: RecordBatch) -> Result<ControlFlow<()>> {
        // The buffers of a decoded batch grow by doubling.
        self.input.resize(self.input.bytes().max(2 * widths::of_batch(&batch)))?;
        self.values.iter_mut().for_each(|values| values.add(&batch));
        self.feed.0.lock().batches.push_back(batch);
        self.poll()
    }

    /// Ends the input and returns the results.
    pub(crate) fn finish(mut self) -> Result<(Vec<RecordBatch>, Charge)> {
        self.feed.0.lock().is_over = true;
        match self.poll()? {
            ControlFlow::Break(()) => Ok((self.results, self.output)),
            ControlFlow::Continue(()) => {
                internal_err!("a stage is waiting for something other than rows")
            }
        }
    }

    fn poll(&mut self) -> Result<ControlFlow<()>> {
        let mut context = Context::from_waker(Waker::noop());
        loop {
            match self.plan.as_mut().poll_next(&mut context) {
                Poll::Pending => return Ok(ControlFlow::Continue(())),
                Poll::Ready(None) => return Ok(ControlFlow::Break(())),
                Poll::Ready(Some(batch)) => {
                    let batch = batch?;
                    let bytes = self.output.bytes() + widths::of_batch(&batch);
                    if bytes > STAGE_MEMORY_BYTES {
                        return resources_err!(
                            "the partial result of one shard exceeds {STAGE_MEMORY_BYTES} bytes"
                        );
                    }
                    self.output.resize(bytes)?;
                    self.results.push(batch);
                }
            }
        }
    }
}
