//! Route methods: sending their requests, and serving them for the shards that this node leads.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use breccia_router::{Consistency, LocalError, LocalShards as _, ShardRoute};
use breccia_shard::commit::CommitCounts;
use breccia_shard::{DroppedTables, Route};
use breccia_store::{ShardEngine, StoreError};
use breccia_types::limits::ROUTE_BYTES_MAX;
use breccia_types::{Command, Outcome, RequestError, ShardId, Slot};
use bytes::Bytes;
use futures::future::FutureExt;
use thiserror::Error;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::context::write_deadline;
use crate::base::outcome::no_reply;
use crate::node::{Node, WeakNode};
use crate::requests::local::LocalExecutor;
use crate::requests::tenures::{RouteHandler, Tenures, too_long};
use crate::storage::local::LocalShard;
use crate::storage::replicas::ShardMap;

/// How long a leader may go without contact with a majority before its tenures end. Together with
/// [`LOOKED_EVERY`], this is less than the time after which the others elect a new leader.
const MAJORITY_HEARD_WITHIN: Duration = Duration::from_secs(1);
/// How often the node checks that it still leads the shards that have tenures.
const LOOKED_EVERY: Duration = Duration::from_millis(100);

/// Creates the state of a route method for a shard.
#[derive(Clone)]
struct RouteFactory {
    make: Arc<dyn Fn(Lead) -> RouteHandler + Send + Sync>,
    /// Whether the state is created on gaining leadership, rather than on the first request.
    is_with_lead: bool,
}

/// The route methods of a node, by name. All nodes of a cluster should have the same ones.
///
/// ```no_run
/// # use breccia_node::{Node, NodeConfig, Routes};
/// # use breccia_ring::slot_of;
/// # use breccia_shard::Route;
/// # use breccia_types::{Partition, RequestError};
/// # use bytes::Bytes;
/// # #[derive(Default)]
/// # struct Visits;
/// # impl Route for Visits {
/// #     const NAME: &'static str = "visits";
/// #     async fn answer(&self, key: Bytes) -> Result<Bytes, RequestError> { Ok(key) }
/// # }
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let routes = Routes::default().with(|_| Visits::default());
/// let node = Node::open(NodeConfig { routes, ..NodeConfig::new("data") }).await?;
/// let visits = node.route::<Visits>(slot_of(Partition::WholeKey, b"alice"), "alice").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
pub struct Routes(Arc<BTreeMap<&'static str, RouteFactory>>);

impl Routes {
    /// Adds a route method, replacing any earlier one with the same name.
    ///
    /// `begin` creates the method's state for a shard that this node has started to lead. It must
    /// not block: leave slow work, such as reading rows, to the first request.
    #[must_use]
    pub fn with<R: Route>(self, begin: impl Fn(Lead) -> R + Send + Sync + 'static) -> Self {
        let make = Arc::new(move |lead| -> RouteHandler {
            let kept = Arc::new(begin(lead));
            Arc::new(move |request| {
                let kept = Arc::clone(&kept);
                async move { kept.answer(request).await }.boxed()
            })
        });
        let mut routes = self.0.as_ref().clone();
        routes.insert(R::NAME, RouteFactory { make, is_with_lead: R::begins_with_lead() });
        Self(Arc::new(routes))
    }
}

/// A route method's handle to this node's leadership of one shard in one term. Cheap to clone.
#[derive(Clone)]
pub struct Lead {
    shard: ShardId,
    log_term: u64,
    /// The term as route methods see it.
    term: u64,
    /// Canceled before another tenure on this node can begin.
    ended: CancellationToken,
    /// Weak, because the node owns the state of the route methods.
    node: WeakNode,
}

impl Lead {
    fn new(shard: ShardId, log_term: u64, ended: CancellationToken, node: WeakNode) -> Self {
        // The log of a child begins again at term 1, but its id is greater than its parent's.
        let is_child =
            node.upgrade().is_some_and(|node| Node::of(node).placement().is_child(shard));
        let term = log_term + if is_child { u64::from(shard.get()) << 32 } else { 0 };
        Self { shard, log_term, term, ended, node }
    }

    /// Returns the shard's id.
    #[must_use]
    pub const fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the term in which the node leads the shard. Every later leader has a greater term,
    /// so an external system can use the term as a fencing token to reject a former leader. The
    /// terms of a shard that results from a split are greater than all terms of its parent.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// Waits until the node no longer leads the shard.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// Returns a node handle for reading and writing rows. Hold it only for the duration of a
    /// request, because it keeps the node open. A method is not notified when rows that it has
    /// cached change.
    ///
    /// # Errors
    /// [`RequestError::ShuttingDown`] if the node is closed.
    pub fn node(&self) -> Result<Node, RequestError> {
        let node = self.node.upgrade().ok_or(RequestError::ShuttingDown)?;
        Ok(Node::of(node))
    }

    /// Returns this node's copy of the shard's rows, which must be read on a thread that may block.
    /// A snapshot that is taken while a request is being served contains every write that was
    /// acknowledged before the request arrived.
    ///
    /// # Errors
    /// [`LeadError`]
    pub fn rows(&self) -> Result<Arc<dyn ShardEngine>, LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        Ok(node.requests.local.get(self.shard)?.data.engine())
    }

    /// Returns the number of commits in each lane of the shard. A snapshot that is taken later
    /// contains at least these commits.
    ///
    /// # Errors
    /// [`LeadError`]
    pub fn commits(&self) -> Result<CommitCounts, LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        Ok(node.requests.local.get(self.shard)?.data.commits())
    }

    /// Returns the shard's feature level.
    ///
    /// # Errors
    /// [`LeadError`]
    pub fn level(&self) -> Result<breccia_types::Level, LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        Ok(node.requests.local.get(self.shard)?.data.level())
    }

    /// Returns the shard's dropped tables. Any other table still has its rows in a snapshot that
    /// was taken before this call.
    ///
    /// # Errors
    /// [`LeadError`]
    pub fn dropped(&self) -> Result<DroppedTables, LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        Ok(node.requests.local.get(self.shard)?.data.dropped())
    }

    /// Checks that the node still leads the shard in this term. If so, a snapshot that was taken
    /// before the check contains no writes of a later leader. Code that decides based on a snapshot
    /// must call this after taking the snapshot and before proposing its decision.
    ///
    /// # Errors
    /// [`LeadError::Lost`]
    pub fn check(&self) -> Result<(), LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        let term = node.requests.local.get(self.shard)?.group.leads_in();
        match term == Some(self.log_term) && !self.ended.is_cancelled() {
            true => Ok(()),
            false => Err(LeadError::Lost),
        }
    }

    /// Like [`Lead::check`], but also passes a read barrier. A snapshot that is taken afterward
    /// contains every write that any leader acknowledged before this call.
    ///
    /// # Errors
    /// [`LeadError`]
    pub async fn confirm(&self) -> Result<(), LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        node.requests.local.readable(self.shard, Consistency::Linearizable).await?;
        self.check()
    }

    /// Converts an error from reading the rows. If they are damaged, this also takes the replica
    /// out of service.
    #[must_use]
    pub fn on_read_error(&self, error: &StoreError) -> RequestError {
        let shard = self.node.upgrade().and_then(|node| node.requests.local.get(self.shard).ok());
        match shard {
            Some(shard) => shard.on_read_error(error),
            None => RequestError::Storage { reason: error.to_string() },
        }
    }

    /// Appends a command to the shard's log if this node leads the shard. The command is never
    /// forwarded to another node.
    ///
    /// # Errors
    /// [`LeadError`]. After either variant, the command may still be applied.
    pub async fn propose(&self, command: Command) -> Result<Outcome, LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        let queued = node.requests.local.write(self.shard, vec![command])?;
        drop(node);
        Ok(queued.await?.into_iter().next().ok_or_else(no_reply)?)
    }
}

