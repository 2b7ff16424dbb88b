//! Estimates the space that deleted and overwritten long rows still take in a shard's files.
//!
//! RocksDB counts entries and deletions, which is enough if rows have similar sizes. A few long
//! rows among many short ones hardly affect those counts, so their sizes are recorded when they
//! become obsolete. A deletion has usually read the row and knows its size. An overwrite has not,
//! so the shard keeps a sample of the long rows written since it was opened.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;

use breccia_types::ShardId;

use crate::batch::{LONG_ROW_BYTES_MIN, Pending, ShardBatch};

use super::generation::Family;

/// A row is long if it is at least this many times the average size.
const LONG_FACTOR: u64 = 2;
/// The maximum number of rows in the sample.
const SAMPLE_ROWS_MAX: usize = 512;
/// The change in the estimate, in bytes, from which it is saved for the next start.
const RECORDED_FROM: u64 = 1 << 20;
/// The version of the record.
const VERSION: u8 = 1;

/// An estimate of the bytes that became obsolete since the shard's last full compaction.
#[derive(Debug)]
pub(super) struct HiddenBytes {
    bytes: u64,
    /// The part of `bytes` that the last compaction should reclaim. It still counts until the next
    /// check, because a shutdown in the meantime would abort the compaction.
    given_back: u64,
    /// The estimate that was last saved for the next start.
    recorded: u64,
    /// The size from which a row is long.
    long_from: u64,
    /// The number of checks of the shard so far.
    looks: u64,
    sample: Sample,
}

/// A sample of the long rows, in which longer rows are more likely to be included.
#[derive(Debug)]
struct Sample {
    /// The rows, by the hash of their raw key.
    rows: HashMap<u64, SampledRow>,
    /// A row is sampled if its hash modulo `step` is less than its size. Each sampled row therefore
    /// represents `step` bytes, or its own size if that is larger.
    step: u64,
    hasher: RandomState,
}

#[derive(Debug, Clone, Copy)]
struct SampledRow {
    /// The size of the row, or 0 if it is not long.
    bytes: u64,
    /// The number of the last check before the row was written.
    look: u64,
}

impl HiddenBytes {
    pub(super) fn new() -> Self {
        let sample = Sample { rows: HashMap::new(), step: 1, hasher: RandomState::new() };
        let (bytes, given_back, recorded, looks) = (0, 0, 0, 0);
        Self { bytes, given_back, recorded, long_from: LONG_ROW_BYTES_MIN, looks, sample }
    }

    /// Records the rows that a batch is about to delete or overwrite.
    pub(super) fn note(&mut self, batch: &ShardBatch) {
        let (long_from, look) = (self.long_from, self.looks);
        let mut found = 0_u64;
        for (key, pending) in batch.rows() {
            let bytes = match pending {
                Pending::Put(value) => u64::try_from(value.len()).unwrap_or(u64::MAX),
                Pending::Delete => 0,
                Pending::Merge(_) => continue,
            };
            let row = SampledRow { bytes: if bytes < long_from { 0 } else { bytes }, look };
            found = found.saturating_add(self.sample.replace(key, row));
        }
        let known = batch.long_rows_deleted().iter().filter(|bytes| **bytes >= long_from);
        // Both sums count the same deletions, so take the larger one.
        self.bytes = self.bytes.saturating_add(found.max(known.sum()));
    }

    /// Performs a check, given the average size of the shard's rows, and returns the estimate.
    pub(super) fn look(&mut self, average_bytes: u64) -> u64 {
        self.bytes = self.bytes.saturating_sub(std::mem::take(&mut self.given_back));
        self.looks += 1;
        let long_from = average_bytes.saturating_mul(LONG_FACTOR).max(LONG_ROW_BYTES_MIN);
        self.sample.rows.retain(|_, row| row.bytes >= long_from);
        self.long_from = long_from;
        self.bytes
    }

    /// Records that a compaction of the whole shard is starting.
    pub(super) const fn on_compaction(&mut self) {
        self.given_back = self.bytes;
    }

    /// Returns the record to save for the next start, if the estimate has changed significantly.
    pub(super) fn take_record(&mut self, family: Family) -> Option<Vec<u8>> {
        if self.bytes.abs_diff(self.recorded) < RECORDED_FROM {
            return None;
        }
        self.recorded = self.bytes;
        Some(encode(family, self.bytes))
    }

    /// Restores the estimate from a saved record. A record that cannot be decoded counts as 0.
    pub(super) fn recall(&mut self, family: Family, record: &[u8]) {
        self.recorded = decode(family, record).unwrap_or(0);
        self.bytes = self.recorded;
    }
}

