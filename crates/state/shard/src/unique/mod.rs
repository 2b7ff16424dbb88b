//! The entries that enforce unique constraints.
//!
//! If a row has a value, the value's entry names that row. A row therefore gains a value only in a
//! transaction that also *claims* the entry. The converse does not hold: an entry becomes stale when
//! its row changes, and another row may then take it over.
//!
//! ```text
//! key     version u8 = 1 | table id, u32 BE | constraint id, u32 BE | digest, 16 bytes
//! value   the key of the row
//! ```

mod claims;
mod direct;
mod forecast;
mod samples;

use std::collections::BTreeMap;
use std::sync::Arc;

use breccia_schema::{Schema, UniqueValue};
use breccia_types::edit::{Action, IfPresent};
use breccia_types::table::{RowKind, TableRef, UNIQUE_ENTRIES_TABLE_ID};
use breccia_types::{Partition, TableId};
use bytes::Bytes;

pub use self::claims::{Claim, Conflict, Purpose, append_claims, append_removal};
pub use self::direct::{check_direct, needs_transaction};
pub use self::forecast::Forecast;
pub use self::samples::{Sample, next_sample};
use crate::schema_rules::SchemaRule;

/// The table of entries.
pub const ENTRIES: Location = Location {
    table: TableRef::new(UNIQUE_ENTRIES_TABLE_ID, RowKind::Plain),
    partition: Partition::WholeKey,
};

/// The position at which a transaction fails if a row would gain a value without a claim.
pub const UNCLAIMED: u32 = u32::MAX;

const VERSION: u8 = 1;

/// What is needed to find the rows of a table.
#[derive(Debug, Clone, Copy)]
pub struct Location {
    /// The table.
    pub table: TableRef,
    /// The table's partition rule.
    pub partition: Partition,
}

/// A table that has unique constraints.
#[derive(Debug, Clone)]
pub struct UniqueTable {
    /// Where the rows are.
    pub rows: Location,
    /// The schema under which values are computed, which the shards must also have.
    pub schema: Arc<Schema>,
    /// The action of a guard after whose failure the transaction can be planned again.
    guarding: Arc<Action>,
    /// The action of a guard whose failure is a duplicate.
    rejecting: Arc<Action>,
}

/// The tables in which a transaction claims values.
pub type UniqueTables = BTreeMap<TableId, UniqueTable>;

/// Identifies an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// The table that has the constraint.
    pub table: TableId,
    /// The value.
    pub value: UniqueValue,
}

impl UniqueTable {
    /// Describes the table that has this rule.
    #[must_use]
    pub fn new(id: TableId, rule: &SchemaRule) -> Self {
        let guarding = Action { revision: Some(rule.schema.revision), ..Action::default() };
        Self {
            rows: Location { table: rule.table(id), partition: rule.partition },
            schema: Arc::clone(&rule.schema),
            rejecting: Arc::new(Action { if_present: IfPresent::Fail, ..guarding.clone() }),
            guarding: Arc::new(guarding),
        }
    }

    /// Whether the schema has the constraint of a value, or is adding it.
    #[must_use]
    pub fn enforces(&self, value: UniqueValue) -> bool {
        self.schema.enforced_uniques().any(|unique| unique.id == value.constraint)
    }
}

impl EntryId {
    /// Returns the entry's key in [`ENTRIES`].
    #[must_use]
    pub fn key(self) -> Bytes {
        let table = self.table.get().to_be_bytes();
        let constraint = self.value.constraint.to_be_bytes();
        [[VERSION].as_slice(), &table, &constraint, &self.value.digest].concat().into()
    }

    /// Reads the key of an entry.
    #[must_use]
    pub fn parse(key: &[u8]) -> Option<Self> {
        let (table, rest) = key.strip_prefix(&[VERSION])?.split_first_chunk::<4>()?;
        let (constraint, digest) = rest.split_first_chunk::<4>()?;
        let constraint = u32::from_be_bytes(*constraint);
        let value = UniqueValue { constraint, digest: digest.try_into().ok()? };
        Some(Self { table: TableId::new(u32::from_be_bytes(*table)), value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_an_entry_has_a_stable_format() {
        let value = UniqueValue { constraint: 2, digest: *b"abcdefghijklmnop" };
        let entry = EntryId { table: TableId::new(16), value };
        let key = b"\x01\0\0\0\x10\0\0\0\x02abcdefghijklmnop";
        assert_eq!(entry.key(), key.as_slice());
        assert_eq!(EntryId::parse(key), Some(entry));
        assert_eq!(EntryId::parse(&key[..24]), None);
    }
}
