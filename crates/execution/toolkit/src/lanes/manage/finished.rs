//! Finds the calls in a shard's history that match an operator's filter, and describes them.

use std::collections::BTreeMap;

use breccia_node::LeadError;
use breccia_ring::key::show_component;
use breccia_shard::commit::history::{self, EndedCall, Ending, NAME_BYTES_MAX};
use bytes::Bytes;

use super::Response;
use super::search::identify;
use crate::history::{CallOutcome, FinishedCall};
use crate::lanes::LaneState;
use crate::pending::CallFilter;

/// Returns the matching calls that ended last, oldest first.
pub(super) async fn list(
    shared: &LaneState,
    filter: CallFilter,
    outcome: Option<CallOutcome>,
    trace_id: Option<String>,
) -> Result<Response, LeadError> {
    let slots = shared.lead.node()?.placement().slot_range(shared.lead.shard());
    let slots = slots.ok_or(LeadError::Lost)?;
    // A new leader may not have applied the last commits of its predecessor yet.
    shared.lead.confirm().await?;
    let listing = shared.read(move |work| {
        let (mut last, mut matched) = (BTreeMap::new(), 0);
        history::visit(work, |call| {
            let has_trace = |id: &str| call.trace.is_some_and(|it| it.id().starts_with(id));
            if slots.contains(&call.id.home.get())
                && outcome.is_none_or(|wanted| wanted == outcome_of(call.ending))
                && trace_id.as_deref().is_none_or(has_trace)
                && matches(&filter, &call)
            {
                matched += 1;
                last.insert((call.ended, call.id.number, matched), call);
                if last.len() > filter.listed() {
                    last.pop_first();
                }
            }
        })?;
        let finished = last.values().map(describe).collect();
        Ok(Response { matched, finished, ..Response::default() })
    });
    listing.await
}

fn matches(filter: &CallFilter, call: &EndedCall) -> bool {
    let identity = || identify(call.id, call.is_lenient, call.effect);
    let has_key = |key: &str| call.key.iter().chain([&call.from]).any(|it| is_key(it, key));
    filter.service.as_ref().is_none_or(|service| call.service == service.as_bytes())
        && filter.method.as_ref().is_none_or(|method| call.method == method.as_bytes())
        && filter.key.as_deref().is_none_or(has_key)
        && filter.kind.is_none_or(|kind| kind == identity().0)
        && filter.id.as_ref().is_none_or(|id| identity().1.starts_with(id))
}

/// A key that was cut off matches every key that begins with it.
fn is_key(stored: &[u8], wanted: &str) -> bool {
    let shown = show_key(stored);
    if stored.len() < NAME_BYTES_MAX { wanted == shown } else { wanted.starts_with(&shown) }
}

/// Omits a character that was cut in two, which would make the whole key look like binary data.
fn show_key(stored: &[u8]) -> String {
    let cut = (stored.len() == NAME_BYTES_MAX).then(|| std::str::from_utf8(stored).err());
    let cut = cut.flatten().filter(|error| error.error_len().is_none());
    show_component(cut.and_then(|error| stored.get(..error.valid_up_to())).unwrap_or(stored))
}

fn describe(call: &EndedCall) -> FinishedCall {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let (kind, id) = identify(call.id, call.is_lenient, call.effect);
    FinishedCall {
        id,
        kind,
        outcome: outcome_of(call.ending),
        service: text(&call.service),
        method: text(&call.method),
        key: show_key(call.key.as_ref().unwrap_or(&call.from)),
        sender: show_key(&call.from),
        timer: call.timer.as_ref().map(text),
        created_micros: call.created.as_micros(),
        ended_micros: call.ended.as_micros(),
        attempts: call.attempts,
        error: call.error.as_ref().map(text),
        trace_id: call.trace.map(breccia_types::Trace::id),
    }
}

const fn outcome_of(ending: Ending) -> CallOutcome {
    match ending {
        Ending::Succeeded => CallOutcome::Succeeded,
        Ending::Rejected => CallOutcome::Rejected,
        Ending::Dropped => CallOutcome::Dropped,
        Ending::Unknown => CallOutcome::Unknown,
        Ending::Canceled => CallOutcome::Canceled,
        Ending::Fired => CallOutcome::Fired,
    }
}
