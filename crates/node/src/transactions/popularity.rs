//! Estimates which rows this node's SQL transactions write most often. An error costs only time.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use breccia_shard::transactions::PlacedStep;
use breccia_types::transaction::Step;
use breccia_types::{Slot, TableId};

/// The number of counters, and of the writes after which all of them are halved.
const COUNTERS: u16 = 4_096;
/// The count from which a row is hot. Rows that merely share a counter rarely reach it.
const HOT_COUNT: u16 = 8;

/// Counts of recent writes, by table and slot.
pub(super) struct Popularity {
    counts: Vec<u16>,
    writes: u16,
}

impl Popularity {
    pub(super) fn new() -> Self {
        Self { counts: vec![0; usize::from(COUNTERS)], writes: 0 }
    }

    pub(super) fn is_hot(&self, table: TableId, slot: Slot) -> bool {
        self.counts.get(position(table, slot)).is_some_and(|count| *count >= HOT_COUNT)
    }

    /// Counts the edits of a transaction, and returns the slot that is by far the hottest, if any.
    pub(super) fn record(&mut self, steps: &[PlacedStep]) -> Option<Slot> {
        let mut hottest = None;
        let mut highest = 0;
        let mut second = 0;
        for placed in steps {
            let Step::Edit(edit) = &placed.step else { continue };
            let count = self.add(edit.table.id, placed.slot);
            if hottest != Some(placed.slot) {
                second = count.min(highest).max(second);
            }
            if count > highest {
                hottest = Some(placed.slot);
                highest = count;
            }
        }
        hottest.filter(|_| highest >= HOT_COUNT && highest / 2 > second)
    }

    fn add(&mut self, table: TableId, slot: Slot) -> u16 {
        self.writes = (self.writes + 1) % COUNTERS;
        if self.writes == 0 {
            for count in &mut self.counts {
                *count /= 2;
            }
        }
        let Some(count) = self.counts.get_mut(position(table, slot)) else { return 0 };
        *count += 1;
        *count
    }
}

fn position(table: TableId, slot: Slot) -> usize {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((table, slot));
    usize::try_from(hash % u64::from(COUNTERS)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use breccia_types::edit::Edit;
    use breccia_types::table::{RowKind, TableRef};
    use bytes::Bytes;

    use super::*;

    fn edits(slots: [u16; 2]) -> [PlacedStep; 2] {
        let table = TableRef::new(TableId::default(), RowKind::Plain);
        let step = Step::Edit(Edit::new(table, Bytes::new(), Arc::default()));
        slots.map(|slot| PlacedStep { index: 0, slot: Slot::from_crc(slot), step: step.clone() })
    }

    #[test]
    fn a_slot_is_chosen_only_while_it_is_much_hotter_than_the_others() {
        let mut popularity = Popularity::new();
        let hot = Slot::from_crc(0);
        assert_eq!(popularity.record(&edits([1, 0])), None);
        for cold in 10..30 {
            popularity.record(&edits([cold, 0]));
        }
        assert_eq!(popularity.record(&edits([1, 0])), Some(hot));
        assert_eq!(popularity.record(&edits([0, 1])), Some(hot));
        assert!(popularity.is_hot(TableId::default(), hot));
        for _ in 0..2 * COUNTERS {
            popularity.record(&edits([1, 2]));
        }
        assert_eq!(popularity.record(&edits([1, 2])), None);
        assert!(!popularity.is_hot(TableId::default(), hot));
    }
}
