//! The operator's interface to the calls that shards store: listing, retrying and dropping them.
//!
//! Each request goes to the leader of every shard, because only the leader knows which calls are
//! running. No permissions are checked here.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_node::Node;
use breccia_types::{RequestError, ShardId, Slot};
use futures::stream::{self, StreamExt};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::calls::Calls;
use crate::lanes::Lanes;
use crate::lanes::manage::{Action, Request, Response};
use crate::limits::{CALLS_CHANGE_TIME, CALLS_LISTED_DEFAULT, CALLS_LISTED_MAX};

/// The number of digits in a call's ID.
const ID_DIGITS: usize = 32;
/// The minimum number of digits in an abbreviated call ID.
const ID_DIGITS_MIN: usize = 4;
/// The time for which a request waits for a shard's leader to find the matching calls.
const SEARCH_TIME: Duration = Duration::from_secs(10);
/// The maximum number of shards that work on one request at the same time.
const SHARDS_AT_ONCE: usize = 64;

/// Selects stored calls. A call must satisfy every condition that is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CallFilter {
    /// The call's ID, or at least its first four digits.
    pub id: Option<String>,
    /// The full name of the service.
    pub service: Option<String>,
    /// The name of the method, which need not exist any longer.
    pub method: Option<String>,
    /// A partition key in its display form. It matches the key of the call and that of its sender.
    pub key: Option<String>,
    /// The kind of call.
    pub kind: Option<CallKind>,
    /// The state of the call. A running call also matches `Waiting` or, if it has failed before,
    /// `Failing`.
    pub state: Option<CallState>,
    /// Restricts the selection to calls that need an operator: dead letters and parked calls.
    pub dead: bool,
    /// Confirms that a filter without conditions is meant to retry or drop every call.
    pub all: bool,
    /// The maximum number of calls in a list: [`CALLS_LISTED_DEFAULT`] if `None`, and at most
    /// [`CALLS_LISTED_MAX`]. Retrying and dropping do not accept a limit.
    pub limit: Option<usize>,
}

/// The way in which a stored call was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum CallKind {
    /// A call to a write method through `tx.send()`.
    Send,
    /// A named timer, set with `tx.timer(name)`.
    Timer,
    /// A call to an effect method.
    Effect,
    /// A call that was stored by `tx.after` or `tx.at`.
    Scheduled,
}

/// The progress of a stored call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum CallState {
    /// The call is not due yet, or is queued.
    Waiting,
    /// The call has failed and will be retried.
    Failing,
    /// The call is an effect in a restored cluster whose effects have not been resumed.
    Held,
    /// The call has failed for too long, and is not retried until an operator requests it.
    Parked,
    /// The call was rejected and had no `or_else` call.
    Dead,
    /// An attempt is in progress: the call is being delivered, or its function is running.
    Running,
}

/// A call that a shard stores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PendingCall {
    /// The call's ID: 32 hexadecimal digits. For an effect, this is [`Effect::id`](crate::Effect::id).
    pub id: String,
    /// The way in which the call was created.
    pub kind: CallKind,
    /// The progress of the call.
    pub state: CallState,
    /// The number of the shard that stores the call.
    pub shard: u32,
    /// The full name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The partition key of the call, or of its sender if the call is an effect. `None` if the key
    /// is not stored and the method no longer exists.
    pub key: Option<String>,
    /// The partition key of the call that sent this one, if it is stored.
    pub sender: Option<String>,
    /// The name of the timer, if the call is one.
    pub timer: Option<String>,
    /// The time at which the call is or was due, in microseconds since 1970. For a call that
    /// has failed and will be retried, this is the time of the retry.
    pub due_micros: i64,
    /// The number of failed attempts.
    pub failures: u32,
    /// The last failure or the rejection.
    pub error: Option<String>,
    /// The method that is called if this call is rejected.
    pub or_else: Option<String>,
    /// The request in the protobuf JSON format. `None` if the leader has no descriptor for it, or
    /// if it is longer than [`crate::limits::CALLS_REQUEST_SHOWN_BYTES_MAX`].
    pub request: Option<serde_json::Value>,
    /// The trace ID of the request that caused the call.
    #[serde(default)]
    pub trace_id: Option<String>,
    /// The call's place in a workflow, if it is part of one.
    #[serde(default)]
    pub workflow: Option<WorkflowStep>,
}

