//! Finds overdue calls for `doctor`.

use std::time::Duration;

use breccia_shard::commit::later::{self, LaterId};
use breccia_shard::commit::pending::{self, CallId, Queue};
use breccia_store::{StoreError, Transaction};
use breccia_types::Timestamp;
use serde::{Deserialize, Serialize};

/// How late a call may be before it is reported.
const OVERDUE: Duration = Duration::from_secs(60);

/// A call that should have run by now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OverdueCall {
    pub(crate) service: String,
    pub(crate) method: String,
    pub(crate) late_seconds: i64,
}

/// Returns the call that is most overdue among a shard's first send, timer and scheduled call. A
/// call with a stored failure is ignored, because it is reported as failing or parked.
pub(super) fn find(
    shard: &Transaction<'_>,
    now: Timestamp,
) -> Result<Option<OverdueCall>, StoreError> {
    let scheduled = later::first(shard, LaterId::FIRST, 1)?.into_iter();
    let mut first: Vec<_> = scheduled.map(|it| (it.id.due(), it.service, it.method)).collect();
    for queue in [Queue::Sends, Queue::Timers] {
        let call = pending::first(shard, CallId::first(queue), 1)?.pop();
        first.extend(call.filter(|call| call.failure.is_none()).map(|call| {
            let (due, target) = (call.created.max(call.id.wake), call.envelope.target);
            (due, target.service, target.method)
        }));
    }
    let overdue = first.into_iter().min().filter(|(due, ..)| due.saturating_add(OVERDUE) < now);
    Ok(overdue.map(|(due, service, method)| {
        let late_seconds = now.as_micros().saturating_sub(due.as_micros()) / 1_000_000;
        OverdueCall { service, method, late_seconds }
    }))
}
