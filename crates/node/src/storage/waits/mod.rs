//! Makes requests wait at a shard's leader for the locks of transactions.
//!
//! The leader knows the locks that its replica has applied and the prepares that it has proposed. It
//! therefore keeps a proposal out of the log until none of its commands would be rejected. A
//! proposal waits as a whole, so one that gives up has had no effect, and never will.
//!
//! Safety does not depend on the queue of writes: the state machine checks every command again.
//! It knows nothing of the locks of open transactions, for which a write waits first (`open.rs`).

mod open;
mod queue;
mod reads;
mod turn;
mod writes;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use breccia_replication::raft::{Leadership, RaftGroup};
use breccia_replication::{ProposeError, ShardConsensus};
use breccia_shard::transactions::Claim;
use breccia_types::Command;
use parking_lot::RwLock;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use self::open::OpenLocks;
pub(crate) use self::open::{Handover, POLL};
use self::queue::{Needs, Obstacle, Queue, Released, Ticket};
pub(crate) use self::reads::read_claim;
use self::turn::{Admission, Place, Turn};
use super::local::LocalShard;
use super::replica::ShardData;

/// The longest wait of a request. An abandoned transaction is resolved in less than half of it.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(10);
/// The number and the total size of the requests that may wait in one shard.
const WAITERS_MAX: usize = 10_000;
const WAITING_BYTES_MAX: usize = 64 << 20;
/// How often deadlines and the leadership are checked while requests wait.
const TICK: Duration = Duration::from_millis(10);
/// The interval between sweeps. A request that is running in two of them loses its place.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The waiting requests of one replica.
#[derive(Default)]
pub(crate) struct Waits {
    /// Held while commands are proposed, so that the log has the order that the queue assumes.
    state: RwLock<State>,
    /// Increases whenever the locks may have changed.
    version: AtomicU64,
    /// Wakes the task that serves the queue.
    changed: Notify,
    runtime: OnceLock<Handle>,
    /// Odd if a write without row locks has been proposed since a lock was last granted.
    unlocked_writes: AtomicU64,
    /// A value of `unlocked_writes` up to which all these writes are applied.
    settled_writes: AtomicU64,
}

#[derive(Default)]
struct State {
    queue: Queue<Waiter>,
    open: OpenLocks,
    waiting_bytes: usize,
    is_served: bool,
    swept_at: Option<Instant>,
    running_at_sweep: Vec<Ticket>,
    counters: WaitCounters,
}

struct Waiter {
    /// Empty for a read.
    commands: Vec<Command>,
    bytes: usize,
    since: Instant,
    until: Instant,
    reply: oneshot::Sender<Result<Turn, WaitError>>,
}

/// The end of a wait, and where to report it.
type Resumed = (oneshot::Sender<Result<Turn, WaitError>>, Result<Turn, WaitError>);

/// Statistics of the waits for locks since the replica was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WaitCounters {
    /// The number of requests that are waiting, and how long the first of them has waited.
    pub(crate) waiting: u64,
    pub(crate) longest: Duration,
    /// The number of locks that open transactions hold.
    pub(crate) open_locks: u64,
    /// The number of waits that have begun.
    pub(crate) waits: u64,
    /// The total duration of the waits that have ended.
    pub(crate) wait_micros: u64,
    pub(crate) timeouts: u64,
}

/// Why a request did not run, or why its commands have no outcomes.
#[derive(Debug, Clone)]
pub(crate) enum WaitError {
    TimedOut,
    /// An open transaction has locked a row, and the command does not wait.
    Locked,
    Sealed,
    Log(ProposeError),
}

impl Waits {
    /// Returns the runtime of the first call, which the replica makes when it opens. A request's own
    /// runtime cannot serve the queue, because a service or an application may block or stop it.
    pub(super) fn runtime(&self) -> &Handle {
        self.runtime.get_or_init(Handle::current)
    }

    /// Must be called after a batch that may have changed the locks, before its replies are sent.
    pub(super) fn on_locks_changed(&self) {
        self.version.fetch_add(1, Ordering::SeqCst);
        self.changed.notify_one();
    }

