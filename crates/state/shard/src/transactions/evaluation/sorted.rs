//! Recognizes the sorted edits of a load, whose rows need not be looked up one by one.

use breccia_store::{Bounds, Transaction, key};
use breccia_types::edit::{Edit, IfAbsent};
use breccia_types::transaction::Step;

use super::PlacedStep;

/// Fewer rows do not justify a seek, which cannot use Bloom filters and may pass tombstones.
const SEEK_ROWS_MIN: usize = 64;

/// Edits of one table with strictly ascending keys, so that none can see another's row.
pub(super) struct SortedEdits<'s> {
    first: &'s Edit,
    last: &'s Edit,
    count: usize,
}

impl<'s> SortedEdits<'s> {
    pub(super) fn of(steps: &'s [PlacedStep]) -> Option<Self> {
        let first = edit_of(steps.first()?)?;
        let mut last = first;
        for placed in steps.iter().skip(1) {
            let next = edit_of(placed)?;
            if next.table != first.table || next.key <= last.key {
                return None;
            }
            last = next;
        }
        Some(Self { first, last, count: steps.len() })
    }

    /// Whether one seek proves that none of the rows exists. Replicas may disagree, because they
    /// drop expired rows at different times, but that affects only their speed.
    pub(super) fn are_absent(&self, transaction: &Transaction<'_>) -> bool {
        if self.count < SEEK_ROWS_MIN || !matches!(self.first.action.if_absent, IfAbsent::Insert) {
            return false;
        }
        let table = self.first.table;
        let bounds = Bounds {
            lower: key::position(table.id, table.kind, &self.first.key),
            upper: key::after(table.id, table.kind, &self.last.key),
        };
        transaction.is_surely_empty(bounds)
    }
}

fn edit_of(placed: &PlacedStep) -> Option<&Edit> {
    if let Step::Edit(edit) = &placed.step { Some(edit) } else { None }
}
