//! Converts between SQL errors and the violations that travel in replies.

use breccia_types::Violation;

use crate::{Error, SqlState};

/// Describes why the row with `key` was rejected.
#[cold]
pub fn violation(error: &Error, key: &[u8]) -> Box<Violation> {
    // Other details can quote a library, whose wording may differ between replicas.
    let detail = error.detail().filter(|_| error.state() == SqlState::UNIQUE_VIOLATION);
    Box::new(Violation {
        state: error.state().to_string(),
        table: error.table().unwrap_or_default().to_owned(),
        key: String::from_utf8_lossy(key).into_owned(),
        column: error.column().map(str::to_owned),
        constraint: error.constraint().map(str::to_owned),
        message: error.message().to_owned(),
        detail: detail.map(str::to_owned),
    })
}

/// Returns the error that a SQL client receives for a violation.
pub fn error_of(violation: &Violation) -> Error {
    let Violation { state, table, key, column, constraint, message, detail } = violation;
    let mut error = Error::new(SqlState::parse(state).unwrap_or(SqlState::INTERNAL_ERROR), message);
    if let Some(detail) = detail {
        error = error.with_detail(detail);
    } else if !key.is_empty() {
        error = error.with_detail(format!("The error is in {}.", violation.place()));
    }
    if !table.is_empty() {
        error = error.with_table(table);
    }
    if let Some(column) = column {
        error = error.with_column(column);
    }
    if let Some(constraint) = constraint {
        error = error.with_constraint(constraint);
    }
    error
}