/// The place of a pending call in its workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkflowStep {
    /// The ID that all calls of the workflow share: 32 hexadecimal digits.
    pub id: String,
    /// The position of the step in the workflow, starting at 1.
    pub step: u64,
    /// The number of steps in the workflow.
    pub steps: u64,
    /// Whether the call undoes that step.
    pub is_undo: bool,
    /// The number of steps in the step's join, including those that have ended; 0 without a join.
    pub joined: u64,
    /// The distinct methods that are called next if the step and the rest of its join succeed.
    pub next: Vec<String>,
}

/// The result of [`Calls::pending_calls`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PendingCalls {
    /// The matching calls that are due first, in that order.
    pub calls: Vec<PendingCall>,
    /// The number of matching calls, including those beyond the limit.
    pub total: u64,
    /// The shards whose calls are missing from the result.
    pub failed_shards: Vec<FailedShard>,
}

/// The result of [`Calls::retry_calls`] or [`Calls::drop_calls`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangedCalls {
    /// The number of calls that were retried or dropped.
    pub changed: u64,
    /// The number of matching calls that needed no change, for example because they had finished.
    pub skipped: u64,
    /// The number of matching calls that remain unchanged because of an error, or because the
    /// request reached its limits. Repeat the request to change them.
    pub remaining: u64,
    /// The reason why one of the remaining calls was not changed.
    pub reason: Option<String>,
    /// The shards that did not respond. Some of their calls may have been changed.
    pub failed_shards: Vec<FailedShard>,
    /// The methods that a crash had disabled and that were enabled again, as `service/method`.
    #[serde(default)]
    pub enabled_methods: Vec<String>,
}

/// The result of [`Calls::resume_effects`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ResumedEffects {
    /// The number of shards that held their effects until this request.
    pub shards: u64,
    /// The number of effects that those shards stored.
    pub effects: u64,
    /// The shards that may still hold their effects.
    pub failed_shards: Vec<FailedShard>,
}

/// A shard whose leader did not complete its part of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailedShard {
    /// The number of the shard.
    pub shard: u32,
    /// The error.
    pub reason: String,
}

impl Calls {
    /// Lists the stored calls that match a filter. Each shard is read at a different instant, so
    /// the list is not a snapshot of the cluster.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the filter is invalid or the node has no services.
    pub async fn pending_calls(&self, filter: CallFilter) -> Result<PendingCalls, RequestError> {
        let filter = filter.checked()?;
        let limit = filter.listed();
        let mut all = PendingCalls::default();
        all.failed_shards = self
            .ask_leaders(Request { action: Action::List, filter }, |shard| {
                all.total += shard.matched;
                all.calls.extend(shard.calls);
                keep_first(&mut all.calls, limit);
            })
            .await?;
        Ok(all)
    }

    /// Runs the matching dead letters and parked calls again, and ends the delay of matching calls
    /// that are waiting for a retry. An effect keeps its ID. Other matching calls are skipped.
    /// If the filter names a method that a crash has disabled, the method is enabled first.
    ///
    /// # Errors
    /// As [`Calls::drop_calls`].
    pub async fn retry_calls(&self, filter: CallFilter) -> Result<ChangedCalls, RequestError> {
        self.change_calls(Action::Retry, filter).await
    }

    /// Removes the matching calls. With `refuse`, a call that has an `or_else` call sends it, as if
    /// its method had rejected it. An effect is not dropped while it is running.
    ///
    /// A failed attempt of an effect may have reached the other system. Check there before you
    /// drop an effect with `refuse`.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the filter is invalid, has a limit, has no condition
    /// and does not set `all`, or has an abbreviated ID that matches several calls, or if the node
    /// has no services.
    pub async fn drop_calls(
        &self,
        filter: CallFilter,
        refuse: bool,
    ) -> Result<ChangedCalls, RequestError> {
        self.change_calls(if refuse { Action::Refuse } else { Action::Drop }, filter).await
    }

