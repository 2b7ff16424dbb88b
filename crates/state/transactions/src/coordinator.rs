//! Makes attempts until a transaction has an outcome, and reports no more than is certain.

use std::sync::Arc;
use std::time::Duration;

use breccia_shard::transactions::spills::SpillRef;
use breccia_shard::transactions::{
    Attempt, Decide, Decision, Identity, Intent, PlacedStep, Reply, Request, with_lock_timeout,
};
use breccia_types::edit::{Changed, Edited};
use breccia_types::limits::{REQUEST_ID_REMEMBERED, TRANSACTION_ATTEMPT_LIFETIME};
use breccia_types::{Command, RequestError, RequestId, ShardId, Slot, Timestamp, Violation};

use crate::delivery::{Backoff, deliver, exchange, is_transient, unavailable, unexpected};
use crate::groups::{Group, group, group_in_all};
use crate::phases::Phases;
use crate::{Cluster, Validator, finish, is_unknown};

/// The longest time that is kept back from a timeout, so that the client learns why it failed.
const MARGIN_MAX: Duration = Duration::from_secs(3);
/// The time that each step of releasing locks gets even after the deadline.
const CLEANUP_TIME_MIN: Duration = Duration::from_secs(1);
/// The initial timeout of a small prepare. It limits how long an unavailable participant keeps the
/// rows of other shards locked.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that each step, and each 100 bytes, add to [`PREPARE_TIMEOUT`].
const PREPARE_TIME_PER_UNIT: Duration = Duration::from_micros(100);

/// A transaction that has passed the node's checks of limits, tables and permissions.
#[derive(Debug, Clone)]
pub struct Transaction {
    /// The steps in the client's order.
    pub steps: Vec<PlacedStep>,
    /// The slot whose shard decides, or `None` for that of the first step. Without a request id, a
    /// given home is taken to have a hot row.
    pub home: Option<Slot>,
    /// The id under which the home stores a commit, a failed guard or a violation.
    pub request_id: Option<RequestId>,
    /// Distinguishes transactions that have the same request id. Unused without a request id.
    pub identity: Identity,
    /// Other slots that may have an outcome for the request id, because the first row was in them
    /// before its table was replaced. Their shards must already reject the replaced table.
    pub former_homes: Vec<Slot>,
    /// The time for which the client waits. Releasing locks can take a few seconds longer.
    pub timeout: Duration,
    /// The wait of edits for locks after which the transaction fails. It is at most `timeout`.
    pub lock_timeout: Option<Duration>,
    /// The check against the transaction's snapshot, if it has one. It must have no request id.
    pub validator: Option<Arc<dyn Validator>>,
    /// The writes that the shards already have.
    pub spilled: Spilled,
}

/// The share of a transaction that it has spilled to the shards.
#[derive(Debug, Clone, Default)]
pub struct Spilled {
    /// The spills. If there are any, every shard takes part in the commit.
    pub spills: Vec<SpillRef>,
    /// What the home stores under the request id, in place of the reports of all rows.
    pub summary: Option<Changed>,
}

/// Commits a transaction, and returns when all its writes are readable. Dropping the future is safe,
/// but leaves rows locked until their leaders [resolve](crate::resolve) them.
///
/// # Errors
/// Unless [`is_unknown`] holds for the error, this call has written nothing and never will.
/// A violation, or a failed guard other than an edit's, is also the outcome of every other call with
/// the same request id.
pub async fn commit(
    cluster: &impl Cluster,
    transaction: Transaction,
) -> Result<Edited, RequestError> {
    let mut coordinator = Coordinator::new(cluster, transaction)?;
    let decision = match coordinator.decide().await {
        Ok(decision) => decision,
        // Boxed to keep the future of a successful transaction small.
        Err(failure) => Box::pin(coordinator.give_up(failure)).await?,
    };
    coordinator.conclude(decision).await
}

