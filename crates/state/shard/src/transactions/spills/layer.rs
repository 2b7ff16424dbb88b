//! Lays spills over a state of their shard, for readers.

use breccia_store::{
    Bounds, Changes, Cursor, Reader, RowMarks, Segments, StoreError, Transaction, key, overlay,
};
use breccia_types::table::{INDEX_ENTRIES_TABLE_ID, RowKind};
use breccia_types::{TableId, Timestamp};
use bytes::Bytes;

use super::{Spill, SpillRef, SpillState, Spills};
use crate::builds;

/// A state of a shard, as it would be if some spills were drained.
pub struct WithSpills<'a> {
    base: &'a dyn Reader,
    layers: Vec<Layer<'a>>,
    /// The raw keys of the states of the indexes for which a layer lacks entries. Without its
    /// state, an index counts as not built.
    hidden: Vec<Vec<u8>>,
}

struct Layer<'a> {
    source: &'a dyn Reader,
    spill: Spill,
}

/// The writes of a layer within some bounds.
struct LayerChanges<'a> {
    spill: &'a Spill,
    records: Box<dyn Cursor + 'a>,
    bounds: Bounds,
    item: Option<(Vec<u8>, Option<Vec<u8>>)>,
    error: Option<StoreError>,
}

impl<'a> WithSpills<'a> {
    /// Starts without any spill.
    #[must_use]
    pub const fn new(base: &'a dyn Reader) -> Self {
        Self { base, layers: Vec::new(), hidden: Vec::new() }
    }

    /// Adds the spills that are committed in the state, which must be a snapshot.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn and_committed(mut self) -> Result<Self, StoreError> {
        for spill in Spills::read(self.base)?.iter().filter(|spill| spill.decided_at().is_some()) {
            self.add(self.base, spill.clone())?;
        }
        Ok(self)
    }

    /// Adds a transaction's own spills from a snapshot of the same shard. Returns `None` if that
    /// lacks some of their rounds.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn and_own(
        mut self,
        source: &'a dyn Reader,
        own: &[SpillRef],
    ) -> Result<Option<Self>, StoreError> {
        let spills = if own.is_empty() { Spills::default() } else { Spills::read(source)? };
        for SpillRef { id, round, undone, .. } in own {
            let is_current = |it: &&Spill| it.round >= *round && it.decided_at().is_none();
            let Some(spill) = spills.get(*id).filter(is_current) else { return Ok(None) };
            self.add(source, Spill { round: *round, undone: undone.clone(), ..spill.clone() })?;
        }
        Ok(Some(self))
    }

    /// Omits the spills of other tables, which would keep a reader from using cached columns.
    #[must_use]
    pub fn only(mut self, table: TableId) -> Self {
        self.layers.retain(|layer| layer.spill.covers(table));
        self
    }

    /// Returns the state.
    #[must_use]
    pub fn reader(&self) -> &dyn Reader {
        if self.layers.is_empty() { self.base } else { self }
    }

    fn add(&mut self, source: &'a dyn Reader, spill: Spill) -> Result<(), StoreError> {
        let rule = builds::installed(&Transaction::new(self.base))?.remove(&spill.table.id);
        let indexes = rule.into_iter().flat_map(|rule| rule.indexes).map(|index| index.id);
        self.hidden.extend(indexes.filter(|it| !spill.indexes.contains(it)).map(builds::state_key));
        self.layers.push(Layer { source, spill });
        Ok(())
    }

    /// Returns the value of a key, if a layer determines it.
    fn own(&self, raw: &[u8]) -> Result<Option<Option<Bytes>>, StoreError> {
        if self.hidden.iter().any(|hidden| hidden == raw) {
            return Ok(Some(None));
        }
        for layer in self.layers.iter().rev().filter(|layer| layer.may_have(raw)) {
            let Some(record) = layer.source.get(&layer.spill.id.key_of(raw))? else { continue };
            if let Some((_, stored)) = shown(&layer.spill, raw, &record)? {
                return Ok(Some(stored.map(Bytes::from)));
            }
        }
        Ok(None)
    }

    fn over<'c>(&'c self, base: Box<dyn Cursor + 'c>, bounds: &Bounds) -> Box<dyn Cursor + 'c> {
        let changes = self.layers.iter().filter_map(|layer| layer.changes(bounds));
        changes.fold(base, overlay)
    }
}

impl Reader for WithSpills<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.own(key)?.map_or_else(|| self.base.get(key), Ok)
    }

    fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>, StoreError> {
        let stored = keys.iter().zip(self.base.multi_get(keys)?);
        stored.map(|(key, stored)| Ok(self.own(key)?.unwrap_or(stored))).collect()
    }

    fn cursor(&self, bounds: Bounds) -> Box<dyn Cursor + '_> {
        self.over(self.base.cursor(bounds.clone()), &bounds)
    }

    fn scan_cursor(&self, bounds: Bounds, now: Timestamp) -> Box<dyn Cursor + '_> {
        self.over(self.base.scan_cursor(bounds.clone(), now), &bounds)
    }

    fn rows_estimate(&self, bounds: &Bounds) -> u64 {
        let spilled = |it: &Layer<'_>| it.source.rows_estimate(&it.spill.id.bounds_of(bounds));
        self.base.rows_estimate(bounds) + self.layers.iter().map(spilled).sum::<u64>()
    }

    fn segments(&self) -> Option<Segments<'_>> {
        None
    }

    fn marks(&self) -> Option<&RowMarks> {
        self.base.marks()
    }
}

