//! Reads entries and rows by key, regardless of any client's permissions.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_resources::memory::Reservation;
use breccia_ring::slot_of;
use breccia_shard::kv;
use breccia_shard::transactions::spills::SpillRef;
use breccia_shard::unique::{Claim, ENTRIES, Location};
use breccia_transactions::is_unknown;
use breccia_types::kv::Row;
use breccia_types::limits::TRANSACTION_BYTES_MAX;
use breccia_types::read::{KvRead, KvReadReply, ReadOperation};
use breccia_types::{RequestError, Retention, ShardId};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, TryStreamExt};
use tokio::time::Instant;

use crate::base::context;
use crate::storage::row_locks::read_with_spills;
use crate::transactions::NodeCluster;

/// The number of requests in flight, and the most keys in each.
const REQUESTS_AT_ONCE: usize = 16;
const REQUEST_KEYS_MAX: usize = 1_024;
/// The most bytes of rows that a read collects.
const RESULT_BYTES_MAX: usize = 4 * TRANSACTION_BYTES_MAX;
/// The time that a read gets under a shorter lock timeout, which must not fail an unlocked read.
const LOCK_WAIT_MIN: Duration = Duration::from_secs(1);

/// Receives each row that exists, with the position of its key.
type OnRow<'a> = dyn FnMut(usize, Row) -> Result<(), RequestError> + Send + 'a;

/// Linearizable reads, whose errors never suggest that a write has an unknown outcome.
#[derive(Clone, Copy)]
pub(in crate::transactions) struct Reads<'c> {
    pub(in crate::transactions) cluster: &'c NodeCluster,
    pub(in crate::transactions) deadline: Instant,
    /// Grows with the collected rows. Background work reads a bounded page, and needs none.
    pub(in crate::transactions) memory: Option<&'c Reservation>,
    /// The spills of the reading transaction.
    pub(in crate::transactions) spills: &'c [SpillRef],
}

/// The keys of one request.
struct Part {
    shard: ShardId,
    positions: Vec<usize>,
    /// The results for the first positions. The others must be requested again.
    rows: Vec<Option<Row>>,
}

impl Reads<'_> {
    /// Returns the key of the row that each claim's entry names.
    pub(super) async fn named(self, claims: &[Claim]) -> Result<Vec<Option<Bytes>>, RequestError> {
        let keys: Vec<_> = claims.iter().map(|claim| claim.entry.key()).collect();
        self.values(ENTRIES, &keys).await
    }

    pub(in crate::transactions) async fn values(
        self,
        location: Location,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Bytes>>, RequestError> {
        let rows = self.rows(location, keys).await?;
        Ok(rows.into_iter().map(|row| row.map(|row| row.value)).collect())
    }

    pub(super) async fn rows(
        self,
        location: Location,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Row>>, RequestError> {
        let mut rows = vec![None; keys.len()];
        let mut bytes = 0;
        let mut collect = |position: usize, row: Row| {
            bytes += row.value.len();
            if bytes > RESULT_BYTES_MAX {
                return Err(RequestError::TransactionTooLarge { commands: keys.len(), bytes });
            }
            if let Some(memory) = self.memory {
                memory.set(memory.bytes() + size_of::<Row>() + row.key.len() + row.value.len());
            }
            if let Some(place) = rows.get_mut(position) {
                *place = Some(row);
            }
            Ok(())
        };
        self.visit(location, keys, &mut collect).await?;
        Ok(rows)
    }

    pub(super) async fn visit(
        self,
        location: Location,
        keys: &[Bytes],
        on_row: &mut OnRow<'_>,
    ) -> Result<(), RequestError> {
        let mut waiting = self.divide(location, keys, (0..keys.len()).collect());
        let mut reading = FuturesUnordered::new();
        loop {
            while reading.len() < REQUESTS_AT_ONCE
                && let Some(part) = waiting.pop()
            {
                reading.push(self.read(location, keys, part));
            }
            let Some(mut part) = reading.try_next().await? else { return Ok(()) };
            let unread = part.positions.split_off(part.rows.len().min(part.positions.len()));
            for (position, row) in part.positions.into_iter().zip(part.rows) {
                row.map_or(Ok(()), |row| on_row(position, row))?;
            }
            waiting.extend(self.divide(location, keys, unread));
        }
    }

    fn divide(self, location: Location, keys: &[Bytes], positions: Vec<usize>) -> Vec<Part> {
        let placement = self.cluster.view.placement();
        let mut by_shard: BTreeMap<ShardId, Vec<usize>> = BTreeMap::new();
        for position in positions {
            let Some(key) = keys.get(position) else { continue };
            let shard = placement.shard_of(slot_of(location.partition, key));
            by_shard.entry(shard).or_default().push(position);
        }
        let mut parts = Vec::new();
        for (shard, positions) in by_shard {
            for chunk in positions.chunks(REQUEST_KEYS_MAX) {
                parts.push(Part { shard, positions: chunk.to_vec(), rows: Vec::new() });
            }
        }
        parts
    }

    /// Reads at least one key, unless the shard has been split.
    async fn read(
        self,
        location: Location,
        keys: &[Bytes],
        mut part: Part,
    ) -> Result<Part, RequestError> {
        let shard = part.shard;
        let keys: Vec<_> = part.positions.iter().filter_map(|at| keys.get(*at).cloned()).collect();
        let operation = match keys.as_slice() {
            [key] => ReadOperation::Get { key: key.clone(), as_of: None },
            _ => ReadOperation::MultiGet { keys },
        };
        let retention = Retention::default();
        let table = location.table.view(retention);
        let is_stored = self.cluster.view.can_pack();
        let read = read_with_spills(self.spills, &KvRead { table, operation, is_stored });
        // A read waits for pending writes, which is a wait for locks.
        let limit = context::lock_timeout().map(|limit| Instant::now() + limit.max(LOCK_WAIT_MIN));
        let limit = limit.filter(|limit| *limit < self.deadline);
        let reading = self.cluster.router.read(shard, read, limit.unwrap_or(self.deadline));
        let reply = match reading.await {
            Ok(reply) => reply,
            Err(_) if self.cluster.view.placement().has_ended(shard) => return Ok(part),
            Err(RequestError::DeadlineExceeded) if limit.is_some() => {
                return Err(RequestError::LockTimeout { shard });
            }
            Err(error) if is_unknown(&error) => {
                let reason = "it did not respond to a read".to_owned();
                return Err(RequestError::ShardUnavailable { shard, reason });
            }
            Err(error) => return Err(error),
        };
        part.rows = match kv::codec::decode_read_reply(reply).map_err(RequestError::internal)? {
            KvReadReply::Row(row) => vec![row],
            KvReadReply::Rows(rows) if !rows.is_empty() => rows,
            _ => return Err(RequestError::internal("unexpected response to a read")),
        };
        Ok(part)
    }
}
