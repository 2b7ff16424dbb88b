//! Runs the selections of a request on snapshots of a node's shards.
//!
//! A search with a limit merges the shards by their keys or entries, so the node reads the rows of
//! one page, however many shards it has.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;

use breccia_shard::applied::read_applied;
use breccia_shard::reduce::ReduceError;
use breccia_shard::schema_rules::revision_in;
use breccia_store::{Reader, RowIter, RowRef, ScanRange, TableReader};
use breccia_types::kv::{Direction, Row};
use breccia_types::reduce::KeyRange;
use breccia_types::table::TableRef;
use breccia_types::validity::Validity;
use breccia_types::{ShardId, TableView, Timestamp};

use super::collector::{Budget, Collector};
use super::{Answer, Refusal, Reply, Search, Selected, Selection, Shape, Skipper, Stamp};
use crate::index::{OnRow, ShardState};
use crate::limits::{
    SELECTED_BYTES_MAX, SELECTED_ROWS_MAX, STEPS_AT_ONCE_MAX, STEPS_MAX, STEPS_PER_SEEK,
};
use crate::{Access, Choice, Decoder, Source};

/// One state of a shard.
pub struct Snapshot<'r> {
    /// The shard.
    pub shard: ShardId,
    /// The state.
    pub state: &'r dyn Reader,
    /// The stamp of the statement's earlier read of the shard.
    pub earlier: Option<Stamp>,
}

/// Tells whether a transaction would have to wait for the row with a key.
pub(super) type IsLocked<'a> = dyn Fn(Skipper, &[u8]) -> bool + 'a;

struct Execution<'r> {
    snapshots: &'r [Snapshot<'r>],
    is_locked: &'r IsLocked<'r>,
    /// The stamp of each snapshot.
    stamps: Vec<(ShardId, Stamp)>,
    budget: Budget,
}

/// The shards of an index search.
struct Indexed<'r> {
    shards: Rc<[ShardState<'r>]>,
    table: TableView,
    keys: &'r KeyRange,
    budget: &'r Budget,
}

/// Answers the parts of some selections that concern the snapshots, which must be in ascending
/// order of their shards. Unless the thread may wait, the budget is small. `is_locked` tells which
/// rows to omit for a [`Skipper`].
///
/// # Errors
/// [`Refusal`].
pub fn execute(
    selections: &[Selection],
    snapshots: &[Snapshot<'_>],
    now: Timestamp,
    may_wait: bool,
    is_locked: &IsLocked<'_>,
) -> Reply {
    let mut stamps = Vec::with_capacity(snapshots.len());
    for Snapshot { shard, state, earlier } in snapshots {
        let applied = read_applied(*state)?;
        let stamp = Stamp { applied: applied.index, applied_at: applied.timestamp, now };
        let kept = earlier.filter(|earlier| Stamp { now, ..*earlier } == stamp);
        stamps.push((*shard, kept.unwrap_or(stamp)));
    }
    let budget = Budget(Cell::new(if may_wait { STEPS_MAX } else { STEPS_AT_ONCE_MAX }));
    let execution = Execution { snapshots, is_locked, stamps, budget };
    let mut answers = Vec::with_capacity(selections.len());
    let mut rows = 0;
    let mut bytes = 0;
    for selection in selections {
        let Some(answer) = execution.answer(selection)? else { continue };
        rows += answer.rows.len();
        bytes += answer.rows.iter().map(super::Row::bytes).sum::<usize>();
        if rows > SELECTED_ROWS_MAX || bytes > SELECTED_BYTES_MAX {
            return Err(Refusal::TooLarge);
        }
        answers.push(answer);
    }
    let applied = execution.stamps.iter().map(|(_, stamp)| stamp.applied_at).max();
    let validity = Validity { applied: applied.unwrap_or(Timestamp::MIN), ..Validity::default() };
    Ok(Selected { stamps: execution.stamps, answers, validity })
}

impl<'r> Execution<'r> {
    /// Returns `None` if the selection concerns none of the shards.
    fn answer(&self, selection: &Selection) -> Result<Option<Answer>, Refusal> {
        let Some(decoder) = self.decoder(selection)? else { return Ok(None) };
        let table = selection.shape.table;
        let mut collector = Collector::new(selection, &self.budget, decoder, self.is_locked);
        match &selection.search {
            Search::Keys(keys) => {
                for (shard, key) in keys {
                    let Some(rows) = self.table(*shard, table) else { continue };
                    self.budget.spend(1)?;
                    if let Some(row) = rows.get(key)? {
                        collector.accept(borrowed(&row), Some(&row.key))?;
                    }
                }
            }
            Search::Ranges { ranges, direction: Some(direction), .. } => {
                self.merge(table, ranges, *direction, &mut collector)?;
            }
            Search::Ranges { ranges, direction: None, .. } => {
                for (shard, range) in ranges {
                    let Some(rows) = self.table(*shard, table) else { continue };
                    self.budget.spend(STEPS_PER_SEEK)?;
                    let refusal = rows.visit(&scan_range(range, Direction::Forward), |row| {
                        collector
                            .accept(row, None)
                            .map_or_else(ControlFlow::Break, ControlFlow::Continue)
                    })?;
                    refusal.map_or(Ok(()), Err)?;
                }
            }
            Search::Index { choice, keys, shards } => {
                let shards = shards.iter().filter_map(|shard| self.state(*shard)).collect();
                Indexed { shards, table, keys, budget: &self.budget }
                    .visit(choice, &mut collector)?;
            }
        }
        collector.finish().map(Some)
    }

    /// Checks the schema in each shard of a selection. Returns `None` if there is no such shard.
    fn decoder(&self, selection: &Selection) -> Result<Option<Decoder>, Refusal> {
        let Shape { table, owner, revision, rewritten, fields, .. } = &*selection.shape;
        let mut is_concerned = false;
        for Snapshot { shard, state, .. } in self.snapshots {
            if selection.search.shards().any(|named| named == *shard) {
                if revision_in(*state, *owner)? != *revision {
                    return Err(Refusal::Unsupported);
                }
                is_concerned = true;
            }
        }
        Ok(is_concerned.then(|| Decoder::new(table.id, Arc::clone(fields), rewritten.clone())))
    }

    /// Reads ranges in the order of their keys, until enough rows have passed the filter.
    fn merge(
        &self,
        table: TableView,
        ranges: &[(ShardId, KeyRange)],
        direction: Direction,
        collector: &mut Collector<'_>,
    ) -> Result<(), Refusal> {
        // The next row of each unfinished range, with the first of them last.
        let mut heads = Vec::new();
        let advance = |heads: &mut Vec<(Row, RowIter<'r>)>, mut rows: RowIter<'r>| {
            if let Some(row) = rows.next().transpose()? {
                let at = heads.partition_point(|(other, _)| {
                    (other.key > row.key) == (direction == Direction::Forward)
                });
                heads.insert(at, (row, rows));
            }
            Ok::<_, Refusal>(())
        };
        for (shard, range) in ranges {
            let Some(rows) = self.table(*shard, table) else { continue };
            self.budget.spend(STEPS_PER_SEEK)?;
            advance(&mut heads, rows.rows(&scan_range(range, direction)))?;
        }
        while let Some((row, rows)) = heads.pop() {
            collector.accept(borrowed(&row), Some(&row.key))?;
            if collector.has_enough() {
                break;
            }
            advance(&mut heads, rows)?;
        }
        collector.rows_read += heads.len();
        Ok(())
    }

    fn state(&self, shard: ShardId) -> Option<ShardState<'r>> {
        let at = self.stamps.binary_search_by_key(&shard, |(shard, _)| *shard).ok()?;
        Some((self.snapshots.get(at)?.state, self.stamps.get(at)?.1.now))
    }

    fn table(&self, shard: ShardId, table: TableView) -> Option<TableReader<'r>> {
        self.state(shard).map(|(state, now)| TableReader::new(state, table, now))
    }
}

