//! The raw keys of the rows of large collections.
//!
//! ```text
//! 00 00 00 03 | database u8 | id u64 | section u8 | suffix      a member, or part of an index
//! 00 00 00 03 | 80 + database u8 | id u64                       the key that owns the id
//! ```
//!
//! The upper 16 bits of an id are the slot of the collection's key, so every row yields its slot.

use breccia_store::{Bounds, key};
use breccia_types::redis::Database;
use breccia_types::table::{MEMBERS_TABLE_ID, RowKind};

/// Added to the id of the database in the keys of owner rows.
const OWNER: u8 = 0x80;
/// The length of a raw key before its suffix.
const PREFIX_BYTES: usize = 4 + 1 + 8 + 1;

/// A range of the rows of a collection. The numbers are stored, and never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    /// The members of a hash, set or sorted set, in the order of their hash values.
    Members = 1,
    /// The members of a sorted set, in the order of their scores.
    Order = 2,
    /// The elements of a list, by position.
    Elements = 3,
    /// The entries of a stream, by id.
    Entries = 4,
    /// The consumer groups of a stream.
    Groups = 5,
    /// The consumers of a stream's groups.
    Consumers = 6,
    /// The entries that a stream's groups have delivered and that are not acknowledged.
    Pending = 7,
    /// The nodes of a sorted set's rank index.
    Ranks = 8,
    // 9 holds the pages of a bitmap, whose keys `breccia-store` builds.
    /// The expiry times of the fields of a hash, by field.
    FieldExpiries = 10,
    /// The fields of a hash that expire, in the order of their expiry times.
    ExpiryOrder = 11,
}

/// The location of the rows of one large collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) database: Database,
    pub(crate) id: u64,
}

impl Place {
    /// The part of the id that follows the slot, and increases with each new collection.
    pub(crate) const fn number(self) -> u64 {
        self.id & (u64::MAX >> 16)
    }

    /// The raw key of a row, whose suffix is the concatenation of `parts`.
    pub(crate) fn key(self, section: Section, parts: &[&[u8]]) -> Vec<u8> {
        let suffix_bytes: usize = parts.iter().map(|part| part.len()).sum();
        let mut raw = Vec::with_capacity(PREFIX_BYTES + suffix_bytes);
        raw.extend_from_slice(&MEMBERS_TABLE_ID.get().to_be_bytes());
        raw.push(self.database.get());
        raw.extend_from_slice(&self.id.to_be_bytes());
        raw.push(section as u8);
        parts.iter().for_each(|part| raw.extend_from_slice(part));
        raw
    }

    /// The rows of a section whose suffix starts with `prefix`.
    pub(crate) fn prefixed(self, section: Section, prefix: &[u8]) -> Bounds {
        within(key::key_of_row(&self.key(section, &[prefix])).unwrap_or_default())
    }

    /// The rows of a section with `lower <= suffix < upper`.
    pub(crate) fn between(self, section: Section, lower: &[u8], upper: &[u8]) -> Bounds {
        Bounds { lower: self.key(section, &[lower]), upper: self.key(section, &[upper]) }
    }

    /// All rows of the collection, apart from its owner row.
    pub(crate) fn all(self) -> Bounds {
        within(&[&[self.database.get()][..], &self.id.to_be_bytes()].concat())
    }

    /// The raw key of the row that names the collection's key.
    pub(crate) fn owner(self) -> Vec<u8> {
        let key = [&[OWNER + self.database.get()][..], &self.id.to_be_bytes()].concat();
        key::row(MEMBERS_TABLE_ID, &key)
    }

    /// The collection of an owner row.
    pub(crate) fn of_owner(raw: &[u8]) -> Option<Self> {
        let (database, id) = key::key_of_row(raw)?.split_first()?;
        let database = Database::with_id(database.checked_sub(OWNER)?)?;
        Some(Self { database, id: u64::from_be_bytes(id.try_into().ok()?) })
    }
}

/// The part of a row's raw key after its section.
pub(crate) fn suffix_of(raw: &[u8]) -> &[u8] {
    raw.get(PREFIX_BYTES..).unwrap_or_default()
}

/// The owner rows of all databases.
pub(crate) fn all_owners() -> Bounds {
    Bounds { lower: key::row(MEMBERS_TABLE_ID, &[OWNER]), upper: within(&[]).upper }
}

/// The member rows and the owner rows of a database.
pub(crate) fn of_database(database: Database) -> [Bounds; 2] {
    [within(&[database.get()]), within(&[OWNER + database.get()])]
}

fn within(prefix: &[u8]) -> Bounds {
    key::bounds_of_prefix(MEMBERS_TABLE_ID, RowKind::Plain, prefix)
}
