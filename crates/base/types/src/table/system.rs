//! The tables that every cluster has.

use crate::id::TableId;

/// The table that the Redis protocol reads and writes. It always exists.
pub const REDIS_TABLE: &str = "redis";
/// The id of [`REDIS_TABLE`].
pub const REDIS_TABLE_ID: TableId = TableId::new(1);
/// The id of the unnamed table in which each shard remembers the service calls that it has seen.
pub const CALLS_TABLE_ID: TableId = TableId::new(2);
/// The id of the unnamed table that stores the members of large Redis collections.
pub const MEMBERS_TABLE_ID: TableId = TableId::new(3);
/// The id of the unnamed table that lists the Redis keys whose expiry causes a notification.
pub const EXPIRIES_TABLE_ID: TableId = TableId::new(4);
/// The id of the unnamed table that stores the change feeds of all tables.
pub const CHANGES_TABLE_ID: TableId = TableId::new(5);
/// The id of the unnamed table that stores the entries of the indexes on ordinary tables.
pub const INDEX_ENTRIES_TABLE_ID: TableId = TableId::new(6);
/// The id of the unnamed table that stores the parts and the decisions of transactions.
pub const TRANSACTIONS_TABLE_ID: TableId = TableId::new(7);
/// The id of the unnamed table that maps the values of unique constraints to their rows.
pub const UNIQUE_ENTRIES_TABLE_ID: TableId = TableId::new(8);
/// The id of the unnamed table that stores the queues of advisory locks.
pub const ADVISORY_LOCKS_TABLE_ID: TableId = TableId::new(9);
/// The table of the writes that large transactions have spilled to the shards.
pub const SPILLS_TABLE_ID: TableId = TableId::new(10);
/// The id of the unnamed table whose only row has the verdict on the latest migration.
pub const VERDICTS_TABLE_ID: TableId = TableId::new(11);
/// The lowest id of a user-created table.
pub const FIRST_USER_TABLE_ID: TableId = TableId::new(16);
