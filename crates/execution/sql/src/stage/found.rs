//! Finds the keys of a stage through an index or in their own order, before the stage runs.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use breccia_lookup::limits::LOOKUP_ENTRIES_MIN;
use breccia_shard::reduce::{Misfit, ReduceError, Rows};
use breccia_store::RowRef;
use breccia_types::reduce::KeyRange;
use datafusion::arrow::array::RecordBatch;
use datafusion::common::Result;

use super::hidden::HiddenKeys;
use super::prepared::Prepared;
use super::refused;
use crate::cut::with_leaf;
use crate::decode::Decoder;
use crate::leaf::Leaf;
use crate::limits::{LOOKUP_ENTRIES_MAX, PAGE_BYTES_MIN, STAGE_MEMORY_BYTES};
use crate::lookup::{Access, Choice, Sink, last_filter};
use crate::memory::{Account, Charge};
use crate::pump::Feed;
use crate::ranges::KeySet;
use crate::typed::{Walked, walk};

/// The memory of a key besides its bytes: its place in a map, and its range.
const KEY_OVERHEAD_BYTES: usize = 160;
/// The charge for the keys grows in steps of this size.
const CHARGE_STEP_BYTES: usize = 64 << 10;

/// The rows that a sort by the primary key reads for each one that it needs, before it scans.
const ROWS_PER_WANTED_ROW: usize = 4;

/// The outcome of a stage's lookup in one shard.
pub(super) struct Found {
    pub(super) access: Access,
    keys: Vec<KeyRange>,
    _charge: Charge,
}

impl Found {
    /// Runs a lookup. If it has not ended halfway to the deadline, the shard scans, because a scan
    /// can continue in pages.
    pub(super) fn new(
        prepared: &Prepared,
        lookup: &Choice,
        hidden: &HiddenKeys,
        rows: &mut Rows<'_>,
        account: &Arc<Account>,
    ) -> Result<Self, ReduceError> {
        let mut counter = Counter::new(prepared, hidden, rows, account)?;
        let scan = |access| Self { access, keys: Vec::new(), _charge: account.empty() };
        // The stage reads and counts these rows again.
        match rows.without_counting(|rows| lookup.nominate(rows, LOOKUP_ENTRIES_MAX, &mut counter))
        {
            Ok(nominees) if nominees.access == Access::Index => {
                let keys = nominees.keys.into_keys().filter(|it| prepared.stage.keys.contains(it));
                let keys = keys.map(|key| KeyRange::only(key.into())).collect();
                Ok(Self { access: Access::Index, keys, _charge: counter.charge })
            }
            Ok(nominees) if nominees.access != Access::Interrupted => Ok(scan(nominees.access)),
            // A scan needs no memory for keys, and reports any error of the filters itself.
            Ok(_) | Err(ReduceError::Refused { .. }) => Ok(scan(counter.obstacle)),
            Err(error) => Err(error),
        }
    }

    /// A range for each key, in ascending order, or `None` if the shard must scan.
    pub(super) fn keys(&self) -> Option<&[KeyRange]> {
        (self.access == Access::Index).then_some(self.keys.as_slice())
    }
}

/// Returns the ranges that hold the result of a sort by the primary key, unless the shard must scan.
pub(super) fn leading_keys(
    prepared: &Prepared,
    hidden: &HiddenKeys,
    rows: &mut Rows<'_>,
    account: &Arc<Account>,
) -> Result<Option<Vec<KeyRange>>, ReduceError> {
    let Some(limit) = prepared.stage.key_limit else { return Ok(None) };
    let mut counter = Counter::new(prepared, hidden, rows, account)?;
    let keys = prepared.stage.keys.and(&KeySet::of(&rows.keys()));
    let rows_max = LOOKUP_ENTRIES_MIN.max(limit.rows * ROWS_PER_WANTED_ROW);
    let walked = rows
        .without_counting(|rows| walk(rows, &keys.ranges(), Some(limit), rows_max, &mut counter));
    Ok(match walked? {
        Walked::Within(range) => Some(keys.and(&KeySet::of(&range)).ranges()),
        Walked::Abandoned => None,
    })
}

/// Counts the rows that pass the filters of a stage.
struct Counter<'a> {
    prepared: &'a Prepared,
    account: &'a Arc<Account>,
    hidden: &'a HiddenKeys,
    decoder: Decoder,
    passed: usize,
    give_up_at: Instant,
    /// The reason to report if the counter ends the lookup.
    obstacle: Access,
    key_bytes: usize,
    charge: Charge,
}

impl<'a> Counter<'a> {
    fn new(
        prepared: &'a Prepared,
        hidden: &'a HiddenKeys,
        rows: &Rows<'_>,
        account: &'a Arc<Account>,
    ) -> Result<Self, ReduceError> {
        let now = Instant::now();
        Ok(Self {
            prepared,
            account,
            hidden,
            decoder: prepared.decoder(rows, (prepared.config.batch_size(), PAGE_BYTES_MIN))?,
            passed: 0,
            give_up_at: now + rows.stop().deadline.saturating_duration_since(now) / 2,
            obstacle: Access::Interrupted,
            key_bytes: 0,
            charge: account.empty(),
        })
    }

    /// Each batch gets its own operators, because a filter holds rows back until its input ends.
    fn flush(&mut self) -> Result<()> {
        let Some(batch) = self.decoder.finish()? else { return Ok(()) };
        let stage = &self.prepared.stage;
        let Some(filter) = last_filter(stage) else {
            self.passed += batch.num_rows();
            return Ok(());
        };
        let feed = Feed::default();
        let leaf = Leaf::of(feed.clone(), stage.scanned(), 1);
        let plan = with_leaf(filter, &leaf, self.prepared.config.batch_size())?;
        let mut pump = self.prepared.start(&plan, feed, self.account, (STAGE_MEMORY_BYTES, 0))?;
        let _ = pump.push(batch)?;
        let (passed, _charge) = pump.finish()?;
        self.passed += passed.iter().map(RecordBatch::num_rows).sum::<usize>();
        Ok(())
    }
}

impl Sink for Counter<'_> {
    fn push(&mut self, row: RowRef<'_>) -> Result<ControlFlow<()>, Misfit> {
        if Instant::now() >= self.give_up_at {
            self.obstacle = Access::Late;
            return Ok(ControlFlow::Break(()));
        }
        if self.hidden.contains(row.key) {
            return Ok(ControlFlow::Continue(()));
        }
        if self.decoder.is_full() && self.flush().is_err() {
            return Ok(ControlFlow::Break(()));
        }
        self.decoder.push(row).map(ControlFlow::Continue)
    }

    fn passed(&mut self) -> Result<usize, ReduceError> {
        self.flush().map_err(refused)?;
        Ok(self.passed)
    }

    fn restart(&mut self) -> bool {
        // A walk only looks at the growth of `passed`, so earlier rows do not matter.
        self.key_bytes = 0;
        true
    }

    fn reserve(&mut self, key: &[u8]) -> Result<(), ReduceError> {
        // A range holds its key twice.
        self.key_bytes += 2 * key.len() + KEY_OVERHEAD_BYTES;
        if self.key_bytes > self.charge.bytes() {
            let resized = self.charge.resize(self.key_bytes + CHARGE_STEP_BYTES);
            resized.inspect_err(|_| self.obstacle = Access::Memory).map_err(refused)?;
        }
        Ok(())
    }
}
