//! The families of requests, and how hard each is driven.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;

/// Splits cannot be undone, so their number is limited.
const SPLITS_PER_PERIOD: u32 = 24;

/// Requests that take the same path through a node. The families run in this order; splits are
/// last because they add shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Family {
    Strings,
    Hashes,
    Lists,
    Sets,
    SortedSets,
    Streams,
    Scripts,
    Transactions,
    PubSub,
    Tracking,
    Rest,
    Sql,
    Functions,
    Connections,
    Backups,
    Grpc,
    Services,
    Watches,
    Feeds,
    Publishes,
    Aging,
    Splits,
}

impl Family {
    /// The number of concurrent clients, which are spread over the nodes.
    pub(crate) const fn clients(self) -> usize {
        match self {
            Self::Backups | Self::Publishes | Self::Splits => 1,
            Self::Sql | Self::Connections | Self::Feeds => 3,
            _ => 12,
        }
    }

    /// The pause between two steps of a client.
    pub(crate) fn pause(self, period: Duration) -> Duration {
        match self {
            Self::Splits => period / SPLITS_PER_PERIOD,
            // A closed connection keeps its port for a minute, and there are only 28,000.
            Self::Connections => Duration::from_millis(20),
            _ => Duration::ZERO,
        }
    }

    /// Whether writes carry request ids, which a shard stores for longer than a family runs.
    pub(crate) const fn stores_request_ids(self) -> bool {
        matches!(self, Self::Grpc | Self::Services | Self::Watches | Self::Publishes)
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
