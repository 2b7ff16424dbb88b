//! Decides whether to retry a request. This module performs no I/O.
//!
//! The decision depends on whether an attempt may have written anything. If not, a retry is safe.
//! Reads never write. A write with a request id is also safe to retry, because the shard recognizes
//! the id and returns its original reply. Once an attempt may have written, no error may claim that
//! nothing was written.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use breccia_api::SQLSTATE_METADATA;
use breccia_types::limits::REQUEST_ID_REMEMBERED;
use breccia_types::{Actor, RequestId};
use tonic::Status;

use crate::code::Code;
use crate::error::Error;
use crate::failure::{Failure, metadata};

/// The maximum time for all attempts of a read.
pub(crate) const READ_DEADLINE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The maximum time for all attempts of a write, which ends well before shards forget its id.
const WRITE_DEADLINE_MAX: Duration = Duration::from_secs(5 * 60);

const _: () = assert!(WRITE_DEADLINE_MAX.as_secs() * 2 < REQUEST_ID_REMEMBERED.as_secs());

/// The waits between attempts. Jitter lengthens each by up to its own length, so that clients that
/// failed together do not retry together.
const WAITS: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(5))
    .with_max_delay(Duration::from_millis(320))
    .with_jitter()
    .without_max_times();

/// The effect of executing a request twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repetition {
    /// None, because the request only reads.
    Harmless,
    /// None, because the request id identifies the duplicate or, without an id, because the request
    /// is idempotent.
    Recognised { request_id: Option<RequestId> },
    /// A different response or a second effect. The request may have several steps, so even a
    /// rejection does not prove that nothing was done.
    Harmful,
}

/// The retry state of one request.
#[derive(Debug)]
pub(crate) struct Tries {
    repetition: Repetition,
    deadline: Duration,
    tries_max: u32,
    tries: u32,
    waits: ExponentialBackoff,
    /// Whether an attempt may have written.
    is_uncertain: bool,
    last: Option<Box<Status>>,
}

impl Tries {
    pub(crate) fn new(repetition: Repetition, deadline: Duration, tries_max: u32) -> Self {
        let deadline_max = match repetition {
            Repetition::Harmless => READ_DEADLINE_MAX,
            Repetition::Recognised { .. } | Repetition::Harmful => WRITE_DEADLINE_MAX,
        };
        Self {
            repetition,
            deadline: deadline.min(deadline_max),
            tries_max,
            tries: 0,
            waits: WAITS.build(),
            is_uncertain: false,
            last: None,
        }
    }

    /// The time limit for all attempts together.
    pub(crate) const fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Records a failed attempt, and returns the wait before the next one.
    ///
    /// # Errors
    /// The request's final error, if it must not be retried.
    pub(crate) fn after(&mut self, failure: Failure) -> Result<Duration, Error> {
        self.tries = self.tries.saturating_add(1);
        self.is_uncertain |= may_have_written(self.repetition, &failure);
        let is_safe = !self.is_uncertain || self.repetition != Repetition::Harmful;
        if !is_safe || !may_help(&failure) || self.tries >= self.tries_max {
            return Err(self.error(failure));
        }
        self.last = match failure {
            Failure::NotSent(status) | Failure::Broken(status) => Some(Box::new(status)),
            Failure::Refused { status, .. } => Some(Box::new(status)),
            Failure::TimedOut => self.last.take(),
        };
        self.waits.next().ok_or_else(|| self.out_of_time())
    }

    /// Returns the error for a request that has no time left for another attempt.
    pub(crate) fn out_of_time(&mut self) -> Error {
        let late = Error::DeadlineExceeded { deadline: self.deadline, last: self.last.take() };
        self.without_false_certainty(late)
    }

    fn error(&mut self, failure: Failure) -> Error {
        match failure {
            Failure::TimedOut => self.out_of_time(),
            Failure::NotSent(status) | Failure::Broken(status) => {
                let source = Box::new(status);
                self.without_false_certainty(Error::Unreachable { tries: self.tries, source })
            }
            Failure::Refused { code, actor, status } => {
                let refused = refused(code, actor, status);
                match code {
                    // These come from the first attempt that reached the shard, so no other attempt
                    // was applied.
                    Code::GuardFailed | Code::Refused => refused,
                    _ => self.without_false_certainty(refused),
                }
            }
        }
    }

    fn without_false_certainty(&self, cause: Error) -> Error {
        if !self.is_uncertain {
            return cause;
        }
        let request_id = match self.repetition {
            Repetition::Recognised { request_id } => request_id,
            Repetition::Harmless | Repetition::Harmful => None,
        };
        Error::OutcomeUnknown { request_id, cause: Box::new(cause) }
    }
}

/// Returns the error for a read that failed after its response had started, and is not retried.
pub(crate) fn broken_off(status: Status) -> Error {
    match Failure::of(status.clone()) {
        Failure::Refused { code, actor, status } => refused(code, actor, status),
        _ => Error::Unreachable { tries: 1, source: Box::new(status) },
    }
}

fn refused(code: Code, actor: Actor, status: Status) -> Error {
    let message = status.message().to_owned();
    if let Some(sqlstate) = metadata(&status, SQLSTATE_METADATA) {
        return Error::Statement { sqlstate: sqlstate.to_owned(), code, actor, message };
    }
    match code {
        Code::Refused => Error::Status(Box::new(status)),
        // The node's program lacks the method, or the server is not a Breccia node.
        Code::Other if status.code() == tonic::Code::Unimplemented => {
            Error::Refused { code: Code::UnknownMethod, actor, message }
        }
        _ => Error::Refused { code, actor, message },
    }
}

/// Whether an attempt that failed in this way may have written.
fn may_have_written(repetition: Repetition, failure: &Failure) -> bool {
    let is_certain = match failure {
        Failure::NotSent(_) | Failure::Refused { code: Code::StatementFailed, .. } => true,
        Failure::Broken(_) | Failure::TimedOut => false,
        Failure::Refused {
            code: Code::Busy | Code::LockTimeout | Code::ShardUnavailable, ..
        } => repetition != Repetition::Harmful,
        Failure::Refused { code: Code::Storage | Code::Internal, .. } => false,
        Failure::Refused { actor, .. } => *actor != Actor::Retry,
    };
    repetition != Repetition::Harmless && !is_certain
}

/// Whether a retry can succeed. An unavailable shard may be reachable through another node.
const fn may_help(failure: &Failure) -> bool {
    match failure {
        Failure::NotSent(_) | Failure::Broken(_) => true,
        Failure::TimedOut => false,
        Failure::Refused { code: Code::ShardUnavailable, .. } => true,
        Failure::Refused { actor, .. } => matches!(actor, Actor::Retry),
    }
}

#[cfg(test)]
mod tests;
