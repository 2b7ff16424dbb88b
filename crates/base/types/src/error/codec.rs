//! The encoding of an error that is sent between nodes.
//!
//! ```text
//! code | text | length of the fields | fields
//! ```
//!
//! The code is [`RequestError::code`], and the text is the human-readable message. A node that does
//! not know the code, because the error comes from a newer build, can still show the text. Strings
//! are length-prefixed and numbers are varints; see [`crate::wire`].

use super::{RequestError, words};
use crate::id::{ShardId, TableId};
use crate::table::TableError;
use crate::violation::Violation;
use crate::wire::{DecodeError, Reader, Writer};

const NAME: &str = "name";
const KIND: &str = "kind";
const PARTITION: &str = "partition";
const RETENTION: &str = "retention";
const ZERO: &str = "zero";

impl RequestError {
    /// Writes the error.
    pub fn put(&self, to: &mut Writer<'_>) {
        let mut fields = Vec::new();
        self.put_fields(&mut Writer::new(&mut fields));
        put_text(to, self.code());
        put_text(to, &self.to_string());
        to.put_bytes(&fields);
    }

    /// Reads what [`RequestError::put`] wrote. An error that this build does not know becomes
    /// [`RequestError::Internal`] with the original message.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid encoded error.
    pub fn take(from: &mut Reader) -> Result<Self, DecodeError> {
        let code = from.take_text()?;
        let text = from.take_text()?;
        let mut fields = Reader::new(from.take_bytes()?);
        let Some(error) = Self::take_fields(&code, &mut fields)? else {
            return Ok(Self::Internal { reason: text });
        };
        fields.finish()?;
        Ok(error)
    }

    fn put_fields(&self, to: &mut Writer<'_>) {
        match self {
            Self::CrossSlot
            | Self::InvalidCursor
            | Self::RequestIdReused
            | Self::DeadlineExceeded
            | Self::ShuttingDown
            | Self::UpgradeUnfinished => {}
            Self::UnknownTable { name: text }
            | Self::TableExists { name: text }
            | Self::TableProtected { name: text }
            | Self::InvalidOperand { reason: text }
            | Self::CursorTooOld { reason: text }
            | Self::FeedChanged { reason: text }
            | Self::InvalidQuery { reason: text }
            | Self::UnknownFunction { name: text }
            | Self::InvalidModule { reason: text }
            | Self::Unauthenticated { reason: text }
            | Self::ReadOnly { reason: text }
            | Self::Storage { reason: text }
            | Self::Internal { reason: text } => put_text(to, text),
            Self::TooManyTables { max: count }
            | Self::TooManyFunctions { max: count }
            | Self::KeyTooLong { bytes: count }
            | Self::ValueTooLong { bytes: count }
            | Self::TooManyKeys { keys: count }
            | Self::GuardFailed { index: count } => to.put_count(*count),
            Self::Busy { shard } | Self::LockTimeout { shard } | Self::OutcomeUnknown { shard } => {
                put_shard(to, *shard)
            }
            Self::TableDropped { id }
            | Self::ScanOutdated { id, .. }
            | Self::SchemaChanged { id } => {
                to.put_varint(u64::from(id.get()));
            }
            Self::InCommand { cause, .. } => cause.put_fields(to),
            Self::Violation(violation) => violation.put(to),
            Self::InvalidTable(error) => put_table_error(to, error),
            Self::WrongKind { table, kind, operation, needed } => {
                put_text(to, table);
                put_text(to, kind);
                put_text(to, operation);
                put_text(to, needed);
            }
            Self::BatchTooLarge { commands, bytes }
            | Self::TransactionTooLarge { commands, bytes } => {
                to.put_count(*commands);
                to.put_count(*bytes);
            }
            Self::InvalidArgument { argument, reason } => {
                put_text(to, argument);
                put_text(to, reason);
            }
            Self::UnfitRow { key, reason } => put_texts(to, &[key, reason]),
            Self::FunctionFailed { name, reason } => put_texts(to, &[name, reason]),
            Self::WrongFunctionKind { name, kind, needed } => {
                put_texts(to, &[name, kind.name(), needed.name()]);
            }
            Self::NotPermitted { user, right, table } => {
                put_texts(to, &[user, right.name(), table.as_deref().unwrap_or_default()]);
            }
            // Permissions are checked on the node that took the request, which keeps the details.
            // Another node reads this as `NotPermitted`.
            Self::KeysNotPermitted(denial) => {
                let right = denial.missing.first().map_or("", |right| right.name());
                put_texts(to, &[&denial.user, right, &denial.table]);
            }
            Self::ShardUnavailable { shard, reason } => {
                put_shard(to, *shard);
                put_text(to, reason);
            }
        }
    }

