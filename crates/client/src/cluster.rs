//! The client's view of its cluster. A request that finds the view outdated starts a refresh in the
//! background, so an idle client sends nothing.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use breccia_api::v1;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use crate::call::{Call, send_until_answered};
use crate::config::Config;
use crate::error::Error;
use crate::failure::Failure;
use crate::node::Node;
use crate::retry::Repetition;
use crate::topology::{Address, Target, Topology};

/// How old the topology may be before it is refreshed.
const FRESH_FOR: Duration = Duration::from_secs(10);
/// The shorter age limit while a shard has no leader, or after a request to a node has failed.
const FRESH_FOR_IN_TROUBLE: Duration = Duration::from_secs(1);
/// How long a background refresh may take. Nodes wait two seconds for each other.
const LEARN_DEADLINE: Duration = Duration::from_secs(5);
/// How long an unreachable node is used only as a last resort. The time doubles with each
/// consecutive failure.
const DOUBT_PERIODS: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(2))
    .with_max_delay(Duration::from_secs(32))
    .without_max_times();

#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) config: Config,
    given: Vec<Address>,
    /// The index in `given` of the node that gets all requests, if the nodes take turns.
    turn: Option<AtomicUsize>,
    known: RwLock<Known>,
    /// At most one entry for each address in `known` and `given`.
    contacts: Mutex<HashMap<Address, Contact>>,
    is_learning: AtomicBool,
}

#[derive(Debug)]
struct Known {
    topology: Arc<Topology>,
    learned_at: Instant,
    is_in_doubt: bool,
}

#[derive(Debug)]
struct Contact {
    node: Node,
    doubt: Option<Doubt>,
}

/// Records that a node could not be reached.
#[derive(Debug)]
struct Doubt {
    until: Instant,
    /// The periods for the next consecutive failures.
    periods: ExponentialBackoff,
}

impl Doubt {
    fn holds(&self) -> bool {
        Instant::now() < self.until
    }

    /// Returns the doubt after one more failure. Failures while a doubt holds have the same cause,
    /// so they do not count.
    fn after(earlier: Option<Self>) -> Self {
        let mut periods = match earlier {
            Some(doubt) if doubt.holds() => return doubt,
            Some(doubt) => doubt.periods,
            None => DOUBT_PERIODS.build(),
        };
        Self { until: Instant::now() + periods.next().unwrap_or_default(), periods }
    }
}

impl Cluster {
    /// Creates a cluster of which only some node addresses are known. Call [`Cluster::learn`] next.
    pub(crate) fn new(config: Config, given: Vec<Address>) -> Self {
        let known =
            Known { topology: Arc::default(), learned_at: Instant::now(), is_in_doubt: false };
        Self {
            config,
            given,
            turn: None,
            known: RwLock::new(known),
            contacts: Mutex::default(),
            is_learning: AtomicBool::new(true),
        }
    }

    /// Creates a cluster that sends every request to one node. `is_learning` stays set, so the
    /// topology is never fetched.
    pub(crate) fn of_one(config: Config, node: Node) -> Self {
        let cluster = Self::new(config, vec![Arc::clone(&node.address)]);
        let contact = Contact { node: node.clone(), doubt: None };
        cluster.contacts.lock().insert(node.address, contact);
        cluster
    }

