//! A leader's part of an operator's request to list, retry or drop calls, or to resume effects.
//!
//! ```text
//! request   80 | whether it changes calls, u8 | version u8 = 1 | JSON
//! response  version u8 = 1 | JSON
//! ```

mod attempts;
mod change;
mod finished;
mod search;

use std::sync::Arc;

use breccia_node::LeadError;
use breccia_shard::commit::pending::Counts;
use breccia_shard::commit::{Operation, hold};
use breccia_types::{RequestError, Slot};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{LOST, LaneState};
use crate::history::{CallOutcome, FinishedCall};
use crate::pending::{CallFilter, PendingCall};
use change::Change;

pub(super) use attempts::Attempts;

/// The first byte of a request, which distinguishes it from the other requests of the lanes.
pub(super) const TAG: u8 = 0x80;
const VERSION: u8 = 1;

/// An operator's request to the leader of a shard.
#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) action: Action,
    pub(crate) filter: CallFilter,
}

/// What a leader does with the calls that match a filter.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    List,
    /// Counts all calls by method.
    Count,
    Retry,
    Drop,
    /// Drops the calls, and sends their `or_else` calls.
    Refuse,
    /// Lets the shard run the effects that it holds.
    Resume,
    /// Drops the calls even if they are running.
    ForceDrop {
        refuse: bool,
    },
    /// Lists the finished calls that also satisfy these conditions.
    History {
        outcome: Option<CallOutcome>,
        trace_id: Option<String>,
    },
}

/// The response of a shard's leader.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Response {
    /// The number of calls that match the filter.
    pub(crate) matched: u64,
    pub(crate) calls: Vec<PendingCall>,
    pub(crate) finished: Vec<FinishedCall>,
    /// The number of calls to each service and method.
    pub(crate) methods: Vec<((String, String), u64)>,
    /// The number of calls that were changed, or 1 if the shard's effects were resumed.
    pub(crate) changed: u64,
    pub(crate) skipped: u64,
    /// The reason why some calls were neither changed nor skipped.
    pub(crate) reason: Option<String>,
}

impl Request {
    pub(crate) fn encode(&self) -> Result<Bytes, RequestError> {
        encode(vec![TAG, u8::from(self.action.changes_calls())], self)
    }
}

impl Action {
    pub(crate) const fn changes_calls(&self) -> bool {
        matches!(self, Self::Retry | Self::Drop | Self::Refuse | Self::ForceDrop { .. })
    }
}

impl Response {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RequestError> {
        decode(bytes)
    }
}

/// Whether a request to the lanes can be sent again when its response is lost. A change cannot,
/// because its filter may match the `or_else` calls that its first execution has sent.
pub(super) fn may_repeat(request: &[u8]) -> bool {
    !request.starts_with(&[TAG, 1])
}

/// Serves an encoded [`Request`]. The node's services need not be open.
pub(super) async fn answer(shared: &Arc<LaneState>, request: Bytes) -> Result<Bytes, RequestError> {
    let Request { action, filter } = decode(request.get(2..).unwrap_or_default())?;
    let dropping = |compensates, is_forced| Change::Drop { compensates, is_forced };
    let response = match action {
        Action::List => search::list(shared, filter).await,
        Action::Count => search::count(shared).await,
        Action::Retry => change::apply(shared, filter, Change::Retry).await,
        Action::Drop => change::apply(shared, filter, dropping(false, false)).await,
        Action::Refuse => change::apply(shared, filter, dropping(true, false)).await,
        Action::ForceDrop { refuse } => change::apply(shared, filter, dropping(refuse, true)).await,
        Action::History { outcome, trace_id } => {
            finished::list(shared, filter, outcome, trace_id).await
        }
        Action::Resume => resume(shared).await,
    };
    match response {
        Ok(response) => encode(Vec::new(), &response),
        Err(LeadError::Lost) => Err(LOST),
        Err(LeadError::Failed(error)) => Err(error),
    }
}

async fn resume(shared: &Arc<LaneState>) -> Result<Response, LeadError> {
    let reading = shared.read(|work| Ok((hold::is_held(work)?, Counts::read(work)?.effects)));
    let (true, effects) = reading.await? else { return Ok(Response::default()) };
    let shard = shared.lead.shard();
    let slots = shared.lead.node()?.placement().slot_range(shard);
    let slot = slots.and_then(|slots| Slot::new(*slots.start())).ok_or(LeadError::Lost)?;
    shared.operate(slot, vec![Operation::ResumeEffects]).await?;
    tracing::info!(%shard, effects, "resumed the effects of a restored shard");
    Ok(Response { matched: effects, changed: 1, ..Response::default() })
}

fn encode(mut out: Vec<u8>, message: &impl Serialize) -> Result<Bytes, RequestError> {
    out.push(VERSION);
    serde_json::to_writer(&mut out, message).map_err(RequestError::internal)?;
    Ok(out.into())
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RequestError> {
    match bytes.split_first() {
        Some((&VERSION, json)) => serde_json::from_slice(json).map_err(RequestError::internal),
        _ => Err(RequestError::internal("a message about stored calls has an unknown version")),
    }
}
