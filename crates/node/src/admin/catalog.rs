//! Implements [`Catalog`] with a node handle.

use std::sync::Arc;

use breccia_meta::rules::RulesChange;
use breccia_meta::{MetaReply, MetaWrite};
use breccia_shard::frozen;
use breccia_shard::rules::TableRules;
use breccia_types::access::Keys;
use breccia_types::index::IndexError;
use breccia_types::kv::Scan;
use breccia_types::limits::INDEX_NAME_BYTES_MAX;
use breccia_types::{Command, Index, RequestError, Right, ShardId, Table, TableId, TableKind};
use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all};

use crate::base::catalog::Catalog;
use crate::base::outcome::applied;
use crate::base::reasons::Reasons;
use crate::node::Node;
use crate::requests::check::check_key;

/// A catalog with the identity and read consistency of a node handle. It keeps the node open.
pub(super) struct NodeCatalog {
    pub(super) node: Node,
}

impl Catalog for NodeCatalog {
    fn check_open(&self) -> Result<(), RequestError> {
        self.node.check_open()
    }

    fn user(&self) -> Option<&str> {
        self.node.identity().user()
    }

    fn reasons(&self) -> Reasons {
        self.node.access().reasons()
    }

    fn sees(&self, name: &str) -> bool {
        self.node.access().sees(name)
    }

    fn sees_size(&self, name: &str) -> bool {
        let rights = [Right::Read, Right::Observe];
        match self.node.access().signed_in() {
            Some(user) => rights.into_iter().any(|right| user.may(right, name, Keys::ALL)),
            // A token may have expired or been revoked while the shards were being asked.
            None => self.node.access().may_observe(),
        }
    }

    fn check_prefix(&self, table: &Table, prefix: &[u8]) -> Result<(), RequestError> {
        check_key(prefix)?;
        self.node.access().check_keys(
            Right::Read,
            table,
            Keys::Range { prefix, from: None, to: None },
        )
    }

