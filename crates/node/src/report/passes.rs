//! The findings of `doctor` about non-atomic statements and schema changes.

use crate::node::Node;
use crate::passes::{PassKind, PassStatus};
use crate::report::doctor::{Finding, Severity};

pub(super) async fn pass_findings(node: &Node) -> Vec<Finding> {
    node.passes().statuses().await.into_iter().filter_map(finding).collect()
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
