//! Drops the temporary tables of connections that have ended.
//!
//! The name of a temporary schema tells its node and its connection. Each node drops those of its
//! own that no open connection has, which covers a restart, and those of nodes that have left.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use breccia_node::Node;
use breccia_types::sql_name::{SqlName, TemporaryOwner};
use breccia_types::table::live_name;
use breccia_types::{NodeId, RequestError, ShardId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

/// The pause between sweeps while no connection ends, and after one that has failed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The temporary schemas of one node.
pub(super) struct Temporaries {
    /// A handle with full access.
    node: Node,
    open: Mutex<HashSet<u32>>,
    has_ended: Notify,
}

/// The schema of one connection, whose contents are kept for as long as this exists.
pub(super) struct TemporarySchema {
    all: Arc<Temporaries>,
    nonce: u32,
    pub(super) name: String,
    may_have_tables: AtomicBool,
}

impl Temporaries {
    pub(super) fn new(node: Node) -> Self {
        Self { node, open: Mutex::default(), has_ended: Notify::new() }
    }

    /// Returns a new schema. `user` is empty for a client that has not signed in.
    pub(super) fn open(self: &Arc<Self>, user: &str) -> TemporarySchema {
        let mut nonce = rand::random();
        while !self.open.lock().insert(nonce) {
            nonce = rand::random();
        }
        let name = TemporaryOwner { node: self.node.id().get(), nonce, user }.schema();
        TemporarySchema { all: Arc::clone(self), nonce, name, may_have_tables: false.into() }
    }

    /// Runs until it is dropped.
    pub(super) async fn sweep(&self) {
        loop {
            if let Err(error) = self.drop_where(|owner| self.is_abandoned(owner)).await {
                tracing::warn!(%error, "cannot drop temporary tables yet");
            }
            let _or_elapsed = timeout(SWEEP_INTERVAL, self.has_ended.notified()).await;
        }
    }

    fn is_abandoned(&self, owner: TemporaryOwner<'_>) -> bool {
        let node = NodeId::new(owner.node);
        if node == self.node.id() {
            return !self.open.lock().contains(&owner.nonce);
        }
        self.node.leads(ShardId::META) && self.node.member(node).is_none()
    }

    async fn drop_where(
        &self,
        is_due: impl Fn(TemporaryOwner<'_>) -> bool,
    ) -> Result<(), RequestError> {
        let tables = self.node.catalog().known_tables();
        let names = tables.iter().map(|table| &table.name).filter(|name| {
            live_name(name).is_none() && SqlName::of(name).temporary_owner().is_some_and(&is_due)
        });
        let names = Vec::from_iter(names.cloned());
        if !names.is_empty() {
            self.node.typed_tables().drop(&names).await?;
            self.node.catalog().announce_tables().await;
        }
        Ok(())
    }
}

impl TemporarySchema {
    /// Notes that the connection is about to run a definition.
    pub(super) fn on_define(&self) {
        self.may_have_tables.store(true, Ordering::Relaxed);
    }

    pub(super) async fn discard(&self) -> Result<(), RequestError> {
        let node = self.all.node.id().get();
        self.all.drop_where(|owner| (owner.node, owner.nonce) == (node, self.nonce)).await
    }
}

impl Drop for TemporarySchema {
    fn drop(&mut self) {
        self.all.open.lock().remove(&self.nonce);
        if *self.may_have_tables.get_mut() {
            self.all.has_ended.notify_one();
        }
    }
}
