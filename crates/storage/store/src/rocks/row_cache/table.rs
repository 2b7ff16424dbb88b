//! One partition of the row cache: a hash table with linear probing that evicts by the CLOCK
//! algorithm.
//!
//! Most of the time of a hit is spent waiting for memory. A hit reads only one slot and the row that
//! it points to, and both can be prefetched, which general-purpose caches do not offer.

/// The average size of the slots per row, in bytes.
const OVERHEAD_BYTES: usize = 56;
/// A row's size divided by this is added to its weight, to account for the allocator's size
/// classes.
const OVERHEAD_DIVISOR: usize = 8;
/// The largest cached value. For larger values, the lookup is a small part of the cost of a read.
const VALUE_BYTES_MAX: usize = 16 << 10;
const SLOTS_MIN: usize = 16;
/// The distance between the slots that eviction examines. It is odd, so the hand reaches every
/// slot. Evicting neighbors would leave long runs of occupied slots ahead of the hand.
const STRIDE: usize = 1_021;
const CACHE_LINE_BYTES: usize = 64;
/// The processor prefetches the rest of a longer row on its own.
const PREFETCHED_LINES_MAX: usize = 4;

/// The identity of a row.
#[derive(Clone, Copy)]
pub(super) struct RowKey<'a> {
    pub(super) era: u64,
    pub(super) raw: &'a [u8],
    /// A hash of the other fields.
    pub(super) hash: u32,
}

/// Cached rows within a size limit.
pub(super) struct RowTable {
    /// Empty, or a power of two of slots, of which at most three quarters are occupied.
    slots: Box<[Option<CachedRow>]>,
    rows: usize,
    bytes: usize,
    bytes_max: usize,
    /// The slot that eviction examined last.
    hand: usize,
}

struct CachedRow {
    /// The raw key, then the value.
    bytes: Box<[u8]>,
    era: u64,
    hash: u32,
    key_bytes: u16,
    is_absent: bool,
    /// Whether the row was read since the hand last passed it.
    was_read: bool,
}

/// What the database holds for a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stored<'a> {
    Value(&'a [u8]),
    Absent,
}

impl RowTable {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { slots: Box::default(), rows: 0, bytes: 0, bytes_max, hand: 0 }
    }

    /// Returns the estimated size of the rows and their slots, in bytes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&mut self, key: RowKey<'_>) -> Option<Stored<'_>> {
        let row = self.row_mut(self.find(key)?)?;
        row.was_read = true;
        let value = row.bytes.get(key.raw.len()..)?;
        Some(if row.is_absent { Stored::Absent } else { Stored::Value(value) })
    }

    /// Caches a row unless it is too large, and evicts others to make space for it.
    pub(super) fn insert(&mut self, key: RowKey<'_>, value: Option<&[u8]>) {
        self.remove(key);
        let (is_absent, value) = (value.is_none(), value.unwrap_or_default());
        let Ok(key_bytes) = u16::try_from(key.raw.len()) else { return };
        let weight = weight(key.raw.len() + value.len());
        if value.len() > VALUE_BYTES_MAX || weight > self.bytes_max {
            return;
        }
        self.evict_down_to(self.bytes_max - weight);
        if self.rows >= self.slots.len() / 4 * 3 {
            self.grow();
        }
        let RowKey { era, raw, hash } = key;
        let bytes = [raw, value].concat().into();
        self.place(CachedRow { bytes, era, hash, key_bytes, is_absent, was_read: false });
        self.rows += 1;
        self.bytes += weight;
    }

    /// Replaces the value of a row, if the row is cached.
    pub(super) fn update(&mut self, key: RowKey<'_>, value: &[u8]) {
        let Some(row) = self.find(key).and_then(|at| self.row_mut(at)) else { return };
        match row.bytes.get_mut(key.raw.len()..) {
            Some(old) if old.len() == value.len() => {
                old.copy_from_slice(value);
                row.is_absent = false;
            }
            _ => self.insert(key, Some(value)),
        }
    }

    pub(super) fn remove(&mut self, key: RowKey<'_>) {
        if let Some(at) = self.find(key) {
            self.remove_at(at);
        }
    }

    /// Starts loading the slots at which the search for a hash begins.
    pub(super) fn prefetch_slots(&self, hash: u32) {
        let from = self.slots.get(self.wrap(hash as usize)..).unwrap_or_default();
        from.iter().step_by(2).take(2).for_each(prefetch);
    }

    /// Starts loading the row with a hash.
    pub(super) fn prefetch_row(&self, hash: u32) {
        if let Some((_, row)) = self.run_from(hash as usize).find(|(_, row)| row.hash == hash) {
            let lines = row.bytes.iter().step_by(CACHE_LINE_BYTES).chain(row.bytes.last());
            lines.take(PREFETCHED_LINES_MAX).for_each(prefetch);
        }
    }

    const fn wrap(&self, at: usize) -> usize {
        at & self.slots.len().saturating_sub(1)
    }

    fn row_mut(&mut self, at: usize) -> Option<&mut CachedRow> {
        self.slots.get_mut(at)?.as_mut()
    }

    /// Returns the rows from a slot up to the next free slot, with their positions.
    fn run_from(&self, first: usize) -> impl Iterator<Item = (usize, &CachedRow)> {
        let positions = (self.wrap(first)..).map(|at| self.wrap(at));
        positions.map_while(|at| Some((at, self.slots.get(at)?.as_ref()?)))
    }

    fn find(&self, key: RowKey<'_>) -> Option<usize> {
        self.run_from(key.hash as usize).find(|(_, row)| row.has(key)).map(|(at, _)| at)
    }

    fn place(&mut self, row: CachedRow) {
        let home = self.wrap(row.hash as usize);
        let free = self.wrap(home + self.run_from(home).count());
        if let Some(slot) = self.slots.get_mut(free) {
            *slot = Some(row);
        }
    }

    fn grow(&mut self) {
        let slots = (0..SLOTS_MIN.max(self.slots.len() * 2)).map(|_| None).collect();
        for row in std::mem::replace(&mut self.slots, slots).into_iter().flatten() {
            self.place(row);
        }
    }

    /// Removes a row, and moves later rows of its run back so that searches still reach them.
    fn remove_at(&mut self, mut free: usize) {
        let Some(row) = self.slots.get_mut(free).and_then(Option::take) else { return };
        self.rows -= 1;
        self.bytes -= weight(row.bytes.len());
        loop {
            let distance = |from: usize, to: usize| self.wrap(to.wrapping_sub(from));
            let cut_off = self
                .run_from(free + 1)
                .find(|(at, row)| distance(row.hash as usize, *at) >= distance(free, *at));
            let Some((at, _)) = cut_off else { return };
            self.slots.swap(free, at);
            free = at;
        }
    }

    /// Evicts rows that have not been read since the hand last passed them.
    fn evict_down_to(&mut self, bytes: usize) {
        while self.bytes > bytes {
            self.hand = self.wrap(self.hand + STRIDE);
            if self.row_mut(self.hand).is_some_and(|row| !std::mem::take(&mut row.was_read)) {
                self.remove_at(self.hand);
            }
        }
    }
}

