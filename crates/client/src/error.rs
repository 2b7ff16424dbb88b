//! The errors that requests return.

use std::time::Duration;

use breccia_types::{Actor, RequestError, RequestId};
use thiserror::Error;
use tonic::Status;

use crate::code::Code;
use crate::tls::certificate_advice;

/// The reason why a request failed. The client has already made all retries that are safe.
///
/// Who must act:
/// - [`Refused`](Self::Refused), [`Statement`](Self::Statement): the party that its `actor` names.
/// - [`Status`](Self::Status): see the service's own documentation.
/// - [`Unreachable`](Self::Unreachable), [`DeadlineExceeded`](Self::DeadlineExceeded): the caller,
///   by retrying later.
/// - [`OutcomeUnknown`](Self::OutcomeUnknown): the caller, by checking whether the write was
///   applied.
/// - [`NoAddress`](Self::NoAddress), [`InvalidAddress`](Self::InvalidAddress),
///   [`InvalidCertificates`](Self::InvalidCertificates): the caller, by correcting the client's
///   configuration.
/// - [`Unreadable`](Self::Unreadable): an operator, because the client and the nodes are
///   incompatible.
/// - [`UnfitRow`](Self::UnfitRow): the caller, by deserializing rows into another type.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// No address was given to connect to.
    #[error("no address was given: specify the --http address of at least one node")]
    NoAddress,
    /// An address cannot be parsed.
    #[error("{address:?} is not a valid address: use HOST:PORT")]
    InvalidAddress {
        /// The address given.
        address: String,
        /// The parse error.
        source: tonic::transport::Error,
    },
    /// The trusted certificates cannot be parsed.
    #[error("cannot parse the trusted certificates: they must be in PEM format")]
    InvalidCertificates {
        /// The parse error.
        source: tonic::transport::Error,
    },
    /// A node rejected the request. Nothing was written.
    #[error("{message} [{code}]")]
    Refused {
        /// The machine-readable reason.
        code: Code,
        /// Who must act.
        actor: Actor,
        /// The human-readable reason, and what to do.
        message: String,
    },
    /// A function of an application's own service returned this error. That call wrote nothing, but
    /// if the request was split or was a stream, its other parts may have been written.
    #[error("{}", .0.message())]
    Status(Box<Status>),
    /// No node could be reached, or connections kept breaking. Nothing was written.
    #[error(
        "no node responded after {tries} attempt(s) ({}): {}",
        .source.message(),
        certificate_advice(.source).unwrap_or("check that the nodes are running and reachable")
    )]
    Unreachable {
        /// The number of attempts.
        tries: u32,
        /// The error of the last attempt.
        source: Box<Status>,
    },
    /// The request's deadline passed. Nothing was written.
    #[error(
        "no response within {deadline:?}: {}",
        .last.as_deref().and_then(certificate_advice)
            .unwrap_or("retry later, or set a longer deadline")
    )]
    DeadlineExceeded {
        /// The time that the request was allowed.
        deadline: Duration,
        /// The error of the last attempt that finished, if any.
        #[source]
        last: Option<Box<Status>>,
    },
    /// A write received no response, and may or may not have been applied. It is applied at most
    /// once, but that can still happen after this error.
    #[error("{cause}; the write may or may not have been applied: {}", advice(*.request_id))]
    OutcomeUnknown {
        /// The write's request id, or `None` if it has none. A retry with the same
        /// [`request_id`](crate::Request::request_id) within 15 minutes of the first attempt does
        /// not apply the write twice.
        request_id: Option<RequestId>,
        /// The error that ended the retries.
        cause: Box<Error>,
    },
    /// A node sent a response that this client cannot decode. If the request was a write, it was
    /// applied.
    #[error("cannot decode a node's response ({what}): the node may be running another version")]
    Unreadable {
        /// The part of the response that is missing or unknown.
        what: &'static str,
    },
    /// A row of a query result cannot be deserialized into the requested type.
    #[error("cannot deserialize the row {row} into the requested type: {source}")]
    UnfitRow {
        /// The row, as JSON.
        row: String,
        /// The deserialization error.
        source: serde_json::Error,
    },
    /// An SQL write failed. Nothing was written, unless the statement was non-atomic.
    #[error("{message} [SQLSTATE {sqlstate}]")]
    Statement {
        /// PostgreSQL's code for the error, such as `23505`.
        sqlstate: String,
        /// The general reason, which is usually [`Code::StatementFailed`].
        code: Code,
        /// Who must act.
        actor: Actor,
        /// The human-readable reason, and what to do.
        message: String,
    },
}