/// Returns what [`commit`] has returned for a request id, if the home has stored it. No step runs.
///
/// # Errors
/// The stored failure, or the reason why a shard does not respond.
pub async fn recall(
    cluster: &impl Cluster,
    transaction: Transaction,
) -> Result<Option<Edited>, RequestError> {
    let mut coordinator = Coordinator::new(cluster, transaction)?;
    let Some(decision) = coordinator.recall(coordinator.home).await? else { return Ok(None) };
    coordinator.conclude(decision).await.map(Some)
}

/// The reason why an attempt returned no decision.
pub(crate) enum Failure {
    /// The error is the result of the transaction, and asking the home would add nothing.
    Final(RequestError),
    /// A guard has failed in a participant, which the home does not know yet.
    Guard { index: u32 },
    /// A step violates a schema in a participant, which the home does not know yet.
    Violated { index: u32, violation: Box<Violation> },
    /// Another attempt would fail in the same way.
    Rejected(RequestError),
    /// Another attempt may succeed.
    Transient(RequestError),
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::RequestIdReused => Self::Final(error),
            // A retry here would hide an overload from the client.
            RequestError::Busy { .. } => Self::Rejected(error),
            _ if is_transient(&error) => Self::Transient(error),
            _ => Self::Rejected(error),
        }
    }
}

impl Failure {
    /// Interprets a reply by which a shard declines to prepare or to commit.
    pub(crate) fn of_reply(shard: ShardId, reply: &Reply) -> Self {
        Self::from(match *reply {
            Reply::GuardFailed { index } => return Self::Guard { index },
            Reply::Violated { index, ref violation } => {
                return Self::Violated { index, violation: violation.clone() };
            }
            Reply::RowChanged { index } => guard_failed(index),
            Reply::SchemaChanged { table } => RequestError::SchemaChanged { id: table },
            Reply::TooLarge { commands, bytes } => {
                RequestError::TransactionTooLarge { commands, bytes }
            }
            Reply::Conflict => RequestError::LockTimeout { shard },
            Reply::Busy => RequestError::Busy { shard },
            Reply::TableDropped { table } => RequestError::TableDropped { id: table },
            Reply::Moved => unavailable(shard, "it is being split"),
            Reply::Aborted | Reply::Expired { .. } => {
                unavailable(shard, "the transaction did not reach it in time")
            }
            _ => unexpected(reply),
        })
    }
}

/// The state that lasts from one attempt of a transaction to the next.
pub(crate) struct Coordinator<'c, C> {
    pub(crate) cluster: &'c C,
    pub(crate) transaction: Transaction,
    home: Slot,
    pub(crate) deadline: Duration,
    pub(crate) prepare_timeout: Duration,
    /// Whether attempts wait for locks, which they do after the first conflict.
    pub(crate) waits: bool,
    /// Whether even a waiting attempt leaves the home's rows unlocked. A lock on a hot row would make
    /// the next transactions fail and lock it too. This ends with the second conflict.
    pub(crate) spares_home: bool,
    /// The latest time that the home has reported, in case this node's clock is behind.
    home_time: Timestamp,
    /// Whether an earlier attempt may have committed. Only the request id can tell.
    is_in_doubt: bool,
    /// The reports of the attempt that has committed.
    pub(crate) changed: Vec<Changed>,
}

impl<'c, C: Cluster> Coordinator<'c, C> {
    fn new(cluster: &'c C, transaction: Transaction) -> Result<Self, RequestError> {
        let empty = || RequestError::rejected("a transaction needs at least one command");
        let first = transaction.steps.first().map(|step| step.slot);
        let home = transaction.home.or(first).ok_or_else(empty)?;
        // An attempt is safe to repeat only while the home remembers the request id.
        let timeout = transaction.timeout.min(REQUEST_ID_REMEMBERED / 2);
        let units: usize = transaction.steps.iter().map(|it| 1 + it.step.bytes() / 100).sum();
        let units = u32::try_from(units).unwrap_or(u32::MAX);
        let lock_timeout = transaction.lock_timeout.unwrap_or_default();
        let spares_home = transaction.home.is_some() && transaction.request_id.is_none();
        Ok(Self {
            cluster,
            transaction,
            home,
            deadline: cluster.elapsed() + timeout.saturating_sub(MARGIN_MAX.min(timeout / 5)),
            prepare_timeout: PREPARE_TIMEOUT + PREPARE_TIME_PER_UNIT * units + lock_timeout,
            waits: false,
            spares_home,
            home_time: Timestamp::MIN,
            is_in_doubt: false,
            changed: Vec::new(),
        })
    }

