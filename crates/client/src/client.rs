//! The client, which opens, creates, lists and drops tables.

use std::sync::Arc;

use breccia_api::v1;
use breccia_types::{Column, TableOptions};

use crate::cluster::Cluster;
use crate::config::ClientBuilder;
use crate::error::Error;
use crate::request::Request;
use crate::table::Table;
use crate::tables::{CreateTable, DropTable, ListTables, OpenTable, SetColumns, TableDescription};

/// A client for one cluster. Clones share its connections, one to each node.
#[derive(Debug, Clone)]
pub struct Client(pub(crate) Arc<Cluster>);

impl Client {
    pub(crate) const fn new(cluster: Arc<Cluster>) -> Self {
        Self(cluster)
    }

    /// Connects to a cluster, given the addresses of one or more of its nodes. Each address is a
    /// node's `--http` address, as `host:port`.
    ///
    /// # Errors
    /// See [`ClientBuilder::connect`].
    pub async fn connect<A: AsRef<str>>(
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Self, Error> {
        Self::builder().connect(addresses).await
    }

    /// Returns a builder for a client with credentials, TLS or custom limits.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Opens a table.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::UnknownTable`](crate::Code::UnknownTable) if the table does
    /// not exist.
    pub fn table(&self, name: &str) -> Request<OpenTable> {
        let message = v1::DescribeTableRequest { name: name.to_owned() };
        self.request(OpenTable { message })
    }

    /// Opens a table from an existing description, such as one from [`Client::tables`], without
    /// sending a request. If the description has the wrong partition rule, requests take an extra
    /// hop between nodes.
    #[must_use]
    pub fn described_table(&self, description: TableDescription) -> Table {
        Table::new(Arc::clone(&self.0), description)
    }

    /// Lists all tables, sorted by name.
    pub fn tables(&self) -> Request<ListTables> {
        self.request(ListTables)
    }

    /// Creates a table and opens it.
    ///
    /// ```no_run
    /// # async fn example(client: breccia_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use breccia_client::{Partition, TableOptions};
    ///
    /// let prices = client
    ///     .create_table("prices", TableOptions {
    ///         kind: "versioned".parse()?,
    ///         partition: Partition::Before(b'/'),
    ///         ..TableOptions::default()
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::TableExists`](crate::Code::TableExists) or
    /// [`Code::InvalidTable`](crate::Code::InvalidTable). The request has no request id, so after
    /// [`Error::OutcomeUnknown`], check whether the table exists.
    pub fn create_table(&self, name: &str, options: TableOptions) -> Request<CreateTable> {
        let options = Some((&options).into());
        let message = v1::CreateTableRequest { name: name.to_owned(), options };
        self.request(CreateTable { message })
    }

    /// Drops a table, all its rows and the grants that name it.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::UnknownTable`](crate::Code::UnknownTable) or
    /// [`Code::TableProtected`](crate::Code::TableProtected), or with
    /// [`Code::InvalidArgument`](crate::Code::InvalidArgument) for a table of a service, which
    /// needs [`Client::drop_service_table`]. The request has no request id, so after
    /// [`Error::OutcomeUnknown`], check whether the table exists.
    pub fn drop_table(&self, name: &str) -> Request<DropTable> {
        let message = v1::DropTableRequest { name: name.to_owned(), keep_grants: false };
        self.request(DropTable { message })
    }

    /// Declares the columns of a table's JSON values, and the template that builds its keys from
    /// them, such as `{carrier}/{flight}`. Replaces all earlier columns. `None` keeps the table's
    /// template, and an empty template removes it.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::UnknownTable`](crate::Code::UnknownTable) or
    /// [`Code::InvalidArgument`](crate::Code::InvalidArgument).
    pub fn set_columns(
        &self,
        name: &str,
        columns: &[Column],
        key_template: Option<String>,
    ) -> Request<SetColumns> {
        let columns = columns.iter().map(v1::Column::from).collect();
        let message = v1::SetColumnsRequest { name: name.to_owned(), columns, key_template };
        self.request(SetColumns { message })
    }

    pub(crate) fn request<O>(&self, operation: O) -> Request<O> {
        Request::new(Arc::clone(&self.0), operation)
    }
}