    /// Removes calls as [`Calls::drop_calls`] does, including effects that are running. Their
    /// attempts are canceled and their sends are discarded, but the other system may still act.
    ///
    /// # Errors
    /// As [`Calls::drop_calls`].
    pub async fn force_drop_calls(
        &self,
        filter: CallFilter,
        refuse: bool,
    ) -> Result<ChangedCalls, RequestError> {
        self.change_calls(Action::ForceDrop { refuse }, filter).await
    }

    /// Lets a cluster that was restored from a backup run its effects. In any other cluster, this
    /// changes nothing.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the node has no services.
    pub async fn resume_effects(&self) -> Result<ResumedEffects, RequestError> {
        let mut all = ResumedEffects::default();
        let request = Request { action: Action::Resume, filter: CallFilter::default() };
        all.failed_shards = self
            .ask_leaders(request, |shard| {
                all.shards += shard.changed;
                all.effects += shard.matched;
            })
            .await?;
        Ok(all)
    }

    async fn change_calls(
        &self,
        action: Action,
        filter: CallFilter,
    ) -> Result<ChangedCalls, RequestError> {
        let mut filter = filter.checked()?;
        if filter.limit.is_some() {
            return Err(invalid("limit", "a limit applies only to listing calls".to_owned()));
        }
        if filter == CallFilter::default() {
            let reason = "it selects every call; add a condition, or confirm with `all`";
            return Err(invalid("filter", reason.to_owned()));
        }
        let mut all = ChangedCalls::default();
        if filter.id.as_ref().is_some_and(|id| id.len() < ID_DIGITS) {
            let PendingCalls { calls, total, failed_shards } =
                self.pending_calls(filter.clone()).await?;
            if total > 1 {
                return Err(invalid("id", format!("it matches {total} calls; give more digits")));
            }
            // A shard that did not respond may have the call that the operator means.
            let Some(call) = calls.into_iter().next().filter(|_| failed_shards.is_empty()) else {
                let reason = "an abbreviated ID needs a response from every shard".to_owned();
                let reason = (total > 0).then_some(reason);
                return Ok(ChangedCalls { remaining: total, reason, failed_shards, ..all });
            };
            filter.id = Some(call.id);
        }
        if let (Action::Retry, Some(method)) = (&action, &filter.method) {
            all.enabled_methods = self.enable_method(filter.service.as_deref(), method).await?;
        }
        all.failed_shards = self
            .ask_leaders(Request { action, filter }, |shard| {
                all.changed += shard.changed;
                all.skipped += shard.skipped;
                all.remaining += shard.matched.saturating_sub(shard.changed + shard.skipped);
                all.reason = all.reason.take().or(shard.reason);
            })
            .await?;
        Ok(all)
    }

    /// Like [`ask_leaders`], for an operator's request.
    pub(crate) async fn ask_leaders(
        &self,
        request: Request,
        add: impl FnMut(Response),
    ) -> Result<Vec<FailedShard>, RequestError> {
        if self.registry().services.is_empty() {
            let reason = "this node has no services; send the request to a node that runs the \
                          program with the services";
            return Err(invalid("node", reason.to_owned()));
        }
        let failed = ask_leaders(self.node(), &request, add).await?.into_iter();
        let shown = |(shard, error): (ShardId, RequestError)| FailedShard {
            shard: shard.get(),
            reason: reason_of(&error),
        };
        Ok(failed.map(shown).collect())
    }
}

/// Counts the stored calls and their `or_else` calls by service and method. The nodes need not have
/// opened their services.
pub(crate) async fn count_by_method(
    node: &Node,
) -> Result<BTreeMap<(String, String), u64>, RequestError> {
    let mut counts = BTreeMap::new();
    let request = Request { action: Action::Count, filter: CallFilter::default() };
    let add = |shard: Response| {
        for (method, count) in shard.methods {
            *counts.entry(method).or_default() += count;
        }
    };
    match ask_leaders(node, &request, add).await?.pop() {
        None => Ok(counts),
        Some((shard, error)) => {
            let reason = format!("its scheduled calls cannot be counted: {}", reason_of(&error));
            Err(RequestError::ShardUnavailable { shard, reason })
        }
    }
}

/// Describes why a shard did not respond. The router's own messages are about writes of rows.
fn reason_of(error: &RequestError) -> String {
    match error {
        RequestError::OutcomeUnknown { .. } => "lost contact with its leader".to_owned(),
        RequestError::DeadlineExceeded => "the request timed out".to_owned(),
        error => error.to_string(),
    }
}

