//! The interface through which features below the node look up and change tables.

use std::sync::Arc;

use breccia_meta::rules::RulesChange;
use breccia_meta::{MetaReply, MetaWrite};
use breccia_shard::rules::TableRules;
use breccia_types::{Command, RequestError, ShardId, Table, TableId};
use bytes::Bytes;
use futures::future::BoxFuture;

use super::reasons::Reasons;

/// The cluster's tables, accessed with the permissions of one caller.
pub(crate) trait Catalog: Send + Sync {
    /// Fails if the node is shutting down.
    fn check_open(&self) -> Result<(), RequestError>;

    /// Returns the caller's name, if it has signed in.
    fn user(&self) -> Option<&str>;

    /// Returns what the caller may learn about failures.
    fn reasons(&self) -> Reasons;

    /// Whether the caller may know that a table exists.
    fn sees(&self, name: &str) -> bool;

    /// Whether the caller may know how many rows a table has.
    fn sees_size(&self, name: &str) -> bool;

    /// Checks that the caller may read all keys that have this prefix.
    fn check_prefix(&self, table: &Table, prefix: &[u8]) -> Result<(), RequestError>;

    /// Checks that the caller may change the rules of a live table now, and catches up with the
    /// meta shard.
    fn check_rules_change<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>>;

    /// Returns the table with this name, after catching up with the meta shard.
    fn table_now<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Arc<Table>, RequestError>>;

    /// Returns the tables that the caller may see, after catching up with the meta shard.
    fn tables(&self) -> BoxFuture<'_, Result<Vec<Arc<Table>>, RequestError>>;

    /// Whether a table has no rows. The caller needs no permission to read it.
    fn is_empty<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<bool, RequestError>>;

    /// Records a change in the meta shard and the audit log. Errors refer to the table as `name`.
    fn change_table<'a>(
        &'a self,
        name: &'a str,
        write: &'a MetaWrite,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>>;

    /// Checks that the caller may write at least some keys of a table.
    fn check_writer(&self, name: &str) -> Result<(), RequestError>;

    /// Checks that the catalog may be changed now.
    fn check_changeable(&self) -> Result<(), RequestError>;

    /// Like [`Catalog::is_empty`], but old versions and deletions also count.
    fn stores_nothing<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<bool, RequestError>>;

    /// Returns a shard in which a table is not frozen or has pending writes, if there is one.
    fn unsettled_shard(
        &self,
        table: TableId,
    ) -> BoxFuture<'_, Result<Option<ShardId>, RequestError>>;

    /// Commits a command that writes nothing to every shard, and returns the replies that are not
    /// empty.
    fn probe<'a>(
        &'a self,
        command: &'a Command,
    ) -> BoxFuture<'a, Result<Vec<(ShardId, Bytes)>, RequestError>>;

    /// Records a change in the meta shard and the audit log, without any check.
    fn change_audited<'a>(
        &'a self,
        write: &'a MetaWrite,
    ) -> BoxFuture<'a, Result<MetaReply, RequestError>>;

    /// Ensures that no shard accepts or returns rows of an earlier table that had this name.
    fn fence_predecessors<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), RequestError>>;

    /// Commits these rules to the log of every shard.
    fn send_rules<'a>(&'a self, rules: &'a TableRules) -> BoxFuture<'a, Result<(), RequestError>>;

    /// Installs the table rules that this node knows in every shard, unless that has been done.
    fn install_rules(&self) -> BoxFuture<'_, Result<(), RequestError>>;

    /// Like [`Catalog::install_rules`], but leaves unavailable shards to a later attempt.
    fn try_install_rules(&self) -> BoxFuture<'_, ()>;

    /// Records a change to the indexes of a table in the meta shard and the audit log, if the
    /// caller may make it.
    fn change_indexes<'a>(
        &'a self,
        name: &'a str,
        change: RulesChange,
    ) -> BoxFuture<'a, Result<MetaReply, RequestError>>;

    /// Fails unless a staged copy has built its indexes, or does so soon.
    fn check_indexes_built(&self, staged: Arc<Table>) -> BoxFuture<'_, Result<(), RequestError>>;

    /// Finishes all drops and rule changes that are in progress. Failures are only logged.
    fn finish_changes(&self) -> BoxFuture<'_, ()>;
}
