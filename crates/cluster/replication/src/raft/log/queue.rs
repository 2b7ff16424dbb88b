//! The queue of operations for the log writer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use breccia_raft::WriteNumber;
use breccia_store::LogOp;
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use super::error::LogError;
use super::group::state::GroupLogState;

/// Queued bytes at which groups stop accepting entries from their leaders. A vote waits behind all
/// queued operations, so writing this much must take far less time than an election.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Maximum bytes in one batch, unless a single operation is larger.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum number of operations in one batch.
const BATCH_OPERATIONS_MAX: usize = 4_096;

/// A summary of the proposals that the writer collected from replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Supplied {
    /// The number of proposals, each from one client.
    pub proposals: usize,
    /// The number of replicas that write these proposals, including this one. If groups differ,
    /// this is the maximum.
    pub replicas: u32,
}

impl Supplied {
    /// Combines the summaries of two replicas.
    pub(super) fn join(self, other: Self) -> Self {
        Self {
            proposals: self.proposals.saturating_add(other.proposals),
            replicas: self.replicas.max(other.replicas),
        }
    }
}

/// The callbacks from the log to a replica. They run on the writer thread, which serves all
/// replicas, so they must not block.
pub trait LogUser: Send + Sync {
    /// Called just before the writer writes, so that the replica can queue its pending proposals.
    fn supply(&self) -> Supplied;

    /// Called when write `number` and all earlier writes of the replica are as durable as the fsync
    /// policy requires.
    fn on_durable(&self, number: WriteNumber);

    /// Called when the log has stopped accepting writes.
    fn on_log_failed(&self, error: LogError);
}

/// The durability that an operation requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SyncRequirement {
    /// The operation is synced regardless of the fsync policy.
    Synced,
    /// The fsync policy decides whether the operation is synced.
    Policy,
    /// The operation needs no sync. It may be lost, together with all later operations.
    Lazy,
}

/// The party to notify when an operation completes.
pub(super) enum Completion {
    User(Arc<dyn LogUser>, WriteNumber),
    Reply(oneshot::Sender<Result<(), LogError>>),
    Nobody,
}

/// One operation on the log.
pub(super) struct QueuedOperation {
    pub(super) changes: Vec<LogOp>,
    pub(super) sync: SyncRequirement,
    pub(super) completion: Completion,
    /// For an append: the group, and the sequence number of the append.
    pub(super) append: Option<(Arc<GroupLogState>, u64)>,
    pub(super) entries: u64,
}

/// Operations taken from the queue.
#[derive(Default)]
pub(super) struct LogBatch {
    pub(super) operations: Vec<QueuedOperation>,
    pub(super) bytes: usize,
}

/// The result of waiting for work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitOutcome {
    Work,
    /// No work arrived before the timeout.
    Idle,
    /// The queue is closed and empty.
    Closed,
}

/// The queue in front of the log writer.
#[derive(Default)]
pub(super) struct LogQueue {
    state: Mutex<QueueState>,
    arrived: Condvar,
}

#[derive(Default)]
struct QueueState {
    waiting: VecDeque<QueuedOperation>,
    bytes: usize,
    /// Replicas with pending proposals, which the writer collects just before its next write.
    asked: Vec<Arc<dyn LogUser>>,
    /// The reason why the queue no longer accepts operations.
    end: Option<LogError>,
}

impl QueuedOperation {
    /// Creates an operation that has no waiter and may be lost.
    pub(super) const fn lazy(changes: Vec<LogOp>) -> Self {
        Self {
            changes,
            sync: SyncRequirement::Lazy,
            completion: Completion::Nobody,
            append: None,
            entries: 0,
        }
    }

    /// Creates an operation that is durable when the returned channel completes.
    pub(super) fn synced(changes: Vec<LogOp>) -> (Self, oneshot::Receiver<Result<(), LogError>>) {
        let (reply, receiver) = oneshot::channel();
        let completion = Completion::Reply(reply);
        (
            Self { changes, sync: SyncRequirement::Synced, completion, append: None, entries: 0 },
            receiver,
        )
    }

    fn bytes(&self) -> usize {
        self.changes.iter().map(LogOp::bytes).sum()
    }
}

