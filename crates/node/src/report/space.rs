//! The findings of `doctor` about copies that wait for disk space.

use std::time::Duration;

use breccia_types::ShardId;

use crate::cluster::control::{Answer, Ask};
use crate::cluster::driver::shortages::SpaceShortage;
use crate::node::Node;
use crate::report::doctor::{Finding, Severity};

/// How long the leader of the meta shard may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the placement driver what does not fit.
pub(super) async fn space_findings(node: &Node) -> Vec<Finding> {
    let Some(leader) = node.leader(ShardId::META) else { return Vec::new() };
    let answer = node.cluster().ask_node(leader, Ask::Shortages, RESPONSE_TIMEOUT).await;
    let Ok(Answer::Shortages { shortages }) = answer else { return Vec::new() };
    let finding = |SpaceShortage { is_degraded, message, advice }| {
        let severity = if is_degraded { Severity::Critical } else { Severity::Warning };
        Finding { severity, subject: "cluster".to_owned(), message, advice }
    };
    shortages.into_iter().map(finding).collect()
}
