//! Detects an existing cluster that expects one of its members at the address of a new node.
//!
//! A node whose data directory is lost, or whose disk is not mounted, looks like a new node. It
//! must not bootstrap its own cluster at the address where the others expect it, because they would
//! never see the writes that it acknowledges.

use std::sync::Arc;
use std::time::Duration;

use breccia_transport::tcp::{Config, Misdirected, Timing};
use breccia_transport::{MethodTable, TcpTransport};
use breccia_types::NodeId;
use tokio_util::sync::CancellationToken;

use crate::base::view::ClusterView;
use crate::cluster::join::JoinError;
use crate::config::Peering;
use crate::open::OpenError;
use crate::storage::health::NodeHealth;

/// How long to wait for a connection from an existing cluster. Nodes reconnect at least every two
/// seconds.
const CALLED_WITHIN: Duration = Duration::from_millis(2_500);
const LOOKED_EVERY: Duration = Duration::from_millis(50);

/// Watches for connections from another cluster while this node is the only member of its own. The
/// nodes of that cluster may have been down when this node bootstrapped. If they connect, this node
/// rejects all further writes.
pub(crate) async fn watch_while_alone(
    network: TcpTransport,
    cluster: Arc<ClusterView>,
    health: Arc<NodeHealth>,
    stop: CancellationToken,
) {
    let is_alone = || cluster.state().is_none_or(|state| state.members.len() == 1);
    while is_alone() {
        if let Some(call) = network.misdirected() {
            return health.fail(missed(call).to_string());
        }
        if stop.run_until_cancelled(tokio::time::sleep(LOOKED_EVERY)).await.is_none() {
            return;
        }
    }
}

fn missed(Misdirected { cluster, join, expected }: Misdirected) -> JoinError {
    JoinError::Missed { cluster, address: join, expected }
}

/// Whether other nodes can know the listen address in advance, which requires a fixed port.
pub(crate) fn is_known(peering: &Peering) -> bool {
    !peering.listen.ends_with(":0")
}

/// Listens briefly before a node bootstraps a cluster, and fails if an existing cluster connects.
pub(crate) async fn check_not_missed(peering: &Peering, node: NodeId) -> Result<(), OpenError> {
    let (address, timing) = (String::new(), Timing::default());
    let transport =
        TcpTransport::new(Config { node, incarnation: 0, cluster: None, address, timing });
    let listener = transport.listen(&peering.listen, Arc::new(MethodTable::new())).await?;
    let called = async {
        loop {
            if let Some(call) = transport.misdirected() {
                return call;
            }
            tokio::time::sleep(LOOKED_EVERY).await;
        }
    };
    let call = tokio::select! {
        () = listener.run() => None,
        call = tokio::time::timeout(CALLED_WITHIN, called) => call.ok(),
    };
    transport.shutdown(Duration::ZERO).await;
    match call {
        None => Ok(()),
        Some(call) => Err(missed(call).into()),
    }
}