/// Why an operation on a [`Lead`] failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LeadError {
    /// This node may no longer lead the shard.
    #[error("this node may no longer lead the shard")]
    Lost,
    /// The request was rejected or failed.
    #[error(transparent)]
    Failed(#[from] RequestError),
}

impl From<LocalError> for LeadError {
    fn from(error: LocalError) -> Self {
        match error {
            LocalError::Failed(error) => Self::Failed(error),
            LocalError::NotLeader { .. } | LocalError::NotNow { .. } | LocalError::Unknown => {
                Self::Lost
            }
        }
    }
}

impl Node {
    /// Calls a route method on the leader of the slot's shard, forwarding the request if that is
    /// another node. Only the leader needs to have been opened with the method.
    ///
    /// Dropping the future cancels the request, and the work on it stops shortly afterward.
    ///
    /// # Errors
    /// Any error of the method. [`RequestError::InvalidArgument`] if the leader has no such method,
    /// or the request or response is longer than [`ROUTE_BYTES_MAX`];
    /// [`RequestError::OutcomeUnknown`] if the response was lost and the request is not safe to
    /// retry ([`Route::may_repeat`]); [`RequestError::ShardUnavailable`] if the shard has no leader
    /// before the deadline.
    pub async fn route<R: Route>(
        &self,
        slot: Slot,
        request: impl Into<Bytes>,
    ) -> Result<Bytes, RequestError> {
        self.route_until::<R>(slot, request.into(), write_deadline()).await
    }