impl Sample {
    /// Replaces the row with this key. Returns the bytes that the old row represented, if it was in
    /// the sample.
    fn replace(&mut self, key: &[u8], row: SampledRow) -> u64 {
        if self.rows.is_empty() && row.bytes == 0 {
            return 0;
        }
        let hash = self.hasher.hash_one(key);
        // A row that was written very recently is usually gone before it reaches a file.
        let old = self.rows.remove(&hash).filter(|old| old.look < row.look);
        let hidden = old.map_or(0, |old| old.bytes.max(self.step));
        if hash % self.step < row.bytes {
            self.rows.insert(hash, row);
        }
        while self.rows.len() > SAMPLE_ROWS_MAX {
            let step = self.step.saturating_mul(2);
            self.rows.retain(|hash, row| hash % step < row.bytes);
            self.step = step;
        }
        hidden
    }
}

/// The name of the node's record of a shard.
pub(super) fn record_name(shard: ShardId) -> String {
    format!("hidden.{}", shard.get())
}

fn encode(family: Family, bytes: u64) -> Vec<u8> {
    let generation = family.generation.get().to_be_bytes();
    [&[VERSION][..], &generation, &bytes.to_be_bytes()].concat()
}

/// The bytes, if the record is about this generation of the shard.
fn decode(family: Family, record: &[u8]) -> Option<u64> {
    let [VERSION, a, b, c, d, bytes @ ..] = record else { return None };
    let generation = u32::from_be_bytes([*a, *b, *c, *d]);
    let bytes = u64::from_be_bytes(bytes.try_into().ok()?);
    (generation == family.generation.get()).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(hidden: &mut HiddenBytes, edit: impl FnOnce(&mut ShardBatch)) {
        let mut batch = ShardBatch::default();
        edit(&mut batch);
        hidden.note(&batch);
    }

    /// 10,000 rows of 2,000 to 52,000 bytes.
    fn rows() -> impl Iterator<Item = (Vec<u8>, usize)> {
        (0..10_000_u32).map(|row| (row.to_be_bytes().to_vec(), 2_000 + row as usize * 5))
    }

    #[test]
    fn a_sample_tells_how_many_bytes_are_written_over_or_deleted() {
        let mut hidden = HiddenBytes::new();
        for (key, bytes) in rows() {
            noted(&mut hidden, |batch| batch.put(key, vec![0; bytes]));
        }
        assert!(hidden.sample.rows.len() <= SAMPLE_ROWS_MAX);
        assert_eq!(hidden.look(100), 0);
        let mut gone = 0;
        for (at, (key, bytes)) in rows().enumerate().filter(|(at, _)| at % 4 != 0) {
            gone += u64::try_from(bytes).expect("small");
            noted(&mut hidden, |batch| match at % 4 {
                1 => batch.put(key, vec![0; 10]),
                _ => batch.delete(key),
            });
        }
        let found = hidden.look(100);
        assert!((gone / 2..gone * 2).contains(&found), "{found} of {gone}");
    }

    #[test]
    fn what_replaces_itself_again_and_again_and_what_is_short_hides_nothing() {
        let mut hidden = HiddenBytes::new();
        for bytes in [5_000, 6_000, 100, 200, 7_000] {
            noted(&mut hidden, |batch| batch.put(b"key".to_vec(), vec![0; bytes]));
        }
        assert_eq!(hidden.look(4_000), 0);
        noted(&mut hidden, |batch| batch.delete(b"key".to_vec()));
        assert_eq!(hidden.look(4_000), 0, "rows of 7,000 bytes are usual there");
    }

    #[test]
    fn a_compaction_counts_when_the_node_has_lived_on_and_a_restart_forgets_nothing() {
        let mut hidden = HiddenBytes::new();
        noted(&mut hidden, |batch| batch.note_deleted(5 << 20));
        hidden.on_compaction();
        noted(&mut hidden, |batch| batch.note_deleted(3 << 20));
        let family = Family::parse("s1.g258").expect("a family");
        let record = hidden.take_record(family).expect("much has changed");
        assert_eq!(record, b"\x01\0\0\x01\x02\0\0\0\0\0\x80\0\0");
        assert_eq!(hidden.take_record(family), None, "nothing has changed");
        assert_eq!(hidden.look(100), 3 << 20);

        let mut next = HiddenBytes::new();
        next.recall(family, &record);
        assert_eq!(next.look(100), 8 << 20);
        for (name, record) in [("s1.g2", &record[..]), ("s1.g258", &[2]), ("s1.g258", &[])] {
            next.recall(Family::parse(name).expect("a family"), record);
            assert_eq!(next.look(100), 0, "{name} {record:?}");
        }
    }
}
