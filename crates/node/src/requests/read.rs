//! Point reads. A read is served from memory on the calling thread if possible, and otherwise on a
//! blocking thread or by the shard's leader.

use std::borrow::Cow;

use breccia_activity::trace;
use breccia_resources::memory::read_within_current;
use breccia_router::{Consistency, LocalError, ShardRead};
use breccia_shard::transactions::spills::SpillRef;
use breccia_shard::typed::{may_be_typed, shown_in};
use breccia_shard::{ReadError, kv};
use breccia_store::{CachedView, key};
use breccia_types::access::Keys;
use breccia_types::kv::{History, Row, Version};
use breccia_types::read::{KvRead, KvReadReply, ReadOperation};
use breccia_types::table::RowKind;
use breccia_types::{RequestError, Right, ShardId, Slot, Table, TableView, Timestamp};
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::base::context;
use crate::handles::ScansHandle;
use crate::node::Node;
use crate::requests::check::{check_key, needs};
use crate::requests::memory::reply_bytes;
use crate::storage::local::LocalShard;

impl Node {
    /// Returns the row with this key. In a versioned table, returns its newest version.
    ///
    /// # Errors
    /// [`RequestError::KeyTooLong`], or any error of reading the shard.
    pub async fn get(&self, table: &Table, key: &[u8]) -> Result<Option<Row>, RequestError> {
        let key = stored_key(self, table, key)?;
        check_key(&key)?;
        self.access().check_keys(Right::Read, table, Keys::One(&key))?;
        let _subject = trace::name_later(&table.name, Some(&key), false);
        self.read_row(table, self.slot(table, &key), &key, None).await
    }

    /// A cheaper [`Node::get`] that never waits. The outer `Option` is `None` unless the result is
    /// in memory and this node is certain that it leads the shard. The key must have its stored form.
    ///
    /// # Errors
    /// As [`Node::get`].
    pub fn get_at_once(
        &self,
        table: &Table,
        key: &Bytes,
    ) -> Result<Option<Option<Row>>, RequestError> {
        check_key(key)?;
        self.access().check_keys(Right::Read, table, Keys::One(key))?;
        if self.consistency != Consistency::Linearizable {
            return Ok(None);
        }
        let slot = self.slot(table, key);
        let found = self.inner.requests.local.get_at_once(self.shard_of(slot), table.view(), key);
        // Otherwise, the caller falls back to a read that is counted.
        if matches!(found, Ok(Some(_))) {
            self.count_request(slot);
        }
        found
    }

    /// Hints that these keys are about to be read with [`Node::get_at_once`], so that the lookups
    /// wait for memory together.
    pub fn prefetch(&self, table: &Table, keys: &[&[u8]]) {
        let placement = self.placement();
        let row = |key| (placement.shard_of(self.slot(table, key)), key::row(table.id, key));
        // An oversized key is rejected later, and must not be copied here.
        let valid = keys.iter().copied().filter(|key| check_key(key).is_ok());
        self.inner.storage.engine.prefetch(&valid.map(row).collect::<Vec<_>>());
    }