    /// Like [`Node::route`], with an explicit deadline.
    ///
    /// # Errors
    /// As [`Node::route`].
    pub async fn route_until<R: Route>(
        &self,
        slot: Slot,
        request: Bytes,
        deadline: Instant,
    ) -> Result<Bytes, RequestError> {
        if request.len() > ROUTE_BYTES_MAX {
            return Err(too_long("it", request.len()));
        }
        if self.is_closing() {
            return Err(RequestError::ShuttingDown);
        }
        let shard = self.shard_of(slot);
        self.check_in_service(shard)?;
        self.count_request(slot);
        let (is_recognised, may_repeat) = (R::is_recognised(&request), R::may_repeat(&request));
        let method = Bytes::from_static(R::NAME.as_bytes());
        let asked = ShardRoute { method, request, may_repeat };
        self.inner
            .requests
            .router
            .route_to_slot((shard, slot), asked, is_recognised, deadline)
            .await
            .map_err(|error| self.access().reasons().of(error))
    }
}

/// The route methods of this node and their tenures.
#[derive(Default)]
pub(crate) struct LocalRoutes {
    routes: Routes,
    tenures: Tenures,
    /// Set once the node is open.
    node: OnceLock<WeakNode>,
}

impl LocalRoutes {
    pub(crate) fn new(routes: Routes) -> Self {
        Self { routes, ..Self::default() }
    }

    pub(crate) fn set(&self, node: WeakNode) {
        // This is called only once, when the node is open.
        let _ = self.node.set(node);
    }

    /// Ends the tenures of shards that this node no longer leads, until stopped. Then ends all
    /// tenures.
    pub(crate) async fn watch(self: Arc<Self>, shards: ShardMap, stop: CancellationToken) {
        if self.routes.0.is_empty() {
            return;
        }
        while stop.run_until_cancelled(tokio::time::sleep(LOOKED_EVERY)).await.is_some() {
            let shards = shards.load_full();
            let term_of = |shard| shards.get(&shard).and_then(LocalShard::led_in);
            self.tenures.end_unless(|shard, term| term_of(shard) == Some(term));
            self.begin(shards.iter().filter_map(|(id, shard)| Some((*id, shard.led_in()?))));
        }
        self.tenures.close().await;
    }

    /// Starts the methods that begin with leadership, for the given shards and terms.
    fn begin(&self, led: impl Iterator<Item = (ShardId, u64)> + Clone) {
        let Some(node) = self.node.get() else { return };
        for (name, begin) in self.routes.0.iter().filter(|(_, begin)| begin.is_with_lead) {
            for (shard, term) in led.clone() {
                let make = |ended| (begin.make)(Lead::new(shard, term, ended, node.clone()));
                // This fails if a tenure of another term has yet to end, or the node is stopping.
                let _ = self.tenures.open((shard, name), term, make);
            }
        }
    }
}

impl LocalExecutor {
    /// Serves a request of a route method, for a shard that this node leads.
    pub(crate) async fn answer(
        &self,
        shard: ShardId,
        asked: ShardRoute,
    ) -> Result<Bytes, LocalError> {
        let not_now = |reason: &str| LocalError::NotNow { reason: reason.to_owned() };
        let before = self.get(shard)?.led_in();
        let found = self.readable(shard, Consistency::Linearizable).await?;
        // The same term before and after the barrier means that the barrier passed in that term.
        let term = found.led_in().filter(|term| before == Some(*term));
        let term = term.ok_or_else(|| not_now("the node has only just become the leader"))?;
        let LocalRoutes { routes, tenures, node } = self.routing.as_ref();
        let name = String::from_utf8_lossy(&asked.method);
        let Some((name, begin)) = routes.0.get_key_value(name.as_ref()) else {
            let reason = format!(
                "the leader of {shard} has no route method {name:?}; register the method on every \
                 node"
            );
            return Err(RequestError::InvalidArgument { argument: "method", reason }.into());
        };
        let node = node.get().cloned().ok_or_else(|| not_now("the node is still starting"))?;
        let begin = |ended| (begin.make)(Lead::new(shard, term, ended, node));
        let tenure = tenures.open((shard, name), term, begin)?;
        tenure.answer(asked.request).await
    }
}

impl LocalShard {
    /// The term in which this node leads the shard, if a majority has confirmed that recently and
    /// the shard has not ended.
    pub(crate) fn led_in(&self) -> Option<u64> {
        let since = self.group.since_contact()?;
        self.group.leads_in().filter(|_| since < MAJORITY_HEARD_WITHIN && !self.data.is_sealed())
    }
}

#[cfg(test)]
mod tests {
    use breccia_replication::raft::Timing;

    use super::*;

    #[test]
    fn a_leader_that_is_cut_off_has_ended_what_it_kept_before_another_is_elected() {
        let ended_within = MAJORITY_HEARD_WITHIN + LOOKED_EVERY;
        assert!(ended_within < Timing::default().election_timeout_max);
    }
}
