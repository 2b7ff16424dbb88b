//! The definition of a healthy replica, which promotions, leadership, drains, backups, the stop
//! check, rollouts and `doctor` share.
//!
//! A replica is recent only while messages pass between it and its leader in both directions. The
//! links between followers matter only for an election, so `probe.rs` tests them on request.

use std::time::Duration;

use breccia_replication::raft::{GroupHealth, Role};

use crate::report::overview::ReplicaOverview;
use crate::report::status::{DAMAGE_PREFIX, ShardRole};
use crate::storage::disk_health::DiskReport;
use crate::storage::local::LocalShard;

/// How many entries a replica may be behind its leader.
const LAG_MAX: u64 = 1_000;
/// How old a replica's data may be. Even a few entries take long to arrive if they are large.
const BEHIND_MAX: Duration = Duration::from_secs(5);

/// The facts that decide whether a shard can rely on a replica.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplicaHealth {
    /// Whether the replica is running, and can sync and apply entries.
    is_working: bool,
    has_damaged_file: bool,
    /// The age of its data or, until it has caught up once, the time since it was opened.
    behind: Duration,
    /// The number of entries that it lacks, if that is known.
    lag: Option<u64>,
}

impl ReplicaHealth {
    /// The health of a replica on this node.
    pub(crate) fn local(local: &LocalShard, disk: &DiskReport) -> Self {
        let (status, data) = (local.group.group_status(), &local.data.health);
        Self {
            is_working: status.role != Role::Stopped
                && status.health == GroupHealth::Running
                && data.quarantined().is_none()
                && !disk.is_hung,
            has_damaged_file: data.damage().is_some(),
            behind: status.behind,
            lag: None,
        }
    }

    /// The health of any replica, according to an overview.
    pub(crate) fn reported(replica: &ReplicaOverview) -> Self {
        let trouble = replica.trouble.as_deref();
        let has_damaged_file = trouble.is_some_and(|it| it.starts_with(DAMAGE_PREFIX));
        Self {
            is_working: replica.role.is_some_and(|role| role != ShardRole::Stopped)
                && (trouble.is_none() || has_damaged_file),
            has_damaged_file,
            behind: Duration::from_millis(replica.behind_millis.unwrap_or(0)),
            lag: replica.lag,
        }
    }

    pub(crate) fn is_recent(self) -> bool {
        self.behind <= BEHIND_MAX
    }

    /// Whether the replica takes part in commits, which it does even with a damaged file.
    pub(crate) fn keeps_up(self) -> bool {
        self.is_working && self.is_recent() && self.lag.is_none_or(|lag| lag <= LAG_MAX)
    }

    pub(crate) fn is_healthy(self) -> bool {
        self.keeps_up() && !self.has_damaged_file
    }
}