impl Layer<'_> {
    fn may_have(&self, raw: &[u8]) -> bool {
        key::table_of(raw).is_some_and(|table| {
            table == INDEX_ENTRIES_TABLE_ID
                || (self.spill.covers(table) && !self.spill.is_drained(raw))
        })
    }

    /// Returns `None` if the layer has no writes within bounds, which must be in one table.
    fn changes(&self, bounds: &Bounds) -> Option<LayerChanges<'_>> {
        let Self { source, spill } = self;
        let table = key::table_of(&bounds.lower)?;
        let mut stored = bounds.clone();
        if table != INDEX_ENTRIES_TABLE_ID {
            spill.covers(table).then_some(())?;
            stored.lower = first_record(spill, &bounds.lower).to_vec();
            if let SpillState::Committed { cursor, .. } = &spill.state {
                stored.lower = stored.lower.max(cursor.clone());
            }
        }
        (stored.lower < stored.upper).then(|| LayerChanges {
            spill,
            records: source.cursor(spill.id.bounds_of(&stored)),
            bounds: bounds.clone(),
            item: None,
            error: None,
        })
    }
}

impl LayerChanges<'_> {
    /// Moves to the first write that counts, and that is not before `from` in a direction.
    fn settle(&mut self, from: Option<&[u8]>, is_forward: bool) {
        self.item = None;
        while let Some((stored, record)) = self.records.item() {
            let raw = stored.get(key::SPILL_PREFIX_BYTES..).unwrap_or_default();
            let item = match shown(self.spill, raw, record) {
                Ok(item) => item,
                Err(error) => return self.error = Some(error),
            };
            if let Some((raw, _)) = &item {
                let is_below = *raw < self.bounds.lower;
                let is_above = *raw >= self.bounds.upper;
                let is_early = if is_forward {
                    is_below || from.is_some_and(|from| raw.as_slice() < from)
                } else {
                    is_above || from.is_some_and(|from| raw.as_slice() > from)
                };
                if !is_early {
                    return self.item = item.filter(|_| !is_below && !is_above);
                }
            }
            if is_forward { self.records.next() } else { self.records.prev() }
        }
    }
}

impl Changes for LayerChanges<'_> {
    fn seek(&mut self, key: Option<&[u8]>, is_forward: bool) {
        let Bounds { lower, upper } = &self.bounds;
        let target = match key {
            Some(key) if is_forward => key.max(lower),
            Some(key) => key.min(upper),
            None if is_forward => lower,
            None => upper,
        };
        if is_forward {
            self.records.seek(&self.spill.id.key_of(first_record(self.spill, target)));
        } else {
            self.records.seek_for_prev(&self.spill.id.key_of(target));
        }
        self.settle(key, is_forward);
    }

    fn step(&mut self, is_forward: bool) {
        if is_forward {
            self.records.next()
        } else {
            self.records.prev()
        }
        self.settle(None, is_forward);
    }

    fn item(&self) -> Option<(&[u8], Option<&[u8]>)> {
        self.item.as_ref().map(|(raw, stored)| (raw.as_slice(), stored.as_deref()))
    }

    fn status(&self) -> Result<(), StoreError> {
        self.error.clone().map_or_else(|| self.records.status(), Err)
    }
}

/// Returns the raw key from which records can stand for writes from `raw` on. The record of a
/// versioned row sorts before its version.
fn first_record<'r>(spill: &Spill, raw: &'r [u8]) -> &'r [u8] {
    let is_versioned =
        spill.table.kind == RowKind::Versioned && key::table_of(raw) == Some(spill.table.id);
    if is_versioned { key::before_versions(raw) } else { raw }
}

/// The raw key of a write, and its stored value unless it deletes that key.
type Shown = (Vec<u8>, Option<Vec<u8>>);

/// Returns the write that readers see for a record of a spill, if any.
fn shown(spill: &Spill, raw: &[u8], record: &[u8]) -> Result<Option<Shown>, StoreError> {
    if key::table_of(raw) == Some(INDEX_ENTRIES_TABLE_ID) {
        return Ok(Some((raw.to_vec(), Some(record.to_vec()))));
    }
    let Some(version) = spill.latest(Bytes::copy_from_slice(record))? else { return Ok(None) };
    let decided_at = spill.decided_at();
    let raw = match version.write.table().zip(version.write.key()) {
        Some((table, row_key)) if table.kind == RowKind::Versioned => {
            key::version(table.id, row_key, version.instant(decided_at))
        }
        _ => raw.to_vec(),
    };
    Ok(Some((raw, version.stored(decided_at))))
}
