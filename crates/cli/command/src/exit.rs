//! Exit codes, and failures that carry one.

use std::io;
use std::process::ExitCode;

use thiserror::Error;

/// The exit code of the process. Scripts rely on the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// 0: success.
    Done,
    /// 1: a negative result, such as a missing row or a compare-and-set that found another value.
    Negative,
    /// 2: the command line or configuration is not valid.
    Usage,
    /// 3: no node is reachable.
    Unreachable,
    /// 4: the request was rejected and must be corrected.
    Fix,
    /// 5: a temporary failure; the same request may succeed later.
    Retry,
    /// 6: an operator must intervene.
    Operator,
    /// 7: the outcome of a write is unknown.
    Unknown,
}

/// The description of the exit codes in `--help`.
pub const EXIT_HELP: &str = "\
Exit codes:
  0  success
  1  the row does not exist, cas found a different value, or the node is not safe to stop
  2  invalid command line or configuration
  3  no node is reachable
  4  rejected: correct the request (import: some lines were invalid)
  5  temporary failure: retry the request later
  6  an operator must intervene
  7  the outcome of a write is unknown: retry it with the --request-id shown

Each setting is taken from the first of these sources that defines it: an option, an environment \
variable (BRECCIA_...), breccia.toml, the default.";

impl Exit {
    /// The number.
    pub const fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Negative => 1,
            Self::Usage => 2,
            Self::Unreachable => 3,
            Self::Fix => 4,
            Self::Retry => 5,
            Self::Operator => 6,
            Self::Unknown => 7,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// A failure whose exit code is known.
#[derive(Debug, Error)]
#[error("{message}")]
pub struct Failure {
    exit: Exit,
    message: String,
}

impl Failure {
    /// Creates a failure. The message should give the cause and what to do about it.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    /// The command line or configuration is not valid.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// A failure that the user can correct.
    pub fn fix(message: impl Into<String>) -> Self {
        Self::new(Exit::Fix, message)
    }

    /// The exit code of this failure.
    pub const fn exit(&self) -> Exit {
        self.exit
    }
}

/// The exit code for an error: that of its [`Failure`], 0 if the reader closed standard output (as
/// `| head` does), and 4 otherwise.
pub fn exit_of(error: &anyhow::Error) -> Exit {
    // A `Failure` can be a cause in the chain, or context around it.
    if let Some(failure) = error.downcast_ref::<Failure>() {
        return failure.exit();
    }
    for cause in error.chain() {
        if let Some(failure) = cause.downcast_ref::<Failure>() {
            return failure.exit();
        }
        if is_broken_pipe(cause) {
            return Exit::Done;
        }
    }
    Exit::Fix
}

/// Whether the error is a write to a closed pipe.
fn is_broken_pipe(cause: &(dyn std::error::Error + 'static)) -> bool {
    let pipe = io::ErrorKind::BrokenPipe;
    if let Some(error) = cause.downcast_ref::<io::Error>() {
        return error.kind() == pipe;
    }
    let json = cause.downcast_ref::<serde_json::Error>();
    json.and_then(serde_json::Error::io_error_kind) == Some(pipe)
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    #[test]
    fn a_failure_keeps_its_code_under_context() {
        let error = anyhow::Error::from(Failure::usage("no")).context("while reading");
        assert_eq!(exit_of(&error), Exit::Usage);
        let cause = Err::<(), _>(io::Error::other("cause"));
        let error = cause.context(Failure::new(Exit::Retry, "later"));
        assert_eq!(exit_of(&error.unwrap_err()), Exit::Retry);
    }

    #[test]
    fn a_reader_that_went_away_is_no_failure() {
        let pipe = Err::<(), _>(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(exit_of(&pipe.context("writing").unwrap_err()), Exit::Done);
        let other = anyhow::anyhow!("anything else");
        assert_eq!(exit_of(&other), Exit::Fix);
    }
}
