//! Route methods: how this node asks for them, and how it answers for the shards it leads.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use breccia_router::{Consistency, LocalError, LocalShards as _, ShardRoute};
use breccia_service::commit::CommitCounts;
use breccia_service::{DroppedTables, Route};
use breccia_store::{ShardEngine, StoreError};
use breccia_types::limits::ROUTE_BYTES_MAX;
use breccia_types::{Command, Outcome, RequestError, ShardId, Slot};
use bytes::Bytes;
use futures::future::FutureExt;
use thiserror::Error;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::node::{Node, Shard, WeakNode};
use crate::requests::context::write_deadline;
use crate::requests::local::Local;
use crate::requests::tenures::{Answer, Tenures, too_long};
use crate::requests::write::no_reply;
use crate::storage::replicas::ShardMap;

/// How long a leader may have heard no majority before what route methods keep is ended. With
/// [`LOOKED_EVERY`] it is less than the time after which others elect another.
const MAJORITY_HEARD_WITHIN: Duration = Duration::from_secs(1);
/// How often the node looks whether it still leads the shards for which something is kept.
const LOOKED_EVERY: Duration = Duration::from_millis(100);

/// How a route method begins for a shard.
#[derive(Clone)]
struct Begin {
    make: Arc<dyn Fn(Lead) -> Answer + Send + Sync>,
    /// Or with the first request.
    is_with_lead: bool,
}

/// The route methods of a node, by name. All nodes of a cluster had better have the same.
///
/// ```no_run
/// # use breccia_node::{Node, NodeConfig, Routes};
/// # use breccia_ring::slot_of;
/// # use breccia_service::Route;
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
pub struct Routes(Arc<BTreeMap<&'static str, Begin>>);

impl Routes {
    /// These and one more. Of two with the same name the later one counts.
    ///
    /// `begin` makes what the method keeps for a shard that this node has come to lead. It
    /// must not wait: what takes its time, such as reading rows, is for the first request.
    #[must_use]
    pub fn with<R: Route>(self, begin: impl Fn(Lead) -> R + Send + Sync + 'static) -> Self {
        let make = Arc::new(move |lead| -> Answer {
            let kept = Arc::new(begin(lead));
            Arc::new(move |request| {
                let kept = Arc::clone(&kept);
                async move { kept.answer(request).await }.boxed()
            })
        });
        let mut routes = self.0.as_ref().clone();
        routes.insert(R::NAME, Begin { make, is_with_lead: R::begins_with_lead() });
        Self(Arc::new(routes))
    }
}

/// A shard that this node leads, as a route method is told of it. Cheap to clone.
#[derive(Clone)]
pub struct Lead {
    shard: ShardId,
    term: u64,
    /// Cancelled before another lead of this node can begin.
    ended: CancellationToken,
    /// The node holds what methods keep.
    node: WeakNode,
}

impl Lead {
    /// The shard.
    #[must_use]
    pub const fn shard(&self) -> ShardId {
        self.shard
    }

    /// The term in which the node leads it. The next leader's is greater, so that something
    /// outside of the cluster which remembers the greatest can refuse a leader of before.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// Waits until the node no longer leads it.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }

    /// The node, to read and write rows by. For the length of a request: a method that kept it
    /// would keep the node open. Rows that it keeps may change without its hearing of it.
    ///
    /// # Errors
    /// [`RequestError::ShuttingDown`] if it is closed.
    pub fn node(&self) -> Result<Node, RequestError> {
        let node = self.node.upgrade().ok_or(RequestError::ShuttingDown)?;
        Ok(Node::of(node))
    }

    /// The shard's rows on this node, to be read on a thread that may wait. A snapshot that is taken while
    /// a request is answered shows all that was acknowledged before the request came.
    ///
    /// # Errors
    /// [`LeadError`]
    pub fn rows(&self) -> Result<Arc<dyn ShardEngine>, LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        Ok(node.requests.local.get(self.shard)?.data.engine())
    }

    /// How many commits each lane of the shard has seen. A snapshot that is taken later has seen as many or more.
    ///
    /// # Errors
    /// [`LeadError`]
    pub fn commits(&self) -> Result<CommitCounts, LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        Ok(node.requests.local.get(self.shard)?.data.commits())
    }

    /// The tables of the shard that are dropped. Those that are not among them were there in a snapshot that
    /// was taken before.
    ///
    /// # Errors
    /// [`LeadError`]
    pub fn dropped(&self) -> Result<DroppedTables, LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        Ok(node.requests.local.get(self.shard)?.data.dropped())
    }

    /// Whether the lead goes on. A snapshot that was taken before says nothing that a later leader decided:
    /// whoever decides on one asks after taking it, and before it proposes what it decided.
    ///
    /// # Errors
    /// [`LeadError::Lost`]
    pub fn check(&self) -> Result<(), LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        let term = node.requests.local.get(self.shard)?.group.leads_in();
        match term == Some(self.term) && !self.ended.is_cancelled() {
            true => Ok(()),
            false => Err(LeadError::Lost),
        }
    }

    /// What it means that the rows could not be read: damaged ones take the shard out of service here.
    #[must_use]
    pub fn on_read_error(&self, error: &StoreError) -> RequestError {
        let shard = self.node.upgrade().and_then(|node| node.requests.local.get(self.shard).ok());
        match shard {
            Some(shard) => shard.on_read_error(error),
            None => RequestError::Storage { reason: error.to_string() },
        }
    }

    /// Puts a command into the shard's log, if this node leads the shard; another one is never asked.
    ///
    /// # Errors
    /// [`LeadError`]. After either the command may still be applied.
    pub async fn propose(&self, command: Command) -> Result<Outcome, LeadError> {
        let node = self.node.upgrade().ok_or(LeadError::Lost)?;
        let queued = node.requests.local.write(self.shard, vec![command])?;
        drop(node);
        Ok(queued.await?.into_iter().next().ok_or_else(no_reply)?)
    }
}

