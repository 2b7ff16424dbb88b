//! Finds the rows of an import that have the key of another one.
//!
//! Keys are represented by digests of 128 bits, so the chance that any two of ten billion different
//! keys are confused is below 10⁻¹⁸. The digests are divided into buckets in a temporary file, and
//! each bucket is searched on its own.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};
use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::{Buf, BufMut};
use clap::ValueEnum;
use tempfile::SpooledTempFile;

/// The size of a digest and the position of its row.
const ENTRY_BYTES: usize = 24;
/// The size of the parts in which a bucket is written.
const CHUNK_BYTES: usize = 2_048 * ENTRY_BYTES;
/// The number of chunks whose digests are in memory at a time, on average.
const SEARCHED_CHUNKS_MAX: usize = 1_024;
/// The number of keys that [`Recent`] holds before it starts over.
const RECENT_KEYS_MAX: usize = 3 << 20;

/// The row that remains of several with the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Winner {
    First,
    Last,
}

/// The digests of all rows so far.
pub(super) struct Repeats {
    file: SpooledTempFile,
    /// One bucket for each value of the highest byte of a digest.
    buckets: Vec<Bucket>,
}

#[derive(Clone, Default)]
struct Bucket {
    /// The offsets of the full chunks in the file.
    chunks: Vec<u64>,
    unwritten: Vec<u8>,
}

/// The outcome of the search. Rows are identified by their positions, from 0.
#[derive(Debug, Default)]
pub(super) struct Duplicates {
    /// The number of rows that have lost to another one.
    pub(super) count: u64,
    /// The first row that repeats a key, after the earlier row with that key.
    pub(super) first: Option<[u64; 2]>,
    /// One bit for each row, which is set if the row has lost.
    losers: Vec<u64>,
}

/// The latest keys of a stream, in which a duplicate is found before it is written.
#[derive(Default)]
pub(super) struct Recent(HashSet<u128, BuildHasherDefault<Unhashed>>);

impl Repeats {
    pub(super) fn new() -> Self {
        Self { file: SpooledTempFile::new(0), buckets: vec![Bucket::default(); 256] }
    }

    /// Adds a row. The positions must ascend.
    pub(super) fn add(&mut self, digest: u128, position: u64) -> io::Result<()> {
        let [highest, ..] = digest.to_be_bytes();
        let Some(bucket) = self.buckets.get_mut(usize::from(highest)) else { return Ok(()) };
        bucket.unwritten.put_u128_le(digest);
        bucket.unwritten.put_u64_le(position);
        if bucket.unwritten.len() == CHUNK_BYTES {
            bucket.chunks.push(self.file.stream_position()?);
            self.file.write_all(&bucket.unwritten)?;
            bucket.unwritten.clear();
        }
        Ok(())
    }

    /// Finds all duplicates. The losers are recorded only if there is a winner.
    pub(super) fn search(mut self, winner: Option<Winner>) -> io::Result<Duplicates> {
        let mut found = Duplicates::default();
        let mut known = HashMap::<u128, u64, BuildHasherDefault<Unhashed>>::default();
        let mut chunk = vec![0; CHUNK_BYTES];
        for bucket in &self.buckets {
            // A large bucket is read several times, each time for a share of its digests.
            let shares = (bucket.chunks.len() / SEARCHED_CHUNKS_MAX + 1) as u128;
            for share in 0..shares {
                known.clear();
                let mut search = |mut entries: &[u8]| {
                    while entries.len() >= ENTRY_BYTES {
                        let digest = entries.get_u128_le();
                        let position = entries.get_u64_le();
                        if shares > 1 && (digest >> 64) % shares != share {
                            continue;
                        }
                        match known.entry(digest) {
                            Entry::Occupied(it) => found.add(it.into_mut(), position, winner),
                            Entry::Vacant(it) => _ = it.insert(position),
                        }
                    }
                };
                for offset in &bucket.chunks {
                    self.file.seek(SeekFrom::Start(*offset))?;
                    self.file.read_exact(&mut chunk)?;
                    search(&chunk);
                }
                search(&bucket.unwritten);
            }
        }
        Ok(found)
    }
}

impl Duplicates {
    /// Decides between the row that has won so far and a later one.
    fn add(&mut self, earlier: &mut u64, later: u64, winner: Option<Winner>) {
        self.count += 1;
        if self.first.is_none_or(|[_, first]| later < first) {
            self.first = Some([*earlier, later]);
        }
        let loser = match winner {
            None => return,
            Some(Winner::First) => later,
            Some(Winner::Last) => std::mem::replace(earlier, later),
        };
        let (word, bit) = place(loser);
        if self.losers.len() <= word {
            self.losers.resize(word + 1, 0);
        }
        self.losers.get_mut(word).into_iter().for_each(|word| *word |= bit);
    }

    pub(super) fn has_lost(&self, position: u64) -> bool {
        let (word, bit) = place(position);
        self.losers.get(word).is_some_and(|word| word & bit != 0)
    }
}

fn place(position: u64) -> (usize, u64) {
    (usize::try_from(position / 64).unwrap_or(usize::MAX), 1 << (position % 64))
}

impl Recent {
    /// Adds a key, and returns whether it was already known.
    pub(super) fn repeats(&mut self, digest: u128) -> bool {
        if self.0.len() == RECENT_KEYS_MAX {
            self.0.clear();
        }
        !self.0.insert(digest)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_are_found_however_far_apart_they_are() {
        // All digests are in one bucket, which therefore has several chunks.
        let digest = |number: u128| number * 0x9e37_79b9_7f4a_7c15;
        for (winner, losers) in [
            (None, vec![]),
            (Some(Winner::First), vec![10_000, 10_001, 10_002]),
            (Some(Winner::Last), vec![3, 7, 10_000]),
        ] {
            let mut repeats = Repeats::new();
            for (position, number) in (0..).zip((0..10_000).chain([7, 3, 7])) {
                repeats.add(digest(number), position).expect("writes");
            }
            let found = repeats.search(winner).expect("reads");
            assert_eq!((found.count, found.first), (3, Some([7, 10_000])));
            assert_eq!(Vec::from_iter((0..20_000).filter(|at| found.has_lost(*at))), losers);
        }
    }
}
