//! Typed requests to the members of the cluster.

use std::sync::Arc;
use std::time::Duration;

use breccia_transport::TransportError;
use breccia_types::NodeId;
use futures::future::BoxFuture;
use thiserror::Error;

/// Sends a request `Q` to a member, which may be this node, and waits at most the given time for
/// the response `A`. It does not keep the node open.
pub(crate) type Rpc<Q, A> =
    Arc<dyn Fn(NodeId, Q, Duration) -> BoxFuture<'static, Result<A, AskError>> + Send + Sync>;

/// The reason of an [`AskError::NotDone`] from a node that is not yet open.
pub(crate) const STILL_STARTING: &str = "the node is still starting";

/// Why a control request failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum AskError {
    /// The request or its response was not delivered.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The request was delivered, but was not carried out.
    #[error("{reason}")]
    NotDone {
        /// The reason for the failure.
        reason: String,
    },
    /// The receiver does not know the request.
    #[error("the node runs an older version that lacks this feature; upgrade it")]
    Unsupported,
}

impl AskError {
    pub(crate) fn unexpected() -> Self {
        Self::NotDone { reason: "the node sent an unexpected response".to_owned() }
    }
}
