//! The rows of the table `redis` as string commands see them.

use breccia_store::{StoreError, StoredRow, Transaction};
use breccia_types::Timestamp;
use breccia_types::limits::VALUE_BYTES_MAX;
use breccia_types::strings::{ExpiryChange, StringRefusal, StringReply};
use breccia_types::table::{REDIS_TABLE_ID, RowKind, TableRef};
use bytes::Bytes;
use thiserror::Error;

const TABLE: TableRef = TableRef { id: REDIS_TABLE_ID, kind: RowKind::Plain };

/// The reason why a command stopped without a regular reply.
#[derive(Debug, Error)]
pub(crate) enum ApplyError {
    /// The command was rejected and the client receives an error. Nothing was written.
    #[error("rejected: {0:?}")]
    Refused(StringRefusal),
    /// The shard cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<StringRefusal> for ApplyError {
    fn from(refusal: StringRefusal) -> Self {
        Self::Refused(refusal)
    }
}

/// The result of applying a command.
pub(crate) type ApplyResult = Result<StringReply, ApplyError>;

/// One command's view of the table.
pub(crate) struct Rows<'c, 't> {
    transaction: &'c mut Transaction<'t>,
}

impl<'c, 't> Rows<'c, 't> {
    pub(crate) const fn new(transaction: &'c mut Transaction<'t>) -> Self {
        Self { transaction }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<StoredRow>, StoreError> {
        self.transaction.get(TABLE, key)
    }

    pub(crate) fn exists(&self, key: &[u8]) -> Result<bool, StoreError> {
        Ok(self.get(key)?.is_some())
    }

    /// The value and the expiry of a row. A missing row yields an empty value that never expires.
    pub(crate) fn get_or_empty(
        &self,
        key: &[u8],
    ) -> Result<(Bytes, Option<Timestamp>), StoreError> {
        Ok(self.get(key)?.map_or_else(Default::default, |row| (row.value, row.expires_at)))
    }

    /// Writes a row; an expiry that is not in the future removes it.
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at: Option<Timestamp>,
    ) -> Result<(), StoreError> {
        self.transaction.put(TABLE, key, value, expires_at)
    }

    /// The timestamp of the current command.
    pub(crate) const fn now(&self) -> Timestamp {
        self.transaction.timestamp()
    }

    /// Returns a row's expiry after `change`, given its current expiry.
    pub(crate) fn expiry(
        &self,
        change: ExpiryChange,
        present: Option<Timestamp>,
    ) -> Option<Timestamp> {
        match change {
            ExpiryChange::Keep => present,
            ExpiryChange::To(expiry) => self.transaction.resolve(expiry),
        }
    }

    pub(crate) fn delete(&mut self, key: &[u8]) -> Result<bool, StoreError> {
        self.transaction.delete(TABLE, key)
    }

    pub(crate) fn delete_all(&mut self) -> Result<(), StoreError> {
        self.transaction.delete_range(TABLE, &[], None)
    }
}

/// A value's bytes, followed by zeros up to `length` if it is shorter.
pub(crate) fn widened(value: &[u8], length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length.max(value.len()));
    bytes.extend_from_slice(value);
    bytes.resize(length.max(value.len()), 0);
    bytes
}

/// Returns the new length of a value, or an error if it overflowed or exceeds the limit.
pub(crate) fn checked_length(length: Option<usize>) -> Result<usize, StringRefusal> {
    length.filter(|length| *length <= VALUE_BYTES_MAX).ok_or(StringRefusal::TooLong)
}

pub(crate) fn length_reply(length: usize) -> StringReply {
    StringReply::Integer(i64::try_from(length).unwrap_or(i64::MAX))
}
