//! Runs the coordinators of this node's transactions.
//!
//! A coordinator runs in its client's task, which saves a spawn and keeps its waits in the request's
//! trace. If the client leaves, it moves to a task of its own, so that it releases its locks.

use std::sync::Arc;
use std::time::Duration;

use breccia_activity::Activity;
use breccia_resources::memory::{Account, MemoryPool, REQUEST_COPIES, Reservation};
use breccia_ring::slot_of;
use breccia_shard::transactions::{Identity, PlacedStep};
use breccia_transactions::{Spilled, Transaction};
use breccia_types::edit::Edited;
use breccia_types::transaction::Committed;
use breccia_types::{RequestError, RequestId, Slot};
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::locks::Locks;
use super::popularity::Popularity;
use super::sender::{Sender, commit_as};
use super::status::Outcomes;
use super::unique::BUSY;
use super::{NodeCluster, TableStep};

/// The most coordinators that continue without a client. Any others end with their request, and
/// leave their locks to the resolvers.
const DETACHED_MAX: usize = 1_024;
/// The memory of a step apart from its key and values: in the request, the transaction and a part.
const STEP_BYTES: usize = 3 * size_of::<PlacedStep>();
/// The memory for steps that a transaction may use without a reservation.
const UNCHARGED_BYTES: usize = 16 << 10;
/// How long running transactions may delay a shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The coordinators on one node.
pub(crate) struct Coordinators {
    pub(super) cluster: Arc<NodeCluster>,
    locks: Arc<Locks>,
    activity: Arc<Activity>,
    memory: MemoryPool,
    stop: CancellationToken,
    detached: Arc<Semaphore>,
    pub(super) running: TaskTracker,
    pub(super) outcomes: Outcomes,
    pub(super) popularity: Mutex<Popularity>,
}

/// A coordinator that is detached if it is dropped before its end.
struct Attached<'a> {
    owner: &'a Coordinators,
    work: Option<BoxFuture<'static, Result<Edited, RequestError>>>,
    /// The size of the keys and values, for which the client's request has reserved memory.
    data_bytes: usize,
}

impl Coordinators {
    pub(crate) fn new(
        locks: Arc<Locks>,
        activity: Arc<Activity>,
        memory: MemoryPool,
        stop: CancellationToken,
    ) -> Self {
        Self {
            cluster: Arc::clone(&locks.cluster),
            locks,
            activity,
            memory,
            stop,
            detached: Arc::new(Semaphore::new(DETACHED_MAX)),
            running: TaskTracker::new(),
            outcomes: Outcomes::default(),
            popularity: Mutex::new(Popularity::new()),
        }
    }

    /// Coordinates a transaction that has been validated.
    pub(super) async fn run(
        &self,
        steps: Vec<TableStep>,
        request_id: Option<RequestId>,
        deadline: Instant,
    ) -> Result<Committed, RequestError> {
        let named = steps.iter().map(|it| (it.table.name.as_str(), &it.step));
        let transaction = Transaction {
            identity: request_id.map(|_| Identity::of(named)).unwrap_or_default(),
            former_homes: request_id.and_then(|_| self.former_homes(&steps)).unwrap_or_default(),
            steps: self.place(steps),
            home: None,
            request_id,
            timeout: deadline.saturating_duration_since(Instant::now()),
            lock_timeout: None,
            validator: None,
            spilled: Spilled::default(),
        };
        match self.coordinate(transaction, Sender::Patient, 0, &[]).await {
            // The client has no plan to change, and only needs to retry.
            Err(RequestError::SchemaChanged { .. }) => Err(BUSY),
            result => result.map(|edited| Committed { at: edited.at }),
        }
    }

    /// Runs a coordinator that needs `extra_bytes` of memory in addition to its steps.
    pub(super) async fn attach(
        &self,
        transaction: Transaction,
        sender: Sender,
        extra_bytes: usize,
    ) -> Result<Edited, RequestError> {
        let running = self.running.token();
        if self.running.is_closed() {
            return Err(RequestError::ShuttingDown);
        }
        let data_bytes = transaction.steps.iter().map(|it| it.step.bytes()).sum();
        let step_bytes = transaction.steps.len() * STEP_BYTES + extra_bytes;
        let memory = (step_bytes > UNCHARGED_BYTES).then(|| self.charge(step_bytes));
        let locks = Arc::clone(&self.locks);
        let mut attached = Attached { owner: self, work: None, data_bytes };
        let work = attached.work.insert(Box::pin(async move {
            let _running = running;
            let _memory = memory;
            commit_as(&locks, sender, transaction).await
        }));
        let result = self.stop.run_until_cancelled(work).await;
        attached.work = None;
        result.unwrap_or(Err(RequestError::ShuttingDown))
    }

    /// Returns the other slots that the first row had before recent switches of its table.
    fn former_homes(&self, steps: &[TableStep]) -> Option<Vec<Slot>> {
        let state = self.cluster.view.present();
        let former = &state.as_ref()?.rules.former_partitions;
        if former.is_empty() {
            return None;
        }
        let TableStep { table, step } = steps.first()?;
        let key = step.key()?;
        let slots = former.of(&table.name, self.cluster.clock.now()).map(|it| slot_of(it, key));
        Some(slots.filter(|slot| *slot != slot_of(table.options.partition, key)).collect())
    }

    /// Finds the slot of each step, and counts the step toward that slot's load.
    pub(super) fn place(&self, steps: Vec<TableStep>) -> Vec<PlacedStep> {
        let mut placed = Vec::with_capacity(steps.len());
        for (index, TableStep { table, step }) in (0..).zip(steps) {
            let key = step.key().map(Bytes::as_ref).unwrap_or_default();
            let slot = slot_of(table.options.partition, key);
            self.activity.slots.on_request(slot.get());
            placed.push(PlacedStep { index, slot, step });
        }
        placed
    }

    /// Accounts for memory that is already in use, so that later requests wait for it.
    pub(super) fn charge(&self, bytes: usize) -> Reservation {
        let reservation = Account::new(&self.memory, 0).reservation();
        reservation.set(bytes);
        reservation
    }

    /// Rejects new transactions, and gives the running ones a moment to release their locks.
    pub(crate) async fn drain(&self) {
        self.running.close();
        if timeout(DRAIN_TIMEOUT, self.running.wait()).await.is_err() {
            let transactions = self.running.len();
            tracing::info!(transactions, "leaving unfinished transactions to the shards' leaders");
        }
    }
}

impl Drop for Attached<'_> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take()
            && !std::thread::panicking()
            && let Ok(runtime) = runtime::Handle::try_current()
            && let Ok(permit) = Arc::clone(&self.owner.detached).try_acquire_owned()
        {
            let memory = self.owner.charge(self.data_bytes * REQUEST_COPIES);
            let stop = self.owner.stop.clone();
            runtime.spawn(async move {
                let _permit = permit;
                let _memory = memory;
                stop.run_until_cancelled(work).await
            });
        }
    }
}
