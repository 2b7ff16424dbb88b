//! The operator's interface to the history of finished calls. No permissions are checked here.

use breccia_types::RequestError;
use serde::{Deserialize, Serialize};

use crate::calls::Calls;
use crate::lanes::manage::{Action, Request};
use crate::pending::{CallFilter, CallKind, FailedShard, checked_id};

/// Selects finished calls. A call must satisfy every condition that is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HistoryFilter {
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
    /// How the call ended.
    pub outcome: Option<CallOutcome>,
    /// The call's trace ID, or at least its first four digits.
    pub trace_id: Option<String>,
    /// The maximum number of calls, as in [`CallFilter::limit`].
    pub limit: Option<usize>,
}

/// How a call ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum CallOutcome {
    /// The function succeeded.
    Succeeded,
    /// The function rejected the call.
    Rejected,
    /// An operator dropped the call.
    Dropped,
    /// A function canceled the timer.
    Canceled,
    /// The timer became a send or an effect, which has an outcome of its own.
    Fired,
    /// The call had already ended when its sender's shard was recovered to an earlier state.
    Unknown,
}

/// A send, timer or effect that has ended. Long keys, names and errors are cut off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FinishedCall {
    /// The ID that the call had while it was pending. The ticks of a timer share one ID.
    pub id: String,
    /// The way in which the call was created.
    pub kind: CallKind,
    /// How the call ended.
    pub outcome: CallOutcome,
    /// The full name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The partition key of the call, or of its sender if the call is an effect.
    pub key: String,
    /// The partition key of the call that sent this one.
    pub sender: String,
    /// The name of the timer, if the call is one.
    pub timer: Option<String>,
    /// The time at which the call was stored, in microseconds since 1970.
    pub created_micros: i64,
    /// The time at which the call ended, in microseconds since 1970.
    pub ended_micros: i64,
    /// The number of completed attempts since the call was stored or an operator retried it.
    pub attempts: u32,
    /// The rejection, or else the last failure, even if a later attempt succeeded.
    pub error: Option<String>,
    /// The trace ID of the request that caused the call.
    pub trace_id: Option<String>,
}

/// The result of [`Calls::call_history`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct CallHistory {
    /// The matching calls that ended last, oldest first.
    pub calls: Vec<FinishedCall>,
    /// The number of matching calls in the history, including those beyond the limit.
    pub total: u64,
    /// The shards whose calls are missing from the result.
    pub failed_shards: Vec<FailedShard>,
}

impl Calls {
    /// Lists the finished calls that match a filter. This reads the whole history of every shard.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the filter is invalid, or the node has no services.
    pub async fn call_history(&self, filter: HistoryFilter) -> Result<CallHistory, RequestError> {
        let HistoryFilter { id, service, method, key, kind, outcome, trace_id, limit } = filter;
        let filter = CallFilter { id, service, method, key, kind, limit, ..CallFilter::default() };
        let (filter, trace_id) = (filter.checked()?, checked_id("trace_id", trace_id)?);
        let (limit, mut all) = (filter.listed(), CallHistory::default());
        let request = Request { action: Action::History { outcome, trace_id }, filter };
        all.failed_shards = self
            .ask_leaders(request, |shard| {
                all.total += shard.matched;
                all.calls.extend(shard.finished);
                all.calls.sort_by_key(|call| call.ended_micros);
                all.calls.drain(..all.calls.len().saturating_sub(limit));
            })
            .await?;
        Ok(all)
    }
}