    /// A number that stays the same for as long as the locks do.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    pub(crate) fn count_wait(&self) {
        self.state.write().counters.waits += 1;
    }

    pub(crate) fn counters(&self) -> WaitCounters {
        let state = self.state.read();
        WaitCounters {
            waiting: state.waiting().count() as u64,
            longest: state.waiting().map(|it| it.since.elapsed()).max().unwrap_or_default(),
            open_locks: state.open.table.locks() as u64,
            ..state.counters
        }
    }
}

impl State {
    fn waiting(&self) -> impl Iterator<Item = &Waiter> {
        self.queue.waiting().chain(self.open.parked.waiting().map(|parked| &parked.waiter))
    }

    fn on_wait_ended(&mut self, waiter: &Waiter, now: Instant) {
        let micros = u64::try_from((now - waiter.since).as_micros()).unwrap_or(u64::MAX);
        self.counters.wait_micros = self.counters.wait_micros.saturating_add(micros);
        self.waiting_bytes -= waiter.bytes;
    }
}

impl LocalShard {
    fn obstacle(&self, state: &State, needs: &Needs) -> Option<Obstacle> {
        state.queue.obstacle(needs, &*self.data.locks().read())
    }

    /// Lets a request run, or queues it until `deadline` if it has an obstacle.
    fn admit(
        &self,
        state: &mut State,
        needs: Needs,
        obstacle: Option<Obstacle>,
        commands: Vec<Command>,
        deadline: Option<Instant>,
    ) -> Result<Admission, WaitError> {
        let Some(obstacle) = obstacle else {
            let ticket = state.queue.run(needs);
            return self.start(state, ticket, commands).map(Admission::Running);
        };
        let (waiter, admission) = self.waiter(state, &needs, commands, deadline)?;
        state.queue.wait(needs, obstacle, waiter);
        Ok(admission)
    }

    /// Accounts for a request that the caller then queues.
    fn waiter(
        &self,
        state: &mut State,
        needs: &Needs,
        commands: Vec<Command>,
        deadline: Option<Instant>,
    ) -> Result<(Waiter, Admission), WaitError> {
        let payloads: usize = commands.iter().map(|command| command.payload.len()).sum();
        let bytes = payloads + needs.claims.len() * size_of::<Claim>();
        let waiters = state.queue.waiting().len() + state.open.parked.waiting().len();
        // An empty queue accepts a request of any size.
        if waiters >= WAITERS_MAX || waiters > 0 && state.waiting_bytes + bytes > WAITING_BYTES_MAX
        {
            return Err(WaitError::Log(ProposeError::Busy));
        }
        let since = Instant::now();
        // The margin lets the client learn that nothing was written, instead of timing out.
        let left = deadline.map_or(WAIT_MAX, |at| breccia_router::without_margin(at - since));
        let until = since + left.min(WAIT_MAX);
        let (reply, turn) = oneshot::channel();
        state.waiting_bytes += bytes;
        state.counters.waits += 1;
        if !std::mem::replace(&mut state.is_served, true) {
            let waits = Arc::clone(&self.data.waits);
            let serving = serve(waits, Arc::downgrade(&self.data), Arc::downgrade(&self.group));
            self.data.waits.runtime().spawn(serving);
        }
        Ok((Waiter { commands, bytes, since, until, reply }, Admission::Waiting { since, turn }))
    }

    /// Proposes the commands of a request whose turn has come. Dropping the turn locks the state.
    fn start(
        &self,
        state: &mut State,
        ticket: Option<Ticket>,
        commands: Vec<Command>,
    ) -> Result<Turn, WaitError> {
        let propose = || (!commands.is_empty()).then(|| self.group.propose(commands));
        let Some(proposal) = self.data.unless_sealing(propose) else {
            if let Some(ticket) = ticket {
                state.queue.remove(ticket);
            }
            return Err(WaitError::Sealed);
        };
        let place = ticket.map(|ticket| Place { waits: Arc::clone(&self.data.waits), ticket });
        Ok(Turn { proposal, place, waited_until: None })
    }

