//! How a member admits a new node.
//!
//! The placement driver drops the old CA once every member signs with the new one. A node that
//! registered with the old CA at that moment would be a member that no other node accepts. Three
//! rules prevent this:
//!
//! - A member admits only a node that signs with the same CA as the member does. The new node
//!   fetches the current keys and retries.
//! - While a member is registering a node, it reports so, and the driver leaves the CA alone.
//! - The driver changes the CA only if no node has registered since it collected the reports.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::{ClusterState, MetaRefusal, MetaReply, MetaWrite};
use breccia_types::{ClusterId, KeysHeld, Member, NodeId, ReplicaId, ShardId};
use parking_lot::Mutex;

use crate::base::keys::Keys;
use crate::base::meta::MetaLog;
use crate::base::view::ClusterView;
use crate::cluster::driver::DriverWaker;

/// How long a member waits for the new node's replica of the meta shard to be placed.
const PLACED_WITHIN: Duration = Duration::from_secs(10);

/// Admits new nodes.
pub(crate) struct Admission {
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) meta: MetaLog,
    pub(crate) waker: DriverWaker,
    pub(crate) keys: Arc<Keys>,
    /// The number of registrations in progress.
    pub(crate) registering: Mutex<usize>,
}

/// Counts as a registration in progress until it is dropped.
struct Registering<'a>(&'a Mutex<usize>);

impl Admission {
    /// Registers a node, and returns the cluster id, the node's replica of the meta shard and the
    /// members. `keys` are the keys that the node holds, if it reports them.
    pub(crate) async fn admit(
        &self,
        member: Member,
        keys: Option<KeysHeld>,
    ) -> Result<(ClusterId, ReplicaId, Vec<Member>), String> {
        let node = member.node;
        let address = member.peer.clone();
        self.register(member, keys).await?;
        self.waker.wake();
        let is_placed = |state: &ClusterState| meta_replica(state, node).is_some();
        if !self.cluster.wait_until(PLACED_WITHIN, is_placed).await {
            return Err(format!(
                "the node's replica of the meta shard has not been placed yet; the cluster must \
                 be able to reach the node at {address}"
            ));
        }
        let state =
            self.cluster.state().ok_or("this node has not received the cluster state yet")?;
        let replica = meta_replica(&state, node)
            .ok_or("the node's replica of the meta shard was removed again")?;
        Ok((state.id, replica, state.members.values().cloned().collect()))
    }

    /// Whether a node may be about to become a member.
    pub(crate) fn is_registering(&self) -> bool {
        *self.registering.lock() > 0
    }

    async fn register(&self, member: Member, keys: Option<KeysHeld>) -> Result<(), String> {
        let node = member.node;
        // Count the registration before comparing keys, so that no report to the placement driver
        // falls between the two.
        let _registering = Registering::begin(&self.registering);
        if self.cluster.member(node).is_none() && keys.is_some_and(|keys| self.outdates(&keys)) {
            return Err("the CA of the cluster changed while the node was joining".to_owned());
        }
        let register = MetaWrite::Register { member };
        match self.meta.change(&register).await.map_err(|error| error.to_string())? {
            MetaReply::Done => Ok(()),
            MetaReply::Refused { refusal: MetaRefusal::StaleIncarnation { known } } => {
                Err(format!(
                    "the cluster already knows a later incarnation ({known}) of {node}: its data \
                     directory was copied"
                ))
            }
            other => Err(format!("unexpected response from the meta shard: {other:?}")),
        }
    }

    /// Whether nodes need a certificate and `keys` sign with a different CA than this node does.
    fn outdates(&self, keys: &KeysHeld) -> bool {
        let state = self.cluster.state();
        let agreed = state.as_ref().and_then(|state| state.authorities.as_ref());
        agreed.is_some_and(|agreed| agreed.is_required)
            && keys.shown != self.keys.used().map(|used| used.signing())
    }
}

impl<'a> Registering<'a> {
    fn begin(count: &'a Mutex<usize>) -> Self {
        *count.lock() += 1;
        Self(count)
    }
}

impl Drop for Registering<'_> {
    fn drop(&mut self) {
        *self.0.lock() -= 1;
    }
}

fn meta_replica(state: &ClusterState, node: NodeId) -> Option<ReplicaId> {
    let place = state.meta_placement.replica_on(ShardId::new(0), node)?;
    Some(place.replica)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::cluster::control::{Answer, Ask};
    use crate::{Node, NodeConfig};

    async fn secured() -> Node {
        let config = NodeConfig { is_secured: true, ..NodeConfig::in_memory() };
        Node::open(config).await.expect("opens")
    }

    async fn wait_until(is_so: impl Fn() -> bool) {
        let began = Instant::now();
        while !is_so() {
            assert!(began.elapsed() < Duration::from_secs(30), "timed out");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Its connection from before the rotation is still open, so TLS does not reject it.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_with_the_keys_from_before_a_rotation_is_not_registered() {
        let node = secured().await;
        let cluster = &node.inner.cluster;
        let before = cluster.keys.told();
        node.access().replace_cluster_keys().await.expect("begins");
        wait_until(|| cluster.keys.told().shown != before.shown).await;
        let member = Member { node: NodeId::new(7), ..cluster.member.borrow().clone() };
        for keys in [before, KeysHeld::default()] {
            let question = Ask::Join { member: member.clone(), keys: Some(keys) };
            let answer = cluster.control.answer(question).await;
            let is_rejected = |reason: &str| reason.contains("CA of the cluster changed");
            assert!(
                matches!(&answer, Answer::NotDone { reason } if is_rejected(reason)),
                "{answer:?}"
            );
            assert_eq!(node.members().len(), 1);
        }
        node.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_rotation_waits_for_a_registration_in_progress() {
        let node = secured().await;
        let cluster = &node.inner.cluster;
        let trusted = || node.access().cluster_keys().expect("keys").agreed.trusted.len();
        let registering = Registering::begin(&cluster.control.admission.registering);
        node.access().replace_cluster_keys().await.expect("begins");
        // Longer than the driver needs for the remaining steps.
        let ended = tokio::time::timeout(Duration::from_secs(3), wait_until(|| trusted() == 1));
        assert!(ended.await.is_err(), "the old CA was dropped");
        drop(registering);
        wait_until(|| trusted() == 1).await;
        node.shutdown().await;
    }
}
