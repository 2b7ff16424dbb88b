//! The operations that create, list and drop the indexes of tables.

use breccia_api::v1;

use crate::client::Client;
use crate::error::Error;
use crate::request::{Caller, Operation, ReadOperation, Request};
use crate::retry::Repetition;

pub use breccia_api::v1::{IndexState, TableIndex};

const IDEMPOTENT: Repetition = Repetition::Recognised { request_id: None };

/// Creates an index, unless it exists.
#[derive(Debug, Clone)]
pub struct CreateIndex(v1::CreateIndexRequest);

/// Lists indexes, with the progress of their builds.
#[derive(Debug, Clone)]
pub struct ListIndexes(v1::ListIndexesRequest);

/// Drops an index, if it exists.
#[derive(Debug, Clone)]
pub struct DropIndex(v1::DropIndexRequest);

/// The result of [`Client::create_index`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct CreatedIndex {
    /// The index, which the shards may still be building.
    pub index: TableIndex,
    /// `false` if the index existed, which includes its creation by an attempt that was retried.
    pub created: bool,
}

impl Client {
    /// Creates an index on declared columns of a table, unless it exists. The shards build it in
    /// the background, and queries use it by themselves.
    ///
    /// ```no_run
    /// # async fn example(client: breccia_client::Client) -> Result<(), breccia_client::Error> {
    /// client.create_index("offers", &["seller", "price"]).await?;
    /// for index in client.table_indexes("offers").await? {
    ///     println!("{}: {} of {} shards", index.name, index.shards_ready, index.shards);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn create_index(&self, table: &str, columns: &[impl AsRef<str>]) -> Request<CreateIndex> {
        let table = table.to_owned();
        let columns = columns.iter().map(|column| column.as_ref().to_owned()).collect();
        self.request(CreateIndex(v1::CreateIndexRequest { table, columns, name: None }))
    }

    /// Lists the indexes of a table.
    pub fn table_indexes(&self, table: &str) -> Request<ListIndexes> {
        let table = Some(table.to_owned());
        self.request(ListIndexes(v1::ListIndexesRequest { table, definitions_only: false }))
    }

    /// Lists the indexes of all tables that the caller may see, except for those of services.
    pub fn all_table_indexes(&self) -> Request<ListIndexes> {
        self.request(ListIndexes(v1::ListIndexesRequest::default()))
    }

    /// Drops an index, given its name or its columns joined by commas. The result is `false` if
    /// there was none, which includes its removal by an attempt that was retried.
    pub fn drop_index(&self, table: &str, name: &str) -> Request<DropIndex> {
        let table = table.to_owned();
        self.request(DropIndex(v1::DropIndexRequest { table, name: name.to_owned() }))
    }
}

impl Request<CreateIndex> {
    /// Names the index. The default name is its columns, joined by commas.
    pub fn name(mut self, name: &str) -> Self {
        self.operation.0.name = Some(name.to_owned());
        self
    }
}

impl Request<ListIndexes> {
    /// Does not ask the shards. The counts are then zero, and the state of an index is
    /// [`IndexState::Unspecified`] unless it is disabled.
    pub const fn definitions_only(mut self) -> Self {
        self.operation.0.definitions_only = true;
        self
    }
}

impl Operation for CreateIndex {
    type Answer = CreatedIndex;

    async fn run(self, caller: Caller) -> Result<CreatedIndex, Error> {
        let response = caller.ask(IDEMPOTENT, self.0, |node, request| async move {
            node.tables().create_index(request).await
        });
        let v1::CreateIndexResponse { index, created } = response.await?;
        let index = index.ok_or(Error::Unreadable { what: "an index" })?;
        Ok(CreatedIndex { index, created })
    }
}

impl ReadOperation for ListIndexes {}

impl Operation for ListIndexes {
    type Answer = Vec<TableIndex>;

    async fn run(self, caller: Caller) -> Result<Vec<TableIndex>, Error> {
        let response = caller.ask(Repetition::Harmless, self.0, |node, request| async move {
            node.tables().list_indexes(request).await
        });
        Ok(response.await?.indexes)
    }
}

impl Operation for DropIndex {
    type Answer = bool;

    async fn run(self, caller: Caller) -> Result<bool, Error> {
        let response = caller.ask(IDEMPOTENT, self.0, |node, request| async move {
            node.tables().drop_index(request).await
        });
        Ok(response.await?.dropped)
    }
}
