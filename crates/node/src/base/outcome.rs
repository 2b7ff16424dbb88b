//! Converts the outcome of a command in the log to the result of its request.

use breccia_types::{Outcome, Rejected, RequestError, ShardId};
use bytes::Bytes;
use tokio::time::Instant;

use crate::base::context;

/// How many times an idempotent step is retried because a shard has lost its leader.
const STEP_RETRIES_MAX: usize = 3;

pub(crate) fn applied(shard: ShardId, outcome: Option<Outcome>) -> Result<Bytes, RequestError> {
    match outcome {
        Some(Ok(encoded)) => Ok(encoded),
        Some(Err(Rejected::TooMuch { .. })) => Err(RequestError::Busy { shard }),
        Some(Err(Rejected::Locked { .. })) => Err(RequestError::LockTimeout { shard }),
        Some(Err(Rejected::RequestIdReused { .. })) => Err(RequestError::RequestIdReused),
        Some(Err(rejected)) => Err(RequestError::Internal { reason: rejected.to_string() }),
        None => Err(no_reply()),
    }
}

pub(crate) fn no_reply() -> RequestError {
    RequestError::Internal { reason: "a command has no reply".to_owned() }
}

/// Converts the error of a step whose effect, if it had one, no client can see.
pub(crate) fn definite(error: RequestError) -> RequestError {
    let shard = match error {
        RequestError::OutcomeUnknown { shard } => shard,
        RequestError::DeadlineExceeded => ShardId::META,
        error => return error,
    };
    RequestError::ShardUnavailable { shard, reason: "a shard did not respond in time".to_owned() }
}

/// Converts the error of a step that may follow a change to the catalog. Most errors would tell the
/// client that its request had no effect.
pub(crate) fn after_change(error: RequestError) -> RequestError {
    let shard = match error {
        RequestError::DeadlineExceeded | RequestError::OutcomeUnknown { .. } => return error,
        RequestError::ShardUnavailable { shard, .. } => shard,
        _ => ShardId::META,
    };
    tracing::warn!(%error, "cannot confirm a change to the catalog");
    RequestError::OutcomeUnknown { shard }
}

/// Runs an idempotent write that a request needs before it can begin. An unknown outcome is retried
/// and never returned, because the client would take it for that of its own request.
pub(crate) async fn retry_step<F>(step: impl Fn() -> F) -> Result<(), RequestError>
where
    F: Future<Output = Result<(), RequestError>>,
{
    let deadline = context::deadline();
    let mut retries = 0..STEP_RETRIES_MAX;
    loop {
        match step().await {
            Err(RequestError::OutcomeUnknown { .. })
                if Instant::now() < deadline && retries.next().is_some() => {}
            Err(error @ RequestError::OutcomeUnknown { .. }) => return Err(definite(error)),
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn a_step_is_retried_and_never_has_an_unknown_outcome() {
        let shard = ShardId::new(1);
        let run = async |failures: usize| {
            let attempts = Cell::new(0);
            let step = || {
                attempts.set(attempts.get() + 1);
                let is_lost = attempts.get() <= failures;
                ready(if is_lost { Err(RequestError::OutcomeUnknown { shard }) } else { Ok(()) })
            };
            retry_step(step).await
        };
        assert_eq!(run(STEP_RETRIES_MAX).await, Ok(()));
        let failed = run(STEP_RETRIES_MAX + 1).await;
        assert!(matches!(failed, Err(RequestError::ShardUnavailable { .. })), "{failed:?}");
    }
}
