//! The table that maps each error to its gRPC and HTTP status.

use axum::http::StatusCode;
use breccia_types::{Actor, RequestError};
use tonic::Code;

/// The status of an error in each protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Codes {
    /// The status of a gRPC call.
    pub grpc: Code,
    /// The status of an HTTP response.
    pub http: StatusCode,
    /// A short summary that is the same for all errors with this code.
    pub title: &'static str,
}

/// The status of a request that the node has no capacity for.
pub const BUSY: Codes =
    Codes { grpc: Code::ResourceExhausted, http: StatusCode::SERVICE_UNAVAILABLE, title: "Busy" };
/// The error code of [`BUSY`], as [`RequestError::code`] returns it.
pub const BUSY_CODE: &str = "busy";

/// Returns the status of an error in each protocol.
#[must_use]
pub fn codes_of(error: &RequestError) -> Codes {
    use Code::{
        Aborted, AlreadyExists, DeadlineExceeded, FailedPrecondition, Internal, InvalidArgument,
        NotFound, PermissionDenied, ResourceExhausted, Unauthenticated, Unavailable, Unknown,
    };
    use {RequestError as E, StatusCode as Http};
    let (grpc, http, title) = match error {
        E::InCommand { cause, .. } => return codes_of(cause),
        E::UnknownTable { .. } => (NotFound, Http::NOT_FOUND, "No such table"),
        E::TableDropped { .. } => (NotFound, Http::NOT_FOUND, "Table dropped"),
        E::ScanOutdated { .. } => (NotFound, Http::NOT_FOUND, "Table dropped"),
        E::TableExists { .. } => (AlreadyExists, Http::CONFLICT, "Table exists"),
        E::TableProtected { .. } => (FailedPrecondition, Http::FORBIDDEN, "Table protected"),
        E::TooManyTables { .. } => (ResourceExhausted, Http::CONFLICT, "Too many tables"),
        E::InvalidTable(_) => (InvalidArgument, Http::BAD_REQUEST, "Invalid table"),
        E::WrongKind { .. } => (FailedPrecondition, Http::BAD_REQUEST, "Wrong kind of table"),
        E::KeyTooLong { .. } => (InvalidArgument, Http::BAD_REQUEST, "Key too long"),
        E::ValueTooLong { .. } => (InvalidArgument, Http::PAYLOAD_TOO_LARGE, "Value too long"),
        E::BatchTooLarge { .. } => (InvalidArgument, Http::PAYLOAD_TOO_LARGE, "Batch too large"),
        E::TransactionTooLarge { .. } => {
            (InvalidArgument, Http::PAYLOAD_TOO_LARGE, "Transaction too large")
        }
        E::TooManyKeys { .. } => (InvalidArgument, Http::BAD_REQUEST, "Too many keys"),
        E::CrossSlot => (InvalidArgument, Http::BAD_REQUEST, "Keys in different slots"),
        E::InvalidOperand { .. } => (InvalidArgument, Http::BAD_REQUEST, "Invalid operand"),
        E::InvalidCursor => (InvalidArgument, Http::BAD_REQUEST, "Invalid cursor"),
        E::CursorTooOld { .. } => (Code::OutOfRange, Http::GONE, "Cursor too old"),
        E::FeedChanged { .. } => (FailedPrecondition, Http::CONFLICT, "Feed changed"),
        E::InvalidArgument { .. } => (InvalidArgument, Http::BAD_REQUEST, "Invalid argument"),
        E::InvalidQuery { .. } => (InvalidArgument, Http::UNPROCESSABLE_ENTITY, "Invalid query"),
        E::UnfitRow { .. } => (FailedPrecondition, Http::UNPROCESSABLE_ENTITY, "Unfit row"),
        E::Violation(_) => (InvalidArgument, Http::UNPROCESSABLE_ENTITY, "Schema violation"),
        E::UnknownFunction { .. } => (NotFound, Http::NOT_FOUND, "No such function"),
        E::WrongFunctionKind { .. } => {
            (FailedPrecondition, Http::BAD_REQUEST, "Wrong kind of function")
        }
        E::TooManyFunctions { .. } => (ResourceExhausted, Http::CONFLICT, "Too many functions"),
        E::InvalidModule { .. } => (InvalidArgument, Http::UNPROCESSABLE_ENTITY, "Invalid module"),
        E::FunctionFailed { .. } => {
            (FailedPrecondition, Http::UNPROCESSABLE_ENTITY, "Function failed")
        }
        E::RequestIdReused => (InvalidArgument, Http::UNPROCESSABLE_ENTITY, "Request id reused"),
        E::GuardFailed { .. } => (Aborted, Http::CONFLICT, "Guard failed"),
        E::Unauthenticated { .. } => (Unauthenticated, Http::UNAUTHORIZED, "Not signed in"),
        E::NotPermitted { .. } | E::KeysNotPermitted(_) => {
            (PermissionDenied, Http::FORBIDDEN, "Not permitted")
        }
        E::Busy { .. } => return BUSY,
        E::LockTimeout { .. } => (Unavailable, Http::SERVICE_UNAVAILABLE, "Lock timeout"),
        E::SchemaChanged { .. } => (Unavailable, Http::SERVICE_UNAVAILABLE, "Schema changed"),
        E::ReadOnly { .. } => (Unavailable, Http::SERVICE_UNAVAILABLE, "Read-only"),
        E::ShardUnavailable { .. } => (Unavailable, Http::SERVICE_UNAVAILABLE, "Shard unavailable"),
        E::UpgradeUnfinished => (Unavailable, Http::SERVICE_UNAVAILABLE, "Upgrade unfinished"),
        E::ShuttingDown => (Unavailable, Http::SERVICE_UNAVAILABLE, "Shutting down"),
        E::DeadlineExceeded => (DeadlineExceeded, Http::GATEWAY_TIMEOUT, "Deadline exceeded"),
        // Not `Unavailable` or 503, because client libraries retry those automatically.
        E::OutcomeUnknown { .. } => (Unknown, Http::BAD_GATEWAY, "Outcome unknown"),
        E::Storage { .. } => (Internal, Http::INTERNAL_SERVER_ERROR, "Storage failed"),
        _ => (Internal, Http::INTERNAL_SERVER_ERROR, "Internal error"),
    };
    Codes { grpc, http, title }
}

