//! Lanes: calls on one are decided one after the other, and each has the number of its commits.

use std::sync::Arc;

use breccia_store::{Reader, StoreError, Transaction, key};
use breccia_types::{Slot, wire};

/// How many lanes a shard has at most.
pub const LANES: u16 = 256;

const RECORD: &[u8] = b"c";

/// Slots whose calls are decided one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lane(u16);

impl Lane {
    /// The lane of calls for later that other shards have answered.
    pub const ANSWERED_ELSEWHERE: Self = Self(LANES);

    /// The lane of a slot.
    #[must_use]
    pub const fn of(slot: Slot) -> Self {
        Self(slot.get() % LANES)
    }

    pub(super) fn from_number(number: u64) -> Option<Self> {
        u16::try_from(number).ok().filter(|lane| *lane <= LANES).map(Self)
    }

    pub(super) const fn number(self) -> u64 {
        self.0 as u64
    }
}

/// How many commits each lane of a shard has seen. Cheap to clone: copied when a commit is noted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitCounts(Arc<[u64; LANES as usize + 1]>);

impl Default for CommitCounts {
    fn default() -> Self {
        Self(Arc::new([0; LANES as usize + 1]))
    }
}

impl CommitCounts {
    /// Reads them from a shard.
    ///
    /// # Errors
    /// What reading the shard reports.
    pub fn read(shard: &dyn Reader) -> Result<Self, StoreError> {
        let Some(stored) = shard.get(&key::own(RECORD))? else { return Ok(Self::default()) };
        let mut stored = wire::Reader::new(stored);
        let mut counts = [0; LANES as usize + 1];
        for count in &mut counts {
            let unknown = |_| StoreError::UnknownFormat { what: "a lane", found: 0, known: 1 };
            *count = stored.take_varint().map_err(unknown)?;
        }
        Ok(Self(Arc::new(counts)))
    }

    /// The commits that a lane has seen.
    #[must_use]
    pub fn of(&self, lane: Lane) -> u64 {
        self.0.get(usize::from(lane.0)).copied().unwrap_or_default()
    }

    /// Notes one more of each of these lanes.
    pub(super) fn add(
        &mut self,
        transaction: &mut Transaction<'_>,
        lanes: impl Iterator<Item = Lane>,
    ) {
        let counts = Arc::make_mut(&mut self.0);
        for lane in lanes {
            if let Some(count) = counts.get_mut(usize::from(lane.0)) {
                *count = count.saturating_add(1);
            }
        }
        // One record for all: commits that are applied together write it once.
        let mut stored = Vec::with_capacity(3 * counts.len());
        let mut to = wire::Writer::new(&mut stored);
        counts.iter().for_each(|count| to.put_varint(*count));
        transaction.put_own(RECORD, stored);
    }
}
