//! Runs a stage over the rows of a shard, and combines the results of shards.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use breccia_shard::reduce::{Pause, ReduceError, Rows};
use breccia_types::TableKind;
use breccia_types::redis::Database;
use breccia_types::reduce::KeyRange;
use bytes::Bytes;
use datafusion::arrow::array::RecordBatch;
use datafusion::common::{Result, internal_err};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::prelude::SessionConfig;

use super::hidden::HiddenKeys;
use super::refused;
use crate::columns::Columns;
use crate::cut::{Kind, StagePlan};
use crate::decode::Decoder;
use crate::estimate::{Sample, Sampling};
use crate::leaf::Leaf;
use crate::limits::{
    BATCH_BYTES, PAGE_BYTES, SAMPLE_TIME_MAX, SEGMENTED_PAGE_BYTES_MIN, STAGE_MEMORY_BYTES,
    WIDE_BATCH_ROWS,
};
use crate::memory::{Account, Charge};
use crate::pump::{Feed, Pump};
use crate::ranges::KeySet;
use crate::sieve::{Sieve, sifted};
use crate::statistics::distinct::Values;
use crate::view::View;
use crate::{guard, session, typed};

/// A result, and the charge for it.
pub(super) type Batches = (Vec<RecordBatch>, Charge);

/// A stage, ready to run.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) stage: StagePlan,
    pub(super) config: SessionConfig,
}

/// What a request wants from a shard.
pub(super) struct Wanted<'a> {
    /// The size of a page; `None` for the whole result.
    pub(super) page_bytes: Option<usize>,
    pub(super) has_rare_groups: bool,
    /// The time at which to stop reading, even if the page is not full.
    pub(super) pause_at: Option<Instant>,
    pub(super) sieves: Vec<Sieve>,
    /// Where the previous page ended, if that was within a Redis collection.
    pub(super) resumed: Option<Pause>,
    pub(super) hidden: &'a HiddenKeys,
}

/// The rows of a shard on their way into a plan.
struct Feeding<'a> {
    decoder: Decoder,
    pump: Pump,
    sieves: &'a [Sieve],
    /// The size of the results at which reading stops.
    bytes_max: usize,
    pause_at: Option<Instant>,
    resumed: Option<&'a Pause>,
}

/// The groups of a page may take this many times its size while they are collected.
const GROUPS_PER_PAGE: usize = 3;
/// The memory for groups that rarely repeat, which should stay in the processor's cache.
const RARE_GROUPS_BYTES: usize = 1 << 20;

/// The memory for the groups of a result that is not paged. Groups that take more than a few bytes
/// for each row of the shard merge too few rows to be worth combining on the way.
fn whole_groups_bytes(rows: &Rows<'_>) -> usize {
    let rows = usize::try_from(rows.estimated_rows()).unwrap_or(usize::MAX);
    rows.saturating_mul(8).clamp(GROUPS_PER_PAGE * PAGE_BYTES, STAGE_MEMORY_BYTES)
}

fn after_key(key: Bytes) -> Pause {
    Pause { key: key.into(), cursor: None }
}

/// Pushes the rows that a decoder has collected. Returns `Break` if the plan needs no more.
fn flush(decoder: &mut Decoder, pump: &mut Pump, sieves: &[Sieve]) -> Result<ControlFlow<()>> {
    match decoder.finish()? {
        Some(batch) => pump.push(sifted(batch, sieves)?),
        None => Ok(ControlFlow::Continue(())),
    }
}

fn should_pause(pump: &Pump, bytes_max: usize, pause_at: Option<Instant>) -> bool {
    pump.bytes() >= bytes_max || pause_at.is_some_and(|at| Instant::now() >= at)
}

impl Prepared {
    /// Starts a plan whose leaf reads `feed`. It may use `limit` bytes, and `input_bytes` are
    /// reserved for what is pushed.
    pub(super) fn start(
        &self,
        plan: &Arc<dyn ExecutionPlan>,
        feed: Feed,
        account: &Arc<Account>,
        (limit, input_bytes): (usize, usize),
    ) -> Result<Pump> {
        let input = account.charge(input_bytes)?;
        let context = session::context(&self.config, account, limit, None)?;
        let pool = Arc::clone(context.memory_pool());
        Ok(Pump::new(feed, guard::guarded(plan)?.execute(0, context)?, account, input, pool))
    }