    fn check_rules_change<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(self.node.catalog().check_rules_change(name))
    }

    fn table_now<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        self.node.catalog().table_now(name)
    }

    fn tables(&self) -> BoxFuture<'_, Result<Vec<Arc<Table>>, RequestError>> {
        self.node.tables()
    }

    fn is_empty<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<bool, RequestError>> {
        Box::pin(async move {
            let owner = self.node.access().reporting_for(&Node::of(Arc::clone(&self.node.inner)));
            let first = Scan { limit: 1, ..Scan::default() };
            let (_, page) = owner.scans().scan_part(table, first, None).await?;
            Ok(page.rows.is_empty())
        })
    }

    fn change_table<'a>(
        &'a self,
        name: &'a str,
        write: &'a MetaWrite,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(self.node.catalog().change_table(name, write))
    }

    fn check_writer(&self, name: &str) -> Result<(), RequestError> {
        crate::transactions::Caller::check_writer(&self.node, name)
    }

    fn check_changeable(&self) -> Result<(), RequestError> {
        self.node.check_open()?;
        self.node.cluster().check_not_recovering()
    }

    fn stores_nothing<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<bool, RequestError>> {
        if table.options.kind != TableKind::Versioned {
            return self.is_empty(table);
        }
        Box::pin(async move {
            let owner = self.node.access().reporting_for(&Node::of(Arc::clone(&self.node.inner)));
            let first = Scan { limit: 1, ..Scan::default() };
            let (_, page) = owner.scans().scan_versions_part(table, first, None).await?;
            Ok(page.rows.is_empty())
        })
    }

    fn unsettled_shard(
        &self,
        table: TableId,
    ) -> BoxFuture<'_, Result<Option<ShardId>, RequestError>> {
        Box::pin(async move {
            Ok(self.probe(&frozen::probe(table)).await?.first().map(|(shard, _)| *shard))
        })
    }

    fn probe<'a>(
        &'a self,
        command: &'a Command,
    ) -> BoxFuture<'a, Result<Vec<(ShardId, Bytes)>, RequestError>> {
        // A command that followed a split would return the reply of only one of the new shards.
        let ask = move |shard| async move {
            let outcomes =
                self.node.write_shard(shard, (vec![command.clone()], Vec::new())).await?;
            applied(shard, outcomes.into_iter().next()).map(|reply| (shard, reply))
        };
        Box::pin(async move {
            let ask_all = || try_join_all(self.node.all_shards().into_iter().map(ask));
            let mut replies = self.node.splits().across_splits(ask_all).await?;
            replies.retain(|(_, reply)| !reply.is_empty());
            Ok(replies)
        })
    }

    fn change_audited<'a>(
        &'a self,
        write: &'a MetaWrite,
    ) -> BoxFuture<'a, Result<MetaReply, RequestError>> {
        Box::pin(self.node.access().change_audited(write))
    }

    fn fence_predecessors<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(self.node.catalog().fence_predecessors(name))
    }

    fn send_rules<'a>(&'a self, rules: &'a TableRules) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(self.node.catalog().send_rules(rules))
    }

    fn install_rules(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(self.node.catalog().install_rules())
    }

    fn try_install_rules(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.node.catalog().try_install_rules())
    }

    fn change_indexes<'a>(
        &'a self,
        name: &'a str,
        mut change: RulesChange,
    ) -> BoxFuture<'a, Result<MetaReply, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right_on(Right::Manage, name)?;
            self.node.check_open()?;
            self.node.cluster().check_not_recovering()?;
            let table = self.node.catalog().table_now(name).await?;
            // The meta shard checks again, but an oversized request must not reach its log.
            match &change {
                RulesChange::CreateIndex { .. }
                    if self.node.services().service_of(&table).is_some() =>
                {
                    return Err(IndexError::Owned.into());
                }
                RulesChange::CreateIndex { columns, index, .. } => {
                    let schema = self.node.catalog().schema_of(table.id);
                    if schema.iter().flat_map(|it| &it.object).any(|it| !it.has_rows()) {
                        return Err(RequestError::rejected(format!("{name:?} is not a table")));
                    }
                    check_new_index(&table, columns, index.as_deref())?;
                }
                RulesChange::DropIndex { index, .. } if index.len() > INDEX_NAME_BYTES_MAX => {
                    return Err(IndexError::Name.into());
                }
                _ => {}
            }
            if let RulesChange::CreateIndex { name: stored, .. }
            | RulesChange::DropIndex { name: stored, .. } = &mut change
            {
                *stored = self.node.catalog().stored_name(name).into_owned();
            }
            self.node.access().change_audited(&MetaWrite::Rules { change }).await
        })
    }

    fn check_indexes_built(&self, staged: Arc<Table>) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move { self.node.indexes().check_built(staged).await })
    }

    fn finish_changes(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.node.catalog().finish_changes())
    }
}

/// Checks the definition of an index, and that a URL can contain its name.
fn check_new_index(
    table: &Table,
    columns: &[String],
    name: Option<&str>,
) -> Result<(), RequestError> {
    let invalid = |reason: String| RequestError::InvalidArgument { argument: "index", reason };
    let checked = Index::check(table, columns, name);
    if let Err(IndexError::Undeclared { column }) = &checked
        && let Some((_, order)) = column.rsplit_once([' ', ':'])
        && (order.eq_ignore_ascii_case("asc") || order.eq_ignore_ascii_case("desc"))
    {
        return Err(invalid(format!(
            "column {column:?} is not declared; omit {order:?}, because an index serves both \
             directions"
        )));
    }
    checked?;
    // An HTTP client turns a request to drop the index `..` into one for the table's URL.
    let name = name.map_or_else(|| columns.join(","), str::to_owned);
    if matches!(name.as_str(), "." | "..") {
        return Err(invalid(format!(
            "the name {name:?} cannot be part of a URL; choose another with --name"
        )));
    }
    Ok(())
}
