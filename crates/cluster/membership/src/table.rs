//! Derives the liveness of nodes from observations. The code is pure: time is passed as an
//! argument.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_types::NodeId;
use tokio::time::Instant;

use crate::view::{Incarnation, MEMBERS_MAX, Member, MemberState, NodeInfo, View};

/// The timeouts after which a silent node changes state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    /// How long a node is suspected before it is dead.
    pub(crate) dead_after: Duration,
    /// How long a dead node is remembered; forever if `None`.
    pub(crate) forget_after: Option<Duration>,
}

/// An observation of one run of a node.
#[derive(Debug, Clone)]
pub(crate) struct Observation {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) info: NodeInfo,
    pub(crate) presence: Presence,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The run has been heard from recently.
    Live,
    /// The run has not been heard from recently.
    Silent,
    /// The run has announced that it is leaving.
    Left,
}

#[derive(Debug)]
pub(crate) struct Table {
    local: NodeId,
    timeouts: Timeouts,
    view: View,
}

impl Table {
    /// Creates an empty table for the node `local`.
    pub(crate) fn new(local: NodeId, timeouts: Timeouts) -> Self {
        Self { local, timeouts, view: View::default() }
    }

    pub(crate) const fn view(&self) -> &View {
        &self.view
    }

    /// Updates the local node, which is always alive.
    pub(crate) fn set_local(&mut self, incarnation: Incarnation, info: NodeInfo) {
        let member = Member { incarnation, info, state: MemberState::Alive };
        self.view.members.insert(self.local, member);
    }

    /// Adds a node that is expected but has not been seen yet, as a suspect.
    pub(crate) fn expect(&mut self, now: Instant, node: NodeId, info: NodeInfo) {
        let state = MemberState::Suspect { since: now };
        let member = Member { incarnation: Incarnation::default(), info, state };
        self.view.members.entry(node).or_insert(member);
    }

    /// Removes a node that no longer exists.
    pub(crate) fn forget(&mut self, node: NodeId) {
        if node != self.local {
            self.view.members.remove(&node);
        }
    }

    /// Applies all observations made at one moment. For each node, the latest run that is not
    /// silent is used. Runs older than the latest one ever seen are ignored.
    pub(crate) fn observe(&mut self, now: Instant, observations: Vec<Observation>) {
        let mut best: BTreeMap<NodeId, Observation> = BTreeMap::new();
        for observation in observations {
            let known = self.view.members.get(&observation.node);
            let outdated = known.is_some_and(|known| observation.incarnation < known.incarnation);
            if observation.presence == Presence::Silent
                || outdated
                || observation.node == self.local
            {
                continue;
            }
            let rank =
                |observation: &Observation| (observation.incarnation, observation.info.peer_addr);
            if best.get(&observation.node).is_none_or(|other| rank(other) < rank(&observation)) {
                best.insert(observation.node, observation);
            }
        }
        let silent: Vec<NodeId> =
            self.view.members.keys().filter(|node| !best.contains_key(node)).copied().collect();
        for node in silent {
            self.on_silence(now, node);
        }
        for observation in best.into_values() {
            match observation.presence {
                Presence::Live => self.on_live(observation),
                Presence::Left | Presence::Silent => self.on_left(now, &observation),
            }
        }
    }

    fn on_live(&mut self, observation: Observation) {
        let Observation { node, incarnation, info, .. } = observation;
        let known = self.view.members.contains_key(&node);
        if known || self.view.members.len() < MEMBERS_MAX || self.forget_longest_dead() {
            let member = Member { incarnation, info, state: MemberState::Alive };
            self.view.members.insert(node, member);
        }
    }

    fn on_left(&mut self, now: Instant, observation: &Observation) {
        if let Some(member) = self.view.members.get_mut(&observation.node) {
            member.incarnation = observation.incarnation;
            if !matches!(member.state, MemberState::Dead { .. }) {
                member.state = MemberState::Dead { since: now };
            }
        }
    }

    fn on_silence(&mut self, now: Instant, node: NodeId) {
        if node == self.local {
            return;
        }
        let Some(member) = self.view.members.get_mut(&node) else { return };
        match member.state {
            MemberState::Alive => member.state = MemberState::Suspect { since: now },
            MemberState::Suspect { since } => {
                if now.duration_since(since) >= self.timeouts.dead_after {
                    member.state = MemberState::Dead { since };
                }
            }
            MemberState::Dead { since } => {
                let silent = now.duration_since(since);
                if self.timeouts.forget_after.is_some_and(|timeout| silent >= timeout) {
                    self.view.members.remove(&node);
                }
            }
        }
    }

    fn forget_longest_dead(&mut self) -> bool {
        let longest = self.view.dead().min_by_key(|(_, since)| *since);
        longest.is_some_and(|(node, _)| self.view.members.remove(&node).is_some())
    }
}

#[cfg(test)]
mod tests;
