//! Reports background tasks that have failed, on this node and on the others.

use std::time::Duration;

use breccia_resources::tasks::TaskMonitor;
use futures::future::join_all;

use crate::cluster::control::{Answer, Ask, ask};
use crate::handles::ReportsHandle;
use crate::report::doctor::{Finding, Severity, name_of};
use crate::{ClusterOverview, NodeOverview};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

impl ReportsHandle {
    /// Describes the first background task that has panicked, if any has. From then on the node is
    /// not ready, and must be restarted. It still serves the requests that do not need that task.
    #[must_use]
    pub fn task_failure(&self) -> Option<&str> {
        self.task_monitor().failure()
    }

    /// The monitor for tasks that other crates run on behalf of this node.
    #[doc(hidden)]
    #[must_use]
    pub fn task_monitor(&self) -> &TaskMonitor {
        &self.node.inner.shared.health.tasks
    }

    pub(super) async fn task_findings(&self, overview: &ClusterOverview) -> Vec<Finding> {
        let reachable = overview.nodes.iter().filter(|node| node.status.is_some());
        let findings = join_all(reachable.map(|node| self.task_finding(node))).await;
        findings.into_iter().flatten().collect()
    }

    async fn task_finding(&self, node: &NodeOverview) -> Option<Finding> {
        let (subject, failure) = if node.member.node == self.node.id() {
            ("node".to_owned(), self.task_failure()?.to_owned())
        } else {
            let transport = self.node.inner.shared.transport.as_ref();
            let response = ask(transport, node.member.node, &Ask::Led, REQUEST_TIMEOUT).await;
            let Ok(Answer::Led { task_failure, .. }) = response else { return None };
            (name_of(node), task_failure?)
        };
        Some(Finding {
            severity: Severity::Critical,
            subject,
            message: format!("is unhealthy: {failure}"),
            advice: "restart the node, and report the bug with the node's log".into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeConfig;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_panic_in_a_task_of_the_node_fails_its_health_before_shutdown() {
        let node = crate::Node::open(NodeConfig::in_memory()).await.expect("opens");
        assert_eq!(node.reports().task_failure(), None);
        node.inner.shared.tasks.spawn("backup-scheduler", async { panic!("overflow") });
        let noticed = async {
            while node.reports().task_failure().is_none() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), noticed).await.expect("the panic is noticed");
        assert!(!node.is_ready());
        let findings = node.reports().doctor().await.expect("findings");
        let expected = "is unhealthy: the background task `backup-scheduler` panicked: overflow";
        assert_eq!((findings[0].severity, &*findings[0].message), (Severity::Critical, expected));
        node.shutdown().await;
    }
}
