//! Reads the entries of a lookup in one shard, or in several as if they were one.
//!
//! Without a limit, the walk only collects keys, so it can give up before it has read any row. With
//! a limit, it reads rows in the order of the index until enough have passed the caller's filter.
//! Only rows that tie with the last one can then still belong to the result.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::rc::Rc;

use breccia_shard::cells::Scalar;
use breccia_shard::entries::{Encoder, EntryRef, bounds_of_misfits, put_value};
use breccia_shard::reduce::{Misfit, ReduceError};
use breccia_shard::{builds, upgrade};
use breccia_store::{Bounds, RowRef, StoreError};
use breccia_types::kv::Direction;
use breccia_types::redis::Database;
use breccia_types::reduce::KeyRange;
use breccia_types::{Level, Partition};

use super::merge::{Merge, visit_entries};
use super::source::{ShardState, Source};
use super::span::Span;
use super::{Access, Limit, Lookup, Sorted};
use crate::limits::{LOOKUP_ENTRIES_MIN, LOOKUP_KEY_BYTES_MAX, SCANNED_ROWS_PER_ENTRY};

/// Receives the rows of a lookup, each at most once and in no particular order.
pub trait Sink {
    /// Takes a row. `Break` ends the lookup with [`Access::Interrupted`].
    fn push(&mut self, row: RowRef<'_>) -> Result<ControlFlow<()>, Misfit>;

    /// The number of rows so far that pass the filter of the query.
    fn passed(&mut self) -> Result<usize, ReduceError>;

    /// Prepares for the lookup in another index, which may push the same rows again. Returns
    /// `false` if that is not possible.
    fn restart(&mut self) -> bool;

    /// Accounts for the memory of one more key, before the lookup stores it.
    fn reserve(&mut self, _key: &[u8]) -> Result<(), ReduceError> {
        Ok(())
    }
}

/// The outcome of a lookup in one shard.
pub struct Nominees {
    /// Whether the index was used.
    pub access: Access,
    /// The keys that were found, each with the position of its shard unless the sink has received
    /// its row. Empty if the shard must scan.
    pub keys: BTreeMap<Vec<u8>, Option<usize>>,
}

impl Lookup {
    /// Counts the ranges and the permitted entries, without reading rows. Returns `None` if there
    /// are more than `cap`, or if the shard cannot read the index.
    pub(super) fn cost(
        &self,
        rows: &mut dyn Source<'_>,
        cap: usize,
        sink: &mut dyn Sink,
    ) -> Result<Option<usize>, ReduceError> {
        match Walk::new(self, rows, LOOKUP_ENTRIES_MIN, sink).cost(cap) {
            Ok(cost) => Ok(Some(cost)),
            Err(Halt::Scan(_)) => Ok(None),
            Err(Halt::Failed(error)) => Err(error),
        }
    }

    /// Finds the keys within [`Source::permitted_keys`] that the query may need. The sink receives only the rows
    /// that count toward a limit.
    pub(super) fn nominate(
        &self,
        rows: &mut dyn Source<'_>,
        entries_max: usize,
        sink: &mut dyn Sink,
    ) -> Result<Nominees, ReduceError> {
        let mut walk = Walk::new(self, rows, entries_max, sink);
        match walk.run() {
            Ok(()) => Ok(Nominees { access: Access::Index, keys: walk.keys }),
            Err(Halt::Scan(access)) => Ok(Nominees { access, keys: BTreeMap::new() }),
            Err(Halt::Failed(error)) => Err(error),
        }
    }
}

struct Walk<'w, 'r> {
    lookup: &'w Lookup,
    rows: &'w mut dyn Source<'r>,
    sink: &'w mut dyn Sink,
    permitted: KeyRange,
    shards: Rc<[ShardState<'r>]>,
    keys: BTreeMap<Vec<u8>, Option<usize>>,
    key_bytes: usize,
    entries: usize,
    entries_max: usize,
}

#[derive(Clone, Copy)]
struct Entry<'e> {
    /// The position of the entry's shard.
    shard: usize,
    raw: &'e [u8],
    /// The key of the row.
    key: &'e [u8],
}

/// The reason why a walk ends without a result.
enum Halt {
    Scan(Access),
    Failed(ReduceError),
}

impl<'w, 'r> Walk<'w, 'r> {
    fn new(
        lookup: &'w Lookup,
        rows: &'w mut dyn Source<'r>,
        entries_max: usize,
        sink: &'w mut dyn Sink,
    ) -> Self {
        Self {
            lookup,
            permitted: rows.permitted_keys(),
            shards: rows.shards(),
            rows,
            sink,
            keys: BTreeMap::new(),
            key_bytes: 0,
            entries: 0,
            entries_max,
        }
    }

