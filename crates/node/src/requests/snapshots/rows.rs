//! Handles whose gets and scans read one snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;

use breccia_resources::memory::retain_reads;
use breccia_ring::Placement;
use breccia_router::{Consistency, LocalError, ShardRead};
use breccia_shard::kv::codec::{decode_read, decode_read_reply, encode_read, encode_read_reply};
use breccia_types::read::{KvRead, KvReadReply, ReadOperation};
use breccia_types::reduce::{Gaps, KeyRange, Scope};
use breccia_types::validity::Validity;
use breccia_types::wire::{Reader, Writer};
use breccia_types::{RequestError, ServiceId, ShardId, Slot, Table};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Snapshots;
use super::transaction::scope;
use super::wire::SnapshotRequest;
use crate::base::context;
use crate::handles::ScansHandle;
use crate::node::Node;
use crate::requests::local::{LocalExecutor, malformed, not_run};
use crate::requests::memory::reply_bytes;
use crate::requests::spills::OwnSpills;
use crate::storage::row_locks::read_with_spills;
use crate::storage::waits::read_claim;

/// The service under which the router forwards a get whose reply begins with its [`Validity`].
pub(crate) const SERVICE_ID: ServiceId = ServiceId::new(15);

/// The way in which a handle reads the rows of one table.
pub(crate) enum RowView {
    /// From the present states, which may turn out to be a snapshot.
    Observed(Mutex<Observed>),
    /// From a snapshot, whose shards are those of `placement`.
    Pinned { snapshots: Snapshots, table: Arc<Table>, placement: Arc<Placement> },
    /// From a snapshot of all tables. Only gets are supported.
    Transaction(Arc<Snapshots>),
    /// From the present states, with the spills of a transaction.
    Spills(OwnSpills),
}

#[derive(Default)]
pub(crate) struct Observed {
    validity: Validity,
    shards: BTreeSet<ShardId>,
    /// Whether a shard was read twice, and so perhaps in two states.
    is_repeated: bool,
}

impl ScansHandle {
    /// Returns a handle whose scans and gets of these keys read one snapshot, until it is dropped.
    /// Returns `None` if this handle allows stale reads, or no transaction can write to the table.
    ///
    /// # Errors
    /// As [`Node::scan`]. Reads fail with [`RequestError::ShardUnavailable`] once the snapshot is
    /// lost with a node.
    pub async fn at_snapshot(
        &self,
        table: &Table,
        keys: KeyRange,
    ) -> Result<Option<Node>, RequestError> {
        let keys = self.node.inner.shared.view.spelling(table.id).range(keys);
        let (reductions, scope) = (self.node.reductions(), Scope { keys, ..Scope::default() });
        if !reductions.needs_snapshot(table) {
            return Ok(None);
        }
        reductions.check_scope(table, &scope)?;
        self.pinned(table, &reductions.shards_of(table, &scope.keys), &[scope.keys]).await.map(Some)
    }

    async fn pinned(
        &self,
        table: &Table,
        shards: &[ShardId],
        ranges: &[KeyRange],
    ) -> Result<Node, RequestError> {
        let table = Arc::new(table.clone());
        loop {
            let ranges = ranges.iter().map(|keys| (table.id, keys.clone())).collect();
            let tables = std::slice::from_ref(&table);
            let snapshots = Snapshots::take_ranges(&self.node, (tables, ranges), shards, &scope())
                .await
                .map_err(|error| self.node.access().reasons().of(error))?;
            let placement = self.node.placement();
            if !snapshots.leases.keys().any(|shard| placement.has_ended(*shard)) {
                let view = Some(Arc::new(RowView::Pinned { snapshots, table, placement }));
                return Ok(Node { view, ..self.node.clone() });
            }
        }
    }

    /// Runs gets of several keys, and repeats them over pins unless they have read one snapshot.
    pub(crate) async fn get_at_one_instant<T, F: Future<Output = Result<T, RequestError>>>(
        &self,
        (table, keys): (&Table, &[Bytes]),
        get: impl Fn(Node) -> F,
    ) -> Result<T, RequestError> {
        let node = &self.node;
        if keys.len() < 2 || node.view.is_some() || !node.reductions().needs_snapshot(table) {
            return node.splits().across_splits(|| get(node.clone())).await;
        }
        let (view, began) = (Arc::new(RowView::Observed(Mutex::default())), Instant::now());
        let observing = || get(Node { view: Some(Arc::clone(&view)), ..node.clone() });
        let found = node.splits().across_splits(observing).await?;
        if view.is_snapshot(began) {
            return Ok(found);
        }
        drop(found);
        loop {
            retain_reads(0);
            let (ranges, shards) = self.locate(table, keys)?;
            match get(self.pinned(table, &shards, &ranges).await?).await {
                Err(error) if Snapshots::is_lost(&error) && !context::time_left().is_zero() => {}
                found => return found,
            }
        }
    }
}

