//! Decides whether the prepared writes of transactions could change the answers to selections.

use breccia_shard::transactions::{LockTable, Part};
use breccia_types::Timestamp;
use breccia_types::kv::KvWrite;
use bytes::Bytes;

use super::{Answer, Matcher, Search, Selection};

/// The number of locked rows in a shard beyond which their values are not examined.
const LOCKED_ROWS_MAX: usize = 128;

/// The prepared writes whose new values no selection would return. Each matters only if its old
/// value is in the answer to the selection with this id.
#[derive(Default)]
pub struct Pending(Vec<(usize, Bytes)>);

impl Pending {
    /// Adds the writes of a shard. Returns whether one may change an answer in any case. A request
    /// without selections asks for stamps, at which any row can be read.
    pub fn add(&mut self, locks: &LockTable, selections: &[Selection]) -> bool {
        selections.is_empty() || selections.iter().any(|it| self.add_for(locks, it))
    }

    fn add_for(&mut self, locks: &LockTable, selection: &Selection) -> bool {
        let Selection { id, shape, search, .. } = selection;
        let table = shape.table.id;
        let is_in_range = match search {
            Search::Keys(keys) => {
                return keys.iter().any(|(_, key)| locks.has_pending_write(table, key));
            }
            Search::Ranges { ranges, .. } => {
                ranges.iter().any(|(_, keys)| locks.has_pending_writes(table, keys))
            }
            Search::Index { keys, .. } => locks.has_pending_writes(table, keys),
        };
        if !is_in_range {
            return false;
        }
        let mut matcher = Matcher::new(selection);
        if !matcher.can_test()
            || locks.locked_rows() > LOCKED_ROWS_MAX
            || locks.has_prepared_spill(table, Timestamp::MAX)
        {
            return true;
        }
        let mut writes = locks.parts().flat_map(Part::writes).filter(|(of, ..)| *of == table);
        writes.any(|(_, key, write)| {
            self.0.push((*id, key.clone()));
            match write {
                KvWrite::Put { value, .. } => matcher.may_pass(key, value),
                write => !matches!(write, KvWrite::Delete { .. }),
            }
        })
    }

    /// Whether an answer has a row that is about to be replaced or deleted.
    #[must_use]
    pub fn is_in(&self, answers: &[Answer]) -> bool {
        self.0.iter().any(|(id, key)| {
            let answers = answers.iter().filter(|answer| answer.id == *id);
            answers.flat_map(|answer| &answer.rows).any(|row| row.key == key)
        })
    }
}
