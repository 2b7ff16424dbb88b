//! The findings of `doctor` about non-atomic statements and schema changes.

use breccia_meta::rules::typed::is_private;
use breccia_shard::passes::PassEnd;

use crate::node::Node;
use crate::passes::{PassKind, PassStatus};
use crate::report::doctor::{Finding, Severity};

pub(super) async fn pass_findings(node: &Node) -> Vec<Finding> {
    let statuses = node.passes().statuses().await;
    let mut findings = Vec::new();
    if let Some(state) = node.inner.shared.view.state() {
        for table in state.tables.values().filter(|table| !is_private(&table.name)) {
            let Some(failed) = state.rules.failed_claim(table.id) else { continue };
            // A verification that was canceled or interrupted only needs to be repeated.
            let end = failed.result.as_ref().map(|result| &result.end);
            if matches!(end, Some(PassEnd::Failed(_))) {
                let status = statuses.iter().find(|status| status.id == failed.origin.id);
                findings.extend(status.map(failed_verification));
            }
        }
    }
    findings.extend(statuses.into_iter().filter_map(finding));
    findings
}

fn failed_verification(status: &PassStatus) -> Finding {
    let PassStatus { id, table, .. } = status;
    Finding {
        severity: Severity::Critical,
        subject: "cluster".to_owned(),
        message: format!(
            "accepts no new unique values in table {table}, because pass {id} could not verify \
             its constraints"
        ),
        advice: "correct the row that `breccia sql --passes` names and any others like it, or \
                 drop the constraint; the verification is repeated automatically"
            .to_owned(),
    }
}

fn finding(status: PassStatus) -> Option<Finding> {
    let PassStatus { id, table, kind, problem, .. } = status;
    let mut advice = problem?;
    if kind != PassKind::Rewrite {
        advice = format!("{advice}; to stop the pass, run `breccia sql --cancel {id}`");
    }
    Some(Finding {
        severity: Severity::Warning,
        subject: "cluster".to_owned(),
        message: format!("has paused pass {id} ({}) of table {table}", kind.name()),
        advice,
    })
}
