//! The databases of the Redis protocol, and batches of Redis commands.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{Slot, TableId};
use crate::table::{Partition, REDIS_TABLE, REDIS_TABLE_ID, Table, TableOptions};

/// The ids of the tables `redis:0` to `redis:15` are this number plus the id of the database. They
/// are above the ids of all user tables.
const DATABASE_TABLES_BASE: u32 = 0xffff_ff00;
/// The distance between the slots of two consecutive databases.
const SLOTS_APART: u16 = 1_024;

/// The names of the tables, by the id of their database.
const NAMES: [&str; Database::COUNT as usize + 1] = [
    REDIS_TABLE,
    "redis:1",
    "redis:2",
    "redis:3",
    "redis:4",
    "redis:5",
    "redis:6",
    "redis:7",
    "redis:8",
    "redis:9",
    "redis:10",
    "redis:11",
    "redis:12",
    "redis:13",
    "redis:14",
    "redis:15",
    "redis:0",
];

/// A database that a Redis client can select.
///
/// Database N is the table `redis:N`, whose keys are all in one slot. The exception is database 0 of
/// the cluster endpoint: it is the table `redis`, whose keys are spread over all slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Database(u8);

impl Database {
    /// The number of databases that one endpoint has.
    pub const COUNT: u8 = 16;
    /// Database 0 of the cluster endpoint, whose keys are spread over all slots.
    pub const SPREAD: Self = Self(0);
    /// Database 0 of the standalone endpoint.
    pub const STANDALONE: Self = Self(Self::COUNT);

    /// Returns the database that has this number on the cluster endpoint, if there is one.
    #[must_use]
    pub const fn new(number: u8) -> Option<Self> {
        if number < Self::COUNT { Some(Self(number)) } else { None }
    }

    /// Returns the database for which [`Database::get`] returns `id`, if there is one.
    #[must_use]
    pub const fn with_id(id: u8) -> Option<Self> {
        if id <= Self::STANDALONE.0 { Some(Self(id)) } else { None }
    }

    /// Returns the databases of the cluster endpoint, in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT).map(Self)
    }

    /// Returns the databases of both endpoints, in the order of their ids.
    pub fn of_both_endpoints() -> impl Iterator<Item = Self> {
        Self::all().chain([Self::STANDALONE])
    }

    /// Returns the database that a table stores, if it stores one.
    #[must_use]
    pub fn of_table(table: TableId) -> Option<Self> {
        if table == REDIS_TABLE_ID {
            return Some(Self::SPREAD);
        }
        let id = u8::try_from(table.get().checked_sub(DATABASE_TABLES_BASE)?).ok()?;
        Self::with_id(id).filter(|database| *database != Self::SPREAD)
    }

    /// Returns the database whose table has this name, such as `redis` or `redis:3`.
    #[must_use]
    pub fn named(table: &str) -> Option<Self> {
        let find = || Self::of_both_endpoints().find(|it| it.name() == table);
        table.starts_with(REDIS_TABLE).then(find)?
    }

    /// Returns the name of the database's table.
    #[must_use]
    pub fn name(self) -> &'static str {
        NAMES.get(usize::from(self.0)).unwrap_or(&REDIS_TABLE)
    }

    /// Returns the id by which the database is stored. It equals the database's number, except that
    /// [`Database::STANDALONE`] has the id 16.
    #[must_use]
    pub const fn get(self) -> u8 {
        self.0
    }

    /// Returns the number by which clients select the database.
    #[must_use]
    pub const fn number(self) -> u8 {
        self.0 % Self::COUNT
    }

    /// Returns the slot of all keys of the database, or `None` for [`Database::SPREAD`].
    #[must_use]
    pub const fn slot(self) -> Option<Slot> {
        if self.0 == 0 { None } else { Slot::new(self.number() as u16 * SLOTS_APART) }
    }

    /// Returns the partition rule of the database's table.
    #[must_use]
    pub const fn partition(self) -> Partition {
        match self.slot() {
            Some(slot) => Partition::Slot(slot),
            None => Partition::HashTag,
        }
    }

    /// Returns the id of the database's table, which is the same in every cluster.
    #[must_use]
    pub const fn table_id(self) -> TableId {
        match self.0 {
            0 => REDIS_TABLE_ID,
            id => TableId::new(DATABASE_TABLES_BASE + id as u32),
        }
    }

    /// Returns the description of the database's table, as it is first created.
    #[must_use]
    pub fn table(self) -> Table {
        let options = TableOptions { partition: self.partition(), ..TableOptions::default() };
        Table::new(self.table_id(), self.to_string(), options)
    }
}

