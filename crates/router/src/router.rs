//! The router of a node: carries out what `route` decides, until the deadline.

mod rounds;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use breccia_ring::{Placement, ReplicaPlace};
use breccia_transport::Transport;
use breccia_types::limits::FORWARD_BYTES_WAITING_MAX;
use breccia_types::{Command, Epoch, NodeId, Outcome, RequestError, ShardId};
use bytes::Bytes;
use futures::FutureExt;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use self::rounds::Running;
use crate::attempt::{Answer, Progress};
use crate::backoff::without_margin;
use crate::draws::Draws;
use crate::knowledge::{Leaders, Suspects};
use crate::local::{LocalShards, ShardRead, ShardRoute};
use crate::metrics::{Counters, RouterMetrics};
use crate::route::{Consistency, Hint, serves};
use crate::wire::{Body, Repetition};

/// The placements as this node knows them, and their changes.
pub type PlacementWatch = watch::Receiver<Placements>;

/// Where all shards are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placements {
    /// Those that hold slots.
    pub shards: Arc<Placement>,
    /// The meta shard: the one shard of its placement.
    pub meta: Arc<Placement>,
}

/// The former name of [`Placements`].
#[doc(hidden)]
pub type Placed = Placements;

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

/// Runs requests where they belong. A handle: clones share everything.
#[derive(Clone)]
pub struct Router(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) node: NodeId,
    pub(crate) local: Arc<dyn LocalShards>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) placements: PlacementWatch,
    pub(crate) leaders: Leaders,
    pub(crate) suspects: Suspects,
    pub(crate) counters: Counters,
    pub(crate) draws: Draws,
    /// One permit per byte that may wait for other nodes.
    waiting: Semaphore,
}

/// A request of one shard.
pub(crate) struct Asked {
    pub(crate) shard: ShardId,
    pub(crate) body: Body,
    pub(crate) deadline: Instant,
    /// Whether who answers knows the request again, and does it once.
    pub(crate) is_recognised: bool,
}

impl Asked {
    pub(crate) const fn new(shard: ShardId, body: Body, deadline: Instant) -> Self {
        Self { shard, body, deadline, is_recognised: false }
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.body.consistency().is_stale()
    }

    /// What it means to do it twice.
    pub(crate) fn repetition(&self) -> Repetition {
        if self.is_recognised { Repetition::Recognised } else { self.body.repetition() }
    }
}

impl Router {
    /// The router of `node`. The `seed` decides among nodes that are equally good, and how
    /// long waits are; each node has another.
    #[must_use]
    pub fn new(
        node: NodeId,
        local: Arc<dyn LocalShards>,
        transport: Arc<dyn Transport>,
        placements: PlacementWatch,
        seed: u64,
    ) -> Self {
        Self(Arc::new(Inner {
            node,
            local,
            transport,
            placements,
            leaders: Leaders::default(),
            suspects: Suspects::default(),
            counters: Counters::default(),
            draws: Draws::new(seed),
            waiting: Semaphore::new(FORWARD_BYTES_WAITING_MAX),
        }))
    }

