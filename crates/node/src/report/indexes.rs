//! The findings of `doctor` about the indexes of tables.

use std::time::Duration;

use tokio::time::Instant;

use crate::base::context::RequestContext;
use crate::indexes::{IndexState, IndexStatus};
use crate::node::Node;
use crate::report::doctor::{Finding, Severity};

/// How long `doctor` waits for the shards. Other findings report those that do not respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn index_findings(node: &Node) -> Vec<Finding> {
    let indexes = node.indexes();
    let tables = node.catalog().known_tables();
    let context = RequestContext::current().with_deadline(Instant::now() + RESPONSE_TIMEOUT);
    let statuses = context.scope(indexes.statuses(&tables)).await;
    statuses.into_iter().flatten().filter_map(finding).collect()
}

fn finding(status: IndexStatus) -> Option<Finding> {
    let IndexStatus { table, index, state, problem, is_stalled, .. } = status;
    let condition = match state {
        IndexState::Disabled => "has disabled",
        IndexState::Building if is_stalled => "has paused the build of",
        IndexState::Building | IndexState::Ready => return None,
    };
    let name = index.name;
    Some(Finding {
        severity: Severity::Warning,
        subject: "cluster".to_owned(),
        message: format!("{condition} the index {name} of table {table}, so queries scan instead"),
        advice: format!("{}; or run `breccia index drop {table} {name}`", problem?),
    })
}