    fn is_readable(&self) -> Result<bool, StoreError> {
        let is_redis = Database::of_table(self.rows.table_ref().id).is_some();
        for &(shard, _) in self.shards.iter() {
            // Until a shard follows the cluster's level, its entries hold the metadata of collections.
            let is_outdated = is_redis && upgrade::level_of(shard)? < Level::SAFE_DEFAULTS;
            if is_outdated || !builds::is_readable(shard, self.lookup.index.id)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn cost(&mut self, cap: usize) -> Result<usize, Halt> {
        let Lookup { runs, .. } = self.lookup;
        let mut cost = self.lookup.ranges();
        if cost > cap {
            return Err(Halt::Scan(Access::TooMany));
        }
        if !self.is_readable()? {
            return Err(Halt::Scan(Access::Unbuilt));
        }
        let mut count = |_: &mut Self, _: Entry<'_>| -> Result<ControlFlow<()>, Halt> {
            cost += 1;
            if cost > cap {
                Err(Halt::Scan(Access::TooMany))
            } else {
                Ok(ControlFlow::Continue(()))
            }
        };
        for run in runs {
            self.read_entries(&run.spans, None, &mut count)?;
        }
        self.read_entries(self.misfits().as_slice(), None, &mut count)?;
        Ok(cost)
    }

    fn run(&mut self) -> Result<(), Halt> {
        let Lookup { runs, limit, .. } = self.lookup;
        if !self.is_readable()? {
            return Err(Halt::Scan(Access::Unbuilt));
        }
        // A misfit may be a valid row of a query that does not read all columns of the index.
        match self.take_all(self.misfits().as_slice()) {
            Err(Halt::Scan(_)) => return Err(Halt::Scan(Access::Misfits)),
            taken => taken?,
        }
        for run in runs {
            match limit.as_ref().filter(|limit| limit.rows <= self.entries_max) {
                Some(limit) => self.take_top(&run.prefix, &run.spans, limit, &limit.order)?,
                None => self.take_all(&run.spans)?,
            }
        }
        Ok(())
    }

    fn misfits(&self) -> Option<Span> {
        (!self.lookup.is_typed).then(|| bounds_of_misfits(self.lookup.index.id).into())
    }

    fn take_all(&mut self, spans: &[Span]) -> Result<(), Halt> {
        let mut take = |walk: &mut Self, entry: Entry<'_>| -> Result<_, Halt> {
            walk.keep(entry.key, Some(entry.shard)).map(ControlFlow::Continue)
        };
        self.read_entries(spans, None, &mut take).map(drop)
    }

    /// Takes the first rows by `order`, among entries that are equal in all columns before it.
    fn take_top(
        &mut self,
        prefix: &[u8],
        spans: &[Span],
        limit: &Limit,
        order: &[Sorted],
    ) -> Result<(), Halt> {
        let Some(first) = order.first() else {
            return self.take_passing(spans, None, limit.rows).map(drop);
        };
        let sorted = in_order(prefix, spans, *first);
        let direction = if first.is_descending { Direction::Reverse } else { Direction::Forward };
        let Some(last) = self.take_passing(&sorted, Some(direction), limit.rows)? else {
            return Ok(());
        };
        let mut later = order;
        for end in parse(&last)?.value_ends().skip(first.position) {
            later = later.get(1..).unwrap_or_default();
            let tied = last.get(..end.offset).unwrap_or(&last);
            let unread = || unread_ties(tied, &last, first.is_descending).clip(spans);
            match later.first() {
                _ if end.is_cut => return self.take_all(&unread()),
                None if limit.needs_ties => return self.take_all(&unread()),
                None => break,
                Some(next) if next.is_stored_order(first.is_descending) => {}
                Some(_) => return self.take_top(tied, &unread(), limit, later),
            }
        }
        Ok(())
    }

    /// Pushes rows until `wanted` more have passed. Returns the last entry, unless the spans end
    /// before that.
    fn take_passing(
        &mut self,
        spans: &[Span],
        order: Option<Direction>,
        wanted: usize,
    ) -> Result<Option<Vec<u8>>, Halt> {
        // The partition rule determines only the slot, which a comparison of values ignores.
        let table = self.rows.table_ref();
        let mut encoder =
            Encoder::new(table, Partition::WholeKey, &self.lookup.index, Level::KNOWN);
        let goal = self.sink.passed()?.saturating_add(wanted);
        let mut pushed = 0;
        let mut next_count = wanted;
        let mut take = |walk: &mut Self, entry: Entry<'_>| -> Result<_, Halt> {
            pushed += usize::from(walk.push_if_current(&mut encoder, entry)?);
            if pushed >= next_count {
                let missing = goal.saturating_sub(walk.sink.passed()?);
                if missing == 0 {
                    return Ok(ControlFlow::Break(()));
                }
                // Counting has a fixed cost, so the portions grow.
                next_count = pushed + missing.max(pushed / 4);
            }
            Ok(ControlFlow::Continue(()))
        };
        self.read_entries(spans, order.map(|direction| Merge { direction, wanted }), &mut take)
    }