    /// Runs the stage over the rows of a shard. If it stops before the last row, it also returns
    /// the position after which to continue. `found` has the keys that an index has nominated.
    pub(super) fn partial(
        &self,
        rows: &mut Rows<'_>,
        wanted: &Wanted<'_>,
        found: Option<&[KeyRange]>,
        account: &Arc<Account>,
    ) -> Result<(Batches, Option<Pause>), ReduceError> {
        let feed = Feed::default();
        let leaf = Leaf::of(feed.clone(), self.stage.scanned(), 1);
        let is_rows = matches!(self.stage.kind, Kind::Rows { .. });
        let page_bytes = wanted.page_bytes.filter(|_| is_rows).unwrap_or(usize::MAX);
        // A page cannot end within a segment or a batch.
        let is_wide = wanted.page_bytes.is_some()
            && !self.stage.has_groups()
            && self.stage.may_lengthen_rows();
        let batch_rows = self.config.batch_size();
        // Rows that are read one by one are slow, and the time is checked only between batches.
        let is_short = is_wide || found.is_some();
        let batch_rows = if is_short { batch_rows.min(WIDE_BATCH_ROWS) } else { batch_rows };
        let batch_bytes = BATCH_BYTES.min(page_bytes);
        // An aggregation emits its groups early when it reaches its limit, which ends the page.
        let (limit, bytes_max) = match (self.stage.has_groups(), wanted.page_bytes) {
            (true, Some(bytes)) if wanted.has_rare_groups => (RARE_GROUPS_BYTES, bytes),
            (true, Some(bytes)) => (GROUPS_PER_PAGE * bytes.max(SEGMENTED_PAGE_BYTES_MIN), 1),
            (true, None) => (whole_groups_bytes(rows), 1),
            (false, Some(bytes)) if !is_rows => {
                (STAGE_MEMORY_BYTES, bytes.max(SEGMENTED_PAGE_BYTES_MIN))
            }
            (false, _) => (STAGE_MEMORY_BYTES, page_bytes),
        };
        let plan = self.stage.over(&leaf, batch_rows).map_err(refused)?;
        let mut pump = self.start(&plan, feed, account, (limit, batch_bytes)).map_err(refused)?;
        // Top rows and distinct values are emitted only at the end, so their size ends the page.
        if !self.stage.has_groups() {
            pump.count_state();
        }
        let decoder = self.decoder(rows, (batch_rows, batch_bytes))?;
        let needs_rows = is_short || page_bytes < SEGMENTED_PAGE_BYTES_MIN || decoder.rewrites();
        let (sieves, pause_at, resumed) =
            (&wanted.sieves, wanted.pause_at, wanted.resumed.as_ref());
        let feeding = Feeding { decoder, pump, sieves, bytes_max, pause_at, resumed };
        let all = self.ranges(rows);
        let (pump, after) = match found.unwrap_or(&all) {
            [range] if self.may_use_segments() && !needs_rows && wanted.hidden.is_empty() => {
                rows.set_keys(range);
                self.feed_columns(rows, feeding)?
            }
            ranges => self.feed_rows(rows, ranges, wanted.hidden, feeding)?,
        };
        Ok((pump.finish().map_err(refused)?, after))
    }

