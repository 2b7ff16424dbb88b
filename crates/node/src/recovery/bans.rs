//! The nodes that this node has banned, which may include itself.
//!
//! A survivor stores a ban in its own data directory before any shard continues without the lost
//! nodes. The meta shard records the ban afterward, for nodes that join later.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use breccia_store::{Engine, StoreError};
use breccia_transport::TcpTransport;
use breccia_transport::tcp::Rejection;
use breccia_types::NodeId;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Survivor;
use crate::storage::health::NodeHealth;
use crate::storage::replicas::{HoldError, LocalReplicas};

/// The name of the node's record of its bans: a JSON array of node ids.
const RECORD: &str = "banned";
/// How often a node checks whether another node has rejected it as banned.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Serializes updates of the record. Bans are rare enough for all nodes of a process to share it.
static UPDATING: Mutex<()> = Mutex::new(());

/// Reads the bans from the node's record. Blocks.
pub(crate) fn read(engine: &dyn Engine) -> Result<BTreeSet<NodeId>, StoreError> {
    let Some(stored) = engine.get_node_record(RECORD)? else { return Ok(BTreeSet::new()) };
    serde_json::from_slice(&stored).map_err(|_| StoreError::UnknownFormat {
        what: RECORD,
        found: 0,
        known: 1,
    })
}

/// Adds nodes to the record, durably.
pub(crate) async fn store(engine: &Arc<dyn Engine>, nodes: Vec<NodeId>) -> Result<(), HoldError> {
    let engine = Arc::clone(engine);
    let storing = tokio::task::spawn_blocking(move || {
        let _updating = UPDATING.lock();
        let mut banned = read(engine.as_ref())?;
        banned.extend(nodes);
        // A set of numbers can always be serialized.
        engine.put_node_record(RECORD, &serde_json::to_vec(&banned).unwrap_or_default())
    });
    Ok(storing.await??)
}

/// Whether another member has recently rejected this node as banned.
pub(crate) fn is_rejected(network: &TcpTransport, node: NodeId) -> bool {
    let rejected = network.status().rejected;
    rejected.iter().any(|connection| connection.rejection == Rejection::Banned { node })
}

/// Takes this node out of service for good if it learns that it was declared lost. Otherwise it
/// could form a majority with other lost nodes, and serve data that the cluster has moved on from.
pub(crate) async fn stop_if_banned(
    network: TcpTransport,
    replicas: Arc<LocalReplicas>,
    health: Arc<NodeHealth>,
    stop: CancellationToken,
) {
    let node = replicas.node;
    while !is_rejected(&network, node) {
        if stop.run_until_cancelled(tokio::time::sleep(CHECK_EVERY)).await.is_none() {
            return;
        }
    }
    health.ban(Rejection::Banned { node }.to_string());
    replicas.groups.close().await;
    if let Err(error) = store(&replicas.engine, vec![node]).await {
        tracing::error!(%error, "cannot record that this node is banned; do not start it again");
    }
}

impl Survivor {
    /// Bans nodes on this node.
    pub(super) async fn ban(&self, nodes: Vec<NodeId>) -> Result<(), HoldError> {
        store(&self.replicas.engine, nodes.clone()).await?;
        if let Some(network) = &self.network {
            nodes.iter().for_each(|node| network.peers().ban(*node));
        }
        tracing::warn!(?nodes, "banned nodes that were declared lost");
        // Last, because a survey reports the ban as soon as it is in the view.
        self.replicas.cluster.add_bans(nodes);
        Ok(())
    }
}
