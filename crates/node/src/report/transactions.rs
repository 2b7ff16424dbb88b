//! The findings of `doctor` about old transactions and long waits for locks.

use std::time::Duration;

use futures::future::join_all;

use super::doctor::{Finding, Severity, name_of};
use super::overview::ClusterOverview;
use crate::cluster::control::{Answer, Ask};
use crate::node::Node;
use crate::transactions::status::{Overdue, OverdueItem};

/// How long `doctor` waits for the nodes. Other findings report those that do not respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn transaction_findings(node: &Node, overview: &ClusterOverview) -> Vec<Finding> {
    let mut asking = Vec::new();
    for peer in overview.nodes.iter().filter(|peer| peer.status.is_some()) {
        asking.push(node.cluster().ask_node(peer.member.node, Ask::Transactions, RESPONSE_TIMEOUT));
    }
    let mut findings = Vec::new();
    for response in join_all(asking).await {
        if let Ok(Answer::Transactions { overdue }) = response {
            findings.extend(overdue.into_iter().map(|overdue| finding(overview, overdue)));
        }
    }
    findings
}

fn finding(overview: &ClusterOverview, overdue: Overdue) -> Finding {
    let Overdue { shard, count, seconds, oldest } = overdue;
    let others = if count > 1 { format!(" (the oldest of {count})") } else { String::new() };
    let warning = |message, advice| Finding {
        severity: Severity::Warning,
        subject: shard.to_string(),
        message,
        advice,
    };
    match oldest {
        OverdueItem::Part { attempt, coordinator, home } => {
            let known = overview.nodes.iter().find(|node| node.member.node == coordinator);
            let coordinator = known.map_or_else(|| coordinator.to_string(), name_of);
            warning(
                format!(
                    "has had rows locked for {seconds} s by transaction {attempt}{others}, which \
                     {home} decides"
                ),
                format!(
                    "make sure that {home} has a leader and accepts writes, and the locks are \
                     released automatically; if it does, the coordinator on {coordinator} is \
                     still waiting for another shard"
                ),
            )
        }
        OverdueItem::Decision { attempt } => warning(
            format!(
                "committed transaction {attempt}{others} at least {seconds} s ago, but another \
                 shard has not confirmed its part"
            ),
            "make sure that every shard has a leader and accepts writes; queries of its rows \
             fail until then"
                .to_owned(),
        ),
        OverdueItem::Wait => warning(
            format!("has a request{others} that has waited {seconds} s for locked rows"),
            "unless another finding names an old transaction, too many transactions use the same \
             rows; find them with `breccia slow`, and spread the writes over more keys or use \
             merges"
                .to_owned(),
        ),
    }
}
