//! An error as a PostgreSQL client receives it.

use std::fmt::Display;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{SqlState, Type};

/// A result whose error has a SQLSTATE.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A SQLSTATE and a message, with an optional detail, hint and position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}", .0.message)]
pub struct Error(Box<Report>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Report {
    state: SqlState,
    message: String,
    detail: Option<String>,
    hint: Option<String>,
    position: Option<u32>,
    context: Option<String>,
    table: Option<String>,
    column: Option<String>,
    constraint: Option<String>,
    #[serde(skip)]
    cause: Cause,
}

/// The node's own error, for the protocols that report it instead. It does not affect equality.
#[derive(Clone, Debug, Default)]
struct Cause(Option<Arc<dyn std::error::Error + Send + Sync>>);

impl PartialEq for Cause {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Cause {}

impl Error {
    /// Creates an error. The message starts in lower case and has no final period.
    pub fn new(state: SqlState, message: impl Into<String>) -> Self {
        let message = message.into();
        Self(Box::new(Report {
            state,
            message,
            detail: None,
            hint: None,
            position: None,
            context: None,
            table: None,
            column: None,
            constraint: None,
            cause: Cause::default(),
        }))
    }

    /// Creates the error `0A000`, "{what} is not supported".
    pub fn unsupported(what: impl Display) -> Self {
        Self::new(SqlState::FEATURE_NOT_SUPPORTED, format!("{what} is not supported"))
    }

    /// Creates the error `XX000`, which reports a bug.
    pub fn internal(message: impl Display) -> Self {
        Self::new(SqlState::INTERNAL_ERROR, message.to_string())
    }

    /// Creates the error `22023`, for an argument that a function does not accept.
    pub fn invalid_parameter(message: impl Into<String>) -> Self {
        Self::new(SqlState::INVALID_PARAMETER_VALUE, message)
    }

    /// Creates the error `22P02`, for text that is not a value of the type.
    pub fn invalid_text(ty: Type, text: &str) -> Self {
        let message = format!("invalid input syntax for type {ty}: \"{text:.200}\"");
        Self::new(SqlState::INVALID_TEXT_REPRESENTATION, message)
    }

    /// Creates the error `22003`, for a number that the type cannot hold.
    pub fn out_of_range(ty: Type) -> Self {
        Self::new(SqlState::NUMERIC_VALUE_OUT_OF_RANGE, format!("{ty} out of range"))
    }

    /// Creates the error `22012`.
    pub fn division_by_zero() -> Self {
        Self::new(SqlState::DIVISION_BY_ZERO, "division by zero")
    }

    /// Adds advice, in full sentences.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.0.hint = Some(hint.into());
        self
    }

    /// Adds further facts, in full sentences.
    pub fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.0.detail = Some(detail.into());
        self
    }

    /// Says where in the statement's data the error is, such as a line of a `copy`.
    pub fn with_context(mut self, context: impl Into<String>) -> Self {
        self.0.context = Some(context.into());
        self
    }

    /// The place of the error in the statement's data.
    pub fn context(&self) -> Option<&str> {
        self.0.context.as_deref()
    }

    /// Names the table that the error concerns.
    pub fn with_table(mut self, name: impl Into<String>) -> Self {
        self.0.table = Some(name.into());
        self
    }

    /// Names the column that the error concerns.
    pub fn with_column(mut self, name: impl Into<String>) -> Self {
        self.0.column = Some(name.into());
        self
    }

    /// Names the constraint that the error concerns.
    pub fn with_constraint(mut self, name: impl Into<String>) -> Self {
        self.0.constraint = Some(name.into());
        self
    }

    /// Records the error from which this one was converted. It is not serialized.
    #[must_use]
    pub fn with_cause(mut self, cause: impl std::error::Error + Send + Sync + 'static) -> Self {
        self.0.cause = Cause(Some(Arc::new(cause)));
        self
    }

    /// The error from which this one was converted, if it has the type `E`.
    #[must_use]
    pub fn converted_from<E: std::error::Error + 'static>(&self) -> Option<&E> {
        self.0.cause.0.as_ref()?.downcast_ref()
    }

    /// Sets the position in the statement, in characters from 1, unless the error has one.
    pub fn at(mut self, position: u32) -> Self {
        self.0.position.get_or_insert(position);
        self
    }

    /// The SQLSTATE.
    pub fn state(&self) -> SqlState {
        self.0.state
    }

    /// The primary message.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Advice on what to do.
    pub fn hint(&self) -> Option<&str> {
        self.0.hint.as_deref()
    }

    /// Further facts about the error.
    pub fn detail(&self) -> Option<&str> {
        self.0.detail.as_deref()
    }

    /// The table that the error concerns.
    pub fn table(&self) -> Option<&str> {
        self.0.table.as_deref()
    }

    /// The column that the error concerns.
    pub fn column(&self) -> Option<&str> {
        self.0.column.as_deref()
    }

    /// The constraint that the error concerns.
    pub fn constraint(&self) -> Option<&str> {
        self.0.constraint.as_deref()
    }

    /// The position in the statement, in characters from 1.
    pub fn position(&self) -> Option<u32> {
        self.0.position
    }
}

impl From<std::fmt::Error> for Error {
    fn from(error: std::fmt::Error) -> Self {
        Self::internal(error)
    }
}
