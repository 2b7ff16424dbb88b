//! Lanes: the calls in a lane run one at a time, and each lane counts its commits.

use std::sync::Arc;

use breccia_store::{Reader, StoreError, Transaction, key};
use breccia_types::{Slot, wire};

/// The maximum number of lanes in a shard.
pub const LANES: u16 = 256;

const RECORD: &[u8] = b"c";

/// A set of slots whose calls run one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lane(u16);

impl Lane {
    /// The lane for removing scheduled calls that another shard has executed.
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

/// The number of commits in each lane of a shard. Cheap to clone, because the counts are copied on
/// write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitCounts(Arc<[u64; LANES as usize + 1]>);

impl Default for CommitCounts {
    fn default() -> Self {
        Self(Arc::new([0; LANES as usize + 1]))
    }
}

impl CommitCounts {
    /// Reads the commit counts from a shard.
    ///
    /// # Errors
    /// Any error from reading the shard.
    pub fn read(shard: &dyn Reader) -> Result<Self, StoreError> {
        let Some(stored) = shard.get(&key::own(RECORD))? else { return Ok(Self::default()) };
        let mut stored = wire::Reader::new(stored);
        let mut counts = [0; LANES as usize + 1];
        for count in &mut counts {
            let unknown = |_| StoreError::UnknownFormat {
                what: "the commit count record",
                found: 0,
                known: 1,
            };
            *count = stored.take_varint().map_err(unknown)?;
        }
        Ok(Self(Arc::new(counts)))
    }

    /// The number of commits in a lane.
    #[must_use]
    pub fn of(&self, lane: Lane) -> u64 {
        self.0.get(usize::from(lane.0)).copied().unwrap_or_default()
    }

    /// Increments the count of each of these lanes.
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
        // All lanes share one record, so commits that are applied together write it only once.
        let mut stored = Vec::with_capacity(3 * counts.len());
        let mut to = wire::Writer::new(&mut stored);
        counts.iter().for_each(|count| to.put_varint(*count));
        transaction.put_own(RECORD, stored);
    }
}
