//! Keeps the transport's addresses of other nodes current, and registers this node's own addresses
//! and weight in the meta shard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use breccia_membership::View;
use breccia_meta::{ClusterState, MetaRefusal, MetaReply, MetaWrite};
use breccia_ring::Weight;
use breccia_transport::tcp::Peers;
use breccia_types::{Member, NodeId};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::base::meta::MetaLog;
use crate::base::view::ClusterView;
use crate::cluster::membership::{Views, address_of};
use crate::storage::health::NodeHealth;

/// The pause before a failed registration is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Updates the transport's address book from the cluster state and from gossip, until stopped.
pub(crate) async fn follow_addresses(
    node: NodeId,
    cluster: Arc<ClusterView>,
    peers: Peers,
    mut views: Option<Views>,
    stop: CancellationToken,
) {
    let mut changes = cluster.changes();
    let mut members = BTreeSet::new();
    loop {
        if let Some(state) = cluster.state() {
            let view = views.as_ref().map(|views| Arc::clone(&views.borrow()));
            set_addresses(node, &state, view.as_deref(), &peers);
            state.banned.keys().for_each(|banned| peers.ban(*banned));
            let present: BTreeSet<_> = state.members.keys().copied().collect();
            // Remove only former members: an unknown peer may be a member that has just joined.
            members.difference(&present).for_each(|gone| peers.remove(*gone));
            members = present;
        }
        let seen = async {
            let ended = match &mut views {
                Some(views) => views.changed().await.is_err(),
                None => true,
            };
            if ended {
                std::future::pending::<()>().await;
            }
        };
        let next = async {
            tokio::select! {
                changed = changes.changed() => changed.is_ok(),
                () = seen => true,
            }
        };
        if stop.run_until_cancelled(next).await != Some(true) {
            return;
        }
    }
}

/// Gives the transport the address of every member, and of any other node known from gossip.
pub(crate) fn set_addresses(
    node: NodeId,
    state: &ClusterState,
    view: Option<&View>,
    peers: &Peers,
) {
    for member in state.members.values().filter(|member| member.node != node) {
        let address = address_of(member, view);
        if !address.is_empty() && peers.address(member.node).as_ref() != Some(&address) {
            peers.set(member.node, address);
        }
    }
    for (other, seen) in view.into_iter().flat_map(|view| &view.members) {
        if *other != node && !state.members.contains_key(other) && peers.address(*other).is_none() {
            peers.set(*other, seen.info.peer_addr.to_string());
        }
    }
}

/// Registers this node's incarnation and addresses in the meta shard, and again whenever they
/// change, until stopped.
pub(crate) async fn register(
    mut own: watch::Receiver<Member>,
    meta: MetaLog,
    health: Arc<NodeHealth>,
    stop: CancellationToken,
) {
    loop {
        let member = own.borrow_and_update().clone();
        let registering = register_once(&meta, member, &health);
        let Some(is_done) = stop.run_until_cancelled(registering).await else { return };
        let next = async {
            if is_done {
                return own.changed().await.is_ok();
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            true
        };
        if stop.run_until_cancelled(next).await != Some(true) {
            return;
        }
    }
}

/// Returns whether the registration is finished: it succeeded or was rejected permanently.
async fn register_once(meta: &MetaLog, member: Member, health: &NodeHealth) -> bool {
    let is_as_known = |known: Member| Member { status: member.status, ..known } == member;
    if meta.cluster.member(member.node).is_some_and(is_as_known) {
        return true;
    }
    let incarnation = member.incarnation;
    match meta.change(&MetaWrite::Register { member }).await {
        Ok(MetaReply::Refused { refusal: MetaRefusal::StaleIncarnation { known } }) => {
            health.fail(format!(
                "this is incarnation {incarnation} of the node, but the cluster knows incarnation \
                 {known}: the data directory is a copy or was restored from one; start this node \
                 with an empty data directory and --join"
            ));
            true
        }
        Ok(_) => true,
        Err(error) => {
            tracing::debug!(%error, "cannot register this node with the cluster; will retry");
            false
        }
    }
}

/// Records this node's weight in the meta shard whenever it differs, until stopped.
pub(crate) async fn report_weight(
    node: NodeId,
    weight: Weight,
    meta: MetaLog,
    stop: CancellationToken,
) {
    let is_due = |state: &ClusterState| {
        // A restore waits for every weight, including the default, before it places the shards.
        let default = state.pending_restore().is_none().then(Weight::default);
        state.members.contains_key(&node) && state.weight(node).or(default) != Some(weight)
    };
    let reporting = async {
        while meta.cluster.wait_until(Duration::MAX, is_due).await {
            if let Err(error) =
                meta.change(&MetaWrite::SetWeight { node, weight: weight.get() }).await
            {
                tracing::debug!(%error, "cannot record this node's weight; will retry");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };
    stop.run_until_cancelled(reporting).await;
}
