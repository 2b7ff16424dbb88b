//! Lets transactions on any node read the snapshot of another one.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use breccia_router::Consistency;
use breccia_types::reduce::Gaps;
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{NodeId, RequestError, TableId};
use bytes::Bytes;
use parking_lot::Mutex;

use super::Snapshots;
use super::transaction::{Tables, TransactionSnapshot, scope};
use super::wire::{Grant, Lease, SnapshotRequest};
use crate::node::Node;
use crate::requests::spills::OwnSpills;

/// The encoded leases and tables of the snapshots that this node's transactions have exported.
#[derive(Default)]
pub(crate) struct Exports(Mutex<HashMap<u64, Bytes>>);

/// An entry of [`Exports`], which is removed when this value is dropped.
pub(super) struct Export {
    exports: Arc<Exports>,
    token: u64,
}

impl Exports {
    pub(crate) fn get(&self, token: u64) -> Option<Bytes> {
        self.0.lock().get(&token).cloned()
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        self.exports.0.lock().remove(&self.token);
    }
}

impl TransactionSnapshot {
    /// Returns an identifier by which the snapshot can be imported until this value is dropped.
    #[must_use]
    pub fn export(&self) -> String {
        let node = &self.snapshots.node;
        let export = self.export.get_or_init(|| {
            let exports = Arc::clone(&node.inner.requests.local_reducer.exports);
            let token = rand::random();
            let leases = Vec::from_iter(self.snapshots.leases.values().copied());
            exports.0.lock().insert(token, encode(&leases, &self.tables));
            Export { exports, token }
        });
        format!("{:08X}-{:016X}-1", node.id().get(), export.token)
    }

    /// Returns a snapshot with the states of an exported one, and the permissions of a node handle.
    /// Returns `None` if no open transaction has exported that identifier.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`] if the exporter or a holder does not respond.
    pub async fn import(
        node: &Node,
        identifier: &str,
        is_serializable: bool,
    ) -> Result<Option<Self>, RequestError> {
        let is_member = |id: NodeId| node.members().iter().any(|member| member.node == id);
        let Some((exporter, token)) = parse(identifier).filter(|(id, _)| is_member(*id)) else {
            return Ok(None);
        };
        let mut snapshots = Snapshots::empty(&node.reading(Consistency::Linearizable));
        let hide = |error| node.access().reasons().of(error);
        let Some(found) = snapshots.describe(exporter, token).await.map_err(hide)? else {
            return Ok(None);
        };
        let (leases, tables) = decode(found).map_err(RequestError::internal)?;
        snapshots.share(leases, OwnSpills::default()).await.map_err(hide)?;
        Ok(Some(Self::new(snapshots, tables, is_serializable)))
    }
}

impl Snapshots {
    async fn describe(&self, exporter: NodeId, token: u64) -> Result<Option<Bytes>, RequestError> {
        let node = &self.node;
        let request = SnapshotRequest::Describe(token);
        let work = self.work(&node.inner.redis, &request, &scope(), &Arc::default());
        // Every reduction names a shard, although this one reads none.
        let holder = BTreeMap::from([(node.shard_of(Default::default()), exporter)]);
        let reduced =
            node.inner.requests.reducer.reduce_pinned(holder, &work, Gaps::Refuse).await?;
        Ok(reduced.partial.filter(|found| !found.is_empty()))
    }

    /// Obtains new leases on the states of these, with some spills laid over them.
    pub(super) async fn share(
        &mut self,
        leases: Vec<Lease>,
        own: OwnSpills,
    ) -> Result<(), RequestError> {
        let request = SnapshotRequest::Share(leases.clone(), own);
        let work = self.work(&self.node.inner.redis, &request, &scope(), &Arc::default());
        let reduced = self.reduce_pinned(&leases, &work, Gaps::Refuse).await?;
        self.keep(&Grant::decode_all(reduced.partial)?, &work);
        Ok(())
    }
}

fn parse(identifier: &str) -> Option<(NodeId, u64)> {
    let (node, token) = identifier.strip_suffix("-1")?.split_once('-')?;
    Some((NodeId::new(u64::from_str_radix(node, 16).ok()?), u64::from_str_radix(token, 16).ok()?))
}

fn encode(leases: &[Lease], tables: &Tables) -> Bytes {
    let mut out = Vec::new();
    let mut to = Writer::new(&mut out);
    to.put_many(leases, |to, lease| lease.put(to));
    to.put_many(&Vec::from_iter(tables), |to, (name, (id, revision))| {
        to.put_bytes(name.as_bytes());
        to.put_varint(id.get().into());
        to.put_option(*revision, Writer::put_varint);
    });
    out.into()
}

fn decode(bytes: Bytes) -> Result<(Vec<Lease>, Tables), DecodeError> {
    let mut from = Reader::new(bytes);
    let leases = from.take_many(3, Lease::take)?;
    let tables = from.take_many(3, |from| {
        let name = from.take_text()?;
        let id = TableId::new(from.take_number()?);
        Ok((name, (id, from.take_option(Reader::take_varint)?)))
    })?;
    from.finish()?;
    Ok((leases, tables.into_iter().collect()))
}
