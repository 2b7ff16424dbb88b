//! The families of requests, and how hard each is driven.

use std::fmt;
use std::time::Duration;

use breccia_types::limits::REQUEST_ID_REMEMBERED;
use clap::ValueEnum;

use crate::growth::Allowance;

/// Splits cannot be undone, so their number is limited.
const SPLITS_PER_PERIOD: u32 = 24;

/// Requests that take the same path through a node. The families run in this order; those that
/// need a new cluster are last.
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
    Grpc,
    Services,
    Watches,
    Feeds,
    Publishes,
    Indexes,
    Postgres,
    Commits,
    Statements,
    Blocks,
    Queue,
    Aging,
    Unique,
    SingleNode,
    Backups,
    Splits,
}

impl Family {
    /// Whether a run that has time for `families_max` families includes this one.
    pub(crate) fn has_turn(self, seed: u64, families_max: u64) -> bool {
        let turns = (Self::value_variants().len() as u64).div_ceil(families_max.max(1));
        self as u64 % turns == seed % turns
    }

    /// The number of concurrent clients, which are spread over the nodes.
    pub(crate) const fn clients(self) -> usize {
        match self {
            Self::Backups | Self::Publishes | Self::Splits => 1,
            Self::Sql
            | Self::Connections
            | Self::Feeds
            | Self::Indexes
            | Self::Postgres
            | Self::Statements
            | Self::Blocks
            | Self::Unique => 3,
            _ => 12,
        }
    }

    /// The pause between two steps of a client.
    pub(crate) fn pause(self, period: Duration) -> Duration {
        match self {
            Self::Splits => period / SPLITS_PER_PERIOD,
            // A closed connection keeps its port for a minute, and there are only 28,000.
            Self::Connections | Self::Blocks => Duration::from_millis(20),
            _ => Duration::ZERO,
        }
    }

    /// Whether the family sends Redis commands that a node gives request ids, in order to retry
    /// them when a leader changes.
    pub(crate) const fn has_redis_request_ids(self) -> bool {
        matches!(
            self,
            Self::Strings
                | Self::Hashes
                | Self::Lists
                | Self::Sets
                | Self::SortedSets
                | Self::Streams
                | Self::Scripts
                | Self::Transactions
        )
    }

    /// The growth that is expected of the family when it has run for this long. Once the ids of
    /// Redis commands expire throughout the second half, they must have leveled off too.
    pub(crate) fn allowance(self, elapsed: Duration) -> Allowance {
        if self.has_redis_request_ids() && elapsed / 2 <= REQUEST_ID_REMEMBERED {
            Allowance::RedisFamily
        } else {
            Allowance::Family { stores_ids: self.stores_request_ids() }
        }
    }

    /// Whether writes other than Redis commands leave request ids or markers of transactions, which
    /// a shard stores for longer than a family runs.
    const fn stores_request_ids(self) -> bool {
        matches!(
            self,
            Self::Grpc
                | Self::Services
                | Self::Watches
                | Self::Publishes
                | Self::Commits
                | Self::Statements
                | Self::Blocks
                | Self::Unique
        )
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ids_of_redis_commands_may_grow_only_until_they_expire() {
        let after = |minutes: u64| Family::Strings.allowance(Duration::from_secs(minutes * 60));
        assert!(matches!(after(30), Allowance::RedisFamily));
        assert!(matches!(after(31), Allowance::Family { stores_ids: false }));
    }

    #[test]
    fn consecutive_seeds_run_every_family_once_and_no_run_is_too_long() {
        let all = Family::value_variants();
        for families_max in 1..=all.len() + 1 {
            let mut covered = Vec::new();
            for seed in (7..).take(all.len().div_ceil(families_max)) {
                let mut run = all.to_vec();
                run.retain(|family| family.has_turn(seed, families_max as u64));
                assert!((1..=families_max).contains(&run.len()), "{run:?}");
                covered.extend(run);
            }
            covered.sort_by_key(|family| *family as u64);
            assert_eq!(covered, all);
        }
    }
}
