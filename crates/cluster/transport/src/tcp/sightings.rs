//! Tracks the incarnation that was seen of each node, and the connections to it.
//!
//! A node's incarnation increases every time its process starts, so of two incarnations the lower
//! one should have exited. If it is still running, the data directory was copied, and only an
//! operator can decide which copy is the right one. Until then, the higher incarnation is accepted.
//! Two processes with the same incarnation are certainly copies, and the first one seen is
//! accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use breccia_types::{ClusterId, NodeId};
use parking_lot::Mutex;

use crate::transport::Lane;

use super::connection::{CloseReason, Connection, ConnectionSide};
use super::greeting::{Identity, PROTOCOL_VERSION_MIN, Rejection};
use super::handshake::Judge;
use super::limits::NODES_SEEN_MAX;
use super::secure::TlsEvidence;

pub(crate) struct Sightings {
    /// This process.
    own: Mutex<NodeRun>,
    nodes: Mutex<BTreeMap<NodeId, Sighting>>,
    /// The nodes that must never connect again.
    banned: Mutex<BTreeSet<NodeId>>,
    /// The lowest protocol version that peers may use.
    version_min: AtomicU8,
    misdirected: Mutex<Option<Misdirected>>,
}

/// A connection on which a cluster member expected a different node at this node's address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Misdirected {
    /// The member's cluster.
    pub cluster: ClusterId,
    /// The `--join` argument for that cluster: an address, or a placeholder for a token.
    pub join: String,
    /// The node that the member expected.
    pub expected: NodeId,
}

/// One run of a node's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeRun {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) run: u64,
    pub(crate) address: String,
}

struct Sighting {
    seen: NodeRun,
    live: Vec<Arc<Connection>>,
}

/// Validates the peer of one handshake, which was found at the address `found_at`.
pub(crate) struct HandshakeJudge<'a> {
    pub(crate) sightings: &'a Sightings,
    pub(crate) found_at: &'a str,
    /// The peer's TLS evidence, if proof of identity is required.
    pub(crate) asked: Option<RequiredProof<'a>>,
    /// The lowest protocol version to accept.
    pub(crate) version_min: u8,
}

/// The evidence with which a peer must prove its identity.
pub(crate) struct RequiredProof<'a> {
    pub(crate) shown: &'a TlsEvidence,
    /// Whether peers that claim to be members are still exempt, because they may not have learned
    /// of the requirement yet.
    pub(crate) spares_members: bool,
}

impl Judge for HandshakeJudge<'_> {
    fn judge(&self, theirs: &Identity) -> Result<(), Rejection> {
        let found = NodeRun::of(theirs, self.found_at);
        self.sightings.check_not_banned(found.node)?;
        self.sightings.own.lock().admit_self(&found)?;
        let nodes = self.sightings.nodes.lock();
        nodes.get(&found.node).map_or(Ok(()), |sighting| sighting.seen.admit(&found))
    }

    fn judge_proof(&self, theirs: &Identity, ours: Option<ClusterId>) -> Result<(), Rejection> {
        let node = theirs.peer.node;
        let Some(asked) = &self.asked else { return Ok(()) };
        let is_spared = asked.spares_members && theirs.cluster.is_some();
        // A joining node uses the cluster that the peer claims, which the certificate must name.
        let is_proved = |cluster| asked.shown.proves(cluster, (node, theirs.cluster));
        if is_spared || ours.or(theirs.cluster).is_some_and(is_proved) {
            return Ok(());
        }
        Err(Rejection::Unproved { node })
    }

    fn on_misdirected(&self, from: &Identity, expected: NodeId) {
        // This claim is unauthenticated, so it must not stop a node that requires certificates.
        if let Some(cluster) = from.cluster.filter(|_| self.asked.is_none()) {
            let join = NodeRun::of(from, self.found_at).address;
            self.sightings.on_misdirected(Misdirected { cluster, join, expected });
        }
    }

    fn version_min(&self) -> u8 {
        self.version_min
    }
}

impl NodeRun {
    pub(crate) fn of(identity: &Identity, found_at: &str) -> Self {
        let told = &identity.address;
        Self {
            node: identity.peer.node,
            incarnation: identity.peer.incarnation,
            run: identity.run,
            address: if told.is_empty() { found_at.to_owned() } else { told.clone() },
        }
    }

    /// Checks whether `found` may be accepted, given that `self` was seen of the same node.
    fn admit(&self, found: &Self) -> Result<(), Rejection> {
        if found.incarnation < self.incarnation {
            return Err(Rejection::Stale {
                node: found.node,
                incarnation: found.incarnation,
                seen: self.incarnation,
                seen_at: self.address.clone(),
            });
        }
        if found.incarnation == self.incarnation && found.run != self.run {
            return Err(self.twin(found));
        }
        Ok(())
    }

    /// Like `admit`, where `self` is this process. Because this process is running, any other
    /// process of the same node is a copy, regardless of its incarnation.
    fn admit_self(&self, found: &Self) -> Result<(), Rejection> {
        let is_copy = found.node == self.node && found.run != self.run;
        if is_copy { Err(self.twin(found)) } else { Ok(()) }
    }

    fn twin(&self, found: &Self) -> Rejection {
        Rejection::Twin {
            node: found.node,
            incarnation: found.incarnation,
            seen_at: self.address.clone(),
            found_at: found.address.clone(),
        }
    }
}