    /// Returns the row as it was at the timestamp `as_of`.
    ///
    /// # Errors
    /// [`RequestError::WrongKind`] unless the table is versioned, or as [`Node::get`].
    pub fn get_as_of<'a>(
        &'a self,
        table: &'a Table,
        key: &'a [u8],
        as_of: Timestamp,
    ) -> BoxFuture<'a, Result<Option<Row>, RequestError>> {
        Box::pin(async move {
            needs(table, RowKind::Versioned, "a read as of a timestamp")?;
            let key = stored_key(self, table, key)?;
            check_key(&key)?;
            self.access().check_keys(Right::Read, table, Keys::One(&key))?;
            trace::name(&table.name, Some(&key), false);
            let slot = self.slot(table, &key);
            self.read_row(table, slot, &key, Some(as_of)).await
        })
    }

    pub(super) async fn read_row(
        &self,
        table: &Table,
        slot: Slot,
        key: &[u8],
        as_of: Option<Timestamp>,
    ) -> Result<Option<Row>, RequestError> {
        let operation = ReadOperation::Get { key: Bytes::copy_from_slice(key), as_of };
        match self.read(table, slot, operation).await? {
            KvReadReply::Row(row) => Ok(row),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the versions of a row, newest first.
    ///
    /// # Errors
    /// [`RequestError::WrongKind`] unless the table is versioned, or as [`Node::get`].
    pub fn history<'a>(
        &'a self,
        table: &'a Table,
        history: History,
    ) -> BoxFuture<'a, Result<Vec<Version>, RequestError>> {
        Box::pin(async move {
            needs(table, RowKind::Versioned, "history")?;
            let key = stored_key(self, table, &history.key)?.into_owned().into();
            let history = History { key, ..history };
            check_key(&history.key)?;
            self.access().check_keys(Right::Read, table, Keys::One(&history.key))?;
            trace::name(&table.name, Some(&history.key), false);
            let slot = self.slot(table, &history.key);
            match self.read(table, slot, ReadOperation::History(history)).await? {
                KvReadReply::Versions(versions) => {
                    let show = |value| self.row_formats().show_value(table, value);
                    let shown = versions.into_iter();
                    Ok(shown.map(|of| Version { value: of.value.map(show), ..of }).collect())
                }
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Reads the shard of a slot.
    pub(crate) async fn read(
        &self,
        table: &Table,
        slot: Slot,
        operation: ReadOperation,
    ) -> Result<KvReadReply, RequestError> {
        let read = self.read_of(table.view(), operation);
        self.count_read(slot);
        self.splits().across_splits(|| self.read_shard(self.shard_of(slot), &read)).await
    }

    pub(super) fn read_of(&self, table: TableView, operation: ReadOperation) -> KvRead {
        let is_stored = self.reads_stored && self.inner.shared.view.can_pack();
        KvRead { table, operation, is_stored }
    }

    /// Reads a shard, and charges the result to the memory of the current request.
    pub(crate) async fn read_shard(
        &self,
        shard: ShardId,
        read: &KvRead,
    ) -> Result<KvReadReply, RequestError> {
        let reply = read_within_current(|| self.read_replica(shard, read), reply_bytes).await;
        reply.or(Err(RequestError::Busy { shard }))?.map_err(|it| self.access().reasons().of(it))
    }

    /// Reads this node's replica if that may serve the read, and another node's otherwise.
    async fn read_replica(
        &self,
        shard: ShardId,
        read: &KvRead,
    ) -> Result<KvReadReply, RequestError> {
        if let Some(view) = &self.view {
            // Boxed, so that the future of every read does not grow.
            return Box::pin(view.read(self, shard, read)).await;
        }
        let deadline = context::deadline();
        if self.inner.requests.router.serves(shard, self.consistency) {
            let here = self.inner.requests.local.read_rows(shard, read, self.consistency);
            match tokio::time::timeout_at(deadline, here).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(LocalError::Failed(error))) => return Err(error),
                Ok(Err(_)) => {}
                Err(_) => return Err(RequestError::DeadlineExceeded),
            }
        }
        self.check_in_service(shard)?;
        let request = kv::codec::encode_read(read);
        let read = ShardRead { service: kv::SERVICE_ID, request, consistency: self.consistency };
        let answer = self.inner.requests.router.read(shard, read, deadline).await?;
        kv::codec::decode_read_reply(answer).map_err(RequestError::internal)
    }
}

impl ScansHandle {
    /// Returns a handle that reads the rows of typed tables as they are stored, instead of as JSON.
    #[doc(hidden)]
    #[must_use]
    pub fn reading_stored(&self) -> Node {
        Node { reads_stored: true, ..self.node.clone() }
    }
}

impl LocalShard {
    /// Reads this replica on the calling thread. May block on the disk.
    pub(crate) fn read(
        &self,
        read: &KvRead,
        own: &[SpillRef],
        now: Timestamp,
    ) -> Result<KvReadReply, RequestError> {
        let engine = self.data.engine();
        let is_get = matches!(read.operation, ReadOperation::Get { as_of: None, .. });
        let found = if is_get && own.is_empty() && !self.data.locks().has_spills() {
            kv::read(engine.as_ref(), now, read)
        } else {
            let snapshot = engine.snapshot();
            let state = self.with_spills(snapshot.as_ref(), snapshot.as_ref(), own)?;
            kv::read(state.only(read.table.id).reader(), now, read)
        };
        found.map_err(|error| self.on_failed_read(error))
    }

    /// Gives a row that was found in memory the form that clients see. Returns `None` if that needs
    /// [`LocalShard::read`].
    #[inline]
    pub(super) fn show(&self, table: TableView, row: Option<Row>) -> Option<Option<Row>> {
        let table = table.to_ref();
        match row {
            Some(mut row) if may_be_typed(table) => {
                let engine = self.data.engine();
                match shown_in(&CachedView::new(engine.as_ref()), table).ok()? {
                    Some(shown) if shown.is_undecided => return None,
                    Some(shown) => shown.convert(&row.key, &mut row.value).ok()?,
                    None => {}
                }
                Some(Some(row))
            }
            row => Some(row),
        }
    }

    /// Converts the error of a service's read.
    pub(crate) fn on_failed_read(&self, error: ReadError) -> RequestError {
        match error {
            ReadError::Store(error) => self.on_read_error(&error),
            ReadError::Refused(error) => error,
            error => RequestError::internal(error),
        }
    }
}

/// Converts a key as a client wrote it: a service's key as text, or a primary key without padding.
pub(super) fn stored_key<'k>(
    node: &Node,
    table: &Table,
    key: &'k [u8],
) -> Result<Cow<'k, [u8]>, RequestError> {
    let key = node.row_formats().key(table, key)?;
    Ok(node.inner.shared.view.spelling(table.id).stored(key))
}

/// The error for a reply whose kind does not match the read.
pub(crate) fn unexpected(reply: &KvReadReply) -> RequestError {
    let kind = match reply {
        KvReadReply::Row(_) => "a row",
        KvReadReply::Rows(_) => "rows",
        KvReadReply::Versions(_) => "versions",
        KvReadReply::Page(_) => "a page",
        KvReadReply::VersionPage(_) => "a page of versions",
        KvReadReply::Count(_) => "a count",
        KvReadReply::Key(_) => "a key",
    };
    RequestError::Internal { reason: format!("unexpected response to a read: {kind}") }
}
