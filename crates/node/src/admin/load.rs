//! The setting that turns balancing by load on and off.

use breccia_meta::{MetaReply, MetaWrite};
use breccia_types::{RequestError, Right};
use futures::future::BoxFuture;

use crate::base::meta::unexpected;
use crate::handles::ClusterHandle;

impl ClusterHandle {
    /// Whether leaders are moved and shards are split because of load, as far as this node knows.
    #[must_use]
    pub fn balances_load(&self) -> bool {
        self.node.inner.shared.view.state().is_some_and(|state| state.balances_load())
    }

    /// Turns balancing by load on or off for the cluster. [`ClusterHandle::plan`] reports the load
    /// either way.
    ///
    /// # Errors
    /// Any error of writing to the meta shard.
    pub fn set_load_balancing(&self, is_enabled: bool) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            match self
                .node
                .access()
                .change_audited(&MetaWrite::SetLoadBalancing { is_enabled })
                .await?
            {
                MetaReply::Done => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }
}
