//! Reports maintenance periods, above all those that an operator may have forgotten.

use std::time::Duration;

use breccia_meta::maintenance::{MaintenancePeriod, MaintenanceRecord, MaintenanceScope};
use breccia_types::Timestamp;

use crate::report::doctor::{Finding, Severity, name_of};
use crate::report::overview::{ClusterOverview, NodeOverview};

/// A period counts as forgotten once all of its nodes have been running for this much of it.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(30 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// All nodes are running, because the work is about to begin or has just ended.
    Idle,
    /// A node is down.
    InUse,
    Forgotten,
    /// The period has expired, and a node is down.
    Overrun,
}

pub(super) fn maintenance_findings(
    overview: &ClusterOverview,
    record: &MaintenanceRecord,
    now: Timestamp,
) -> Vec<Finding> {
    let findings = record.recent(now).filter_map(|period| {
        let mut nodes: Vec<_> =
            overview.nodes.iter().filter(|it| period.scope.covers(&it.member)).collect();
        if period.until <= now {
            nodes.retain(|node| record.until(&node.member, now).is_none());
        }
        // `None`, for a node that is down, sorts first.
        let uptime = nodes.iter().map(|it| Some(it.status.as_ref()?.uptime_seconds)).min()?;
        let phase = phase(period, uptime.map(Duration::from_secs), now)?;
        Some(finding(period, nodes.first()?, phase))
    });
    findings.collect()
}

/// `uptime` is the shortest among the period's nodes, or `None` if one of them is down.
fn phase(period: &MaintenancePeriod, uptime: Option<Duration>, now: Timestamp) -> Option<Phase> {
    if period.until <= now {
        return uptime.is_none().then_some(Phase::Overrun);
    }
    let is_old = period.since.saturating_add(FORGOTTEN_AFTER) <= now;
    Some(match uptime {
        None => Phase::InUse,
        Some(uptime) if is_old && uptime >= FORGOTTEN_AFTER => Phase::Forgotten,
        Some(_) => Phase::Idle,
    })
}

/// `node` is any node of the period.
fn finding(period: &MaintenancePeriod, node: &NodeOverview, phase: Phase) -> Finding {
    let (subject, target) = match &period.scope {
        MaintenanceScope::Node(id) => (name_of(node), id.to_string()),
        MaintenanceScope::Zone(zone) => {
            (format!("zone {zone}"), format!("--zone '{}'", zone.replace('\'', r"'\''")))
        }
    };
    let until = jiff::Timestamp::from_microsecond(period.until.as_micros()).unwrap_or_default();
    let active = format!("is in maintenance until {until:.0}");
    let message = match phase {
        Phase::Idle => active,
        Phase::InUse => format!("{active}: its unavailable replicas are not rebuilt"),
        Phase::Forgotten => format!(
            "{active}, but has been running for over {} minutes: a failure would not be repaired",
            FORGOTTEN_AFTER.as_secs() / 60
        ),
        Phase::Overrun => format!(
            "its maintenance expired at {until:.0}: its unavailable replicas can be rebuilt"
        ),
    };
    let advice = if phase == Phase::Overrun {
        format!("if the work continues, run `breccia maintenance start {target} --for 1h`")
    } else {
        format!("when the work is done, run `breccia maintenance end {target}`")
    };
    let severity = if phase == Phase::Idle { Severity::Info } else { Severity::Warning };
    Finding { severity, subject, message, advice }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_forgotten_when_no_node_has_been_down_for_half_an_hour_of_it() {
        let minutes = |count: u64| Duration::from_secs(count * 60);
        let at = |count| Timestamp::default().saturating_add(minutes(count));
        let scope = MaintenanceScope::Zone("a".to_owned());
        let period = MaintenancePeriod { scope, since: at(0), until: at(120) };
        for (now, uptime, expected) in [
            (29, Some(999), Some(Phase::Idle)),
            (30, Some(999), Some(Phase::Forgotten)),
            (90, None, Some(Phase::InUse)),
            (90, Some(29), Some(Phase::Idle)),
            (90, Some(30), Some(Phase::Forgotten)),
            (120, None, Some(Phase::Overrun)),
            (120, Some(60), None),
        ] {
            assert_eq!(phase(&period, uptime.map(minutes), at(now)), expected, "{now} {uptime:?}");
        }
    }
}
