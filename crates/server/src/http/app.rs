//! What every handler has at hand.

use std::ops::Deref;
use std::sync::Arc;

use breccia_node::{Node, NodeStatus};
use breccia_toolkit::CalledBy;
use breccia_types::RequestError;
use tokio_util::sync::CancellationToken;

use super::admission::Admission;
use super::metrics::Metrics;

/// What every handler has. Each request clones it several times.
#[derive(Clone)]
pub(crate) struct App(Arc<Parts>);

/// The node, and what the front end knows of itself.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) node: Node,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) services: breccia_toolkit::Calls,
    /// The program's own page, in HTML.
    pub(crate) page: Option<&'static str>,
    #[cfg(feature = "functions")]
    pub(crate) functions: breccia_functions::Functions,
    #[cfg(feature = "sql")]
    pub(crate) sql: breccia_sql::Sql,
    /// Cancelled when the server ends: what would stream for ever ends then.
    pub(crate) closing: CancellationToken,
}

impl Deref for App {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl App {
    pub(crate) fn new(parts: Parts) -> Self {
        Self(Arc::new(parts))
    }

    /// The same by another handle of the node.
    pub(crate) fn at(&self, node: Node) -> Self {
        let user = node.identity().user().map(str::to_owned);
        Self::new(Parts {
            services: self.services.by(user.map_or(CalledBy::Anonymous, CalledBy::User)),
            #[cfg(feature = "functions")]
            functions: self.functions.at(node.clone()),
            node,
            ..Parts::clone(self)
        })
    }

    /// How the node stands. Asks the storage engine, and so may wait for the disk.
    pub(crate) async fn status(&self) -> Result<NodeStatus, RequestError> {
        let node = self.node.clone();
        blocking(move || node.status()).await
    }
}

/// Runs something that may wait for the disk, off the runtime's own threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, RequestError> {
    tokio::task::spawn_blocking(work).await.map_err(RequestError::internal)
}
