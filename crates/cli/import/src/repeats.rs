//! Counts the rows of an import that have the key of an earlier one.

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};

/// The maximum number of key digests that are kept to count duplicate keys.
pub(super) const KEYS_REMEMBERED_MAX: usize = 4 << 20;
/// The number of digests that are looked up together, so that their cache misses overlap.
const LOOKUPS: usize = 1_024;

/// The keys that an import has seen.
#[derive(Default)]
pub(super) struct Repeats {
    digester: RandomState,
    known: HashSet<u64, BuildHasherDefault<Unhashed>>,
    pending: Vec<u64>,
    count: u64,
}

impl Repeats {
    pub(super) fn add(&mut self, key: &[u8]) {
        let mut hasher = self.digester.build_hasher();
        hasher.write(key);
        self.pending.push(hasher.finish());
        if self.pending.len() >= LOOKUPS {
            self.look_up();
        }
    }

    /// The number of keys that were already known when they were added.
    pub(super) fn count(mut self) -> u64 {
        self.look_up();
        self.count
    }

    fn look_up(&mut self) {
        for digest in self.pending.drain(..) {
            let is_known = if self.known.len() < KEYS_REMEMBERED_MAX {
                !self.known.insert(digest)
            } else {
                self.known.contains(&digest)
            };
            self.count += u64::from(is_known);
        }
    }
}

/// The hasher for digests, which need no further hashing.
#[derive(Default)]
struct Unhashed(u64);

impl Hasher for Unhashed {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().copied().map_or(0, u64::from_ne_bytes);
    }
}
