//! Records whether shards have used the index that a query chose.

use std::fmt;

/// The way in which a shard finds the rows of a lookup. With all but the first, it must scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The shard has read the entries.
    Index,
    /// The shard is still building the index, or has dropped it.
    Unbuilt,
    /// A scan is faster than reading so many rows one by one.
    TooMany,
    /// Too many rows have no valid values for the index, and every lookup must read those.
    Misfits,
    /// Too many texts are equal in the part that an entry holds.
    CutTexts,
    /// The keys exceed their limit, or the memory for queries.
    Memory,
    /// Half of the time until the deadline has passed.
    Late,
    /// The receiver of the rows has ended the lookup.
    Interrupted,
}

const KINDS: usize = Access::Interrupted as usize + 1;

/// The number of shards with each kind of [`Access`], in the order of its variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Accesses([u32; KINDS]);

impl Accesses {
    /// Counts one shard.
    pub fn of(access: Access) -> Self {
        Self(std::array::from_fn(|at| u32::from(at == access as usize)))
    }

    /// Adds the counts of further shards.
    pub fn and(mut self, other: Self) -> Self {
        for (own, other) in self.0.iter_mut().zip(other.0) {
            *own = own.saturating_add(other);
        }
        self
    }

    /// Appends the counts to the result of a stage. Readers of Arrow streams stop before them.
    pub fn append_to(self, part: &mut Vec<u8>) {
        part.extend(self.0.into_iter().flat_map(u32::to_be_bytes));
    }

    /// Reads the counts that [`Accesses::append_to`] has appended.
    pub fn at_end_of(part: &[u8]) -> Self {
        let counts = part.as_rchunks::<4>().1.last_chunk::<KINDS>();
        counts.map_or_else(Self::default, |counts| Self(counts.map(u32::from_be_bytes)))
    }
}

impl fmt::Display for Accesses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [used, unbuilt, too_many, misfits, cut_texts, memory, late, interrupted] = self.0;
        let all: u64 = self.0.into_iter().map(u64::from).sum();
        write!(f, "used the index on {used} of {all} shards")?;
        for (shards, reason) in [
            (unbuilt, "it is not built there yet"),
            (too_many, "too many rows match"),
            (misfits, "too many rows do not fit the types of its columns"),
            (cut_texts, "too many texts share their first 256 bytes"),
            (memory, "the keys of the lookup need too much memory"),
            (late, "the lookup took half of the time until the deadline"),
            (interrupted, "the filter failed or ran out of memory during the lookup"),
        ] {
            if shards > 0 {
                write!(f, "; {shards} scanned because {reason}")?;
            }
        }
        Ok(())
    }
}
