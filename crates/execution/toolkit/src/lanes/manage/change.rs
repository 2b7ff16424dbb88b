//! Retries or drops the calls of a shard that match an operator's filter.
//!
//! A request selects its calls from one snapshot, so it never touches the calls that it creates.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use breccia_node::LeadError;
use breccia_shard::commit::Operation;
use breccia_shard::commit::later::LaterId;
use breccia_shard::commit::pending::{CallId, Queue};
use breccia_store::StoreError;
use breccia_types::RequestError;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::Response;
use super::search::{Match, RecordId, find_timers, search};
use crate::lanes::LaneState;
use crate::limits::{CALLS_CHANGE_TIME, CALLS_CHANGED_MAX};
use crate::pending::CallFilter;

/// The number of calls that are changed together.
const CHANGED_AT_ONCE: usize = 64;
/// The maximum number of attempts to change a call that is running or has moved.
const ROUNDS_MAX: usize = 20;
/// The delay between those attempts.
const ROUND_DELAY: Duration = Duration::from_millis(50);

/// A change to a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// Ends the delay of a call that has failed, or sends a dead letter again.
    Retry,
    /// Removes the call, and sends its `or_else` call if the change `compensates`. An effect that
    /// is running is removed only if the change `is_forced`.
    Drop { compensates: bool, is_forced: bool },
}

/// The result of changing one call.
enum Changed {
    Yes,
    /// The record is gone: the call has ended or, if it is a timer, may have moved.
    Gone,
    /// The call is an effect that is running.
    Running,
    Failed(RequestError),
}

/// Applies a change to the matching calls.
pub(super) async fn apply(
    shared: &Arc<LaneState>,
    filter: CallFilter,
    change: Change,
) -> Result<Response, LeadError> {
    let deadline = Instant::now() + CALLS_CHANGE_TIME;
    let (mut response, selected) = select(shared, filter, change).await?;
    let (mut pending, mut scheduled) = (Vec::new(), Vec::new());
    for id in selected {
        match id {
            RecordId::Pending(id) => pending.push(id),
            RecordId::Scheduled(id) => scheduled.push(id),
        }
    }
    let changing = async {
        change_scheduled(shared, &scheduled, change, &mut response).await?;
        change_pending(shared, pending, change, &mut response).await
    };
    let reason = match timeout_at(deadline, changing).await {
        Ok(Ok(())) => return Ok(response),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!(
            "{} did not finish within {CALLS_CHANGE_TIME:?}; a send can be dropped only while its \
             receiver's shard is available",
            shared.lead.shard()
        ),
    };
    Ok(Response { reason: Some(reason), ..response })
}

/// Counts the matching calls, and returns those to change in the order in which to change them.
async fn select(
    shared: &Arc<LaneState>,
    filter: CallFilter,
    change: Change,
) -> Result<(Response, VecDeque<RecordId>), LeadError> {
    let state = Arc::clone(shared);
    let selecting = shared.read(move |work| {
        let (mut response, mut selected) = (Response::default(), VecDeque::new());
        search(&state, work, &filter, |Match { id, call, .. }| {
            response.matched += 1;
            match change {
                Change::Retry if call.error.is_none() => response.skipped += 1,
                Change::Retry => selected.push_back(id),
                // The newest goes first, because dropping a send releases those behind it.
                Change::Drop { .. } => selected.push_front(id),
            }
            if selected.len() > CALLS_CHANGED_MAX {
                selected.pop_back();
                response.reason.get_or_insert_with(|| {
                    format!("a request changes at most {CALLS_CHANGED_MAX} calls in each shard")
                });
            }
        })?;
        Ok((response, selected))
    });
    selecting.await
}

async fn change_scheduled(
    shared: &LaneState,
    calls: &[LaterId],
    change: Change,
    response: &mut Response,
) -> Result<(), LeadError> {
    for calls in calls.chunks(CHANGED_AT_ONCE) {
        let changed = match change {
            Change::Retry => calls.len(),
            Change::Drop { .. } => shared.remove(calls).await?,
        };
        shared.revisit_scheduled(calls);
        response.changed += count(changed);
        response.skipped += count(calls.len() - changed);
    }
    Ok(())
}