    /// Counts the rows of a shard for a limited time, and runs the stage's filters over a few of
    /// its segments.
    pub(super) fn sample(
        &self,
        rows: &mut Rows<'_>,
        sampling: Sampling,
        sieves: &[Sieve],
        found: Option<&[KeyRange]>,
        account: &Arc<Account>,
    ) -> Result<Sample, ReduceError> {
        let (feed, until) = (Feed::default(), Instant::now() + SAMPLE_TIME_MAX);
        let leaf = Leaf::of(feed.clone(), self.stage.scanned(), 1);
        let batch_rows = self.config.batch_size();
        let plan = self.stage.rows_over(&leaf, batch_rows).map_err(refused)?;
        let limits = (STAGE_MEMORY_BYTES, BATCH_BYTES);
        let mut pump = self.start(&plan, feed, account, limits).map_err(refused)?;
        pump.values = (sampling == Sampling::Values).then(Values::default);
        let sieves = if sampling == Sampling::Values { &[] } else { sieves };
        let (decoder, mut sample) =
            (self.decoder(rows, (batch_rows, BATCH_BYTES))?, Sample::default());
        let all = self.ranges(rows);
        match found.unwrap_or(&all) {
            [range] if self.may_use_segments() && found.is_none() && !decoder.rewrites() => {
                rows.set_keys(range);
                let mut columns = Columns::new(rows, &self.stage, decoder, sieves);
                for number in (1..=u32::MAX).take_while(|_| Instant::now() < until) {
                    let before = rows.read().rows;
                    // The segments 1, 4, 16 and so on are examined, and the others only counted.
                    let is_examined = number.is_power_of_two() && number.trailing_zeros() % 2 == 0;
                    if !is_examined || sampling == Sampling::Rows {
                        sample.is_complete = !columns.count(rows)?;
                    } else if let Some((batch, _)) = columns.next(rows)? {
                        sample.examined += rows.read().rows - before;
                        sample.is_complete = self.push(&mut pump, &batch)?.is_break();
                    }
                    if sample.is_complete {
                        break;
                    }
                }
            }
            ranges => {
                let (bytes_max, pause_at) = (BATCH_BYTES, Some(until));
                let feeding = Feeding { decoder, pump, sieves, bytes_max, pause_at, resumed: None };
                let after;
                (pump, after) = self.feed_rows(rows, ranges, &HiddenKeys::default(), feeding)?;
                (sample.examined, sample.is_complete) = (rows.read().rows, after.is_none());
            }
        }
        sample.distinct = pump.values.take().map(Values::finish).unwrap_or_default();
        let (passed, _charge) = pump.finish().map_err(refused)?;
        let passed = passed.iter().map(|batch| batch.num_rows() as u64).sum();
        if found.is_some() && sample.is_complete {
            // The index has ruled out the other rows, which a join must still know of.
            let counted = sample.examined.max(rows.estimated_rows());
            return Ok(Sample { counted, examined: counted, passed, ..sample });
        }
        Ok(Sample { counted: rows.read().rows, passed, ..sample })
    }

    pub(super) fn decoder(
        &self,
        rows: &Rows<'_>,
        batch_limits: (usize, usize),
    ) -> Result<Decoder, ReduceError> {
        let scan = &self.stage.scan;
        let (typed, form) = (typed::installed(scan, rows)?, rows.form().cloned());
        let mut decoder = Decoder::new(scan, typed, form, self.stage.scanned(), batch_limits);
        decoder.stage = Some(self.stage.clone());
        Ok(decoder)
    }

    /// Selects the stage's view of the rows, and returns the key ranges to read.
    fn ranges(&self, rows: &mut Rows<'_>) -> Vec<KeyRange> {
        rows.see(self.stage.scan.view.sight());
        match self.stage.scan.has_plain_keys() {
            true => self.stage.keys.and(&KeySet::of(&rows.keys())).ranges(),
            false => vec![rows.keys()],
        }
    }

    /// Whether the stage reads the current values of its columns in all rows, and caches them.
    pub(super) fn reads_whole_columns(&self) -> bool {
        let StagePlan { scan, keys, .. } = &self.stage;
        let ages = scan.table.options.retention.keep_for.is_some()
            && scan.table.options.kind == TableKind::Versioned;
        self.may_use_segments()
            && scan.view == View::Present
            && !ages
            && **keys == KeySet::of(&KeyRange::default())
    }

    fn may_use_segments(&self) -> bool {
        let scan = &self.stage.scan;
        !matches!(scan.view, View::Versions | View::Members(_)) && scan.limit.is_none()
    }

