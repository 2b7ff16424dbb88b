//! Reports settings that an operator may have forgotten.

use breccia_meta::ClusterState;

use crate::report::doctor::{Finding, Severity, name_of};
use crate::report::overview::ClusterOverview;

pub(super) fn setting_findings(overview: &ClusterOverview, state: &ClusterState) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in overview.nodes.iter().filter(|node| state.has_stepped_down(node.member.node)) {
        findings.push(Finding {
            severity: Severity::Info,
            subject: name_of(node),
            message: "has stepped down: it leads only shards that no other node can lead".into(),
            advice: format!("to end that, run `breccia step-down --undo {}`", node.member.peer),
        });
    }
    if overview.replicas_wanted < 3 && overview.nodes.len() >= 3 {
        findings.push(Finding {
            severity: Severity::Warning,
            subject: "cluster".into(),
            message: format!(
                "has `replicas` set to {}: the loss of one node can lose writes",
                overview.replicas_wanted
            ),
            advice: "unless the data can be recreated, run `breccia replicas 3`".into(),
        });
    }
    findings
}
