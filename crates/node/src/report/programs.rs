//! The release that each node runs, and whether its services are ready.

use std::time::Duration;

use breccia_ring::Weight;
use breccia_types::NodeId;
use futures::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};

use crate::cluster::control::{Answer, Ask};
use crate::handles::ReportsHandle;
use crate::program;

const RESPONSE_WITHIN: Duration = Duration::from_secs(2);

/// The release and the placement settings of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeDetails {
    /// The node's id.
    pub node: NodeId,
    /// The node's [release](program::release); `None` if the node did not report one.
    pub release: Option<String>,
    /// The node's weight, unless it is the default.
    pub weight: Option<Weight>,
    /// Whether an operator keeps leaders off the node.
    pub has_stepped_down: bool,
}

/// What a node reports about its program.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProgramReport {
    release: String,
}

impl ReportsHandle {
    /// Checks that the program's services accept calls on this node.
    ///
    /// # Errors
    /// The reason why they do not.
    pub fn check_services(&self) -> Result<(), &'static str> {
        self.node.inner.requests.local.services.check_ready()
    }

    /// Whether this node's replica of the meta shard has heard from a leader or a majority lately.
    #[doc(hidden)]
    #[must_use]
    pub fn reaches_majority(&self) -> bool {
        let shards = self.node.inner.shared.shards.load();
        shards.get(&breccia_types::ShardId::META).is_some_and(|meta| meta.is_in_contact())
    }

    /// Returns the details of every node, sorted by id. No permission is checked.
    pub fn node_details(&self) -> BoxFuture<'_, Vec<NodeDetails>> {
        Box::pin(async move {
            let Some(state) = self.node.inner.shared.view.state() else { return Vec::new() };
            let nodes: Vec<_> = state.members.keys().copied().collect();
            let reports = self.program_reports(&nodes).await;
            let details = nodes.into_iter().zip(reports).map(|(node, report)| NodeDetails {
                node,
                release: report.map(|report| report.release),
                weight: state.weight(node).filter(|weight| *weight != Weight::default()),
                has_stepped_down: state.has_stepped_down(node),
            });
            details.collect()
        })
    }

    /// A node that does not respond has no report.
    async fn program_reports(&self, nodes: &[NodeId]) -> Vec<Option<ProgramReport>> {
        let asking: Vec<_> = nodes
            .iter()
            .map(|node| self.node.cluster().ask_node(*node, Ask::Program, RESPONSE_WITHIN))
            .collect();
        let reports = join_all(asking).await.into_iter().map(|answer| match answer {
            Ok(Answer::Program { report }) => Some(report),
            _ => None,
        });
        reports.collect()
    }

    pub(crate) async fn serve_program_report(&self) -> Result<ProgramReport, String> {
        let release = tokio::task::spawn_blocking(program::release).await;
        let release = release.map_err(|error| error.to_string())?;
        Ok(ProgramReport { release })
    }
}
