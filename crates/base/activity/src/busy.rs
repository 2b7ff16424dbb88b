//! The keys with the most requests in the last minute or two.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};

use crate::subject::Subject;

const WINDOW_SECONDS: u64 = 60;
/// When a window has this many keys, the less busy half is forgotten.
const KEYS_MAX: usize = 1_024;

/// The estimated number of requests for a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusyKey {
    /// The name of the table or service.
    pub table: String,
    /// The first 256 bytes of the key.
    pub key: Vec<u8>,
    /// The number of reads.
    pub reads: u64,
    /// The number of writes.
    pub writes: u64,
}

/// The counts of two consecutive windows, each at the position that its number gives modulo 2.
#[derive(Default)]
pub(crate) struct BusyKeys([Window; 2]);

#[derive(Default)]
struct Window {
    number: u64,
    /// The reads and writes by table and key.
    counts: HashMap<(String, Vec<u8>), (u64, u64)>,
}

impl BusyKeys {
    pub(crate) fn add(&mut self, now_seconds: u64, subject: Subject, weight: u64) {
        let Subject { table, key: Some(key), is_write } = subject else { return };
        let (number, [even, odd]) = (now_seconds / WINDOW_SECONDS, &mut self.0);
        let window = if number.is_multiple_of(2) { even } else { odd };
        if window.number != number {
            *window = Window { number, counts: HashMap::new() };
        }
        if window.counts.len() >= KEYS_MAX {
            let mut all: Vec<_> = window.counts.drain().collect();
            all.select_nth_unstable_by_key(KEYS_MAX / 2, |(_, (reads, writes))| reads + writes);
            window.counts.extend(all.into_iter().skip(KEYS_MAX / 2));
        }
        let (reads, writes) = window.counts.entry((table, key)).or_default();
        *(if is_write { writes } else { reads }) += weight;
    }

    /// Returns the counts of the current and the previous window. A key can be listed for each.
    pub(crate) fn list(&self, now_seconds: u64) -> Vec<BusyKey> {
        let current = now_seconds / WINDOW_SECONDS;
        let is_recent =
            |window: &&Window| matches!(current.checked_sub(window.number), Some(0..=1));
        let counts = self.0.iter().filter(is_recent).flat_map(|window| window.counts.clone());
        counts
            .map(|((table, key), (reads, writes))| BusyKey { table, key, reads, writes })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_key_outlasts_any_number_of_rare_ones_but_not_two_minutes() {
        let mut keys = BusyKeys::default();
        for number in 0..10_000_u32 {
            let key = if number.is_multiple_of(100) { [0; 4] } else { number.to_be_bytes() };
            keys.add(600, Subject::new("t", Some(&key), true), 1);
        }
        let listed = keys.list(719);
        assert!(listed.len() <= KEYS_MAX);
        assert!(listed.iter().any(|busy| busy.key == [0; 4] && busy.writes == 100));
        assert_eq!(keys.list(720), []);
    }
}
