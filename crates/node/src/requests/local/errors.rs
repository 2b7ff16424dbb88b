//! Tells the router whether it may retry a request that a replica has not served.

use breccia_replication::{ApplyError, ProposeError, ReadError};
use breccia_router::LocalError;
use breccia_types::{RequestError, ShardId};

use crate::storage::row_locks::UNLOCKED;
use crate::storage::waits::WaitError;

pub(in crate::requests) fn not_run(
    shard: ShardId,
    error: WaitError,
    is_closing: bool,
) -> LocalError {
    match error {
        WaitError::TimedOut => RequestError::LockTimeout { shard }.into(),
        WaitError::Locked => RequestError::GuardFailed { index: UNLOCKED as usize }.into(),
        WaitError::Sealed => splitting(),
        WaitError::Log(error) => not_proposed(shard, error, is_closing),
    }
}

/// Converts a failed proposal into the error that tells the router whether it may retry.
fn not_proposed(shard: ShardId, error: ProposeError, is_closing: bool) -> LocalError {
    let failed = LocalError::Failed;
    match error {
        ProposeError::NotLeader { leader } => {
            LocalError::NotLeader { leader: leader.map(|leader| leader.node) }
        }
        ProposeError::Unknown => LocalError::Unknown,
        ProposeError::Busy => failed(RequestError::Busy { shard }),
        ProposeError::TooLarge { commands, bytes } => {
            failed(RequestError::BatchTooLarge { commands, bytes })
        }
        ProposeError::Closed if is_closing => failed(RequestError::ShuttingDown),
        ProposeError::Apply(ApplyError::ReadOnly { reason }) => {
            failed(RequestError::ReadOnly { reason })
        }
        ProposeError::Apply(ApplyError::Quarantined { reason }) => {
            failed(RequestError::ShardUnavailable { shard, reason })
        }
        ProposeError::Apply(error) => failed(RequestError::Storage { reason: error.to_string() }),
        error => LocalError::NotNow { reason: error.to_string() },
    }
}

pub(super) fn not_passed(shard: ShardId, error: ReadError, is_closing: bool) -> LocalError {
    match error {
        ReadError::NotLeader { leader } => {
            LocalError::NotLeader { leader: leader.map(|leader| leader.node) }
        }
        ReadError::Busy => LocalError::Failed(RequestError::Busy { shard }),
        ReadError::Closed if is_closing => LocalError::Failed(RequestError::ShuttingDown),
        error => LocalError::NotNow { reason: error.to_string() },
    }
}

pub(super) fn splitting() -> LocalError {
    LocalError::NotNow { reason: "the shard is being split".to_owned() }
}

pub(in crate::requests) fn malformed(reason: impl ToString) -> LocalError {
    LocalError::Failed(RequestError::Internal { reason: reason.to_string() })
}

pub(super) fn migrating() -> LocalError {
    LocalError::NotNow { reason: "a migration of the table is committing".to_owned() }
}
