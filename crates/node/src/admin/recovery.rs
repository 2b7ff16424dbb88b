//! The request to recover from a lost majority.

use breccia_meta::MetaWrite;
use breccia_types::{RequestError, Right, ShardId, Table};
use futures::future::BoxFuture;

use crate::handles::ClusterHandle;
use crate::node::Node;
use crate::recovery::{Caller, RecoverOptions, Recovery};

impl ClusterHandle {
    /// Continues from the surviving replicas after nodes were lost for good, and bans those nodes.
    ///
    /// Acknowledged writes that only the lost nodes had are lost. The call returns when every shard
    /// has a leader, and can be repeated if it is interrupted. Unless the options confirm the
    /// recovery, the call only returns the plan.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] if a lost node responds, another node does not, or a shard
    /// has no copy left and may not be emptied; [`RequestError::ShardUnavailable`] if a shard has no
    /// leader by the deadline.
    pub fn recover(
        &self,
        options: RecoverOptions,
    ) -> BoxFuture<'_, Result<Recovery, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Admin)?;
            if self.node.inner.shared.health.is_banned() {
                // Reports the ban.
                self.node.inner.shared.health.check_write(true)?;
            }
            self.node.wiring().recovery_coordinator().recover(options).await
        })
    }

    /// Rejects a change of the catalog before a recovery has skipped the table ids that the lost
    /// nodes may have assigned.
    pub(crate) fn check_not_recovering(&self) -> Result<(), RequestError> {
        if !self.node.inner.shared.view.is_recovering() {
            return Ok(());
        }
        let reason =
            "a recovery is in progress; if it was interrupted, run `breccia recover` again";
        Err(RequestError::ShardUnavailable { shard: ShardId::META, reason: reason.to_owned() })
    }
}

impl Caller for Node {
    fn audit(&self, action: String) -> BoxFuture<'_, ()> {
        Box::pin(self.access().audit(action))
    }

    fn begin_drop<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<(), RequestError>> {
        let write = MetaWrite::BeginDrop { name: table.name.clone() };
        Box::pin(async move { self.access().change_audited(&write).await.map(drop) })
    }

    fn remove_rows<'a>(&'a self, table: &'a Table) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(self.catalog().remove_rows(table))
    }

    fn install_rules(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(self.catalog().install_rules())
    }
}
