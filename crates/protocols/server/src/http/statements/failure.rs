//! Gives the error of a statement its status in gRPC and REST.

use axum::http::StatusCode;
use breccia_postgres_values::{Error, SqlState};
use breccia_resources::memory::MemoryExhausted;
use breccia_sql::SqlError;
use breccia_types::{Actor, RequestError, ShardId};
use tonic::Code;

use crate::status::{Codes, codes_of};

/// A statement that has failed, and who must act.
#[derive(Debug)]
pub(crate) struct StatementFailure {
    pub(crate) state: SqlState,
    pub(crate) message: String,
    pub(crate) codes: Codes,
    pub(crate) code: &'static str,
    pub(crate) actor: Actor,
}

impl StatementFailure {
    pub(crate) fn new(error: &Error, is_non_atomic: bool) -> Self {
        use Actor::{Fix, Operator, Retry};
        use StatusCode as Http;
        const FAILED: &str = "statement-failed";
        let state = error.state();
        let (grpc, http, code, actor) = match state.as_str() {
            "40003" => (Code::Unknown, Http::BAD_GATEWAY, "outcome-unknown", Retry),
            "28000" => (Code::Unauthenticated, Http::UNAUTHORIZED, "unauthenticated", Fix),
            "42501" => (Code::PermissionDenied, Http::FORBIDDEN, "not-permitted", Fix),
            "23505" | "42P07" => (Code::AlreadyExists, Http::CONFLICT, FAILED, Fix),
            // A non-atomic statement may have changed rows, so it must not invite a retry.
            "40001" | "53000" | "55P03" | "72000" if !is_non_atomic => {
                (Code::Unavailable, Http::SERVICE_UNAVAILABLE, FAILED, Retry)
            }
            "57P01" if !is_non_atomic => {
                (Code::Unavailable, Http::SERVICE_UNAVAILABLE, "shutting-down", Retry)
            }
            "57P03" => {
                (Code::Unavailable, Http::SERVICE_UNAVAILABLE, "upgrade-unfinished", Operator)
            }
            "25006" | "58030" | "XX000" => {
                (Code::Internal, Http::INTERNAL_SERVER_ERROR, FAILED, Operator)
            }
            _ => (Code::FailedPrecondition, Http::UNPROCESSABLE_ENTITY, FAILED, Fix),
        };
        let is_unknown = state == SqlState::STATEMENT_COMPLETION_UNKNOWN;
        let title = if is_unknown { "Outcome unknown" } else { "Statement failed" };
        Self { state, message: describe(error), codes: Codes { grpc, http, title }, code, actor }
    }

    /// A query reports the node's own error if there is one, and otherwise `invalid-query`.
    pub(crate) fn of_query(error: &Error) -> Self {
        let state = error.state();
        let may_pass = error.converted_from() == Some(&SqlError::Cancelled)
            || error.converted_from::<MemoryExhausted>().is_some()
            || [SqlState::INSUFFICIENT_RESOURCES, SqlState::SERIALIZATION_FAILURE].contains(&state);
        let own = error.converted_from::<RequestError>();
        let message = own.map_or_else(|| describe(error), ToString::to_string);
        let cause = match own {
            Some(own) => own.clone(),
            None if may_pass => RequestError::Busy { shard: ShardId::META },
            None if state == SqlState::INTERNAL_ERROR => RequestError::internal(&message),
            None => RequestError::InvalidQuery { reason: String::new() },
        };
        Self { state, message, codes: codes_of(&cause), code: cause.code(), actor: cause.actor() }
    }
}

/// Joins the parts of an error or a notice, which may quote long values.
pub(super) fn describe(error: &Error) -> String {
    let mut text = format!("{:.1000}", error.message());
    text.extend(error.position().map(|position| format!(" at character {position}")));
    text.extend(error.context().map(|context| format!(" ({context:.1000})")));
    let sentences = error.detail().into_iter().chain(error.hint());
    text.extend(sentences.map(|sentence| format!(". {:.1000}", sentence.trim_end_matches('.'))));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_invites_a_retry_only_if_other_requests_have_the_memory() {
        let own = Error::new(SqlState::OUT_OF_MEMORY, "too large");
        assert_eq!(StatementFailure::of_query(&own).actor, Actor::Fix);
        assert_eq!(StatementFailure::of_query(&own.with_cause(MemoryExhausted)).code, "busy");
    }

    #[test]
    fn only_an_atomic_statement_invites_a_retry() {
        let conflict = Error::new(SqlState::SERIALIZATION_FAILURE, "conflict");
        assert_eq!(StatementFailure::new(&conflict, false).actor, Actor::Retry);
        let partial = StatementFailure::new(&conflict, true);
        assert!(partial.actor == Actor::Fix && partial.codes.http.is_client_error());
    }
}