    /// Puts commands into a shard's log, in this order and next to each other, wherever the
    /// shard's leader is. One outcome per command.
    ///
    /// If this node leads the shard, the commands are queued when this returns, so that
    /// calls take effect in their order. Otherwise they are sent when the future is polled,
    /// and calls whose futures are in flight together may take effect in any order.
    ///
    /// It is tried again, until the deadline, as long as nothing was done; and if every
    /// command has a request id, also when that is unknown. Dropping the future ends the
    /// tries; it withdraws nothing that was queued or sent.
    ///
    /// # Errors
    /// [`RequestError::OutcomeUnknown`] and [`RequestError::DeadlineExceeded`]: it may or
    /// may not have been applied. [`RequestError::Busy`] and
    /// [`RequestError::ShardUnavailable`] of this layer: nothing was applied. Any other
    /// error is the leader's own.
    pub fn write(
        &self,
        shard: ShardId,
        commands: Vec<Command>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Vec<Outcome>, RequestError>> + Send + use<> {
        self.write_in_order(shard, commands, deadline, Followed::default()).outcomes
    }

    /// The same for a client that sends more before it has the outcomes.
    ///
    /// Once it is `followed`, what was queued here and came to nothing is not tried again: it would
    /// take effect after what followed.
    pub fn write_in_order(
        &self,
        shard: ShardId,
        commands: Vec<Command>,
        deadline: Instant,
        followed: Followed,
    ) -> Written<impl Future<Output = Result<Vec<Outcome>, RequestError>> + Send + use<>> {
        let expected = commands.len();
        let asked = Asked::new(shard, Body::Write { commands }, deadline);
        let started = self.start(&asked);
        let is_queued = matches!(started, Some(Running::Outcomes(_)));
        // An `async` block would hold the future twice, and each write would copy that.
        let outcomes = self.finish(asked, started, followed).map(move |answer| match answer? {
            Answer::Outcomes(outcomes) if outcomes.len() == expected => Ok(outcomes),
            Answer::Outcomes(outcomes) => {
                Err(misfit(format!("{} outcomes of {expected} commands", outcomes.len())))
            }
            Answer::Bytes(_) => Err(misfit("a write was answered as a read".to_owned())),
        });
        Written { is_queued, outcomes }
    }

    /// Asks a shard, on its leader or on any replica as the read's consistency allows, and
    /// returns the answer in the encoding of its service. Cancel-safe.
    ///
    /// # Errors
    /// [`RequestError::DeadlineExceeded`], [`RequestError::Busy`] and
    /// [`RequestError::ShardUnavailable`] of this layer; any other error is the replica's
    /// own.
    pub fn read(
        &self,
        shard: ShardId,
        read: ShardRead,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, RequestError>> + Send + use<> {
        let deadline = last_try(read.consistency, deadline);
        let running = self.carry_out(Asked::new(shard, Body::Read(read), deadline));
        running.map(|answer| bytes_of(answer?))
    }

    /// Has a route method answer, at the node that leads the shard.
    ///
    /// It is tried again, until the deadline, as long as nothing was done; and if it may be
    /// repeated, also when that is unknown. Dropping the future ends the tries, and the work
    /// on the answer shortly after.
    ///
    /// # Errors
    /// [`RequestError::OutcomeUnknown`] and [`RequestError::DeadlineExceeded`]: the method may
    /// or may not have done something. [`RequestError::Busy`] and
    /// [`RequestError::ShardUnavailable`] of this layer: another try is safe. Any other error
    /// is the method's own.
    pub fn route(
        &self,
        shard: ShardId,
        request: ShardRoute,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, RequestError>> + Send + use<> {
        let running = self.carry_out(Asked::new(shard, Body::Route(request), deadline));
        running.map(|answer| bytes_of(answer?))
    }

    /// The same for a request that the method knows again: it is tried until the deadline, and done once.
    ///
    /// # Errors
    /// As [`Router::route`].
    pub fn route_once(
        &self,
        shard: ShardId,
        request: ShardRoute,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, RequestError>> + Send + use<> {
        let asked = Asked::new(shard, Body::Route(request), deadline);
        let running = self.carry_out(Asked { is_recognised: true, ..asked });
        running.map(|answer| bytes_of(answer?))
    }

    /// Whether this node answers such requests of a shard itself, so that its caller may do
    /// so without encoding them. If the replica then says otherwise, they go to
    /// [`Router::read`].
    #[must_use]
    pub fn serves(&self, shard: ShardId, wanted: Consistency) -> bool {
        serves(self.0.local.role(shard), wanted)
    }

    /// The node that leads a shard, as far as this one knows. For what clients are told; no
    /// request is to be routed by it.
    #[must_use]
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.0.view(shard, &[], |view| view.believed_leaders().next())
    }

    /// The node that leads a shard, if that is certain enough to send clients there: this one,
    /// one that its replica hears, or one that has shown within the last second that it
    /// leads; and none that could not be reached just now. If there is none, what is asked of
    /// this node is forwarded, and whoever answers has shown it.
    #[must_use]
    pub fn certain_leader(&self, shard: ShardId) -> Option<NodeId> {
        let shown = self.0.leaders.shown(shard);
        let hears_leader = self.0.local.hears_leader(shard);
        self.0.view(shard, &[], |view| view.certain_leader(shown, hears_leader))
    }

    /// Takes it from a node itself that it leads a shard.
    pub fn on_leader(&self, shard: ShardId, leader: NodeId) {
        let epoch = self.0.placements.borrow().epoch(shard);
        self.0.leaders.show(shard, Hint { leader, epoch });
    }

    /// Takes it that a node cannot be reached for now.
    pub fn on_unreachable(&self, node: NodeId) {
        self.0.suspects.add(node);
    }

    /// What has been counted.
    #[must_use]
    pub fn metrics(&self) -> RouterMetrics {
        self.0.counters.snapshot()
    }

    fn carry_out(
        &self,
        asked: Asked,
    ) -> impl Future<Output = Result<Answer, RequestError>> + Send + use<> {
        let started = self.start(&asked);
        self.finish(asked, started, Followed::default())
    }

    /// Starts a request, if this node does it itself.
    fn start(&self, asked: &Asked) -> Option<Running> {
        let is_local = serves(self.0.local.role(asked.shard), asked.body.consistency());
        is_local.then(|| self.0.start_here(asked))
    }

    fn finish(
        &self,
        asked: Asked,
        started: Option<Running>,
        followed: Followed,
    ) -> impl Future<Output = Result<Answer, RequestError>> + Send + use<> {
        let inner = Arc::clone(&self.0);
        async move {
            let mut progress = Progress::of(&asked);
            if let Some(running) = started {
                let end = inner.finish_here(&asked, running).await;
                if let Some(result) = progress.after(end) {
                    return inner.counted(result);
                }
                if followed.is_set() {
                    return Err(progress.give_up());
                }
            }
            // Boxed, or each request that is answered here would copy its kilobytes around.
            let result = Box::pin(inner.try_until_the_deadline(&asked, progress)).await;
            inner.counted(result)
        }
    }
}

/// Commands on their way into a shard's log.
pub struct Written<F> {
    /// Whether they entered the log of this node's own replica, so that what is queued after them
    /// takes effect after them. If not, they must be awaited before anything follows.
    pub is_queued: bool,
    /// The wait for their outcomes.
    pub outcomes: F,
}

/// Whether later writes of the same client are on their way. A handle: clones share it.
#[derive(Debug, Clone, Default)]
pub struct Followed(Option<Arc<AtomicBool>>);

impl Followed {
    /// That of a client that may send more.
    #[must_use]
    pub fn not_yet() -> Self {
        Self(Some(Arc::default()))
    }

    /// To be called before later writes are queued.
    pub fn set(&self) {
        if let Some(is_set) = &self.0 {
            is_set.store(true, Ordering::Relaxed);
        }
    }

    fn is_set(&self) -> bool {
        self.0.as_ref().is_some_and(|is_set| is_set.load(Ordering::Relaxed))
    }
}

/// Until when a read is tried. A stale read stops a little early, so that its client learns that no
/// replica is recent enough, and not just that the time is up.
pub(crate) fn last_try(wanted: Consistency, deadline: Instant) -> Instant {
    if !wanted.is_stale() {
        return deadline;
    }
    let now = Instant::now();
    now + without_margin(deadline.saturating_duration_since(now))
}

fn bytes_of(answer: Answer) -> Result<Bytes, RequestError> {
    match answer {
        Answer::Bytes(bytes) => Ok(bytes),
        Answer::Outcomes(_) => Err(misfit("it was answered as a write".to_owned())),
    }
}

fn misfit(reason: String) -> RequestError {
    RequestError::Internal { reason }
}