    async fn decide(&mut self) -> Result<Decision, Failure> {
        while let Some(home) = self.transaction.former_homes.pop() {
            if let Some(decision) = self.recall(home).await.map_err(Failure::Final)? {
                return Ok(decision);
            }
        }
        let mut backoff = Backoff::default();
        loop {
            let Transaction { steps, spilled, validator, .. } = &self.transaction;
            let placement = self.cluster.placement();
            let is_simple =
                validator.is_none() && spilled.spills.is_empty() && spilled.summary.is_none();
            let groups = if spilled.spills.is_empty() {
                group(&placement, self.home, steps)
            } else {
                group_in_all(&placement, steps)
            };
            let result = match <[Group; 1]>::try_from(groups) {
                Ok([only]) if is_simple => self.commit_in_one_shard(only).await,
                Ok(only) => Phases::begin(self).run(only.into()).await,
                Err(groups) => Phases::begin(self).run(groups).await,
            };
            let Err(Failure::Transient(error)) = &result else { return result };
            let is_conflict = matches!(error, RequestError::LockTimeout { .. });
            let has_time = if is_conflict && (!self.waits || self.spares_home) {
                self.spares_home &= !self.waits;
                self.waits = true;
                self.cluster.elapsed() < self.deadline
            } else {
                backoff.pause(self.cluster, self.deadline).await
            };
            if !has_time {
                return result;
            }
        }
    }

    /// Finishes the parts of a commit.
    async fn conclude(&mut self, decision: Decision) -> Result<Edited, RequestError> {
        if !decision.participants.is_empty() {
            // Success promises that scans see every row, and a definite error that none is written.
            let finished = finish(self.cluster, &decision, self.cleanup_deadline()).await;
            finished.map_err(|error| self.unknown(&error))?;
            self.cluster.settle_later(decision.attempt);
        }
        Ok(Edited { at: decision.at, changed: std::mem::take(&mut self.changed) })
    }

    /// Returns the outcome that a present or former home has for the request id, if any.
    async fn recall(&mut self, home: Slot) -> Result<Option<Decision>, RequestError> {
        let shard = self.cluster.placement().shard_of(home);
        let command = self.command(Attempt { home, ..self.new_attempt() }, shard, Intent::Abort);
        let reply = deliver(self.cluster, home, &command, self.deadline).await?;
        match self.decision_of(shard, reply) {
            Ok(decision) => Ok(Some(decision)),
            Err(Failure::Final(error)) => Err(error),
            Err(_) => Ok(None),
        }
    }

    async fn commit_in_one_shard(&mut self, group: Group) -> Result<Decision, Failure> {
        let intent = Intent::Commit { steps: group.steps, participants: Vec::new() };
        let command = self.command(self.new_attempt(), group.shard, intent);
        let command = with_lock_timeout(command, self.transaction.lock_timeout);
        match exchange(self.cluster, group.shard, command, self.deadline).await {
            Ok(reply) => self.decision_of(group.shard, reply),
            Err(error) if is_unknown(&error) => Err(self.doubt(error)),
            Err(error @ RequestError::LockTimeout { .. }) => Err(Failure::Rejected(error)),
            Err(error) => Err(error.into()),
        }
    }