async fn change_pending(
    shared: &Arc<LaneState>,
    mut calls: Vec<CallId>,
    change: Change,
    response: &mut Response,
) -> Result<(), LeadError> {
    for _ in 0..ROUNDS_MAX {
        let (mut running, mut timers) = (Vec::new(), Vec::new());
        for ids in calls.chunks(CHANGED_AT_ONCE) {
            let results = match change {
                Change::Retry => retry_all(shared, ids).await,
                Change::Drop { compensates, is_forced } => {
                    // The task keeps its claims until its commits end, even if the request does not.
                    let dropping =
                        drop_all(Arc::clone(shared), ids.to_vec(), compensates, is_forced);
                    tokio::spawn(dropping).await.map_err(RequestError::internal)??
                }
            };
            let mut failure = None;
            for (id, result) in results {
                match result {
                    Changed::Yes => response.changed += 1,
                    Changed::Gone if id.queue == Queue::Timers => timers.push(id),
                    Changed::Gone => response.skipped += 1,
                    Changed::Running => running.push(id),
                    Changed::Failed(error) => failure = Some(error),
                }
            }
            // Stop here: dropping the earlier sends of a pair would release one that remains.
            failure.map_or(Ok(()), Err)?;
        }
        if !running.is_empty() {
            tokio::time::sleep(ROUND_DELAY).await;
        }
        calls = running;
        if !timers.is_empty() {
            let missed = timers.len();
            let moved = shared.read(move |work| find_timers(work, &timers)).await?;
            response.skipped += count(missed - moved.len());
            calls.extend(moved);
        }
        if calls.is_empty() {
            return Ok(());
        }
    }
    let reason = "a call is running; wait until its attempt has ended, or drop it with `--force`";
    response.reason = Some(reason.to_owned());
    Ok(())
}

async fn retry_all(shared: &Arc<LaneState>, calls: &[CallId]) -> Vec<(CallId, Changed)> {
    let retry = |id: &CallId| shared.operate(id.home, vec![Operation::Retry { id: *id }]);
    let retrying: Vec<_> = calls.iter().map(retry).collect();
    calls.iter().copied().zip(join_all(retrying).await.into_iter().map(Changed::of)).collect()
}

async fn drop_all(
    shared: Arc<LaneState>,
    calls: Vec<CallId>,
    compensates: bool,
    is_forced: bool,
) -> Result<Vec<(CallId, Changed)>, LeadError> {
    let (mut results, mut claims, mut free) = (Vec::new(), Vec::new(), Vec::new());
    for id in calls {
        match (id.queue == Queue::Effects).then(|| shared.effects.claim(id)) {
            Some(None) if !is_forced => results.push((id, Changed::Running)),
            claim => {
                claims.push(claim);
                free.push(id);
            }
        }
    }
    let reading = shared.read(move |work| {
        let found = free.into_iter().map(|id| Ok((id, id.find(work)?)));
        found.collect::<Result<Vec<_>, StoreError>>()
    });
    let mut records = Vec::new();
    for (id, record) in reading.await? {
        match record {
            Some(record) => records.push(record),
            None => results.push((id, Changed::Gone)),
        }
    }
    let ids: Vec<_> = records.iter().map(|record| record.id).collect();
    let dropped = shared.drop_calls(records, compensates).await;
    drop(claims);
    for (id, result) in ids.iter().zip(&dropped) {
        if is_forced && matches!(result, Ok(true)) {
            shared.attempts.cancel(*id);
        }
    }
    results.extend(ids.into_iter().zip(dropped.into_iter().map(Changed::of)));
    Ok(results)
}

impl Changed {
    fn of(result: Result<bool, RequestError>) -> Self {
        match result {
            Ok(true) => Self::Yes,
            Ok(false) => Self::Gone,
            Err(error) => Self::Failed(error),
        }
    }
}

fn count(calls: usize) -> u64 {
    u64::try_from(calls).unwrap_or(u64::MAX)
}