impl Indexed<'_> {
    fn visit(mut self, choice: &Choice, collector: &mut Collector<'_>) -> Result<(), Refusal> {
        let entries_max = self.budget.0.get();
        match choice.visit(&mut self, entries_max, collector) {
            Ok(Access::Index) => Ok(()),
            Ok(Access::Interrupted) => Err(collector.refusal.unwrap_or(Refusal::Unsupported)),
            Ok(Access::Unbuilt) => Err(Refusal::Unsupported),
            Ok(_) | Err(ReduceError::Stopped) => Err(Refusal::TooLarge),
            Err(_) => Err(Refusal::Unsupported),
        }
    }
}

impl<'r> Source<'r> for Indexed<'r> {
    fn shards(&self) -> Rc<[ShardState<'r>]> {
        Rc::clone(&self.shards)
    }

    fn table_ref(&self) -> TableRef {
        self.table.to_ref()
    }

    fn permitted_keys(&self) -> KeyRange {
        self.keys.clone()
    }

    /// There is no scan to fall back to, so only the budget ends the lookup.
    fn scanned_rows(&self) -> u64 {
        u64::MAX
    }

    fn before_seek(&mut self) -> Result<(), ReduceError> {
        self.budget.spend(STEPS_PER_SEEK * self.shards.len()).or(Err(ReduceError::Stopped))
    }

    fn read_row(
        &mut self,
        shard: usize,
        key: &[u8],
        on_row: &mut OnRow<'_>,
    ) -> Result<ControlFlow<()>, ReduceError> {
        self.budget.spend(1).or(Err(ReduceError::Stopped))?;
        let &(state, now) = self.shards.get(shard).ok_or(ReduceError::Stopped)?;
        Ok(match TableReader::new(state, self.table, now).get(key)? {
            Some(row) => on_row(borrowed(&row)).unwrap_or(ControlFlow::Break(())),
            None => ControlFlow::Continue(()),
        })
    }
}

fn scan_range(range: &KeyRange, direction: Direction) -> ScanRange {
    let KeyRange { prefix, from, to } = range.clone();
    ScanRange { prefix, from, to, direction, ..ScanRange::default() }
}

fn borrowed(row: &Row) -> RowRef<'_> {
    RowRef { key: &row.key, value: &row.value, version: row.version }
}