fn advice(request_id: Option<RequestId>) -> String {
    match request_id {
        Some(id) => format!("check whether it took effect, or retry with the request id {id}"),
        None => "check whether it took effect before you retry".to_owned(),
    }
}

impl Error {
    /// Builds the error with which a node would reject the request.
    pub(crate) fn refused(error: &RequestError) -> Self {
        let code = Code::of_name(error.code());
        Self::Refused { code, actor: error.actor(), message: error.to_string() }
    }

    /// Whether the same request may succeed later without intervention. This is never true for
    /// [`Error::OutcomeUnknown`], because a retry with a new request id could apply the write
    /// twice.
    #[must_use]
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Refused { actor, code, .. } | Self::Statement { actor, code, .. } => {
                matches!(actor, Actor::Retry) || matches!(code, Code::ShardUnavailable)
            }
            Self::Unreachable { .. } | Self::DeadlineExceeded { .. } => true,
            Self::NoAddress
            | Self::InvalidAddress { .. }
            | Self::InvalidCertificates { .. }
            | Self::Status(_)
            | Self::OutcomeUnknown { .. }
            | Self::Unreadable { .. }
            | Self::UnfitRow { .. } => false,
        }
    }

    /// Explains what is wrong with a node's certificate and how to replace it, if the error was
    /// caused by a kind of certificate that this client cannot accept.
    #[must_use]
    pub fn certificate_advice(&self) -> Option<&'static str> {
        match self {
            Self::Unreachable { source, .. } => certificate_advice(source),
            Self::DeadlineExceeded { last, .. } => last.as_deref().and_then(certificate_advice),
            _ => None,
        }
    }

    /// Returns the SQLSTATE of a failed SQL write. An unknown outcome has `40003`.
    #[must_use]
    pub fn sqlstate(&self) -> Option<&str> {
        match self {
            Self::Statement { sqlstate, .. } => Some(sqlstate),
            Self::OutcomeUnknown { .. } => Some("40003"),
            _ => None,
        }
    }

    /// Returns the error code, if a node rejected the request.
    #[must_use]
    pub const fn code(&self) -> Option<Code> {
        match self {
            Self::Refused { code, .. } | Self::Statement { code, .. } => Some(*code),
            Self::Status(_) => Some(Code::Refused),
            _ => None,
        }
    }
}

/// Converts the error for gRPC services that call a cluster and pass on its errors.
impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::Status(status) => return (**status).clone(),
            Error::DeadlineExceeded { .. } => tonic::Code::DeadlineExceeded,
            Error::OutcomeUnknown { .. } => tonic::Code::Unknown,
            _ if error.is_retryable() => tonic::Code::Unavailable,
            _ => tonic::Code::Internal,
        };
        Self::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_says_why_and_what_to_do() {
        let cause = Error::DeadlineExceeded { deadline: Duration::from_secs(1), last: None };
        let request_id = Some(RequestId::new([7; 16]));
        let unknown = Error::OutcomeUnknown { request_id, cause: Box::new(cause) };
        let said = unknown.to_string();
        assert!(said.contains("no response within 1s"), "{said}");
        assert!(said.contains("may or may not have been applied"), "{said}");
        assert!(said.contains(&RequestId::new([7; 16]).to_string()), "{said}");
        assert!(!unknown.is_retryable());
    }
}
