//! The router of a node, which carries out the decisions of `route` until a request's deadline.

mod rounds;
mod splits;
mod started;

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use breccia_activity::Activity;
use breccia_ring::{Placement, ReplicaPlace};
use breccia_transport::Transport;
use breccia_types::limits::FORWARD_BYTES_WAITING_MAX;
use breccia_types::{Command, Epoch, NodeClock, NodeId, Outcome, RequestError, ShardId, Slot};
use bytes::Bytes;
use futures::FutureExt;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use self::rounds::LocalAttempt;
pub use self::started::StartedWrite;
use crate::attempt::{RetryState, ShardResponse};
use crate::backoff::without_margin;
use crate::draws::RandomDraws;
use crate::knowledge::{LeaderCache, SuspectNodes};
use crate::local::{LocalShards, ShardRead, ShardRoute};
use crate::metrics::{RouterCounters, RouterMetrics};
use crate::route::{Consistency, Hint, serves};
use crate::wire::{Body, Repetition};

/// The placements that this node knows, with notification of changes.
pub type PlacementWatch = watch::Receiver<Placements>;

/// The placements of all shards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placements {
    /// The placement of the shards that hold slots.
    pub shards: Arc<Placement>,
    /// The placement of the meta shard, which is the only shard in it.
    pub meta: Arc<Placement>,
}

impl Placements {
    /// The replicas of a shard.
    #[must_use]
    pub fn replicas(&self, shard: ShardId) -> &[ReplicaPlace] {
        match shard {
            ShardId::META => self.meta.replicas(ShardId::new(0)),
            _ => self.shards.replicas(shard),
        }
    }

    pub(crate) fn epoch(&self, shard: ShardId) -> Epoch {
        if shard == ShardId::META { self.meta.epoch() } else { self.shards.epoch() }
    }
}

/// Runs each request on a node that can serve it. Clones share the same state.
#[derive(Clone)]
pub struct Router(pub(crate) Arc<RouterState>);

pub(crate) struct RouterState {
    pub(crate) node: NodeId,
    pub(crate) local: Arc<dyn LocalShards>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) placements: PlacementWatch,
    pub(crate) leaders: LeaderCache,
    pub(crate) suspects: SuspectNodes,
    pub(crate) counters: RouterCounters,
    pub(crate) draws: RandomDraws,
    pub(crate) activity: OnceLock<Arc<Activity>>,
    clock: OnceLock<Arc<NodeClock>>,
    /// One permit for each byte of the requests that may be waiting for other nodes.
    waiting: Semaphore,
}

impl RouterState {
    /// See [`NodeClock::stamp`].
    pub(crate) fn stamped(&self, message: Bytes) -> Bytes {
        self.clock.get().into_iter().fold(message, |message, clock| clock.stamp(message))
    }

    /// See [`NodeClock::receive`].
    pub(crate) fn received(&self, message: Bytes) -> Bytes {
        self.clock.get().into_iter().fold(message, |message, clock| clock.receive(message))
    }
}

/// A request for one shard.
pub(crate) struct ShardRequest {
    pub(crate) shard: ShardId,
    pub(crate) body: Body,
    pub(crate) deadline: Instant,
    /// Whether the receiver recognizes a retry of this request, and so executes it only once.
    pub(crate) is_recognised: bool,
    /// The slots by which the request follows a split; see [`Router::write_to_slots`]. If there are
    /// none, the request fails when its shard ends.
    slots: Vec<Option<Slot>>,
}

impl ShardRequest {
    pub(crate) const fn new(shard: ShardId, body: Body, deadline: Instant) -> Self {
        Self { shard, body, deadline, is_recognised: false, slots: Vec::new() }
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.body.consistency().is_stale()
    }

    /// The effect of executing this request twice.
    pub(crate) fn repetition(&self) -> Repetition {
        if self.is_recognised { Repetition::Recognised } else { self.body.repetition() }
    }
}

impl Router {
    /// Creates the router of `node`. The `seed` breaks ties between equally good nodes and
    /// determines the backoff jitter; each node should use a different seed.
    #[must_use]
    pub fn new(
        node: NodeId,
        local: Arc<dyn LocalShards>,
        transport: Arc<dyn Transport>,
        placements: PlacementWatch,
        seed: u64,
    ) -> Self {
        Self(Arc::new(RouterState {
            node,
            local,
            transport,
            placements,
            leaders: LeaderCache::default(),
            suspects: SuspectNodes::default(),
            counters: RouterCounters::default(),
            draws: RandomDraws::new(seed),
            activity: OnceLock::new(),
            clock: OnceLock::new(),
            waiting: Semaphore::new(FORWARD_BYTES_WAITING_MAX),
        }))
    }

    /// Records slow forwarded requests in the node's `activity`. Only the first call has an effect.
    #[doc(hidden)]
    pub fn record_activity_in(&self, activity: Arc<Activity>) {
        self.0.activity.get_or_init(|| activity);
    }