impl CachedRow {
    fn has(&self, key: RowKey<'_>) -> bool {
        (self.hash, self.era) == (key.hash, key.era)
            && self.bytes.get(..usize::from(self.key_bytes)) == Some(key.raw)
    }
}

const fn weight(bytes: usize) -> usize {
    bytes + bytes / OVERHEAD_DIVISOR + OVERHEAD_BYTES
}

/// Asks the processor to load a value into its caches, without waiting for it.
#[cfg(target_arch = "x86_64")]
fn prefetch<T>(value: &T) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 processor has the instruction, and it changes no memory.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(value).cast()) }
}

#[cfg(not(target_arch = "x86_64"))]
const fn prefetch<T>(_value: &T) {}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Many keys share a hash, and runs of slots wrap around the end of the table.
    fn key(raw: &[u8; 1]) -> RowKey<'_> {
        RowKey { era: 0, raw, hash: u32::MAX - u32::from(raw[0] % 40) * 3 }
    }

    #[test]
    fn a_table_returns_the_last_value_of_a_row_and_loses_rows_only_when_it_is_full() {
        for (bytes_max, evicts) in [(1 << 20, false), (2_000, true)] {
            let (mut table, mut random) = (RowTable::new(bytes_max), StdRng::seed_from_u64(1));
            let mut model = HashMap::new();
            for _ in 0..20_000 {
                let raw = [random.random_range(0..100)];
                let value = vec![random.random(); random.random_range(0..3)];
                match random.random_range(0..4) {
                    0 => {
                        table.insert(key(&raw), Some(&value));
                        model.insert(raw, value);
                    }
                    1 => {
                        table.update(key(&raw), &value);
                        model.entry(raw).and_modify(|old| *old = value);
                    }
                    2 => {
                        table.remove(key(&raw));
                        model.remove(&raw);
                    }
                    _ => match table.get(key(&raw)) {
                        None if evicts => {}
                        found => assert_eq!(found, model.get(&raw).map(|it| Stored::Value(it))),
                    },
                }
                let weights = table.slots.iter().flatten().map(|row| weight(row.bytes.len()));
                assert_eq!(weights.sum::<usize>(), table.bytes());
                assert!(table.bytes() <= bytes_max);
            }
        }
    }

    #[test]
    fn a_row_that_is_read_often_outlasts_rows_that_are_read_once() {
        let mut table = RowTable::new(2_000);
        table.insert(key(&[0]), Some(b"hot"));
        for cold in 1..=u8::MAX {
            assert_eq!(table.get(key(&[0])), Some(Stored::Value(b"hot")));
            table.insert(key(&[cold]), None);
        }
    }
}
