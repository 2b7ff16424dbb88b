//! The views of a table other than its current rows, which `versions`, `as_of`, `states` and
//! `members` read.

use std::fmt;

use breccia_shard::reduce::Sight;
use breccia_types::redis::Database;
use breccia_types::{Table, TableKind, Timestamp};

/// The rows and columns of a table that a relation exposes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum View {
    /// The current rows.
    #[default]
    Present,
    /// The rows as of a timestamp.
    AsOf(Timestamp),
    /// All versions.
    Versions,
    /// The current rows, with their raw states.
    States,
    /// The members of the collections in a Redis database.
    Members(Database),
}

impl View {
    /// Whether a table is of the kind that has this view.
    pub(crate) fn fits(self, table: &Table) -> bool {
        match self {
            Self::Present => true,
            Self::States => matches!(table.options.kind, TableKind::Monoid(_)),
            Self::Members(database) => table.id == database.table_id(),
            Self::AsOf(_) | Self::Versions => table.options.kind == TableKind::Versioned,
        }
    }

    /// The rows that a shard reads for this view.
    pub(crate) const fn sight(self) -> Sight {
        match self {
            Self::Present | Self::States | Self::Members(_) => Sight::Present,
            Self::AsOf(instant) => Sight::AsOf(instant),
            Self::Versions => Sight::Versions,
        }
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Present => Ok(()),
            Self::AsOf(instant) => write!(f, ", as_of={}us", instant.as_micros()),
            Self::Versions => f.write_str(", versions"),
            Self::States => f.write_str(", states"),
            Self::Members(_) => f.write_str(", members"),
        }
    }
}
