//! The reason why a typed table rejected a row.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::RequestError;
use crate::wire::{DecodeError, Reader, Writer};

/// A row that does not fit its table's schema, or for which an expression failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// PostgreSQL's SQLSTATE, such as `23514`.
    pub state: String,
    /// The name of the table, or empty if it is not known.
    pub table: String,
    /// The row's key. Bytes that are not valid UTF-8 are replaced.
    pub key: String,
    /// The column that has the problem.
    pub column: Option<String>,
    /// The violated constraint.
    pub constraint: Option<String>,
    /// The problem.
    pub message: String,
    /// PostgreSQL's detail for a duplicate. Only a user who may read the table gets values that
    /// are not in `key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

impl Violation {
    /// Names the table, the row and the column, as far as they are known.
    #[must_use]
    pub fn place(&self) -> String {
        let column = self.column.as_deref().unwrap_or_default();
        let names =
            [("table", self.table.as_str()), ("row", self.key.as_str()), ("column", column)];
        let known = names.iter().filter(|(_, name)| !name.is_empty());
        known.map(|(kind, name)| format!("{kind} {name:?}")).collect::<Vec<_>>().join(", ")
    }

    /// Writes the fields in the order of their declaration.
    pub fn put(&self, to: &mut Writer<'_>) {
        for text in [&self.state, &self.table, &self.key] {
            to.put_bytes(text.as_bytes());
        }
        for name in [&self.column, &self.constraint] {
            to.put_option(name.as_deref().map(str::as_bytes), Writer::put_bytes);
        }
        to.put_bytes(self.message.as_bytes());
        to.put_option(self.detail.as_deref().map(str::as_bytes), Writer::put_bytes);
    }

    /// Reads what [`Violation::put`] wrote.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            state: from.take_text()?,
            table: from.take_text()?,
            key: from.take_text()?,
            column: from.take_option(Reader::take_text)?,
            constraint: from.take_option(Reader::take_text)?,
            message: from.take_text()?,
            detail: from.take_option(Reader::take_text)?,
        })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = self.place();
        let separator = if place.is_empty() { "" } else { ": " };
        write!(f, "{place}{separator}{} (SQLSTATE {})", self.message, self.state)
    }
}

impl From<Box<Violation>> for RequestError {
    fn from(violation: Box<Violation>) -> Self {
        Self::Violation(violation)
    }
}

impl RequestError {
    /// Names the table in a violation that names none. Other errors stay as they are.
    #[must_use]
    pub fn in_table(mut self, name: &str) -> Self {
        if let Self::Violation(violation) = &mut self
            && violation.table.is_empty()
        {
            name.clone_into(&mut violation.table);
        }
        self
    }
}