/// Sends a request to the leader of every shard, and passes each response to `add`. Returns the
/// errors of the other shards, in order.
async fn ask_leaders(
    node: &Node,
    request: &Request,
    mut add: impl FnMut(Response),
) -> Result<Vec<(ShardId, RequestError)>, RequestError> {
    let within = match request.action.changes_calls() {
        false => SEARCH_TIME,
        true => SEARCH_TIME + CALLS_CHANGE_TIME,
    };
    let request = request.encode()?;
    let placement = node.placement();
    let first_slots =
        placement.shards().filter_map(|(shard, slots)| Some((shard, Slot::new(*slots.start())?)));
    let ask = |(shard, slot)| {
        let (node, request) = (node.clone(), request.clone());
        async move {
            let response = node.route_until::<Lanes>(slot, request, Instant::now() + within).await;
            // The response may then cover only one of the two new shards.
            if node.placement().has_ended(shard) {
                let reason = "it was split during the request".to_owned();
                return (shard, Err(RequestError::ShardUnavailable { shard, reason }));
            }
            (shard, response.and_then(|response| Response::decode(&response)))
        }
    };
    let asking: Vec<_> = first_slots.map(ask).collect();
    let mut responses = stream::iter(asking).buffer_unordered(SHARDS_AT_ONCE);
    let mut failed = Vec::new();
    while let Some((shard, response)) = responses.next().await {
        match response {
            Ok(response) => add(response),
            Err(error) => failed.push((shard, error)),
        }
    }
    failed.sort_by_key(|(shard, _)| *shard);
    Ok(failed)
}

impl CallFilter {
    /// Validates the filter, and converts its ID to lowercase.
    pub(crate) fn checked(mut self) -> Result<Self, RequestError> {
        self.id = checked_id("id", self.id)?;
        if self.listed() > CALLS_LISTED_MAX {
            let reason = format!("at most {CALLS_LISTED_MAX} calls can be listed at a time");
            return Err(invalid("limit", reason));
        }
        Ok(self)
    }

    /// The maximum number of calls in a list.
    pub(crate) fn listed(&self) -> usize {
        self.limit.unwrap_or(CALLS_LISTED_DEFAULT)
    }

    pub(crate) fn matches(&self, call: &PendingCall) -> bool {
        let is =
            |wanted: &Option<String>, found: &str| wanted.as_ref().is_none_or(|it| it == found);
        let at_rest = match call.state {
            CallState::Running if call.failures > 0 => CallState::Failing,
            CallState::Running => CallState::Waiting,
            state => state,
        };
        self.id.as_ref().is_none_or(|id| call.id.starts_with(id))
            && is(&self.service, &call.service)
            && is(&self.method, &call.method)
            && (self.key.is_none() || self.key == call.key || self.key == call.sender)
            && self.kind.is_none_or(|kind| kind == call.kind)
            && self.state.is_none_or(|state| state == call.state || state == at_rest)
            && (!self.dead || matches!(call.state, CallState::Dead | CallState::Parked))
    }
}

/// Validates an ID that may be abbreviated, and converts it to lowercase.
pub(crate) fn checked_id(
    argument: &'static str,
    id: Option<String>,
) -> Result<Option<String>, RequestError> {
    let Some(id) = id else { return Ok(None) };
    let is_hex = id.bytes().all(|digit| digit.is_ascii_hexdigit());
    if !is_hex || !(ID_DIGITS_MIN..=ID_DIGITS).contains(&id.len()) {
        let reason = format!("it must have {ID_DIGITS_MIN} to {ID_DIGITS} hexadecimal digits");
        return Err(invalid(argument, reason));
    }
    Ok(Some(id.to_ascii_lowercase()))
}

/// Sorts calls by their due times, and keeps the first `limit`.
fn keep_first(calls: &mut Vec<PendingCall>, limit: usize) {
    calls.sort_by(|a, b| (a.due_micros, &a.id).cmp(&(b.due_micros, &b.id)));
    calls.truncate(limit);
}

const fn invalid(argument: &'static str, reason: String) -> RequestError {
    RequestError::InvalidArgument { argument, reason }
}
