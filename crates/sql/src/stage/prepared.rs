//! Runs a stage over the rows of a shard, and combines the results of shards.

use std::ops::ControlFlow;
use std::sync::Arc;

use breccia_service::reduce::{ReduceError, Rows};
use breccia_types::reduce::KeyRange;
use bytes::Bytes;
use datafusion::arrow::array::RecordBatch;
use datafusion::common::{Result, internal_err};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::prelude::SessionConfig;

use super::refused;
use crate::columns::Columns;
use crate::cut::{Kind, StagePlan};
use crate::decode::Decoder;
use crate::leaf::Leaf;
use crate::limits::{BATCH_BYTES, SEGMENTED_PAGE_BYTES_MIN, STAGE_MEMORY_BYTES, WIDE_BATCH_ROWS};
use crate::memory::{Account, Charge};
use crate::pump::{Feed, Pump};
use crate::ranges::KeySet;
use crate::view::View;
use crate::{guard, session};

/// A result, and the charge for it.
pub(super) type Batches = (Vec<RecordBatch>, Charge);

/// A stage, ready to run.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) stage: StagePlan,
    /// The configuration with which the stage was planned.
    pub(super) config: SessionConfig,
}

impl Prepared {
    /// Starts a plan whose leaf reads `feed`, with `input_bytes` reserved for what is pushed.
    fn start(
        &self,
        plan: &Arc<dyn ExecutionPlan>,
        feed: Feed,
        account: &Arc<Account>,
        input_bytes: usize,
    ) -> Result<Pump> {
        let input = account.charge(input_bytes)?;
        let context = session::context(&self.config, account, STAGE_MEMORY_BYTES)?;
        Ok(Pump::new(feed, guard::guarded(plan)?.execute(0, context)?, account, input))
    }

    /// Runs the stage over the rows of a shard: all of them, or until it has about `bytes_wanted`.
    /// In that case it also returns the key after which to continue.
    pub(super) fn partial(
        &self,
        rows: &mut Rows<'_>,
        bytes_wanted: usize,
        account: &Arc<Account>,
    ) -> Result<(Batches, Option<Bytes>), ReduceError> {
        let scan = &self.stage.scan;
        let feed = Feed::default();
        let leaf = Leaf::of(feed.clone(), self.stage.scanned(), 1);
        let form = rows.form().cloned();
        // A page cannot end within a segment or a batch.
        let is_wide = bytes_wanted < usize::MAX && self.stage.may_lengthen_rows();
        let batch_rows = self.config.batch_size();
        let batch_rows = if is_wide { batch_rows.min(WIDE_BATCH_ROWS) } else { batch_rows };
        let batch_bytes = BATCH_BYTES.min(bytes_wanted);
        let plan = self.stage.over(&leaf, batch_rows).map_err(refused)?;
        let mut pump = self.start(&plan, feed, account, batch_bytes).map_err(refused)?;
        let decoder = Decoder::new(scan, form, self.stage.scanned(), (batch_rows, batch_bytes));
        rows.see(scan.view.sight());
        let ranges = match scan.has_plain_keys() {
            true => self.stage.keys.and(&KeySet::of(&rows.keys())).ranges(),
            false => vec![rows.keys()],
        };
        let needs_rows = scan.view == View::Versions
            || scan.limit.is_some()
            || is_wide
            || bytes_wanted < SEGMENTED_PAGE_BYTES_MIN;
        let after = match ranges.as_slice() {
            [range] if !needs_rows => {
                rows.set_keys(range);
                self.feed_columns(rows, decoder, &mut pump, bytes_wanted)?
            }
            ranges => self.feed_rows((rows, ranges), decoder, &mut pump, bytes_wanted)?,
        };
        Ok((pump.finish().map_err(refused)?, after))
    }

