//! Whether a cluster misses a node at the address of a new one.
//!
//! A node whose data directory is lost, or whose disk is not mounted, looks like one that was never
//! there. It must not found a cluster of its own where the others look for it: what it would
//! acknowledge they would never see.

use std::sync::Arc;
use std::time::Duration;

use breccia_transport::tcp::{Config, Misdirected, Timing};
use breccia_transport::{MethodTable, TcpTransport};
use breccia_types::NodeId;
use tokio_util::sync::CancellationToken;

use crate::cluster::join::JoinError;
use crate::cluster::view::ClusterView;
use crate::config::Peering;
use crate::health::NodeHealth;
use crate::open::OpenError;

/// How long the others may take to call: they try again after two seconds at the latest.
const CALLED_WITHIN: Duration = Duration::from_millis(2_500);
const LOOKED_EVERY: Duration = Duration::from_millis(50);

/// Watches a node while it is the only member of its cluster: it may have founded that where others look
/// for another, which were started after it. Then it takes no writes any more.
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

/// Whether others can know an address at which a node is to listen.
pub(crate) fn is_known(peering: &Peering) -> bool {
    !peering.listen.ends_with(":0")
}

/// Listens for a moment at the address of a node that is about to found a cluster.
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
