//! Implements [`Catalog`] with a node handle.

use std::sync::Arc;

use breccia_service::meta::MetaWrite;
use breccia_service::rules::TableRules;
use breccia_types::access::Keys;
use breccia_types::kv::Scan;
use breccia_types::{RequestError, Right, Table};
use futures::future::BoxFuture;

use crate::base::catalog::Catalog;
use crate::node::Node;

/// A catalog with the identity and read consistency of a node handle. It keeps the node open.
pub(super) struct NodeCatalog {
    pub(super) node: Node,
}

impl Catalog for NodeCatalog {
    fn check_open(&self) -> Result<(), RequestError> {
        self.node.check_open()
    }

    fn sees(&self, name: &str) -> bool {
        self.node.sees(name)
    }

    fn check_prefix(&self, table: &Table, prefix: &[u8]) -> Result<(), RequestError> {
        self.node.check_keys(Right::Read, table, Keys::Range { prefix, from: None, to: None })
    }

    fn check_rules_change<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(self.node.check_rules_change(name))
    }

    fn table_now<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        self.node.table_now(name)
    }

    fn is_empty<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            let owner = Node::of(Arc::clone(&self.node.inner));
            let first = Scan { limit: 1, ..Scan::default() };
            let (_, page) = owner.scan_part(table, first, None).await?;
            Ok(page.rows.is_empty())
        })
    }

    fn change_table<'a>(
        &'a self,
        name: &'a str,
        write: &'a MetaWrite,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(self.node.change_table(name, write))
    }

    fn fence_predecessors<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(self.node.fence_predecessors(name))
    }

    fn send_rules<'a>(&'a self, rules: &'a TableRules) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(self.node.send_rules(rules))
    }

    fn install_rules(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(self.node.install_rules())
    }

    fn finish_changes(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.node.finish_changes())
    }
}