    /// Reports a failure, unless the request id has committed: the writes of an earlier call may be
    /// the very reason why a guard fails now.
    async fn give_up(&mut self, failure: Failure) -> Result<Decision, RequestError> {
        let first = self.transaction.steps.first().and_then(|it| it.step.table());
        let table = first.map(|table| table.id).unwrap_or_default();
        let (intent, error) = match failure {
            Failure::Final(error) => return Err(error),
            Failure::Guard { index } => (Intent::GuardFailed { index, table }, guard_failed(index)),
            Failure::Violated { index, violation } => {
                let error = RequestError::Violation(violation.clone());
                (Intent::Violated { index, table, violation }, error)
            }
            Failure::Rejected(error) | Failure::Transient(error) => (Intent::Abort, error),
        };
        if self.transaction.request_id.is_none() {
            return Err(error);
        }
        match self.tell_home(&intent).await {
            Some(outcome) => outcome,
            // Until the home has stored a failed guard, another call with the id can commit.
            None if self.is_in_doubt || intent != Intent::Abort => Err(self.unknown(&error)),
            None => Err(error),
        }
    }

    /// Returns the outcome of the request id, if it has one and the home replies.
    async fn tell_home(&mut self, intent: &Intent) -> Option<Result<Decision, RequestError>> {
        let deadline = self.cleanup_deadline();
        let mut backoff = Backoff::default();
        loop {
            let shard = self.cluster.placement().shard_of(self.home);
            let command = self.command(self.new_attempt(), shard, intent.clone());
            let result = match exchange(self.cluster, shard, command, deadline).await {
                Ok(Reply::Aborted) => return None,
                Ok(Reply::TableDropped { table }) if !self.is_in_doubt => {
                    return Some(Err(RequestError::TableDropped { id: table }));
                }
                Ok(reply) => self.decision_of(shard, reply),
                Err(error) => Err(error.into()),
            };
            match result {
                Ok(decision) => return Some(Ok(decision)),
                Err(Failure::Final(error)) => return Some(Err(error)),
                Err(Failure::Transient(_)) if backoff.pause(self.cluster, deadline).await => {}
                Err(_) => return None,
            }
        }
    }

    pub(crate) fn new_attempt(&self) -> Attempt {
        let now = self.cluster.now().max(self.home_time);
        Attempt {
            expires_at: now.saturating_add(TRANSACTION_ATTEMPT_LIFETIME),
            id: self.cluster.random(),
            coordinator: self.cluster.node(),
            home: self.home,
        }
    }

    pub(crate) fn command(&self, attempt: Attempt, shard: ShardId, intent: Intent) -> Command {
        let decide = Decide { attempt, shard, identity: self.transaction.identity, intent };
        Request::Decide(decide).command(self.transaction.request_id)
    }

    /// Interprets a reply of the home.
    pub(crate) fn decision_of(
        &mut self,
        shard: ShardId,
        reply: Reply,
    ) -> Result<Decision, Failure> {
        if let Reply::Expired { now } = reply {
            self.home_time = now;
        }
        match reply {
            Reply::Committed(decision) => Ok(decision),
            Reply::GuardFailed { index } => Err(Failure::Final(guard_failed(index))),
            Reply::CommittedEdits { decision, changed } => {
                self.changed = changed;
                Ok(decision)
            }
            Reply::Violated { violation, .. } => Err(Failure::Final(violation.into())),
            reply => Err(Failure::of_reply(shard, &reply)),
        }
    }

    /// Records that an attempt may have committed. Only a request id makes another one safe.
    pub(crate) fn doubt(&mut self, error: RequestError) -> Failure {
        self.is_in_doubt = true;
        if self.transaction.request_id.is_some() {
            error.into()
        } else {
            Failure::Final(self.unknown(&error))
        }
    }

    /// Replaces an error that would imply that nothing was written.
    fn unknown(&self, cause: &RequestError) -> RequestError {
        let shard = match *cause {
            _ if is_unknown(cause) => return cause.clone(),
            RequestError::ShardUnavailable { shard, .. } | RequestError::Busy { shard } => shard,
            _ => self.cluster.placement().shard_of(self.home),
        };
        RequestError::OutcomeUnknown { shard }
    }

    pub(crate) fn cleanup_deadline(&self) -> Duration {
        self.deadline.max(self.cluster.elapsed() + CLEANUP_TIME_MIN)
    }
}

const fn guard_failed(index: u32) -> RequestError {
    RequestError::GuardFailed { index: index as usize }
}