    /// Makes requests and replies carry the node's clock. Only the first call has an effect.
    #[doc(hidden)]
    pub fn share_clock(&self, clock: Arc<NodeClock>) {
        self.0.clock.get_or_init(|| clock);
    }

    /// Appends commands to a shard's log, consecutively and in this order, on whichever node leads
    /// the shard. Returns one outcome per command.
    ///
    /// If this node leads the shard, the commands are already queued when this method returns, so
    /// calls take effect in order. Otherwise the commands are sent when the future is polled, and
    /// calls whose futures are in flight together may take effect in any order.
    ///
    /// The write is retried until the deadline as long as it has had no effect. If every command
    /// has a request id, the write is also retried when its outcome is unknown. Dropping the future
    /// stops the retries, but does not withdraw commands that were queued or sent.
    ///
    /// # Errors
    /// After [`RequestError::OutcomeUnknown`] or [`RequestError::DeadlineExceeded`], the write may
    /// or may not have been applied. After a [`RequestError::Busy`] or
    /// [`RequestError::ShardUnavailable`] from the router, nothing was applied. Any other error
    /// comes from the leader.
    pub fn write(
        &self,
        shard: ShardId,
        commands: Vec<Command>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Outcome>, RequestError>> + Send + use<> {
        self.write_in_order(shard, commands, deadline, Followed::default()).outcomes
    }

    /// Like [`Router::write`], for a client that sends further writes before it has the outcomes.
    ///
    /// Once `followed` is set, commands that were queued on this node and had no effect are not
    /// retried, because a retry would take effect after the writes that followed them.
    pub fn write_in_order(
        &self,
        shard: ShardId,
        commands: Vec<Command>,
        deadline: Instant,
        followed: Followed,
    ) -> Written<impl Future<Output = Result<Vec<Outcome>, RequestError>> + Send + use<>> {
        self.write_to_slots(shard, (commands, Vec::new()), deadline, followed)
    }

    /// Like [`Router::write_in_order`], but if the shard is split, each command goes to the new
    /// shard of its slot. A command whose slot is `None` goes to both, and returns one of their
    /// outcomes.
    pub fn write_to_slots(
        &self,
        shard: ShardId,
        (commands, slots): (Vec<Command>, Vec<Option<Slot>>),
        deadline: Instant,
        followed: Followed,
    ) -> Written<impl Future<Output = Result<Vec<Outcome>, RequestError>> + Send + use<>> {
        let started = self.start_write(shard, (commands, slots), deadline);
        Written { is_queued: started.is_queued(), outcomes: self.finish_write(started, followed) }
    }

    /// Reads from a shard, on its leader or on any replica as the read's consistency allows, and
    /// returns the response in the encoding of its service. Cancel-safe.
    ///
    /// # Errors
    /// The router returns [`RequestError::DeadlineExceeded`], [`RequestError::Busy`] and
    /// [`RequestError::ShardUnavailable`]. Any other error comes from the replica.
    pub fn read(
        &self,
        shard: ShardId,
        read: ShardRead,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, RequestError>> + Send + use<> {
        let deadline = last_try(read.consistency, deadline);
        let running = self.carry_out(ShardRequest::new(shard, Body::Read(read), deadline));
        running.map(|answer| bytes_of(answer?))
    }

    /// Calls a route method on the node that leads the shard.
    ///
    /// The request is retried until the deadline as long as it has had no effect. If `may_repeat`
    /// is set, the request is also retried when its outcome is unknown. Dropping the future stops
    /// the retries, and cancels the method shortly afterwards.
    ///
    /// # Errors
    /// After [`RequestError::OutcomeUnknown`] or [`RequestError::DeadlineExceeded`], the method may
    /// or may not have had an effect. After a [`RequestError::Busy`] or
    /// [`RequestError::ShardUnavailable`] from the router, a retry is safe. Any other error comes
    /// from the method.
    pub fn route(
        &self,
        shard: ShardId,
        request: ShardRoute,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, RequestError>> + Send + use<> {
        let running = self.carry_out(ShardRequest::new(shard, Body::Route(request), deadline));
        running.map(|answer| bytes_of(answer?))
    }

    /// Like [`Router::route`], for a request whose retries the method recognizes. The request is
    /// retried until the deadline, and takes effect only once.
    ///
    /// # Errors
    /// See [`Router::route`].
    pub fn route_once(
        &self,
        shard: ShardId,
        request: ShardRoute,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, RequestError>> + Send + use<> {
        let request = ShardRequest::new(shard, Body::Route(request), deadline);
        let running = self.carry_out(ShardRequest { is_recognised: true, ..request });
        running.map(|answer| bytes_of(answer?))
    }

    /// Like [`Router::route`] or, if `is_recognised`, like [`Router::route_once`]. If the shard is
    /// split, the request goes to the new shard of the slot.
    ///
    /// # Errors
    /// See [`Router::route`].
    pub fn route_to_slot(
        &self,
        (shard, slot): (ShardId, Slot),
        request: ShardRoute,
        is_recognised: bool,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, RequestError>> + Send + use<> {
        let request = ShardRequest::new(shard, Body::Route(request), deadline);
        let request = ShardRequest { is_recognised, slots: vec![Some(slot)], ..request };
        self.carry_out(request).map(|answer| bytes_of(answer?))
    }

    /// Whether this node serves a shard's requests of this consistency itself, in which case the
    /// caller may run them without encoding them. If the replica then rejects a request, the caller
    /// passes it to [`Router::read`].
    #[must_use]
    pub fn serves(&self, shard: ShardId, wanted: Consistency) -> bool {
        serves(self.0.local.role(shard), wanted)
    }

    /// The leader of a shard, as far as this node knows. Use it only to inform clients, never to
    /// route requests.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.0.view(shard, &[], |view| view.believed_leaders().next())
    }

    /// The leader of a shard, if it is certain enough to redirect clients to. That is this node, a
    /// leader that the local replica is in contact with, or a node that has confirmed its
    /// leadership within the last second; a node that was recently unreachable never qualifies. If
    /// there is no such leader, this node forwards its requests, and the response confirms the
    /// leader.
    #[must_use]
    pub fn certain_leader(&self, shard: ShardId) -> Option<NodeId> {
        let shown = self.0.leaders.shown(shard);
        let hears_leader = self.0.local.hears_leader(shard);
        self.0.view(shard, &[], |view| view.certain_leader(shown, hears_leader))
    }

    /// Records that a node has itself confirmed that it leads a shard.
    pub fn on_leader(&self, shard: ShardId, leader: NodeId) {
        let epoch = self.0.placements.borrow().epoch(shard);
        self.0.leaders.show(shard, Hint { leader, epoch }, Instant::now());
    }

    /// Records that a node is currently unreachable.
    pub fn on_unreachable(&self, node: NodeId) {
        self.0.suspects.add(node);
    }

    /// The current values of the router's counters.
    #[must_use]
    pub fn metrics(&self) -> RouterMetrics {
        self.0.counters.snapshot()
    }

    fn carry_out(
        &self,
        request: ShardRequest,
    ) -> impl Future<Output = Result<ShardResponse, RequestError>> + Send + use<> {
        let started = self.start(&request);
        self.finish(request, started, Followed::default())
    }

    /// Starts a request on the local replica, if this node can serve it.
    fn start(&self, request: &ShardRequest) -> Option<LocalAttempt> {
        let is_local = serves(self.0.local.role(request.shard), request.body.consistency());
        is_local.then(|| self.0.start_here(request))
    }

    fn finish(
        &self,
        request: ShardRequest,
        started: Option<LocalAttempt>,
        followed: Followed,
    ) -> impl Future<Output = Result<ShardResponse, RequestError>> + Send + use<> {
        let inner = Arc::clone(&self.0);
        async move {
            let mut progress = RetryState::of(&request);
            if let Some(running) = started {
                let attempt = inner.finish_here(&request, running).await;
                if let Some(result) = progress.after(attempt) {
                    return inner.counted(result);
                }
                if followed.is_set() {
                    return Err(progress.give_up());
                }
            }
            // Boxed so that requests served locally do not copy this future, which has several
            // kilobytes.
            let result = Box::pin(inner.try_until_the_deadline(&request, progress)).await;
            inner.counted(result)
        }
    }
}

/// Commands that have been submitted to a shard's log.
pub struct Written<F> {
    /// Whether the commands were queued on the local replica, so that later commands take effect
    /// after them. If not, the caller must await the outcomes before it sends further writes.
    pub is_queued: bool,
    /// Resolves to the outcomes of the commands.
    pub outcomes: F,
}

/// A flag that says whether later writes of the same client have been submitted. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Followed(Option<Arc<AtomicBool>>);

impl Followed {
    /// Creates an unset flag, for a client that may send more writes.
    #[must_use]
    pub fn not_yet() -> Self {
        Self(Some(Arc::default()))
    }

    /// Sets the flag. Call this before queuing later writes.
    pub fn set(&self) {
        if let Some(is_set) = &self.0 {
            is_set.store(true, Ordering::Relaxed);
        }
    }

    fn is_set(&self) -> bool {
        self.0.as_ref().is_some_and(|is_set| is_set.load(Ordering::Relaxed))
    }
}

/// The time at which a read stops retrying. A stale read stops a little before its deadline, so
/// that the client learns that no replica is recent enough instead of getting a timeout.
pub(crate) fn last_try(wanted: Consistency, deadline: Instant) -> Instant {
    if !wanted.is_stale() {
        return deadline;
    }
    let now = Instant::now();
    now + without_margin(deadline.saturating_duration_since(now))
}

fn bytes_of(answer: ShardResponse) -> Result<Bytes, RequestError> {
    match answer {
        ShardResponse::Bytes(bytes) => Ok(bytes),
        ShardResponse::Outcomes(_) => Err(internal_error(
            "a read or route request received the response to a write".to_owned(),
        )),
    }
}

fn internal_error(reason: String) -> RequestError {
    RequestError::Internal { reason }
}
