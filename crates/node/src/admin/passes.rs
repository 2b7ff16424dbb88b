//! Assembles the types that run passes, and checks the permissions of their callers.

use std::sync::Arc;

use breccia_meta::rules::{PassStep, RulesChange};
use breccia_meta::{MetaReply, MetaWrite};
use breccia_types::access::Keys;
use breccia_types::redis::Database;
use breccia_types::{RequestError, Right, Table};
use futures::future::BoxFuture;
use tokio::sync::Semaphore;

use super::catalog::NodeCatalog;
use crate::handles::Wiring;
use crate::node::{Node, WeakNode};
use crate::passes::{Caller, Driver, Passes, Worker};

impl Node {
    /// Returns the interface for non-atomic statements and schema changes.
    #[doc(hidden)]
    #[must_use]
    pub fn passes(&self) -> Passes {
        Passes {
            caller: Arc::new(NodeCatalog { node: self.clone() }),
            meta: self.inner.cluster.meta.clone(),
            clock: Arc::clone(&self.inner.shared.clock),
            collector: Arc::new(self.wiring().collector()),
            monitor: Arc::clone(&self.inner.passes),
        }
    }
}

impl Wiring {
    pub(crate) fn pass_worker(&self) -> Worker {
        Worker {
            node: self.node.id(),
            shards: Arc::clone(&self.node.inner.shared.shards),
            clock: Arc::clone(&self.node.inner.shared.clock),
            collector: self.collector(),
            cluster: Arc::clone(&self.node.inner.transactions.cluster),
            meta: self.node.inner.cluster.meta.clone(),
            memory: self.node.request_memory().clone(),
            monitor: Arc::clone(&self.node.inner.passes),
            pages: Semaphore::new(self.node.inner.storage.options.threads.max(4)),
        }
    }

    pub(crate) fn pass_driver(&self) -> Driver {
        let weak = WeakNode::new(&self.node.inner);
        Driver {
            meta: self.node.inner.cluster.meta.clone(),
            shards: Arc::clone(&self.node.inner.shared.shards),
            install_rules: Box::new(move || {
                let node = weak.upgrade().map(Node::of);
                Box::pin(async move {
                    if let Some(node) = node {
                        node.catalog().try_install_rules().await;
                    }
                })
            }),
        }
    }
}

impl Caller for NodeCatalog {
    fn name(&self) -> String {
        self.node.identity.to_string()
    }

    fn check_keys(&self, right: Right, table: &Table, keys: Keys<'_>) -> Result<(), RequestError> {
        self.node.access().check_keys(right, table, keys)
    }

    fn check_manage(&self, table: &str) -> Result<(), RequestError> {
        self.node.access().check_right_on(Right::Manage, table)
    }

    fn sees_key(&self, table: &str, key: &[u8]) -> bool {
        self.node.access().sees_key(table, key)
    }

    fn check_start(&self, table: &Table) -> Result<(), RequestError> {
        self.node.check_open()?;
        self.node.cluster().check_not_recovering()?;
        let kind = match self.node.services().service_of(table) {
            Some(service) => format!("belongs to the service {service}"),
            None if Database::of_table(table.id).is_some() => "is a Redis database".to_owned(),
            None => return Ok(()),
        };
        Err(RequestError::rejected(format!(
            "table {:?} {kind}, so SQL cannot change it",
            table.name
        )))
    }

    fn record(&self, step: PassStep) -> BoxFuture<'_, Result<MetaReply, RequestError>> {
        Box::pin(async move {
            self.node.access().check_signed_in()?;
            self.node
                .access()
                .change_audited(&MetaWrite::Rules { change: RulesChange::Pass { step } })
                .await
        })
    }
}
