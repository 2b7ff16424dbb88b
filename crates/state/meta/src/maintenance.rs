//! The periods during which the replicas of a silent node are not rebuilt.

use std::fmt;
use std::time::Duration;

use breccia_types::{Member, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// How long an expired period is kept, so that `doctor` can explain why a rebuild has begun.
const KEPT_AFTER_EXPIRY: Duration = Duration::from_secs(24 * 60 * 60);

/// The maintenance periods of a cluster, at most one for each scope.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceRecord {
    periods: Vec<MaintenancePeriod>,
}

/// A time during which nodes may be down without being replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenancePeriod {
    /// The nodes that may be down.
    pub scope: MaintenanceScope,
    /// When the period was declared or last changed.
    pub since: Timestamp,
    /// When the period expires.
    pub until: Timestamp,
}

/// The nodes to which a maintenance period applies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MaintenanceScope {
    /// One node.
    Node(NodeId),
    /// Every node of a zone, including those that join it during the period.
    Zone(String),
}

impl MaintenanceRecord {
    /// Returns when the last active period that applies to a member expires.
    #[must_use]
    pub fn until(&self, member: &Member, now: Timestamp) -> Option<Timestamp> {
        self.active(now).filter(|it| it.scope.covers(member)).map(|it| it.until).max()
    }

    /// Returns the periods that have not expired, the oldest first.
    pub fn active(&self, now: Timestamp) -> impl Iterator<Item = &MaintenancePeriod> {
        self.periods.iter().filter(move |period| now < period.until)
    }

    /// Returns the periods that are active, or have expired within the last day.
    pub fn recent(&self, now: Timestamp) -> impl Iterator<Item = &MaintenancePeriod> {
        self.active(now.saturating_sub(KEPT_AFTER_EXPIRY))
    }

    /// Replaces the period of a scope with one that begins at `now` or, without `seconds`, ends it.
    pub fn set(&mut self, scope: MaintenanceScope, seconds: Option<u64>, now: Timestamp) {
        self.periods = self.recent(now).filter(|it| it.scope != scope).cloned().collect();
        if let Some(seconds) = seconds {
            let until = now.saturating_add(Duration::from_secs(seconds));
            self.periods.push(MaintenancePeriod { scope, since: now, until });
        }
    }
}

impl MaintenanceScope {
    /// Whether a member is in this scope.
    #[must_use]
    pub fn covers(&self, member: &Member) -> bool {
        match self {
            Self::Node(node) => *node == member.node,
            Self::Zone(zone) => *zone == member.zone,
        }
    }
}

impl fmt::Display for MaintenanceScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Zone(zone) => write!(f, "zone {zone}"),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::{MetaWrite, decode, encode};

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_micros(seconds * 1_000_000)
    }

    fn zone() -> MaintenanceScope {
        MaintenanceScope::Zone("a".to_owned())
    }

    fn record() -> MaintenanceRecord {
        let mut record = MaintenanceRecord::default();
        record.set(zone(), Some(5), at(0));
        record.set(MaintenanceScope::Node(NodeId::new(1)), Some(9), at(0));
        record
    }

    #[test]
    fn a_node_is_in_maintenance_until_its_own_period_and_that_of_its_zone_have_expired() {
        for (node, zone, now, until) in [
            (1, "a", 0, Some(9)),
            (2, "a", 4, Some(5)),
            (2, "a", 5, None),
            (1, "", 8, Some(9)),
            (2, "b", 0, None),
        ] {
            let member = Member { node: NodeId::new(node), zone: zone.into(), ..Member::default() };
            assert_eq!(record().until(&member, at(now)), until.map(at), "{member:?} at {now}");
        }
    }

    #[test]
    fn a_change_replaces_the_period_of_its_scope_and_drops_old_ones() {
        let mut record = record();
        record.set(zone(), Some(1), at(1));
        assert_eq!(Vec::from_iter(record.active(at(1)).map(|it| it.until)), [at(9), at(2)]);
        record.set(zone(), None, at(100_000));
        assert_eq!(record, MaintenanceRecord::default());
    }

    #[test]
    fn the_record_and_the_command_have_stable_formats() {
        let stored = b"\x01{\"periods\":[\
            {\"scope\":{\"zone\":\"a\"},\"since\":0,\"until\":5000000},\
            {\"scope\":{\"node\":1},\"since\":0,\"until\":9000000}]}";
        assert_eq!(decode(stored), Ok(record()));
        let command = encode(&MetaWrite::SetMaintenance { scope: zone(), seconds: Some(5) });
        let logged = b"\x01{\"op\":\"set_maintenance\",\"scope\":{\"zone\":\"a\"},\"seconds\":5}";
        assert_eq!(command, logged[..]);
    }
}
