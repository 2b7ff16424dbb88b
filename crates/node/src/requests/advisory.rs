//! Gives advisory locks the node's rows, members and connections.

use std::sync::Arc;
use std::time::Duration;

use breccia_types::connection::Signal;
use breccia_types::kv::Row;
use breccia_types::{NodeId, RequestError, Table};
use futures::future::{BoxFuture, FutureExt};

use crate::Identity;
use crate::cluster::control::{Answer, Ask};
use crate::node::Node;
use crate::transactions::Handle;
use crate::transactions::advisory::{AdvisoryLocks, ClaimState, Host, LockHost, Probe};

struct NodeHost(Node);

impl AdvisoryLocks {
    /// Creates an empty set of locks.
    #[must_use]
    pub fn new(node: &Node) -> Self {
        Self::on(host(node))
    }
}

pub(crate) fn host(node: &Node) -> Host {
    Arc::new(NodeHost(node.asked_by(Identity::Internal)))
}

impl LockHost for NodeHost {
    fn id(&self) -> NodeId {
        self.0.id()
    }

    fn handle(&self) -> &Handle {
        &self.0.inner.transactions
    }

    fn members(&self) -> Vec<NodeId> {
        self.0.members().into_iter().map(|member| member.node).collect()
    }

    fn is_closing(&self) -> bool {
        self.0.is_closing()
    }

    fn check_available(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        self.0.cluster().check_sql_available().boxed()
    }

    fn get<'a>(
        &'a self,
        table: &'a Table,
        key: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<Row>, RequestError>> {
        Box::pin(self.0.get(table, key))
    }

    fn probe(
        &self,
        to: NodeId,
        probe: Probe,
        within: Duration,
    ) -> BoxFuture<'_, Option<ClaimState>> {
        Box::pin(async move {
            match self.0.cluster().ask_node(to, Ask::Claim { probe }, within).await {
                Ok(Answer::Claim { state }) => Some(state),
                _ => None,
            }
        })
    }

    fn evict(&self, process_id: i32) {
        if let Some(connections) = self.0.local_connections() {
            connections.signal(process_id, Signal::Evict);
        }
    }
}