    /// Pushes the row of an entry, and returns whether it did. An entry that a range deletion left
    /// behind must not count, because its row may now sort elsewhere.
    fn push_if_current(&mut self, encoder: &mut Encoder, entry: Entry<'_>) -> Result<bool, Halt> {
        let mut is_current = false;
        let sink = &mut *self.sink;
        let flow = self.rows.read_row(entry.shard, entry.key, &mut |row| {
            is_current = encoder.matches(entry.raw, row);
            if is_current { sink.push(row) } else { Ok(ControlFlow::Continue(())) }
        })?;
        if flow.is_break() {
            return Err(Halt::Scan(Access::Interrupted));
        }
        if is_current {
            self.keep(entry.key, None)?;
        }
        Ok(is_current)
    }

    /// Calls `take` with each entry whose row is permitted and new. Returns the entry at which `take`
    /// stopped. Without `merge`, the entries come in any order.
    fn read_entries(
        &mut self,
        spans: &[Span],
        merge: Option<Merge>,
        take: &mut impl FnMut(&mut Self, Entry<'_>) -> Result<ControlFlow<()>, Halt>,
    ) -> Result<Option<Vec<u8>>, Halt> {
        let shards = Rc::clone(&self.shards);
        for Span { lower, upper } in spans.iter().cloned() {
            self.rows.before_seek()?;
            let bounds = Bounds { lower, upper };
            let mut step = |shard: usize, raw: &[u8]| -> Result<Option<Vec<u8>>, Halt> {
                if !self.admit_entry() {
                    return Err(Halt::Scan(cause_of_excess(raw, &bounds.lower)?));
                }
                let key = parse(raw)?.row_key();
                let entry = Entry { shard, raw, key: &key };
                let is_last = self.is_wanted(&key) && take(self, entry)?.is_break();
                Ok(is_last.then(|| raw.to_vec()))
            };
            let mut end = None;
            visit_entries(&shards, &bounds, merge, &mut |shard, raw| {
                end = step(shard, raw).transpose();
                if end.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            if end.is_some() {
                return end.transpose();
            }
        }
        Ok(None)
    }

    /// Counts an entry, and returns `false` once a scan would be faster.
    fn admit_entry(&mut self) -> bool {
        self.entries += 1;
        if self.entries == LOOKUP_ENTRIES_MIN + 1 {
            let share = self.rows.scanned_rows() / SCANNED_ROWS_PER_ENTRY;
            self.entries_max = self.entries_max.min(share.try_into().unwrap_or(usize::MAX));
        }
        self.entries <= self.entries_max
    }

    fn is_wanted(&self, key: &[u8]) -> bool {
        let KeyRange { prefix, from, to } = &self.permitted;
        key.starts_with(prefix)
            && from.as_deref().is_none_or(|from| from <= key)
            && to.as_deref().is_none_or(|to| key < to)
            && !self.keys.contains_key(key)
    }

    fn keep(&mut self, key: &[u8], unread: Option<usize>) -> Result<(), Halt> {
        self.key_bytes += key.len();
        if self.key_bytes > LOOKUP_KEY_BYTES_MAX {
            return Err(Halt::Scan(Access::Memory));
        }
        self.sink.reserve(key)?;
        self.keys.insert(key.to_vec(), unread);
        Ok(())
    }
}

impl Sorted {
    /// Whether a walk in this direction meets the column's values in the wanted order.
    const fn is_stored_order(self, is_descending: bool) -> bool {
        self.is_descending == is_descending && self.nulls_first == is_descending
    }
}

/// Arranges spans in the order of the column that follows `prefix`.
fn in_order(prefix: &[u8], spans: &[Span], sorted: Sorted) -> Vec<Span> {
    let mut arranged = if sorted.is_stored_order(sorted.is_descending) {
        spans.to_vec()
    } else {
        let mut null = prefix.to_vec();
        put_value(&mut null, &Scalar::Null);
        let values = Span { lower: prefix.to_vec(), upper: null.clone() };
        [Span::of_prefix(null).clip(spans), values.clip(spans)].concat()
    };
    if sorted.is_descending {
        arranged.reverse();
    }
    arranged
}

/// The entries that start with `tied`, and that a walk meets after `last`.
fn unread_ties(tied: &[u8], last: &[u8], is_descending: bool) -> Span {
    let all = Span::of_prefix(tied.to_vec());
    if is_descending {
        Span { upper: last.to_vec(), ..all }
    } else {
        Span { lower: [last, &[0]].concat(), ..all }
    }
}

/// Tells why the span that starts at `lower` has exceeded the limit at `entry`.
fn cause_of_excess(entry: &[u8], lower: &[u8]) -> Result<Access, ReduceError> {
    let shares_cut_text = parse(entry)?
        .value_ends()
        .any(|end| end.is_cut && entry.get(..end.offset) == lower.get(..end.offset));
    Ok(if shares_cut_text { Access::CutTexts } else { Access::TooMany })
}

fn parse(entry: &[u8]) -> Result<EntryRef<'_>, ReduceError> {
    EntryRef::parse(entry).ok_or_else(|| ReduceError::Partial {
        reason: "an index has a malformed entry; drop the index and create it again".to_owned(),
    })
}

impl From<ReduceError> for Halt {
    fn from(error: ReduceError) -> Self {
        Self::Failed(error)
    }
}

impl From<StoreError> for Halt {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.into())
    }
}
