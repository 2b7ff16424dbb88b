//! The schema that a transaction has given a table, but has not committed.

use crate::Schema;

/// A draft's revision has this bit, a random number below it, and the committed revision in its
/// lower half.
const DRAFT_BIT: u64 = 1 << 62;
const NONCE_BITS: u32 = 30;

/// Whether a revision is that of a draft.
pub const fn is_draft(revision: u64) -> bool {
    revision & DRAFT_BIT != 0
}

/// Returns the revision from which a draft has started, or any other revision unchanged.
pub const fn committed_revision(revision: u64) -> u64 {
    if is_draft(revision) { revision & u32::MAX as u64 } else { revision }
}

impl Schema {
    /// Returns the draft that has the columns and constraints of `target`, which must result from
    /// altering this schema. If `target` has rewrites, the table must never have had a row.
    pub fn drafted(&self, target: &Self, nonce: u32) -> Self {
        let nonce = u64::from(nonce) % (1 << NONCE_BITS);
        let revision = DRAFT_BIT | nonce << u32::BITS | committed_revision(self.revision);
        Self { revision, change: None, ..target.clone() }
    }

    /// Returns the schema for a copy of the table, all of whose rows have the form of `target`.
    pub fn copied(&self, target: &Self) -> Self {
        Self {
            revision: committed_revision(self.revision) + 1,
            is_packed: true,
            ..target.renewed()
        }
    }

    /// Returns a draft as its commit stores it.
    pub fn published(&self) -> Self {
        Self { revision: committed_revision(self.revision) + 1, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Key;

    #[test]
    fn a_draft_is_published_as_the_next_revision() {
        let committed = Schema::new(Vec::new(), Vec::new(), Key::Generated).unwrap();
        let first = committed.drafted(&committed.alter(&[]).unwrap(), u32::MAX);
        let second = first.drafted(&first.alter(&[]).unwrap(), 0);
        assert_ne!(first.revision, second.revision);
        assert!(is_draft(second.revision));
        assert_eq!(committed_revision(second.revision), 1);
        assert_eq!(second.published().revision, 2);
    }
}
