//! Writes that depend on the state of their row.

use breccia_redis::reply::Reply;
use breccia_redis::transfer::absent::{PartOutcome, import_if_absent_command};
use breccia_types::{Level, RequestError, Table};

use crate::base::outcome::no_reply;
use crate::node::Node;
use crate::requests::members::ImportedPart;

/// Access to conditional writes, in a cluster whose nodes can all apply them.
#[doc(hidden)]
pub struct ConditionalWrites {
    node: Node,
}

impl ConditionalWrites {
    /// Checks the cluster's feature level.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if the cluster's upgrade is not finished, or any error of
    /// reading the meta shard.
    pub async fn open(node: &Node) -> Result<Self, RequestError> {
        if check_level(node).is_err() {
            node.refresh().await?;
        }
        check_level(node)?;
        Ok(Self { node: node.clone() })
    }

    /// Stores parts of collections as [`Node::import_parts`] does, but never replaces a value.
    pub async fn import_parts(
        &self,
        table: &Table,
        parts: &[ImportedPart],
    ) -> Vec<Result<PartOutcome, RequestError>> {
        let replies = self.node.write_parts(table, parts, import_if_absent_command).await;
        let outcome = |reply| match reply {
            Reply::Integer(number) => PartOutcome::of(number).ok_or_else(no_reply),
            _ => Err(no_reply()),
        };
        replies.into_iter().map(|reply| reply.and_then(outcome)).collect()
    }
}

/// Rejects a condition while the cluster may have nodes that cannot evaluate it.
pub(super) fn check_level(node: &Node) -> Result<(), RequestError> {
    if node.cluster_level() >= Level::GUARDED_LOADS {
        return Ok(());
    }
    let reason = "conditional writes are not available until you run `breccia upgrade finish`";
    Err(RequestError::InvalidArgument { argument: "condition", reason: reason.to_owned() })
}