    /// Feeds the plan whole segments, whose columns the shard caches.
    fn feed_columns(
        &self,
        rows: &mut Rows<'_>,
        decoder: Decoder,
        pump: &mut Pump,
        bytes_wanted: usize,
    ) -> Result<Option<Bytes>, ReduceError> {
        let mut columns = Columns::new(rows, &self.stage.scan, self.stage.scanned(), decoder);
        let batch_rows = self.config.batch_size();
        while let Some((batch, last_key)) = columns.next(rows)? {
            for start in (0..batch.num_rows()).step_by(batch_rows) {
                let part = batch.slice(start, batch_rows.min(batch.num_rows() - start));
                if pump.push(part).map_err(refused)?.is_break() {
                    return Ok(None);
                }
            }
            if pump.bytes() >= bytes_wanted {
                return Ok(Some(last_key));
            }
        }
        Ok(None)
    }

    /// Feeds the plan the rows of some ranges, and can stop after any row.
    fn feed_rows(
        &self,
        (rows, ranges): (&mut Rows<'_>, &[KeyRange]),
        mut decoder: Decoder,
        pump: &mut Pump,
        bytes_wanted: usize,
    ) -> Result<Option<Bytes>, ReduceError> {
        let scan = &self.stage.scan;
        let (mut failed, mut taken, mut is_over, mut after) = (None, 0, false, None);
        let mut flush = |decoder: &mut Decoder| {
            let flow = decoder.finish().and_then(|batch| match batch {
                Some(batch) => pump.push(batch),
                None => Ok(ControlFlow::Continue(())),
            });
            let flow = flow.unwrap_or_else(|error| {
                failed = Some(error);
                ControlFlow::Break(())
            });
            (flow.is_break(), pump.bytes() >= bytes_wanted)
        };
        // The versions of a row are never split across pages.
        let mut page_of: Option<Bytes> = None;
        for range in ranges {
            rows.set_keys(range);
            rows.visit_while(|row| {
                if let Some(key) = page_of.as_ref().filter(|key| key.as_ref() != row.key) {
                    after = Some(key.clone());
                    return Ok(ControlFlow::Break(()));
                }
                decoder.push(row)?;
                taken += 1;
                let has_enough = scan.limit.is_some_and(|limit| taken >= limit);
                if !decoder.is_full() && !has_enough {
                    return Ok(ControlFlow::Continue(()));
                }
                let (is_done, is_page) = flush(&mut decoder);
                is_over = is_done || has_enough;
                if is_page && !is_over {
                    let key = Bytes::copy_from_slice(row.key);
                    if scan.view == View::Versions {
                        page_of = Some(key);
                    } else {
                        after = Some(key);
                        is_over = true;
                    }
                }
                Ok(if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            if is_over || after.is_some() {
                break;
            }
        }
        if !is_over {
            // The last rows of the page, or of the shard.
            let _ = flush(&mut decoder);
        }
        failed.map_or(Ok(after), |error| Err(refused(error)))
    }

    /// Combines the results of several shards.
    pub(super) fn combine(
        &self,
        parts: Vec<RecordBatch>,
        account: &Arc<Account>,
    ) -> Result<Batches> {
        let feed = Feed::default();
        let leaf = Leaf::of(feed.clone(), self.stage.plan.schema(), 1);
        let plan: Arc<dyn ExecutionPlan> = match self.stage.kind {
            Kind::Rows { fetch } => return Ok((cut_to(parts, fetch), account.empty())),
            Kind::Best => self.stage.top_over(leaf)?,
            Kind::Aggregate => {
                let Some(half) = self.stage.plan.downcast_ref::<AggregateExec>() else {
                    return internal_err!("an aggregate stage has no aggregation at its top");
                };
                Arc::new(AggregateExec::try_new(
                    AggregateMode::PartialReduce,
                    half.group_expr().as_final(),
                    half.aggr_expr().to_vec(),
                    vec![None; half.aggr_expr().len()],
                    leaf,
                    half.input_schema(),
                )?)
            }
        };
        let mut pump = self.start(&plan, feed, account, 0)?;
        for batch in parts {
            if pump.push(batch)?.is_break() {
                break;
            }
        }
        pump.finish()
    }
}

/// Keeps the first `fetch` rows.
fn cut_to(batches: Vec<RecordBatch>, fetch: Option<usize>) -> Vec<RecordBatch> {
    let Some(mut left) = fetch else { return batches };
    let mut kept = Vec::new();
    for batch in batches {
        let rows = batch.num_rows().min(left);
        left -= rows;
        if rows > 0 {
            kept.push(batch.slice(0, rows));
        }
    }
    kept
}