/// Why a lead did not do what was asked of it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LeadError {
    /// This node may no longer lead the shard.
    #[error("the lead is lost")]
    Lost,
    /// It was refused.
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
    /// Has a route method answer, at the node that leads the slot's shard: this one, or the
    /// request is forwarded. That node must have been opened with the method; this one need
    /// not.
    ///
    /// Dropping the future gives the request up, and ends the work on it shortly after.
    ///
    /// # Errors
    /// The method's own. [`RequestError::InvalidArgument`] if the leader has no such method, or
    /// request or answer are longer than [`ROUTE_BYTES_MAX`]; [`RequestError::OutcomeUnknown`]
    /// if the answer was lost, unless the request may be repeated ([`Route::may_repeat`]);
    /// [`RequestError::ShardUnavailable`] if nobody leads the shard until the deadline.
    pub async fn route<R: Route>(
        &self,
        slot: Slot,
        request: impl Into<Bytes>,
    ) -> Result<Bytes, RequestError> {
        self.route_until::<R>(slot, request.into(), write_deadline()).await
    }

    /// The same, until a deadline.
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
        let (is_recognised, may_repeat) = (R::is_recognised(&request), R::may_repeat(&request));
        let method = Bytes::from_static(R::NAME.as_bytes());
        let asked = ShardRoute { method, request, may_repeat };
        match is_recognised {
            true => self.inner.requests.router.route_once(shard, asked, deadline).await,
            false => self.inner.requests.router.route(shard, asked, deadline).await,
        }
    }
}

/// This node's part in route methods.
#[derive(Default)]
pub(crate) struct Routing {
    routes: Routes,
    tenures: Tenures,
    /// Set once the node is open.
    node: OnceLock<WeakNode>,
}

impl Routing {
    pub(crate) fn new(routes: Routes) -> Self {
        Self { routes, ..Self::default() }
    }

    pub(crate) fn set(&self, node: WeakNode) {
        // It is set once, when the node is open.
        let _ = self.node.set(node);
    }

    /// Ends what is kept for shards that this node no longer leads, until stopped; then all.
    pub(crate) async fn watch(self: Arc<Self>, shards: ShardMap, stop: CancellationToken) {
        if self.routes.0.is_empty() {
            return;
        }
        while stop.run_until_cancelled(tokio::time::sleep(LOOKED_EVERY)).await.is_some() {
            let shards = shards.load_full();
            let term_of = |shard| shards.get(&shard).and_then(Shard::led_in);
            self.tenures.end_unless(|shard, term| term_of(shard) == Some(term));
            self.begin(shards.iter().filter_map(|(id, shard)| Some((*id, shard.led_in()?))));
        }
        self.tenures.close().await;
    }

    /// Begins the methods that begin with the lead, for shards that are led in these terms.
    fn begin(&self, led: impl Iterator<Item = (ShardId, u64)> + Clone) {
        let Some(node) = self.node.get() else { return };
        for (name, begin) in self.routes.0.iter().filter(|(_, begin)| begin.is_with_lead) {
            for (shard, term) in led.clone() {
                let make = |ended| (begin.make)(Lead { shard, term, ended, node: node.clone() });
                // Else one of another term ends first, or the node does.
                let _ = self.tenures.open((shard, name), term, make);
            }
        }
    }
}

impl Local {
    /// Answers a request of a route method, for a shard that this node leads.
    pub(crate) async fn answer(
        &self,
        shard: ShardId,
        asked: ShardRoute,
    ) -> Result<Bytes, LocalError> {
        let not_now = |reason: &str| LocalError::NotNow { reason: reason.to_owned() };
        let before = self.get(shard)?.led_in();
        let found = self.readable(shard, Consistency::Linearizable).await?;
        // It led in the one term that it was in before and after.
        let term = found.led_in().filter(|term| before == Some(*term));
        let term = term.ok_or_else(|| not_now("it has only just come to lead"))?;
        let Routing { routes, tenures, node } = self.routing.as_ref();
        let name = String::from_utf8_lossy(&asked.method);
        let Some((name, begin)) = routes.0.get_key_value(name.as_ref()) else {
            let reason = format!(
                "the node that leads {shard} has no route method {name:?}: open every node with it"
            );
            return Err(RequestError::InvalidArgument { argument: "method", reason }.into());
        };
        let node = node.get().cloned().ok_or_else(|| not_now("the node is being opened"))?;
        let begin = |ended| (begin.make)(Lead { shard, term, ended, node });
        let tenure = tenures.open((shard, name), term, begin)?;
        tenure.answer(asked.request).await
    }
}

impl Shard {
    /// The term in which this node leads the shard, if a majority has said so of late.
    pub(crate) fn led_in(&self) -> Option<u64> {
        let since = self.group.since_contact()?;
        self.group.leads_in().filter(|_| since < MAJORITY_HEARD_WITHIN)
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
