//! Feature levels: which commands and records the nodes of a cluster may use.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A feature level: the version of the rules by which replicas apply commands and store records.
///
/// Nodes of two releases can serve side by side, and must apply every log entry identically. New
/// behavior therefore takes effect in a shard only from the entry that raises the shard's level,
/// and that entry is written only when every node supports the new level.
///
/// # Adding a level
///
/// Add a constant that is named after what it enables, and make it [`Level::KNOWN`], which is also
/// the highest version of the protocol between nodes. Never add behavior to a level that is already
/// on the main branch: a node of an earlier build would wrongly claim to support it.
///
/// After a release, advance [`Level::PREVIOUS_RELEASE`], and delete the checks of levels up to it
/// everywhere but in the code that applies commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(u16);

impl Level {
    /// Level 1, which applies to shards that have not recorded a level.
    pub const INITIAL: Self = Self(1);
    /// Level 2: a replica stops at a command that it does not know, and a request ID that is reused
    /// for a different request is rejected.
    pub const STRICT_COMMANDS: Self = Self(2);
    /// Level 3: BITOP and BITFIELD are available, and a function that reads back what it put into a
    /// monoid table sees the same value as other readers.
    pub const BIT_OPERATIONS: Self = Self(3);
    /// Level 4: services commit the results of their functions, and can own tables.
    pub const SERVICES: Self = Self(4);
    /// Level 5: users, the cluster CA and DELIFEQ are available.
    pub const ACCESS_CONTROL: Self = Self(5);
    /// Level 6: a single record stores how far a shard has applied its log.
    pub const SINGLE_POSITION_RECORD: Self = Self(6);
    /// Level 7: the meta shard records backups, and the nodes that a recovery has banned.
    pub const RECOVERY: Self = Self(7);
    /// Level 8: services can use sends, named timers and effects, and the cluster records their
    /// schemas and the states of their indexes.
    pub const DURABLE_CALLS: Self = Self(8);
    /// Level 9: columns can be dates and decimals, and the shards add floats exactly and estimate
    /// the inputs of joins.
    pub const EXACT_QUERIES: Self = Self(9);
    /// Level 10: Redis clients can use databases 1 to 15, collections, transactions, scripts,
    /// messages and keyspace notifications.
    pub const REDIS_COLLECTIONS: Self = Self(10);
    /// Level 11: shards can be split.
    pub const SPLITS: Self = Self(11);
    /// Level 12: nodes can have weights and step down, and several nodes can restore a backup.
    pub const NODE_PREFERENCES: Self = Self(12);
    /// Level 13: sends and effects can have continuations and be joined, and the cluster disables
    /// a method that has crashed.
    pub const WORKFLOWS: Self = Self(13);
    /// Level 14: queries can have parameters, and read one snapshot of each shard.
    pub const SQL_PARAMETERS: Self = Self(14);
    /// Level 15: Redis scripts are compiled by Lua 5.1.5, and the geo commands and `RESTORE` of
    /// collections are available.
    pub const REFERENCE_LUA: Self = Self(15);
    /// Level 16: Redis clients can use the standalone endpoint, whose database 0 is the table
    /// `redis:0`.
    pub const STANDALONE_REDIS: Self = Self(16);
    /// Level 17: Redis clients can load Lua libraries, let hash fields expire and track keys, and
    /// long bitmaps are stored in pages.
    pub const REDIS_FUNCTIONS: Self = Self(17);
    /// Level 18: tables can have change feeds, and can be staged, published and rolled back.
    pub const TABLE_RULES: Self = Self(18);
    /// Level 19: tables can have the monoid `countmin`, and queries the function `frequency`.
    pub const COUNT_MIN: Self = Self(19);
    /// Level 20: publishes and imports can have conditions, and queries have JSON operators and
    /// typed columns of monoid tables.
    pub const GUARDED_LOADS: Self = Self(20);
    /// Level 21: nodes and zones can be in maintenance, and placement follows disk space and load.
    pub const ZONES: Self = Self(21);
    /// Level 22: tables can have indexes on their columns.
    pub const TABLE_INDEXES: Self = Self(22);
    /// Level 23: the stages of a query can evaluate PostgreSQL's expressions and aggregates.
    pub const POSTGRES_QUERIES: Self = Self(23);
    /// Level 24: transactions can span tables and shards.
    pub const TRANSACTIONS: Self = Self(24);
    /// Level 25: tables can have schemas, and SQL can write rows and change schemas.
    pub const TYPED_TABLES: Self = Self(25);
    /// Level 26: tables can have unique constraints, and transaction blocks can define tables.
    pub const SQL_TRANSACTIONS: Self = Self(26);
    /// Level 27: the level rises by itself, and SQL is available only at the highest level.
    pub const AUTOMATIC_UPGRADES: Self = Self(27);
    /// Level 28: replacing a table does not discard writes, and other defaults lose no data.
    pub const SAFE_DEFAULTS: Self = Self(28);
    /// Level 29: small statements read rows directly, the catalog is leased, and typed tables have
    /// shard keys.
    pub const SMALL_STATEMENTS: Self = Self(29);
    /// Level 30: transactions validate their commits against a snapshot, and backups record the
    /// finishes that they lack.
    pub const SNAPSHOTS: Self = Self(30);
    /// Level 31: connections can hold advisory locks.
    pub const ADVISORY_LOCKS: Self = Self(31);
    /// Level 32: SQL transactions can spill their writes to the shards and change schemas, and typed
    /// tables store packed rows.
    pub const SPILLS: Self = Self(32);

    /// The level of the previous release, beside which this build can run. Lower levels occur only
    /// in stored data: their logs are replayed, but nothing is added to them before they are
    /// raised.
    pub const PREVIOUS_RELEASE: Self = Self::SQL_TRANSACTIONS;
    /// The highest level that this build supports.
    pub const KNOWN: Self = Self::SPILLS;

    /// Creates a level from its number.
    #[must_use]
    pub const fn new(raw: u16) -> Self {
        Self(raw)
    }

    /// Returns the number of the level.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }

    /// Returns the level after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::INITIAL
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
