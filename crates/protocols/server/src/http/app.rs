//! The state that all handlers share.

use std::ops::Deref;
use std::sync::Arc;

use breccia_node::{Node, NodeStatus};
use breccia_types::sql_name::SqlName;
use breccia_types::{RequestError, Table};
use tokio_util::sync::CancellationToken;

use super::admission::Admission;
use super::cors::Origin;
use super::metrics::Metrics;

/// The state that all handlers share. Each request clones it several times.
#[derive(Clone)]
pub(crate) struct App(Arc<AppState>);

/// The node, and the front end's own state.
#[derive(Clone)]
pub(crate) struct AppState {
    pub(crate) node: Node,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) services: breccia_toolkit::Calls,
    /// The application's HTML page.
    pub(crate) page: Option<&'static str>,
    /// The origins whose pages may call the node.
    pub(crate) cors_origins: Arc<[Origin]>,
    #[cfg(feature = "functions")]
    pub(crate) functions: breccia_functions::Functions,
    #[cfg(feature = "sql")]
    pub(crate) sql: breccia_sql::Sql,
    #[cfg(feature = "sql")]
    pub(crate) statements: Arc<super::statements::StatementRunner>,
    /// Canceled when the server shuts down, to end streams that would otherwise never end.
    pub(crate) closing: CancellationToken,
}

impl Deref for App {
    type Target = AppState;

    fn deref(&self) -> &AppState {
        &self.0
    }
}

impl App {
    pub(crate) fn new(state: AppState) -> Self {
        Self(Arc::new(state))
    }

    /// Returns a copy of the app that uses another handle of the same node.
    pub(crate) fn at(&self, node: Node) -> Self {
        Self::new(AppState {
            services: self.services.for_client(&node),
            #[cfg(feature = "functions")]
            functions: self.functions.at(node.clone()),
            node,
            ..AppState::clone(self)
        })
    }

    /// Returns the tables that the caller may see, except the temporary ones of SQL connections.
    pub(crate) async fn listed_tables(&self) -> Result<Vec<Arc<Table>>, RequestError> {
        let mut tables = self.node.tables().await?;
        tables.retain(|table| SqlName::of(&table.name).temporary_owner().is_none());
        Ok(tables)
    }

    /// Returns the node's status. This queries the storage engine, so it may wait for the disk.
    pub(crate) async fn status(&self) -> Result<NodeStatus, RequestError> {
        let node = self.node.clone();
        blocking(move || node.reports().status()).await
    }
}

/// Runs work that may wait for the disk on a blocking thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RequestError> {
    tokio::task::spawn_blocking(work).await.map_err(RequestError::internal)
}
