//! Decides where a request runs. The decision is pure: all of its inputs are arguments.
//!
//! A request starts at the node that received it from the client. That node sends it to the node
//! that it believes to be the leader. A receiver that is not the leader responds with the leader's
//! id, and the first node records it and tries again. The first node asks another replica to relay
//! the request only if it cannot reach the leader itself. A relayed request carries the list of
//! nodes that it has visited and never visits one twice, and each relaying node decrements its
//! remaining hops. Inconsistent views therefore cost a few messages, but never cause a loop.

use std::time::Duration;

use breccia_ring::{ReplicaPlace, Role};
use breccia_types::limits::FORWARD_HOPS_MAX;
use breccia_types::{Epoch, NodeId};

/// The writes that a read must observe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Consistency {
    /// The read observes every write that was acknowledged before it started. The leader may rely
    /// on its lease.
    Linearizable,
    /// Like [`Consistency::Linearizable`], but without relying on clocks: the leader confirms its
    /// leadership with a majority.
    Strict,
    /// The read observes every write that was acknowledged more than `max` before it started. Any
    /// replica that has those writes can serve it.
    Stale {
        /// The maximum staleness of the response.
        max: Duration,
    },
}

impl Consistency {
    pub(crate) const fn is_stale(self) -> bool {
        matches!(self, Self::Stale { .. })
    }
}

/// This node's role in a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LocalRole {
    /// This node orders the shard's writes.
    Leader,
    /// This node has a replica, but is not the leader.
    Follower {
        /// The leader, as far as the replica knows.
        leader: Option<NodeId>,
    },
    /// This node has no replica.
    Absent,
}

/// The most recently reported leader of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Hint {
    /// The leader.
    pub leader: NodeId,
    /// The placement epoch of the node that reported the leader.
    pub epoch: Epoch,
}

/// This node's knowledge of a shard.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// This node.
    pub node: NodeId,
    /// This node's role in the shard.
    pub role: LocalRole,
    /// The epoch of the placement.
    pub epoch: Epoch,
    /// The shard's replicas in the placement.
    pub replicas: &'a [ReplicaPlace],
    /// The most recently reported leader of the shard.
    pub hint: Option<Hint>,
    /// Nodes that are believed to be unreachable.
    pub suspects: &'a [NodeId],
    /// Nodes that have already been tried without success in this round.
    pub tried: &'a [NodeId],
    /// A random number that breaks ties between equally good nodes.
    pub draw: usize,
}

/// The origin of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Journey {
    /// A client sent the request.
    Starts,
    /// Another node forwarded the request.
    Forwarded {
        /// The number of further nodes to which the request may be relayed.
        hops_left: u8,
        /// The nodes that the request has passed through, ending with the sender.
        visited: Vec<NodeId>,
    },
}

/// The next destination of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Route {
    /// The request runs on this node.
    Here,
    /// The request is forwarded to another node.
    Forward {
        /// The receiving node.
        to: NodeId,
        /// The number of further nodes to which the receiver may relay the request.
        hops_left: u8,
    },
    /// The request cannot be sent anywhere at the moment.
    Refuse(Reason),
}

/// Why a request cannot be sent anywhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Reason {
    /// No replica of the shard is known.
    Unplaced,
    /// All candidate nodes have been tried in this round.
    Exhausted,
    /// This node can neither serve nor relay the request, and reports the leader to the sender.
    NotHere,
}

/// Whether a node in this role serves requests of this consistency itself.
#[must_use]
pub const fn serves(role: LocalRole, wanted: Consistency) -> bool {
    matches!(
        (role, wanted),
        (LocalRole::Leader, _) | (LocalRole::Follower { .. }, Consistency::Stale { .. })
    )
}

/// Decides where a request with the consistency `wanted` goes. Writes use
/// [`Consistency::Linearizable`].
#[must_use]
pub fn decide(view: &View<'_>, journey: &Journey, wanted: Consistency) -> Route {
    if serves(view.role, wanted) && !view.tried.contains(&view.node) {
        return Route::Here;
    }
    match (journey, wanted) {
        (Journey::Starts, Consistency::Stale { .. }) => view.any_replica(),
        (Journey::Starts, _) => view.search(),
        (Journey::Forwarded { .. }, Consistency::Stale { .. }) => Route::Refuse(Reason::NotHere),
        (Journey::Forwarded { hops_left, visited }, _) => view.onward(*hops_left, visited),
    }
}