    /// Feeds the plan whole segments, whose columns the shard caches.
    fn feed_columns(
        &self,
        rows: &mut Rows<'_>,
        Feeding { decoder, mut pump, sieves, bytes_max, pause_at, .. }: Feeding<'_>,
    ) -> Result<(Pump, Option<Pause>), ReduceError> {
        let mut columns = Columns::new(rows, &self.stage, decoder, sieves);
        while let Some((batch, last_key)) = columns.next(rows)? {
            if self.push(&mut pump, &batch)?.is_break() {
                break;
            }
            if should_pause(&pump, bytes_max, pause_at) {
                return Ok((pump, Some(after_key(last_key))));
            }
        }
        Ok((pump, None))
    }

    /// Pushes the rows of a segment in batches. Returns `Break` if the plan needs no more.
    fn push(&self, pump: &mut Pump, segment: &RecordBatch) -> Result<ControlFlow<()>, ReduceError> {
        let (rows, batch_rows) = (segment.num_rows(), self.config.batch_size());
        for start in (0..rows).step_by(batch_rows) {
            let batch = segment.slice(start, batch_rows.min(rows - start));
            if pump.push(batch).map_err(refused)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Feeds the plan the rows of some ranges, and can stop after any row.
    fn feed_rows(
        &self,
        rows: &mut Rows<'_>,
        ranges: &[KeyRange],
        hidden: &HiddenKeys,
        feeding: Feeding<'_>,
    ) -> Result<(Pump, Option<Pause>), ReduceError> {
        let scan = &self.stage.scan;
        if let View::Members(database) = scan.view {
            return self.feed_members(rows, database, ranges, feeding);
        }
        let Feeding { mut decoder, mut pump, sieves, bytes_max, pause_at, .. } = feeding;
        let (mut failed, mut taken, mut is_over, mut after) = (None, 0, false, None);
        let mut flush = |decoder: &mut Decoder| {
            let flow = flush(decoder, &mut pump, sieves).unwrap_or_else(|error| {
                failed = Some(error);
                ControlFlow::Break(())
            });
            (flow.is_break(), should_pause(&pump, bytes_max, pause_at))
        };
        // The versions of a row are never split across pages.
        let mut page_of: Option<Bytes> = None;
        for range in ranges {
            rows.visit_range(range, |row| {
                if let Some(key) = page_of.as_ref().filter(|key| key.as_ref() != row.key) {
                    after = Some(key.clone());
                    return Ok(ControlFlow::Break(()));
                }
                if hidden.contains(row.key) {
                    return Ok(ControlFlow::Continue(()));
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
        failed.map_or(Ok((pump, after.map(after_key))), |error| Err(refused(error)))
    }

    /// Feeds the plan the members of the Redis collections in some ranges, and can stop within a
    /// collection.
    fn feed_members(
        &self,
        rows: &mut Rows<'_>,
        database: Database,
        ranges: &[KeyRange],
        Feeding { mut decoder, mut pump, sieves, bytes_max, pause_at, resumed }: Feeding<'_>,
    ) -> Result<(Pump, Option<Pause>), ReduceError> {
        let mut left = self.stage.scan.limit.unwrap_or(usize::MAX);
        let (mut flow, mut after) = (Ok(ControlFlow::Continue(())), None);
        let wants_more = |flow: &Result<_>| matches!(flow, Ok(ControlFlow::Continue(())));
        for range in ranges {
            rows.set_keys(range);
            after = rows.visit_members(database, resumed, pause_at, |key, member| {
                if left > 0 && wants_more(&flow) {
                    decoder.push_collection_member(key, member)?;
                    left -= 1;
                    if decoder.is_full() {
                        flow = flush(&mut decoder, &mut pump, sieves);
                    }
                }
                let goes_on = left > 0 && wants_more(&flow) && pump.bytes() < bytes_max;
                Ok(if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            })?;
            if after.is_some() {
                break;
            }
        }
        if wants_more(&flow) {
            flow = flush(&mut decoder, &mut pump, sieves);
        }
        let is_over = flow.map_err(refused)?.is_break() || left == 0;
        Ok((pump, after.filter(|_| !is_over)))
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
        let mut pump = self.start(&plan, feed, account, (STAGE_MEMORY_BYTES, 0))?;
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
