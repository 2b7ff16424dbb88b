//! Reads many rows by key, with a limit on the memory that the result takes.

use std::borrow::Cow;
use std::collections::BTreeMap;

use breccia_activity::trace;
use breccia_types::access::Keys;
use breccia_types::kv::{Row, Scanned};
use breccia_types::limits::MULTI_GET_KEYS_MAX;
use breccia_types::read::{KvReadReply, ReadOperation};
use breccia_types::reduce::KeyRange;
use breccia_types::{RequestError, Right, ShardId, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, TryStreamExt};

use crate::handles::ScansHandle;
use crate::node::Node;
use crate::requests::check::check_key;
use crate::requests::read::{stored_key, unexpected};
use crate::requests::scan::SHARDS_AT_ONCE;

/// Bytes of keys and values after which the result of [`Node::multi_get`] ends.
const RESULT_BYTES_MAX: usize = 64 << 20;

/// The keys of a request that belong to one shard.
struct ShardKeys {
    shard: ShardId,
    /// The indexes of the keys in the request, in ascending order.
    positions: Vec<usize>,
}

impl ScansHandle {
    /// Returns the range of each key, and the shards that have the keys.
    pub(super) fn locate(
        &self,
        table: &Table,
        keys: &[Bytes],
    ) -> Result<(Vec<KeyRange>, Vec<ShardId>), RequestError> {
        let (stored, parts) = self.node.split_by_shard(table, keys)?;
        let shards = parts.iter().map(|part| part.shard).collect();
        Ok((stored.into_iter().map(KeyRange::only).collect(), shards))
    }

    /// Like [`Node::multi_get_all`], but reads each shard at its own moment. That suffices for a
    /// writer whose commit verifies the rows.
    ///
    /// # Errors
    /// As [`Node::multi_get_all`].
    pub fn get_latest<'a>(
        &'a self,
        table: &'a Table,
        keys: &'a [Bytes],
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<Vec<Option<Row>>, RequestError>> {
        trace::name(&table.name, None, false);
        let get = move || self.node.collect_rows(table, keys, bytes_max);
        Box::pin(self.node.splits().across_splits(get))
    }
}

impl Node {
    /// Returns the rows for a prefix of `keys`, in order, with `None` for a key that has no row.
    ///
    /// The result ends early once the rows of one shard exceed 4 MiB, or all rows exceed 64 MiB. It
    /// then has at least one row, and the caller can request the rest. The rows are read from one
    /// snapshot, so a result never shows half of a batch or of a transaction.
    ///
    /// # Errors
    /// [`RequestError::TooManyKeys`], or as [`Node::get`].
    pub async fn multi_get(
        &self,
        table: &Table,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Row>>, RequestError> {
        trace::name(&table.name, None, false);
        let get =
            |node: Self| async move { node.multi_get_prefix(table, keys, RESULT_BYTES_MAX).await };
        self.scans().get_at_one_instant((table, keys), get).await
    }

    async fn multi_get_prefix(
        &self,
        table: &Table,
        keys: &[Bytes],
        bytes_max: usize,
    ) -> Result<Vec<Option<Row>>, RequestError> {
        let (keys, mut waiting) = self.split_by_shard(table, keys)?;
        let mut found = CollectedRows { rows: vec![None; keys.len()], bytes: 0 };
        let mut reading = FuturesUnordered::new();
        loop {
            while reading.len() < SHARDS_AT_ONCE
                && let Some(mut part) = waiting.pop()
            {
                part.positions.retain(|at| *at < found.rows.len());
                if !part.positions.is_empty() {
                    reading.push(self.read_part(table, &keys, part));
                }
            }
            let Some((part, rows)) = reading.try_next().await? else { return Ok(found.rows) };
            if let Some(first_unread) = found.insert(part, rows).positions.first() {
                found.truncate(*first_unread);
            }
            found.drop_surplus(bytes_max);
        }
    }

    /// Returns the rows for all `keys`, in order, with `None` for a key that has no row. The rows
    /// are read from one snapshot.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] as soon as the rows that were read exceed `bytes_max`
    /// bytes of keys and values, or as [`Node::multi_get`].
    pub fn multi_get_all<'a>(
        &'a self,
        table: &'a Table,
        keys: &'a [Bytes],
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<Vec<Option<Row>>, RequestError>> {
        trace::name(&table.name, None, false);
        let get = move |node: Self| async move { node.collect_rows(table, keys, bytes_max).await };
        Box::pin(self.scans().get_at_one_instant((table, keys), get))
    }

    async fn collect_rows(
        &self,
        table: &Table,
        keys: &[Bytes],
        bytes_max: usize,
    ) -> Result<Vec<Option<Row>>, RequestError> {
        let (keys, mut waiting) = self.split_by_shard(table, keys)?;
        let mut found = CollectedRows { rows: vec![None; keys.len()], bytes: 0 };
        let mut reading = FuturesUnordered::new();
        loop {
            while reading.len() < SHARDS_AT_ONCE
                && let Some(part) = waiting.pop()
            {
                reading.push(self.read_part(table, &keys, part));
            }
            let Some((part, rows)) = reading.try_next().await? else { return Ok(found.rows) };
            let unread = found.insert(part, rows);
            if found.bytes > bytes_max {
                let reason = format!(
                    "the rows total more than {bytes_max} bytes, which is the limit for one \
                         response; request fewer keys at once"
                );
                return Err(RequestError::InvalidArgument { argument: "keys", reason });
            }
            if !unread.positions.is_empty() {
                waiting.push(unread);
            }
        }
    }

    /// Checks the keys of a request. Returns them in their stored form, and grouped by shard.
    fn split_by_shard(
        &self,
        table: &Table,
        keys: &[Bytes],
    ) -> Result<(Vec<Bytes>, Vec<ShardKeys>), RequestError> {
        if keys.len() > MULTI_GET_KEYS_MAX {
            return Err(RequestError::TooManyKeys { keys: keys.len() });
        }
        let (placement, mut stored) = (self.placement(), Vec::with_capacity(keys.len()));
        let mut by_shard: BTreeMap<ShardId, ShardKeys> = BTreeMap::new();
        for (at, key) in keys.iter().enumerate() {
            let key = match stored_key(self, table, key)? {
                Cow::Borrowed(_) => key.clone(),
                Cow::Owned(named) => named.into(),
            };
            check_key(&key)?;
            self.access().check_keys(Right::Read, table, Keys::One(&key))?;
            let slot = self.slot(table, &key);
            self.count_read(slot);
            let former = self.view.as_ref().and_then(|view| view.former_shard_of(slot));
            let shard = former.unwrap_or_else(|| placement.shard_of(slot));
            let empty = ShardKeys { shard, positions: Vec::new() };
            by_shard.entry(shard).or_insert(empty).positions.push(at);
            stored.push(key);
        }
        Ok((stored, by_shard.into_values().collect()))
    }

    /// Reads the rows for a prefix of one shard's keys from one snapshot. Reads at least one key.
    async fn read_part(
        &self,
        table: &Table,
        keys: &[Bytes],
        part: ShardKeys,
    ) -> Result<(ShardKeys, Vec<Option<Row>>), RequestError> {
        let keys: Vec<_> = part.positions.iter().filter_map(|at| keys.get(*at).cloned()).collect();
        let operation = match keys.as_slice() {
            [key] => ReadOperation::Get { key: key.clone(), as_of: None },
            _ => ReadOperation::MultiGet { keys },
        };
        let read = self.read_of(table.view(), operation);
        let rows = match self.read_shard(part.shard, &read).await? {
            KvReadReply::Row(row) => vec![row],
            KvReadReply::Rows(rows) if !rows.is_empty() => rows,
            other => return Err(unexpected(&other)),
        };
        Ok((part, rows))
    }
}

/// The result so far: an entry for each key that is still wanted, `None` until it is read.
struct CollectedRows {
    rows: Vec<Option<Row>>,
    bytes: usize,
}

impl CollectedRows {
    /// Stores the rows for a prefix of one shard's keys, and returns the keys that remain.
    fn insert(&mut self, mut part: ShardKeys, rows: Vec<Option<Row>>) -> ShardKeys {
        let read = rows.len().min(part.positions.len());
        for (at, row) in part.positions.drain(..read).zip(rows) {
            if let Some(entry) = self.rows.get_mut(at) {
                self.bytes += bytes_of(row.as_ref());
                *entry = row;
            }
        }
        part
    }