impl Sightings {
    pub(crate) fn new(own: NodeRun) -> Self {
        let version_min = AtomicU8::new(PROTOCOL_VERSION_MIN);
        Self {
            own: Mutex::new(own),
            nodes: Mutex::default(),
            banned: Mutex::default(),
            version_min,
            misdirected: Mutex::default(),
        }
    }

    pub(crate) fn on_misdirected(&self, call: Misdirected) {
        *self.misdirected.lock() = Some(call);
    }

    pub(crate) fn misdirected(&self) -> Option<Misdirected> {
        self.misdirected.lock().clone()
    }

    /// Bans a node. Returns whether it was not banned before.
    pub(crate) fn ban(&self, node: NodeId) -> bool {
        self.banned.lock().insert(node)
    }

    fn check_not_banned(&self, node: NodeId) -> Result<(), Rejection> {
        if self.banned.lock().contains(&node) { Err(Rejection::Banned { node }) } else { Ok(()) }
    }

    /// Sets the minimum protocol version. Returns whether it has risen.
    pub(crate) fn require_version(&self, version: u8) -> bool {
        self.version_min.swap(version.max(PROTOCOL_VERSION_MIN), Ordering::SeqCst) < version
    }

    pub(crate) fn version_min(&self) -> u8 {
        self.version_min.load(Ordering::SeqCst)
    }

    /// Sets this process's advertised address, once it is known.
    pub(crate) fn set_own_address(&self, address: &str) {
        address.clone_into(&mut self.own.lock().address);
    }

    /// Records a member's connection. Closes the connections of the node's earlier incarnations,
    /// and the connection that the new one replaces.
    pub(crate) fn admit(
        &self,
        found: NodeRun,
        connection: &Arc<Connection>,
    ) -> Result<(), Rejection> {
        // The connection is already registered, so a later ban finds and closes it.
        self.check_not_banned(found.node)?;
        self.own.lock().admit_self(&found)?;
        let mut nodes = self.nodes.lock();
        let mut live = match nodes.get_mut(&found.node) {
            None => {
                make_room(&mut nodes);
                Vec::new()
            }
            Some(sighting) => {
                sighting.seen.admit(&found)?;
                std::mem::take(&mut sighting.live)
            }
        };
        live.retain(|other| {
            let reason = if other.peer.incarnation < found.incarnation {
                CloseReason::Outlived(found.incarnation)
            } else if is_replaced(other, connection) {
                CloseReason::Superseded
            } else {
                return other.end().is_none();
            };
            other.close(reason);
            false
        });
        live.push(Arc::clone(connection));
        nodes.insert(found.node, Sighting { seen: found, live });
        Ok(())
    }

    /// Removes a closed connection. The incarnation of its node stays known.
    pub(crate) fn forget(&self, connection: &Arc<Connection>) {
        let mut nodes = self.nodes.lock();
        if let Some(sighting) = nodes.get_mut(&connection.peer.node) {
            sighting.live.retain(|other| !Arc::ptr_eq(other, connection));
        }
    }
}

/// Whether `new` replaces `old`. A peer opens a new connection on a lane only when it has abandoned
/// the old one or has changed its keys. In the second case, the old connection stays open so that
/// its work in progress can finish.
fn is_replaced(old: &Connection, new: &Connection) -> bool {
    let accepted = |connection: &Connection| -> Option<Lane> {
        matches!(connection.side, ConnectionSide::Accepted(_)).then_some(connection.lane)
    };
    accepted(old).is_some() && accepted(old) == accepted(new) && old.evidence == new.evidence
}

fn make_room(nodes: &mut BTreeMap<NodeId, Sighting>) {
    if nodes.len() < NODES_SEEN_MAX {
        return;
    }
    let idle = nodes.iter().find(|(_, sighting)| sighting.live.is_empty());
    if let Some(node) = idle.map(|(node, _)| *node) {
        nodes.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(incarnation: u64, run: u64) -> NodeRun {
        let address = format!("host:{run}");
        NodeRun { node: NodeId::new(1), incarnation, run, address }
    }

    #[test]
    fn the_higher_incarnation_wins_and_equal_ones_are_copies() {
        let known = seen(5, 50);
        assert_eq!(known.admit(&seen(5, 50)), Ok(()));
        assert_eq!(known.admit(&seen(6, 60)), Ok(()));
        let stale = known.admit(&seen(4, 40)).unwrap_err();
        let told = "n1 was seen at host:50 as incarnation 5; incarnation 4 is outdated, or is \
                    running on a copy of the node's data directory";
        assert_eq!(stale.to_string(), told);
        let twin = known.admit(&seen(5, 51)).unwrap_err();
        let told = "n1 (incarnation 5) is running at both host:50 and host:51: its data \
                    directory was copied";
        assert_eq!(twin.to_string(), told);
    }

    #[test]
    fn another_process_of_this_node_is_a_copy_whatever_its_incarnation() {
        let own = seen(5, 50);
        assert_eq!(own.admit_self(&seen(5, 50)), Ok(()));
        for incarnation in 4..=6 {
            let rejection = own.admit_self(&seen(incarnation, 51));
            assert!(matches!(rejection, Err(Rejection::Twin { .. })), "{rejection:?}");
        }
        let other = NodeRun { node: NodeId::new(2), ..seen(1, 51) };
        assert_eq!(own.admit_self(&other), Ok(()));
    }
}