/// Returns the machine-readable name of an actor.
#[must_use]
pub const fn actor_name(actor: Actor) -> &'static str {
    match actor {
        Actor::Retry => "retry",
        Actor::Fix => "fix",
        Actor::Operator => "operator",
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::{ShardId, TableId};

    use super::*;

    #[test]
    fn who_must_act_and_the_status_class_agree() {
        let reason = || "why".to_owned();
        let shard = ShardId::new(1);
        for error in [
            RequestError::UnknownTable { name: reason() },
            RequestError::TableDropped { id: TableId::new(3) },
            RequestError::CrossSlot,
            RequestError::RequestIdReused,
            RequestError::ValueTooLong { bytes: 1 },
            RequestError::GuardFailed { index: 0 },
            RequestError::InvalidQuery { reason: reason() },
            RequestError::UnfitRow { key: reason(), reason: reason() },
            RequestError::InvalidModule { reason: reason() },
            RequestError::FunctionFailed { name: reason(), reason: reason() },
            RequestError::Busy { shard },
            RequestError::DeadlineExceeded,
            RequestError::OutcomeUnknown { shard },
            RequestError::ShuttingDown,
            RequestError::ReadOnly { reason: reason() },
            RequestError::ShardUnavailable { shard, reason: reason() },
            RequestError::Storage { reason: reason() },
            RequestError::Internal { reason: reason() },
        ] {
            let codes = codes_of(&error);
            assert_eq!(codes.http.is_client_error(), error.actor() == Actor::Fix, "{error}");
        }
    }

    #[test]
    fn busy_has_one_name() {
        let error = RequestError::Busy { shard: ShardId::new(1) };
        assert_eq!((error.code(), codes_of(&error)), (BUSY_CODE, BUSY));
    }

    #[test]
    fn a_failed_disk_is_never_not_found() {
        let codes = codes_of(&RequestError::Storage { reason: "EIO".into() });
        assert_eq!(codes.http, StatusCode::INTERNAL_SERVER_ERROR);
        assert_eq!(codes.grpc, Code::Internal);
    }
}