    fn truncate(&mut self, length: usize) {
        while self.rows.len() > length {
            self.bytes -= bytes_of(self.rows.pop().flatten().as_ref());
        }
    }

    /// Removes keys from the end for as long as the rows before them exceed the limit.
    fn drop_surplus(&mut self, bytes_max: usize) {
        while let Some(last) = self.rows.last()
            && self.bytes - bytes_of(last.as_ref()) > bytes_max
        {
            self.truncate(self.rows.len() - 1);
        }
    }
}

fn bytes_of(row: Option<&Row>) -> usize {
    row.map_or(0, Scanned::bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use breccia_types::TableOptions;
    use breccia_types::limits::PAGE_BYTES_MAX;

    use super::*;
    use crate::config::NodeConfig;

    /// A table in so many shards whose rows have keys of four bytes, and their keys.
    async fn filled(shards: u32, rows: usize, row_bytes: usize) -> (Node, Arc<Table>, Vec<Bytes>) {
        let config = NodeConfig { shards: Some(shards), ..NodeConfig::in_memory() };
        let node = Node::open(config).await.expect("opens");
        let table = node.create_table("t", TableOptions::default()).await.expect("creates");
        let keys: Vec<Bytes> = (0..rows).map(|row| format!("{row:04}").into()).collect();
        let value = Bytes::from(vec![0; row_bytes - 4]);
        let puts = keys.iter().map(|key| table.put(key.clone(), value.clone())).collect();
        assert!(node.write_many(&table, puts).await.iter().all(Result::is_ok));
        (node, table, keys)
    }

    fn keys_of(rows: Result<Vec<Option<Row>>, RequestError>) -> Vec<Bytes> {
        rows.expect("reads").into_iter().map(|row| row.expect("a row").key).collect()
    }

    #[tokio::test]
    async fn a_result_ends_with_the_row_that_exceeds_the_limit_whatever_the_number_of_shards() {
        let (node, table, keys) = filled(40, 200, 100).await;
        for (bytes_max, rows) in [(0, 1), (950, 10), (1_000, 11), (20_000, 200)] {
            let found = node.multi_get_prefix(&table, &keys, bytes_max).await;
            assert_eq!(keys_of(found), keys[..rows], "{bytes_max}");
        }
        assert_eq!(keys_of(node.multi_get_all(&table, &keys, 20_000).await), keys);
        let error = node.multi_get_all(&table, &keys, 19_999).await.expect_err("too much");
        assert!(error.to_string().contains("more than 19999 bytes"), "{error}");
    }

    #[tokio::test]
    async fn a_shard_with_more_than_one_page_of_rows_is_read_in_pieces() {
        let (node, table, keys) = filled(2, 20, PAGE_BYTES_MAX / 4).await;
        let first = keys_of(node.multi_get(&table, &keys).await);
        assert!((4..20).contains(&first.len()) && keys.starts_with(&first), "{first:?}");
        assert_eq!(keys_of(node.multi_get_all(&table, &keys, usize::MAX).await), keys);
    }
}