    /// Creates a cluster that sends every request to one of these nodes until that node fails, and
    /// then to the next. The topology is never fetched.
    pub(crate) fn in_turn(config: Config, given: Vec<Address>) -> Self {
        Self { turn: Some(AtomicUsize::new(0)), ..Self::new(config, given) }
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.known.read().topology)
    }

    /// Chooses the node for a request. `avoid` is chosen only if there is no other node.
    pub(crate) fn node_for(
        self: &Arc<Self>,
        target: Target,
        avoid: Option<&Address>,
    ) -> Result<Node, Error> {
        self.learn_if_old();
        let topology = self.topology();
        let mut contacts = self.contacts.lock();
        let is_doubtful = |address: &Address| {
            let doubt = contacts.get(address).and_then(|contact| contact.doubt.as_ref());
            avoid == Some(address) || doubt.is_some_and(Doubt::holds)
        };
        let address = match &self.turn {
            Some(turn) => self.given.get(turn.load(Ordering::Relaxed)).cloned(),
            None => {
                topology.choose(target, &self.given, is_doubtful, rand::random_range(0..usize::MAX))
            }
        };
        let address = address.ok_or(Error::NoAddress)?;
        if let Some(contact) = contacts.get(&address) {
            return Ok(contact.node.clone());
        }
        let node = if self.given.contains(&address) {
            Node::new(Arc::clone(&address), &self.config)?
        } else {
            Node::of_cluster(Arc::clone(&address), &self.config, &topology.cluster)?
        };
        contacts.insert(address, Contact { node: node.clone(), doubt: None });
        Ok(node)
    }

    /// Records that a node responded.
    pub(crate) fn trust(&self, node: &Node) {
        if let Some(contact) = self.contacts.lock().get_mut(&node.address) {
            contact.doubt = None;
        }
    }

    /// Records what a failure implies about the node and about the topology.
    pub(crate) fn note(&self, node: &Node, failure: &Failure) {
        if failure.is_of_the_node()
            && let Some(contact) = self.contacts.lock().get_mut(&node.address)
        {
            contact.doubt = Some(Doubt::after(contact.doubt.take()));
        }
        if failure.is_of_the_leader() {
            self.known.write().is_in_doubt = true;
        }
        if let Some(turn) = &self.turn
            && (failure.is_of_the_leader() || matches!(failure, Failure::TimedOut))
        {
            // Requests that fail together end only one turn.
            let index = turn.load(Ordering::Relaxed);
            if self.given.get(index) == Some(&node.address) {
                turn.store((index + 1) % self.given.len(), Ordering::Relaxed);
            }
        }
    }

    /// Refreshes the topology in the background if it is outdated.
    fn learn_if_old(self: &Arc<Self>) {
        if !self.is_old() || self.is_learning.swap(true, Ordering::AcqRel) {
            return;
        }
        let cluster = Arc::clone(self);
        tokio::spawn(async move {
            if let Err(error) = cluster.learn(LEARN_DEADLINE).await {
                // The old topology is kept, and a later request tries again.
                tracing::debug!(%error, "cannot refresh the cluster's topology");
            }
        });
    }

    fn is_old(&self) -> bool {
        let known = self.known.read();
        let lacks_leader = self.config.discovers_nodes() && !known.topology.is_whole();
        let is_in_trouble = known.is_in_doubt || lacks_leader;
        let fresh_for = if is_in_trouble { FRESH_FOR_IN_TROUBLE } else { FRESH_FOR };
        known.learned_at.elapsed() > fresh_for
    }

    /// Fetches the topology from a node. Only one fetch runs at a time: `is_learning` must be set,
    /// and is cleared at the end.
    pub(crate) async fn learn(self: &Arc<Self>, deadline: Duration) -> Result<(), Error> {
        let learned = self.ask(deadline).await;
        let result = self.take_over(learned);
        self.is_learning.store(false, Ordering::Release);
        result
    }

    fn take_over(&self, learned: Result<Arc<Topology>, Error>) -> Result<(), Error> {
        let mut known = self.known.write();
        known.learned_at = Instant::now();
        known.is_in_doubt = learned.is_err();
        let former = std::mem::replace(&mut known.topology, learned?);
        let is_same_cluster = former.cluster == known.topology.cluster;
        let is_known = |address: &Address| {
            is_same_cluster && known.topology.nodes().contains(address)
                || self.given.contains(address)
        };
        self.contacts.lock().retain(|address, _| is_known(address));
        Ok(())
    }

    /// Fetches the topology without adopting it.
    pub(crate) async fn ask(self: &Arc<Self>, deadline: Duration) -> Result<Arc<Topology>, Error> {
        let call = Call {
            target: Target::Anyone,
            repetition: Repetition::Harmless,
            deadline,
            metadata: None,
            trace: None,
        };
        let known = self.topology();
        let request = v1::RoutesRequest { known_digest: known.digest };
        let routes = send_until_answered(self, &call, request, |node, request| async move {
            node.admin().routes(request).await
        });
        let routes = routes.await?;
        if routes.digest == known.digest {
            return Ok(known);
        }
        let mut topology = Topology::new(routes);
        if !self.config.discovers_nodes() {
            topology.restrict_to(&self.given);
        }
        Ok(Arc::new(topology))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_that_cannot_be_reached_again_and_again_is_doubted_for_longer() {
        let mut doubt = Doubt::after(None);
        for seconds in [2, 4, 8, 16, 32, 32] {
            tokio::time::advance(Duration::from_secs(seconds - 1)).await;
            assert!(doubt.holds(), "{seconds}");
            let until = doubt.until;
            doubt = Doubt::after(Some(doubt));
            assert_eq!(doubt.until, until, "requests that failed together");
            tokio::time::advance(Duration::from_secs(1)).await;
            assert!(!doubt.holds(), "{seconds}");
            doubt = Doubt::after(Some(doubt));
        }
    }
}
