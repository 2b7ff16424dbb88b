//! The findings of `doctor` about the stored calls and the indexes of services.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};

use super::backlog::{Backlog, ShardBacklog};
use super::doctor::{Finding, Severity};
use super::methods::MethodFaults;
use super::overdue::OverdueCall;
use super::overview::ClusterOverview;
use crate::IndexProgress;
use crate::cluster::control::{Answer, Ask};
use crate::handles::ReportsHandle;

/// How long a node or a shard may take to respond.
const RESPONSE_WITHIN: Duration = Duration::from_secs(2);

impl ReportsHandle {
    /// Checks the shards whose leaders respond. Other findings report the remaining ones.
    pub(super) async fn service_findings(&self, overview: &ClusterOverview) -> Vec<Finding> {
        let nodes: Vec<_> = overview.nodes.iter().filter(|node| node.status.is_some()).collect();
        let asking: Vec<_> = nodes
            .iter()
            .map(|it| self.node.cluster().ask_node(it.member.node, Ask::Backlog, RESPONSE_WITHIN))
            .collect();
        let (answers, indexes) =
            join(join_all(asking), self.node.services().index_progress(RESPONSE_WITHIN)).await;
        // Two nodes report the same shard if its leader has just changed.
        let mut reported = BTreeMap::new();
        let mut faults = MethodFaults::default();
        for (node, answer) in nodes.iter().zip(answers) {
            if let Ok(Answer::Backlog { shards, methods }) = answer {
                faults.add(&node.member.peer, &methods);
                reported.extend(shards.into_iter().map(|it| (it.shard, it)));
            }
        }
        let backlog = reported.values().map(|shard| shard.backlog).sum();
        let state = self.node.inner.shared.view.state();
        let has_services = state.is_some_and(|state| !state.schemas.is_empty());
        let mut findings = call_findings(&backlog);
        findings.extend(faults.faults.into_iter().map(|fault| fault.finding));
        findings.extend(hold_finding(&backlog, has_services));
        findings.extend(reported.values().filter_map(overdue_finding));
        findings.extend(indexes.iter().filter_map(index_finding));
        findings
    }
}

fn call_findings(backlog: &Backlog) -> Vec<Finding> {
    let kinds = [
        (
            backlog.dead,
            ("dead letter", "dead letters"),
            ": a rejected call without `or_else` is kept until an operator acts",
            "list them with `breccia calls --dead`, then run `breccia calls retry` or `breccia \
             calls drop`",
        ),
        (
            backlog.parked,
            ("parked call", "parked calls"),
            ": a call that has crashed or failed for too long is no longer retried, and a parked \
             send delays later sends between the same keys",
            "list them with `breccia calls --dead`, fix the cause, then run `breccia calls retry`",
        ),
        (
            backlog.failing,
            ("failing call", "failing calls"),
            ", which will be retried",
            "list the errors with `breccia calls --state failing`",
        ),
    ];
    let present = kinds.into_iter().filter(|(count, ..)| *count > 0);
    let findings = present.map(|(count, (one, many), meaning, advice)| Finding {
        severity: Severity::Warning,
        subject: "cluster".into(),
        message: format!("has {count} {}{meaning}", if count == 1 { one } else { many }),
        advice: advice.into(),
    });
    findings.collect()
}

/// Reports held effects. Every restored cluster holds them, but that matters only with services.
fn hold_finding(backlog: &Backlog, has_services: bool) -> Option<Finding> {
    let waiting = backlog.held_effects;
    (waiting > 0 || (backlog.held_shards > 0 && has_services)).then(|| Finding {
        severity: if waiting > 0 { Severity::Warning } else { Severity::Info },
        subject: "cluster".into(),
        message: format!(
            "was restored from a backup and holds the effects of its services: {waiting} waiting"
        ),
        advice:
            "if this cluster replaces the original, and the original has stopped, run `breccia \
                 calls resume`; do not run it after a trial restore"
                .into(),
    })
}

fn overdue_finding(shard: &ShardBacklog) -> Option<Finding> {
    let OverdueCall { service, method, late_seconds } = shard.overdue.as_ref()?;
    Some(Finding {
        severity: Severity::Warning,
        subject: shard.shard.to_string(),
        message: format!("a scheduled call of {service}/{method} is {late_seconds} s overdue"),
        advice: "run `breccia calls` to see whether it fails; if not, check that the shard of its \
                 key is available and not overloaded"
            .into(),
    })
}

fn index_finding(index: &IndexProgress) -> Option<Finding> {
    let needs_operator = index.problem.is_some() || !index.is_readable;
    (index.shards_building + index.shards_stale > 0).then(|| Finding {
        severity: if needs_operator { Severity::Warning } else { Severity::Info },
        subject: "cluster".into(),
        message: index.to_string(),
        advice: index.remedy(),
    })
}
