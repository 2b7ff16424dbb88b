//! Which commands and records the nodes of a cluster may use.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What commands and records mean, as a number that grows.
///
/// Nodes of two versions may serve side by side, and must make the same of every entry of a log.
/// So what is new in a version counts in a shard only from the entry on that raises the shard's
/// level, and that is written once every node knows the new level.
///
/// # A new level
///
/// Add a constant that says what begins with it, and make it [`Level::KNOWN`], which is also the highest
/// version of the protocol between nodes. A level that is on the main branch takes nothing more in: a node
/// of an earlier build would claim to know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(u16);

impl Level {
    /// That of shards which name none.
    pub const FIRST: Self = Self(1);
    /// From here on a replica stops at what it does not know, and a request id that comes again with
    /// another request is refused.
    pub const SECOND: Self = Self(2);
    /// From here on there are BITOP and BITFIELD, and a function that reads what it has put into a table
    /// of a monoid sees it as all others do.
    pub const THIRD: Self = Self(3);
    /// From here on services commit what their functions decided, and tables may belong to one.
    pub const FOURTH: Self = Self(4);
    /// From here on there are users, a CA of the cluster, and DELIFEQ.
    pub const FIFTH: Self = Self(5);
    /// From here on one record says how far a shard has applied its log.
    pub const SIXTH: Self = Self(6);
    /// The highest level that this build knows.
    pub const KNOWN: Self = Self::SIXTH;

    /// Wraps a number.
    #[must_use]
    pub const fn new(raw: u16) -> Self {
        Self(raw)
    }

    /// The number.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }

    /// The level after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