    /// Returns `None` if this build does not know the error.
    fn take_fields(code: &str, from: &mut Reader) -> Result<Option<Self>, DecodeError> {
        Ok(Some(match code {
            "unknown-table" => Self::UnknownTable { name: from.take_text()? },
            "table-exists" => Self::TableExists { name: from.take_text()? },
            "table-protected" => Self::TableProtected { name: from.take_text()? },
            "table-dropped" => Self::TableDropped { id: TableId::new(from.take_number()?) },
            "too-many-tables" => Self::TooManyTables { max: take_number(from)? },
            "invalid-table" => return Ok(take_table_error(from)?.map(Self::InvalidTable)),
            "wrong-kind" => Self::WrongKind {
                table: from.take_text()?,
                kind: take_word(from)?,
                operation: take_word(from)?,
                needed: take_word(from)?,
            },
            "key-too-long" => Self::KeyTooLong { bytes: take_number(from)? },
            "value-too-long" => Self::ValueTooLong { bytes: take_number(from)? },
            "batch-too-large" => {
                Self::BatchTooLarge { commands: take_number(from)?, bytes: take_number(from)? }
            }
            "transaction-too-large" => Self::TransactionTooLarge {
                commands: take_number(from)?,
                bytes: take_number(from)?,
            },
            "lock-timeout" => Self::LockTimeout { shard: ShardId::take(from)? },
            "too-many-keys" => Self::TooManyKeys { keys: take_number(from)? },
            "cross-slot" => Self::CrossSlot,
            "request-id-reused" => Self::RequestIdReused,
            "invalid-operand" => Self::InvalidOperand { reason: from.take_text()? },
            "invalid-cursor" => Self::InvalidCursor,
            "cursor-too-old" => Self::CursorTooOld { reason: from.take_text()? },
            "feed-changed" => Self::FeedChanged { reason: from.take_text()? },
            "invalid-argument" => {
                Self::InvalidArgument { argument: take_word(from)?, reason: from.take_text()? }
            }
            "unfit-row" => Self::UnfitRow { key: from.take_text()?, reason: from.take_text()? },
            "unknown-function" => Self::UnknownFunction { name: from.take_text()? },
            "wrong-function-kind" => return take_wrong_function_kind(from),
            "too-many-functions" => Self::TooManyFunctions { max: take_number(from)? },
            "invalid-module" => Self::InvalidModule { reason: from.take_text()? },
            "function-failed" => {
                Self::FunctionFailed { name: from.take_text()?, reason: from.take_text()? }
            }
            "invalid-query" => Self::InvalidQuery { reason: from.take_text()? },
            "unauthenticated" => Self::Unauthenticated { reason: from.take_text()? },
            "not-permitted" => {
                let (user, right) = (from.take_text()?, from.take_text()?);
                let table = Some(from.take_text()?).filter(|table| !table.is_empty());
                let Ok(right) = right.parse() else { return Ok(None) };
                Self::NotPermitted { user, right, table }
            }
            "guard-failed" => Self::GuardFailed { index: take_number(from)? },
            "schema-violation" => Self::Violation(Box::new(Violation::take(from)?)),
            "schema-changed" => Self::SchemaChanged { id: TableId::new(from.take_number()?) },
            "busy" => Self::Busy { shard: ShardId::take(from)? },
            "read-only" => Self::ReadOnly { reason: from.take_text()? },
            "shard-unavailable" => {
                Self::ShardUnavailable { shard: ShardId::take(from)?, reason: from.take_text()? }
            }
            "deadline-exceeded" => Self::DeadlineExceeded,
            "outcome-unknown" => Self::OutcomeUnknown { shard: ShardId::take(from)? },
            "shutting-down" => Self::ShuttingDown,
            "upgrade-unfinished" => Self::UpgradeUnfinished,
            "storage" => Self::Storage { reason: from.take_text()? },
            "internal" => Self::Internal { reason: from.take_text()? },
            _ => return Ok(None),
        }))
    }
}

fn take_wrong_function_kind(from: &mut Reader) -> Result<Option<RequestError>, DecodeError> {
    let name = from.take_text()?;
    let kind = from.take_text()?;
    let needed = from.take_text()?;
    let (Ok(kind), Ok(needed)) = (kind.parse(), needed.parse()) else { return Ok(None) };
    Ok(Some(RequestError::WrongFunctionKind { name, kind, needed }))
}

fn put_table_error(to: &mut Writer<'_>, error: &TableError) {
    match error {
        TableError::Name { name } => put_texts(to, &[NAME, name]),
        TableError::Kind { text, reason } => put_texts(to, &[KIND, text, reason]),
        TableError::Partition { text } => put_texts(to, &[PARTITION, text]),
        TableError::RetentionWithoutVersions { kind } => put_texts(to, &[RETENTION, kind]),
        TableError::Zero { option } => put_texts(to, &[ZERO, option]),
    }
}

fn take_table_error(from: &mut Reader) -> Result<Option<TableError>, DecodeError> {
    Ok(Some(match from.take_text()?.as_str() {
        NAME => TableError::Name { name: from.take_text()? },
        KIND => TableError::Kind { text: from.take_text()?, reason: from.take_text()? },
        PARTITION => TableError::Partition { text: from.take_text()? },
        RETENTION => TableError::RetentionWithoutVersions { kind: take_word(from)? },
        ZERO => TableError::Zero { option: take_word(from)? },
        _ => return Ok(None),
    }))
}

fn put_text(to: &mut Writer<'_>, text: &str) {
    to.put_bytes(text.as_bytes());
}

fn put_texts(to: &mut Writer<'_>, texts: &[&str]) {
    for text in texts {
        put_text(to, text);
    }
}

fn put_shard(to: &mut Writer<'_>, shard: ShardId) {
    to.put_varint(u64::from(shard.get()));
}

fn take_word(from: &mut Reader) -> Result<&'static str, DecodeError> {
    Ok(words::kept(&from.take_text()?))
}

fn take_number(from: &mut Reader) -> Result<usize, DecodeError> {
    Ok(usize::try_from(from.take_varint()?).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests;
