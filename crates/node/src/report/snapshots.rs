//! The metrics and the findings of `doctor` about the snapshots that readers hold.

use std::time::Duration;

use super::doctor::{Finding, Severity, name_of};
use super::overview::ClusterOverview;
use crate::cluster::probe::{Probe, Probes};
use crate::handles::ReportsHandle;

/// The age from which a snapshot is reported.
const OLD_FROM: Duration = Duration::from_mins(15);
/// How long it is reported that a node has ended snapshots.
const ENDED_REPORTED_FOR: Duration = Duration::from_hours(1);

/// The snapshots that a node holds for transactions, queries and exports. Each shard counts
/// separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotMetrics {
    /// The number of snapshots.
    pub held: usize,
    /// The age of the oldest snapshot; zero if there is none.
    pub oldest: Duration,
    /// The number of snapshots that the node has ended to free disk space, since its start.
    pub ended: usize,
}

impl ReportsHandle {
    /// Returns the metrics of the snapshots on this node, whichever node has their readers.
    #[must_use]
    pub fn snapshot_metrics(&self) -> SnapshotMetrics {
        let leases = &self.node.inner.requests.local_reducer.leases;
        let oldest = leases.oldest().unwrap_or_default();
        SnapshotMetrics { held: leases.count(), oldest, ended: leases.ended().count }
    }
}

pub(super) fn snapshot_findings(overview: &ClusterOverview, probes: &Probes) -> Vec<Finding> {
    let mut findings = Vec::from_iter(old_snapshot(probes));
    for node in &overview.nodes {
        let probe = probes.0.get(&node.member.node);
        findings.extend(probe.and_then(|probe| ended_snapshots(name_of(node), probe)));
    }
    findings
}

/// One snapshot usually spans all nodes, so it is reported once.
fn old_snapshot(probes: &Probes) -> Option<Finding> {
    let seconds = probes.0.values().filter_map(|probe| probe.longest_query_seconds).max()?;
    (seconds >= OLD_FROM.as_secs()).then(|| Finding {
        severity: Severity::Warning,
        subject: "cluster".to_owned(),
        message: format!(
            "has held a snapshot for {} minutes, so overwritten and deleted rows keep their disk \
             space",
            seconds / 60
        ),
        advice: "wait if a dump or an export is running; otherwise end the client's open \
                 transaction or cursor, and have it set idle_in_transaction_session_timeout"
            .to_owned(),
    })
}

fn ended_snapshots(subject: String, probe: &Probe) -> Option<Finding> {
    let seconds = probe.snapshots_ended_seconds?;
    (seconds < ENDED_REPORTED_FOR.as_secs()).then(|| Finding {
        severity: Severity::Warning,
        subject,
        message: format!(
            "ended old snapshots {seconds} s ago, because its disk was near the reserve; their \
             readers fail"
        ),
        advice: "free disk space, or shorten long transactions and exports; this finding ends \
                 after an hour"
            .to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use breccia_types::NodeId;

    use super::*;

    #[test]
    fn only_the_oldest_snapshot_is_reported_and_only_if_it_is_old() {
        let finding = |ages: [Option<u64>; 3]| {
            let probe = |longest_query_seconds| Probe { longest_query_seconds, ..Probe::default() };
            old_snapshot(&Probes((1..).map(NodeId::new).zip(ages.map(probe)).collect()))
        };
        assert!(finding([None, Some(899), Some(3)]).is_none());
        let found = finding([Some(900), None, Some(3_600)]).expect("a finding");
        assert!(found.message.contains("for 60 minutes"), "{found:?}");
    }

    #[test]
    fn ended_snapshots_are_reported_for_an_hour() {
        let is_reported = |snapshots_ended_seconds| {
            let probe = Probe { snapshots_ended_seconds, ..Probe::default() };
            ended_snapshots(String::new(), &probe).is_some()
        };
        assert_eq!([None, Some(3_599), Some(3_600)].map(is_reported), [false, true, false]);
    }
}