impl View<'_> {
    /// The nodes that may be the shard's leader, most likely first.
    pub fn believed_leaders(&self) -> impl Iterator<Item = NodeId> {
        let own = match self.role {
            LocalRole::Leader => Some(self.node),
            LocalRole::Follower { leader } => leader,
            LocalRole::Absent => None,
        };
        let is_credible = |hint: &Hint| {
            hint.epoch >= self.epoch || self.replicas.iter().any(|place| place.node == hint.leader)
        };
        let told = self.hint.filter(is_credible).map(|hint| hint.leader);
        own.into_iter().chain(told)
    }

    /// The leader to which a client may be redirected. Returns `None` if the leader is not certain
    /// enough, in which case this node should forward the client's requests. `shown` is a node that
    /// has recently confirmed its leadership, and `hears_leader` says whether the local replica is
    /// in contact with the leader that it names.
    ///
    /// A client that is redirected to an unreachable node only gets an error, and returns to this
    /// node. Reports from third nodes are therefore ignored here, which also prevents two nodes
    /// with outdated information from redirecting a client back and forth.
    pub fn certain_leader(&self, shown: Option<NodeId>, hears_leader: bool) -> Option<NodeId> {
        let told = match self.role {
            LocalRole::Leader => return Some(self.node),
            LocalRole::Follower { leader } => leader.filter(|_| hears_leader),
            LocalRole::Absent => None,
        };
        // If this node were the leader, its role would say so.
        let mut leaders = told.into_iter().chain(shown).filter(|leader| *leader != self.node);
        leaders.find(|leader| !self.suspects.contains(leader))
    }

    fn search(&self) -> Route {
        let mut others = self.believed_leaders().filter(|leader| *leader != self.node);
        if let Some(to) = others.find(|leader| self.is_fresh(*leader)) {
            return Route::Forward { to, hops_left: 0 };
        }
        let is_cut_off = self
            .believed_leaders()
            .any(|leader| leader != self.node && self.suspects.contains(&leader));
        let hops_left = if is_cut_off { FORWARD_HOPS_MAX - 1 } else { 0 };
        let others = self.others(Role::Voter).filter(|node| self.is_fresh(*node));
        match pick(others, self.draw) {
            Some(to) => Route::Forward { to, hops_left },
            None => self.as_a_last_resort(),
        }
    }

    fn any_replica(&self) -> Route {
        let fresh = |role| self.others(role).filter(|node| self.is_fresh(*node));
        let to =
            pick(fresh(Role::Voter), self.draw).or_else(|| pick(fresh(Role::Learner), self.draw));
        match to {
            Some(to) => Route::Forward { to, hops_left: 0 },
            None => self.as_a_last_resort(),
        }
    }

    /// Relays a forwarded request to the leader or not at all, because a search by every node on
    /// the path would multiply the messages.
    fn onward(&self, hops_left: u8, visited: &[NodeId]) -> Route {
        let leader = self.believed_leaders().find(|leader| {
            *leader != self.node && self.is_fresh(*leader) && !visited.contains(leader)
        });
        match (leader, hops_left.checked_sub(1)) {
            (Some(to), Some(hops_left)) => Route::Forward { to, hops_left },
            _ => Route::Refuse(Reason::NotHere),
        }
    }

    /// If all remaining nodes are believed to be unreachable, tries one of them anyway, once per
    /// round.
    fn as_a_last_resort(&self) -> Route {
        let has_asked = self.tried.iter().any(|node| *node != self.node);
        let leader = self.believed_leaders().find(|leader| *leader != self.node);
        match leader.or_else(|| pick(self.others(Role::Voter), self.draw)) {
            Some(to) if !has_asked => Route::Forward { to, hops_left: 0 },
            None if self.replicas.is_empty() => Route::Refuse(Reason::Unplaced),
            _ => Route::Refuse(Reason::Exhausted),
        }
    }

    fn others(&self, role: Role) -> impl Iterator<Item = NodeId> + Clone {
        let others =
            self.replicas.iter().filter(move |place| place.role == role && place.node != self.node);
        others.map(|place| place.node)
    }

    fn is_fresh(&self, node: NodeId) -> bool {
        !self.tried.contains(&node) && !self.suspects.contains(&node)
    }
}

fn pick(mut nodes: impl Iterator<Item = NodeId> + Clone, draw: usize) -> Option<NodeId> {
    let count = nodes.clone().count();
    nodes.nth(draw.checked_rem(count)?)
}

#[cfg(test)]
mod tests;
