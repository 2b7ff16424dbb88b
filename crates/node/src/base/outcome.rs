//! Converts the outcome of a command in the log to the result of its request.

use breccia_types::{Outcome, Rejected, RequestError, ShardId};
use bytes::Bytes;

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
