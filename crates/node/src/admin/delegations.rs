//! The public methods of [`Node`] for change feeds, indexes and the replacement of tables.

use std::sync::Arc;
use std::time::Duration;

use breccia_schema::Schema;
use breccia_types::changes::{Part, Start};
use breccia_types::{Index, RequestError, Table, TableId, TableOptions, Timestamp};
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::feeds::ChangeReader;
use crate::node::Node;
use crate::replace::{LoadStep, PublishOptions, StagedStatus, Switched};
use crate::requests::check::check_key;

impl Node {
    /// Turns on the change feed of a table, or changes how long it keeps changes. `None` turns the
    /// feed off, deletes its changes and invalidates its cursors.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] for a retention outside one second to ten years, or as
    /// [`Node::drop_table`]. After [`RequestError::ShardUnavailable`], the setting may still take
    /// effect once all shards are available.
    pub fn set_feed<'a>(
        &'a self,
        name: &'a str,
        retention: Option<Duration>,
    ) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move { self.change_feeds().set_retention(name, retention).await })
    }

    /// Returns how long a table's change feed keeps changes, or `None` if it has no feed.
    #[must_use]
    pub fn feed_retention(&self, table: &Table) -> Option<Duration> {
        self.change_feeds().retention(table)
    }

    /// Opens the change feed of a table, for the keys that have this prefix and are in this part.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the table has no feed or the cursor is garbled,
    /// [`RequestError::FeedChanged`] if the cursor belongs to another feed, or as [`Node::scan`].
    pub fn changes<'a>(
        &'a self,
        name: &'a str,
        prefix: Bytes,
        part: Part,
        start: Start,
    ) -> BoxFuture<'a, Result<ChangeReader, RequestError>> {
        Box::pin(async move {
            check_key(&prefix)?;
            self.change_feeds().open(name, prefix, part, start).await
        })
    }

    /// Returns the indexes of a table that this node knows, including disabled and unfinished ones.
    /// No permission is checked.
    #[doc(hidden)]
    #[must_use]
    pub fn indexes_of(&self, table: TableId) -> Vec<Index> {
        let state = self.inner.shared.view.present();
        state.as_ref().map(|state| state.rules.indexes(table).to_vec()).unwrap_or_default()
    }

    /// Returns a number that changes whenever [`Node::indexes_of`] changes for any table.
    #[doc(hidden)]
    #[must_use]
    pub fn index_revision(&self) -> u64 {
        self.inner.shared.view.present().as_ref().map_or(0, |state| state.rules.wanted.revision)
    }

    /// Creates the empty table `NAME:next`, which [`Node::publish_table`] makes live. Without
    /// `options`, it has those of the live table, which need not exist. With `discard`, an existing
    /// staged copy is dropped.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if a staged copy exists or the table cannot be replaced,
    /// or as [`Node::create_table`].
    pub fn stage_table<'a>(
        &'a self,
        name: &'a str,
        options: Option<TableOptions>,
        discard: bool,
    ) -> BoxFuture<'a, Result<Arc<Table>, RequestError>> {
        Box::pin(async move { self.replacer().stage(name, options, discard).await })
    }

    /// Gives a table's name to its staged copy. Every request sees either the old rows or the new
    /// ones. The old rows are kept as `NAME:previous`, in place of any earlier ones.
    ///
    /// # Errors
    /// [`RequestError::UnknownTable`] if there is no staged copy; [`RequestError::InvalidArgument`]
    /// if it is empty or has another id. After [`RequestError::OutcomeUnknown`] or
    /// [`RequestError::DeadlineExceeded`], the switch may have happened, and the table is then
    /// available again as soon as all shards are.
    pub fn publish_table<'a>(
        &'a self,
        name: &'a str,
        options: PublishOptions,
    ) -> BoxFuture<'a, Result<Switched, RequestError>> {
        Box::pin(async move { self.replacer().publish(name, options).await })
    }

    /// Brings back the rows that the last publish replaced, and drops the live ones. If `previous`
    /// is set, the previous copy must have that id, and a retry succeeds if it is live already.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if there is no such copy, or as [`Node::publish_table`].
    pub fn roll_back_table<'a>(
        &'a self,
        name: &'a str,
        previous: Option<TableId>,
    ) -> BoxFuture<'a, Result<Switched, RequestError>> {
        Box::pin(async move { self.replacer().roll_back(name, previous).await })
    }

    /// Returns the previous copies that this node knows and the caller may see, sorted by name,
    /// each with the time at which it will be dropped.
    #[must_use]
    pub fn previous_tables(&self) -> Vec<(Table, Timestamp)> {
        self.replacer().previous_copies()
    }

    /// Returns the previous copy of the table with this name, as [`Node::previous_tables`] would.
    #[must_use]
    pub fn previous_table(&self, name: &str) -> Option<(Table, Timestamp)> {
        self.replacer().previous_copy(name)
    }

    /// Returns the schema of a table as this node knows it, or `None` if the table is not typed.
    #[must_use]
    pub fn schema_of(&self, table: TableId) -> Option<Arc<Schema>> {
        self.inner.shared.view.schema(table)
    }

    /// Returns the status of a table, or `None` if it is not a staged copy.
    #[must_use]
    pub fn staged_status(&self, table: &Table) -> Option<StagedStatus> {
        self.replacer().staged_status(table.id)
    }
}

/// Records a step of a load into the staged copy with the id `staged`, so that a publish notices if
/// the load does not finish.
///
/// # Errors
/// [`RequestError::TableDropped`] if the copy was dropped or published, or as
/// [`Node::stage_table`].
pub fn record_load<'a>(
    node: &'a Node,
    name: &'a str,
    staged: TableId,
    load: String,
    step: LoadStep,
) -> BoxFuture<'a, Result<(), RequestError>> {
    Box::pin(async move { node.replacer().record_load(name, staged, load, step).await })
}