impl Completion {
    pub(super) fn complete(self, result: Result<(), LogError>) {
        match (self, result) {
            (Self::User(user, number), Ok(())) => user.on_durable(number),
            (Self::User(user, _), Err(error)) => user.on_log_failed(error),
            // The waiter may have stopped waiting.
            (Self::Reply(reply), result) => drop(reply.send(result)),
            (Self::Nobody, _) => {}
        }
    }
}

impl LogBatch {
    fn push(&mut self, operation: QueuedOperation) {
        self.bytes += operation.bytes();
        self.operations.push(operation);
    }

    fn is_full(&self, next: &QueuedOperation) -> bool {
        let bytes = self.bytes + next.bytes();
        !self.operations.is_empty()
            && (bytes > BATCH_BYTES_MAX || self.operations.len() >= BATCH_OPERATIONS_MAX)
    }
}

impl LogQueue {
    /// Queues an operation. If the operation is rejected, its waiter is not notified.
    pub(super) fn push(&self, operation: QueuedOperation) -> Result<(), LogError> {
        let mut state = self.state.lock();
        if let Some(end) = &state.end {
            return Err(end.clone());
        }
        let was_idle = state.waiting.is_empty();
        state.bytes += operation.bytes();
        state.waiting.push_back(operation);
        drop(state);
        if was_idle {
            self.arrived.notify_one();
        }
        Ok(())
    }

    /// Schedules a call to [`LogUser::supply`] just before the next write, so that all proposals
    /// that the replica has accumulated by then share that write.
    pub(super) fn ask(&self, user: Arc<dyn LogUser>) {
        let mut state = self.state.lock();
        if let Some(end) = state.end.clone() {
            drop(state);
            return user.on_log_failed(end);
        }
        let was_idle = state.asked.is_empty();
        state.asked.push(user);
        drop(state);
        if was_idle {
            self.arrived.notify_one();
        }
    }

    /// Whether the queue is so long that callers should defer any writes that can wait.
    pub(super) fn is_full(&self) -> bool {
        self.state.lock().bytes >= QUEUE_BYTES_MAX
    }

    /// Waits for work, for at most `timeout`.
    pub(super) fn wait(&self, timeout: Duration) -> WaitOutcome {
        let mut state = self.state.lock();
        let is_idle = |state: &mut QueueState| {
            state.waiting.is_empty() && state.asked.is_empty() && state.end.is_none()
        };
        self.arrived.wait_while_for(&mut state, is_idle, timeout);
        match (state.waiting.is_empty() && state.asked.is_empty(), state.end.is_some()) {
            (false, _) => WaitOutcome::Work,
            (true, true) => WaitOutcome::Closed,
            (true, false) => WaitOutcome::Idle,
        }
    }

    /// Takes the replicas whose proposals must be collected.
    pub(super) fn take_asked(&self) -> Vec<Arc<dyn LogUser>> {
        std::mem::take(&mut self.state.lock().asked)
    }

    /// Takes queued operations, up to the limits of a batch.
    pub(super) fn take(&self) -> LogBatch {
        let (mut batch, mut state) = (LogBatch::default(), self.state.lock());
        while let Some(operation) =
            state.waiting.pop_front_if(|operation| !batch.is_full(operation))
        {
            batch.push(operation);
        }
        state.bytes = state.bytes.saturating_sub(batch.bytes);
        batch
    }

    /// Waits at most `timeout` for the queue to close, and returns whether it is closed.
    pub(super) fn wait_for_close(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        self.arrived.wait_while_for(&mut state, |state| state.end.is_none(), timeout);
        state.end.is_some()
    }

    /// Rejects all further operations. Queued operations are still written.
    pub(super) fn close(&self) {
        self.end_with(LogError::Closed);
    }

    /// Rejects all further operations, and returns the queued ones.
    pub(super) fn poison(&self, error: LogError) -> Vec<QueuedOperation> {
        self.end_with(error.clone());
        let (asked, waiting) = {
            let mut state = self.state.lock();
            (std::mem::take(&mut state.asked), std::mem::take(&mut state.waiting))
        };
        for user in asked {
            user.on_log_failed(error.clone());
        }
        waiting.into()
    }

    fn end_with(&self, error: LogError) {
        let mut state = self.state.lock();
        // A failed log keeps reporting its failure after it is closed.
        if !matches!(state.end, Some(LogError::OutOfService { .. })) {
            state.end = Some(error);
        }
        drop(state);
        self.arrived.notify_all();
    }
}
