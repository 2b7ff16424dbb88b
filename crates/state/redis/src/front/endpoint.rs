//! The two ports on which a node serves the Redis protocol.

use breccia_types::redis::Database;

/// The way in which a port presents the cluster. The endpoints share the databases 1 to 15.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// As Redis Cluster: the keys of database 0 are spread over all slots.
    Cluster,
    /// As a single Redis server: the keys of each database are in one slot.
    Standalone,
}

impl Endpoint {
    /// The database in which a connection starts.
    pub(crate) const fn database_zero(self) -> Database {
        match self {
            Self::Cluster => Database::SPREAD,
            Self::Standalone => Database::STANDALONE,
        }
    }

    /// The database of this endpoint that has the same number as `database`.
    pub(crate) const fn resolve(self, database: Database) -> Database {
        if database.number() == 0 { self.database_zero() } else { database }
    }

    /// Whether the clients of this endpoint can select a database.
    pub(crate) fn has(self, database: Database) -> bool {
        self.resolve(database) == database
    }
}