impl RowView {
    /// Returns the spills that a handle with this view sees.
    pub(crate) fn spills(view: Option<&Self>) -> OwnSpills {
        if let Some(Self::Spills(own)) = view { Arc::clone(own) } else { OwnSpills::default() }
    }

    fn is_snapshot(&self, began: Instant) -> bool {
        let Self::Observed(observed) = self else { return true };
        let Observed { validity, shards, is_repeated } = &*observed.lock();
        !is_repeated && validity.is_snapshot(shards.len(), began.elapsed())
    }

    /// Returns the shard that had a slot when a transaction took its snapshot.
    pub(crate) fn former_shard_of(&self, slot: Slot) -> Option<ShardId> {
        let Self::Transaction(snapshots) = self else { return None };
        Some(snapshots.shard_of(slot))
    }

    pub(crate) async fn read(
        &self,
        node: &Node,
        shard: ShardId,
        read: &KvRead,
    ) -> Result<KvReadReply, RequestError> {
        let reply = match self {
            Self::Pinned { snapshots, table, .. } if read.table.id == table.id => {
                snapshots.rows(shard, read).await?
            }
            Self::Pinned { .. } => return Err(lacks_rows()),
            Self::Transaction(snapshots) => snapshots.rows(shard, read).await?,
            Self::Spills(own) => {
                let read = read_with_spills(own, read);
                node.inner.requests.router.read(shard, read, context::deadline()).await?
            }
            Self::Observed(observed) => {
                node.check_in_service(shard)?;
                let (request, consistency) = (encode_read(read), node.consistency);
                let read = ShardRead { service: SERVICE_ID, request, consistency };
                let reply =
                    node.inner.requests.router.read(shard, read, context::deadline()).await?;
                let mut from = Reader::new(reply.clone());
                let validity = Validity::take(&mut from).map_err(RequestError::internal)?;
                let mut observed = observed.lock();
                observed.validity = observed.validity.and(validity);
                observed.is_repeated |= !observed.shards.insert(shard);
                reply.slice(from.position()..)
            }
        };
        decode_read_reply(reply).map_err(RequestError::internal)
    }
}

impl Snapshots {
    async fn rows(&self, shard: ShardId, read: &KvRead) -> Result<Bytes, RequestError> {
        let lease = *self.leases.get(&shard).ok_or_else(lacks_rows)?;
        let request = SnapshotRequest::Rows(vec![lease], encode_read(read));
        let work = self.work(&self.node.inner.redis, &request, &scope(), &Arc::default());
        Ok(self.reduce_pinned(&[lease], &work, Gaps::Refuse).await?.partial.unwrap_or_default())
    }
}

fn lacks_rows() -> RequestError {
    RequestError::internal("the snapshot lacks these rows")
}

impl LocalExecutor {
    /// Serves a read of [`SERVICE_ID`].
    pub(crate) async fn serve_observed(
        &self,
        shard: ShardId,
        read: ShardRead,
    ) -> Result<Bytes, LocalError> {
        let request = decode_read(read.request).map_err(malformed)?;
        let rows = || self.read_observed(shard, &request, read.consistency);
        let encode = |(validity, reply): &(Validity, KvReadReply)| {
            let mut out = Vec::new();
            validity.put(&mut Writer::new(&mut out));
            out.extend_from_slice(&encode_read_reply(reply));
            out.into()
        };
        self.read_limits.respond(shard, rows, |(_, reply)| reply_bytes(reply), encode).await
    }

    async fn read_observed(
        &self,
        shard: ShardId,
        read: &KvRead,
        wanted: Consistency,
    ) -> Result<(Validity, KvReadReply), LocalError> {
        let (table, keys) = match &read.operation {
            ReadOperation::Get { key, .. } => (read.table.id, std::slice::from_ref(key)),
            ReadOperation::MultiGet { keys } => (read.table.id, keys.as_slice()),
            _ => return Err(malformed("only gets can be observed")),
        };
        let found = self.readable(shard, wanted).await?;
        if !found.data.locks().is_empty() {
            let waited =
                found.await_pending(keys.iter().map(|it| read_claim(table, it)).collect()).await;
            waited.map_err(|error| not_run(shard, error, self.health.is_closing()))?;
        }
        let validity = self
            .validity_of(&found, |locks| keys.iter().any(|it| locks.has_pending_write(table, it)));
        let reply = self.read_from(&found, read).await?;
        found.data.check_named(read.table.to_ref()).map_err(|error| found.or_retry(error))?;
        Ok((Validity { applied: found.data.written_until(), ..validity }, reply))
    }
}