/// Formats the name of the database's table.
impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Redis commands that run together in one slot, and that are parsed only when they run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandList {
    /// The database.
    pub database: Database,
    /// The slot. The commands cannot access keys of other slots.
    pub slot: Slot,
    /// The commands, as `breccia-redis` encodes them.
    pub encoded: Bytes,
}

/// The keys of a database that have an expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Expiring {
    /// The number of these keys.
    pub keys: u64,
    /// The sum of their remaining times to live, in milliseconds. It saturates.
    pub ttl_sum_ms: u64,
}

/// The keys of a database that a user with limited permissions may access. The empty prefix covers
/// all keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyPrefixes {
    /// The prefixes of the keys that the user may read.
    pub read: Vec<Bytes>,
    /// The prefixes of the keys that the user may write.
    pub write: Vec<Bytes>,
    /// The prefixes of the channels on which the user may publish.
    pub publish: Vec<Bytes>,
}

/// The ACL rules of a user that concern only the Redis protocol. The default adds no restriction to
/// the user's grants.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RedisRules {
    /// Rules such as `-@all` and `+subscribe` for the commands that no grant covers. The last rule
    /// that names a command decides, and a command that no rule names is allowed.
    pub commands: Vec<String>,
    /// The patterns of the permitted channels. With `None`, a channel counts as a key of `redis`.
    pub channels: Option<Vec<String>>,
}

impl RedisRules {
    /// Whether these are the default rules.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.channels.is_none()
    }
}

/// The Lua libraries of a cluster, whose functions Redis clients call with FCALL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Libraries {
    /// The number of changes so far.
    pub version: u64,
    /// The libraries, in the order in which they were loaded.
    pub all: Vec<Library>,
}

/// A Lua library.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Library {
    /// The name in its header.
    pub name: String,
    /// The source, including the header.
    pub source: String,
    /// The functions that it registers.
    pub functions: Vec<LuaFunction>,
}

/// A function of a Lua library.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LuaFunction {
    /// The name, which is unique among all libraries regardless of case.
    pub name: String,
    /// The description that the library gives.
    pub description: Option<String>,
    /// The flags, such as `no-writes`.
    pub flags: Vec<String>,
}

impl Libraries {
    /// Returns the function with this name, in any case, and its library.
    #[must_use]
    pub fn function(&self, name: &str) -> Option<(&Library, &LuaFunction)> {
        self.all.iter().find_map(|library| {
            Some((library, library.functions.iter().find(|it| it.name.eq_ignore_ascii_case(name))?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::FIRST_USER_TABLE_ID;

    #[test]
    fn a_database_is_found_by_the_name_and_the_id_of_its_table() {
        for database in Database::of_both_endpoints() {
            let table = database.table();
            assert_eq!(Database::named(&table.name), Some(database));
            assert_eq!(Database::of_table(table.id), Some(database));
        }
        for name in ["redis:00", "redis:16", "redis:01", "redis:+1", "redis:", "redis1", "red"] {
            assert_eq!(Database::named(name), None, "{name}");
        }
        for id in [FIRST_USER_TABLE_ID.get(), DATABASE_TABLES_BASE, DATABASE_TABLES_BASE + 17] {
            assert_eq!(Database::of_table(TableId::new(id)), None);
        }
    }
}
