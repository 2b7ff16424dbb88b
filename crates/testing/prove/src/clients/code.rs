//! Classifies the errors of nodes by whether a write may have taken effect.

use breccia_api::CODE_METADATA;
use tonic::Status;

use crate::history::Outcome;

/// What an error with this stable name means, as gRPC and REST give it.
pub(super) fn outcome_of_code(code: &str, message: &str) -> Outcome {
    let text = format!("{code}: {message}");
    match code {
        "busy" | "read-only" | "shard-unavailable" | "unknown-table" | "table-dropped"
        | "not-ready" => Outcome::Refused(text),
        "deadline-exceeded" | "outcome-unknown" | "shutting-down" | "storage" => {
            Outcome::Unknown(text)
        }
        // Requests of a wrong form are not sent.
        _ => Outcome::Unexpected(text),
    }
}

/// What an error of gRPC means; `Err` if no node said so: the connection is broken, or the time was up.
pub(super) fn outcome_of_status(status: &Status) -> Result<Outcome, Outcome> {
    match status.metadata().get(CODE_METADATA).and_then(|code| code.to_str().ok()) {
        Some(code) => Ok(outcome_of_code(code, status.message())),
        None => Err(Outcome::Unknown(format!("{:?}: {}", status.code(), status.message()))),
    }
}

/// What an error reply of the Redis protocol means.
pub(crate) fn outcome_of_reply(error: &str) -> Outcome {
    let text = error.to_owned();
    match error.split(' ').next().unwrap_or_default() {
        // A node that shuts down may have applied what it had begun.
        "CLUSTERDOWN" if error.contains("shutting down") => Outcome::Unknown(text),
        "BUSY" | "MISCONF" | "CLUSTERDOWN" | "MOVED" | "ASK" | "LOADING" => Outcome::Refused(text),
        "NOSCRIPT" | "EXECABORT" => Outcome::Refused(text),
        "ERR" if error.contains("max number of clients") => Outcome::Refused(text),
        // Only numbers are counted up, and what is wrong with a request is not sent.
        "ERR" | "WRONGTYPE" | "CROSSSLOT" => Outcome::Unexpected(text),
        _ => Outcome::Unknown(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_certainly_not_done_is_refused() {
        let is_refused = |outcome| match outcome {
            Outcome::Refused(_) => Some(true),
            Outcome::Unknown(_) => Some(false),
            Outcome::Unexpected(_) | Outcome::Answered(_) => None,
        };
        for (error, refused) in [
            (
                "BUSY too many requests are waiting for shard s1; retry after a short wait",
                Some(true),
            ),
            ("ERR max number of clients reached", Some(true)),
            ("MISCONF the node is read-only: full", Some(true)),
            ("CLUSTERDOWN shard s1 is unavailable: no leader", Some(true)),
            ("CLUSTERDOWN the node is shutting down", Some(false)),
            (
                "TIMEOUT the request timed out; if it was a write, it may or may not have been \
                 applied",
                Some(false),
            ),
            ("NOSCRIPT No matching script. Please use EVAL.", Some(true)),
            ("EXECABORT Transaction discarded because of previous errors.", Some(true)),
            ("IOERR storage error: EIO", Some(false)),
            ("ERR value is not an integer or out of range", None),
            ("ERR internal error, please report it: x", None),
        ] {
            assert_eq!(is_refused(outcome_of_reply(error)), refused, "{error}");
        }
        for (code, refused) in [
            ("busy", Some(true)),
            ("shard-unavailable", Some(true)),
            ("deadline-exceeded", Some(false)),
            ("outcome-unknown", Some(false)),
            ("shutting-down", Some(false)),
            ("something-new", None),
        ] {
            assert_eq!(is_refused(outcome_of_code(code, "")), refused, "{code}");
        }
    }
}
