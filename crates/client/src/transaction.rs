//! The handle through which a closure reads and writes in a transaction.

mod buffer;
mod run;

use std::collections::BTreeSet;
use std::future::IntoFuture;
use std::sync::Arc;

use breccia_types::kv::Expiry;
use breccia_types::{RequestError, TableKind};
use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;

use self::buffer::{Buffer, Write};
use self::run::Deadline;
pub use self::run::RunTransaction;
use crate::error::Error;
use crate::table::Table;

/// Up to this many keys are read with single gets, which share the stream of calls.
const SINGLE_GETS_MAX: usize = 16;

/// One run of the closure of [`Client::transaction`](crate::Client::transaction).
///
/// The handle remembers reads and buffers writes, and holds nothing on the server. Writes that are
/// made after the closure has returned are discarded.
#[derive(Debug)]
pub struct Transaction {
    buffer: Arc<Mutex<Buffer>>,
    deadline: Deadline,
}

impl Transaction {
    /// Returns the value of a row, or `None` if the row does not exist. A row that this run has
    /// already read or written keeps that value. The commit checks what was read from the cluster.
    ///
    /// # Errors
    /// As for [`Table::get`], or [`Code::WrongKind`](crate::Code::WrongKind) for a monoid table,
    /// whose rows cannot be checked.
    pub async fn get(&self, table: &Table, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        check_readable(table)?;
        let key = Bytes::copy_from_slice(key.as_ref());
        if !self.buffer.lock().knows(table, &key) {
            let row = table.get(&key).deadline(self.deadline.left()?).await?;
            self.buffer.lock().record_read(table, key.clone(), row.map(|row| row.value));
        }
        Ok(self.buffer.lock().value(table, &key))
    }

    /// Reads several rows concurrently, each as [`Transaction::get`] does. Returns one entry per
    /// key, in the order of the keys. To read from several tables at once, join the futures.
    ///
    /// # Errors
    /// As for [`Transaction::get`].
    pub fn multi_get<'a, K: AsRef<[u8]>>(
        &'a self,
        table: &'a Table,
        keys: impl IntoIterator<Item = K>,
    ) -> BoxFuture<'a, Result<Vec<Option<Bytes>>, Error>> {
        let keys = keys.into_iter().map(|key| Bytes::copy_from_slice(key.as_ref()));
        Box::pin(self.read_all(table, keys.collect()))
    }

    /// Writes a row at the commit, with the table's time to live.
    pub fn put(&self, table: &Table, key: impl AsRef<[u8]>, value: impl Into<Bytes>) {
        self.write(table, key.as_ref(), Write { value: Some(value.into()), expiry: None });
    }

    /// Writes a row at the commit, and sets when it expires. Plain tables only.
    pub fn put_expiring(
        &self,
        table: &Table,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        expiry: Expiry,
    ) {
        self.write(table, key.as_ref(), Write { value: Some(value.into()), expiry: Some(expiry) });
    }

    /// Deletes a row at the commit.
    pub fn delete(&self, table: &Table, key: impl AsRef<[u8]>) {
        self.write(table, key.as_ref(), Write { value: None, expiry: None });
    }

    /// Merges an operand, as text, into a row of a monoid table at the commit.
    pub fn merge(&self, table: &Table, key: impl AsRef<[u8]>, operand: impl Into<Bytes>) {
        self.buffer.lock().merge(table, Bytes::copy_from_slice(key.as_ref()), operand.into());
    }

    fn write(&self, table: &Table, key: &[u8], write: Write) {
        self.buffer.lock().write(table, Bytes::copy_from_slice(key), write);
    }

    async fn read_all(&self, table: &Table, keys: Vec<Bytes>) -> Result<Vec<Option<Bytes>>, Error> {
        check_readable(table)?;
        let unknown: BTreeSet<Bytes> =
            keys.iter().filter(|key| !self.buffer.lock().knows(table, key)).cloned().collect();
        let left = self.deadline.left()?;
        let rows = if unknown.len() > SINGLE_GETS_MAX {
            table.multi_get(&unknown).deadline(left).await?
        } else {
            let gets: Vec<_> =
                unknown.iter().map(|key| table.get(key).deadline(left).into_future()).collect();
            try_join_all(gets).await?
        };
        let mut buffer = self.buffer.lock();
        for (key, row) in unknown.into_iter().zip(rows) {
            buffer.record_read(table, key, row.map(|row| row.value));
        }
        Ok(keys.iter().map(|key| buffer.value(table, key)).collect())
    }
}

fn check_readable(table: &Table) -> Result<(), Error> {
    let kind = &table.description().options.kind;
    if !matches!(kind, TableKind::Monoid(_)) {
        return Ok(());
    }
    Err(Error::refused(&RequestError::WrongKind {
        table: table.name(),
        kind: kind.name(),
        operation: "reading in a transaction",
        needed: "plain or versioned",
    }))
}
