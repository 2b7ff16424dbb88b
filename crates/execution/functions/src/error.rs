//! The errors of functions.

use thiserror::Error;

/// The reason why a function cannot run or did not complete. Its writes are discarded.
///
/// The messages that a write function can produce are the same on every replica: they contain
/// nothing that depends on the process, on addresses or on time.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FunctionError {
    /// The bytes are not a valid WebAssembly module.
    #[error("not a valid WebAssembly module for Breccia: {reason}")]
    Malformed {
        /// A description of the error and its location.
        reason: String,
    },
    /// The module imports something that the host does not provide.
    #[error("it imports {module}.{name}, {reason}")]
    Import {
        /// The module that the import refers to.
        module: String,
        /// The name of the import.
        name: String,
        /// The reason why the import is not allowed.
        reason: String,
    },
    /// The module does not have the exports that a function needs.
    #[error("{reason}")]
    Exports {
        /// A description of the missing or conflicting exports.
        reason: String,
    },
    /// The call ran out of fuel.
    #[error(
        "the call exceeded its fuel limit of {limit} units; check for an infinite loop, or deploy \
         the function with a larger --fuel"
    )]
    OutOfFuel {
        /// The fuel limit.
        limit: u64,
    },
    /// The call exceeded its time limit.
    #[error(
        "the call exceeded its time limit of {limit_ms} ms; check for an infinite loop, or deploy \
         the function with a longer --time"
    )]
    OutOfTime {
        /// The time limit, in milliseconds.
        limit_ms: u64,
    },
    /// The call exceeded its memory limit.
    #[error(
        "the call exceeded its memory limit of {limit} bytes; if it needs more, deploy the \
         function with a larger --max-memory"
    )]
    OutOfMemory {
        /// The memory limit, in bytes.
        limit: u64,
    },
    /// The call read or wrote too many rows.
    #[error(
        "the call read or wrote more than {limit} rows; if it needs more, deploy the function with \
         a larger --rows"
    )]
    TooManyRows {
        /// The row limit.
        limit: u64,
    },
    /// The result of the call is too large.
    #[error(
        "the call returned {bytes} bytes, but at most {limit} are allowed; if it needs more, \
         deploy the function with a larger --output"
    )]
    TooMuchOutput {
        /// The size of the result, in bytes.
        bytes: u64,
        /// The output limit, in bytes.
        limit: u64,
    },
    /// The call wrote too many bytes.
    #[error("the call wrote more than {limit} bytes, which is the limit for one call")]
    TooMuchWritten {
        /// The limit, in bytes.
        limit: u64,
    },
    /// The function crashed with a WebAssembly trap.
    #[error("the call crashed: {reason}")]
    Trapped {
        /// A description of the trap.
        reason: String,
    },
    /// The function reported an error.
    #[error("{message}")]
    Failed {
        /// The function's error message.
        message: String,
    },
    /// The function attempted something that a call is not allowed to do.
    #[error("{reason}")]
    Forbidden {
        /// A description of the attempt.
        reason: String,
    },
    /// Rows cannot be read.
    #[error("{reason}")]
    Storage {
        /// A description of the storage error.
        reason: String,
    },
    /// This process cannot run the function at the moment, through no fault of the function.
    #[error("this node cannot run the function: {reason}")]
    Host {
        /// A description of the host's error.
        reason: String,
    },
}