    /// Why no request may go on waiting on this replica.
    fn ending(&self) -> Option<WaitError> {
        match self.group.leadership() {
            _ if self.data.is_sealed() => Some(WaitError::Sealed),
            Leadership::Own => None,
            Leadership::Other(leader) => Some(WaitError::Log(ProposeError::NotLeader { leader })),
            Leadership::Stopped => Some(WaitError::Log(ProposeError::Closed)),
        }
    }

    /// Ends every wait that can end. Returns whether any remains.
    fn advance(&self) -> bool {
        let mut replies = Vec::new();
        let mut state = self.data.waits.state.write();
        let now = Instant::now();
        let ending = self.ending();
        let gives_up = |it: &Waiter| ending.is_some() || it.until <= now || it.reply.is_closed();
        let parked = state.open.parked.withdraw(|parked| gives_up(&parked.waiter));
        let parked = parked.into_iter().map(|parked| parked.waiter);
        for waiter in state.queue.withdraw(gives_up).into_iter().chain(parked) {
            state.on_wait_ended(&waiter, now);
            state.counters.timeouts += u64::from(waiter.until <= now);
            replies.push((waiter.reply, Err(ending.clone().unwrap_or(WaitError::TimedOut))));
        }
        if state.swept_at.is_none_or(|at| at + SWEEP_INTERVAL <= now) {
            state.swept_at = Some(now);
            self.sweep(&mut state);
        }
        let released = state.queue.release(&*self.data.locks().read());
        for Released { item: waiter, ticket } in released {
            replies.push(self.resume(&mut state, waiter, ticket));
        }
        replies.append(&mut self.unpark(&mut state));
        let is_served = state.waiting().next().is_some();
        state.is_served = is_served;
        drop(state);
        send(replies);
        is_served
    }

    /// Starts a request that has waited.
    fn resume(&self, state: &mut State, waiter: Waiter, ticket: Option<Ticket>) -> Resumed {
        let now = Instant::now();
        state.on_wait_ended(&waiter, now);
        if !waiter.commands.is_empty() {
            self.data.waits.note_unlocked_write();
        }
        let mut turn = self.start(state, ticket, waiter.commands);
        if let Ok(turn) = &mut turn {
            turn.waited_until = Some(now);
        }
        (waiter.reply, turn)
    }

    /// Frees the places of requests whose futures are no longer polled.
    fn sweep(&self, state: &mut State) {
        let running = state.queue.running().collect();
        let mut overdue = std::mem::replace(&mut state.running_at_sweep, running);
        overdue.retain(|ticket| state.queue.contains(*ticket));
        if overdue.is_empty() {
            return;
        }
        // The log may just be slow. Once this proposal is applied, so are all earlier ones.
        let barrier = self.group.propose(Vec::new());
        let waits = Arc::clone(&self.data.waits);
        self.data.waits.runtime().spawn(async move {
            if barrier.await.is_ok() {
                for ticket in overdue {
                    drop(Place { waits: Arc::clone(&waits), ticket });
                }
            }
        });
    }
}

/// The state must not be locked, because sending drops the turn of a client that has just left.
fn send(replies: Vec<Resumed>) {
    for (reply, turn) in replies {
        let _ = reply.send(turn);
    }
}

/// Serves a queue until it is empty, without keeping the replica's files open.
async fn serve(waits: Arc<Waits>, data: Weak<ShardData>, group: Weak<RaftGroup>) {
    loop {
        let _ = timeout(TICK, waits.changed.notified()).await;
        let Some((data, group)) = data.upgrade().zip(group.upgrade()) else { break };
        let shard = LocalShard { data, group };
        if !shard.advance() {
            return;
        }
    }
    let mut state = waits.state.write();
    state.queue.withdraw(|_| true);
    state.open.parked.withdraw(|_| true);
    state.waiting_bytes = 0;
    state.is_served = false;
}
