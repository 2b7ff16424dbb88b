//! Reads and changes the cluster's list of disabled methods, on behalf of the toolkit.

use breccia_meta::{DisabledMethod, MetaReply, MetaWrite};
use breccia_types::{RequestError, Right};
use futures::future::BoxFuture;

use crate::base::meta::unexpected;
use crate::handles::ServicesHandle;
use crate::node::{Node, WeakNode};

#[doc(hidden)]
impl Node {
    /// Returns a function that yields this node until it closes, without keeping its files open.
    pub fn while_open(&self) -> impl Fn() -> Option<Self> + Clone + Send + Sync + use<> {
        let node = WeakNode::new(&self.inner);
        move || node.upgrade().map(Self::of).filter(|node| !node.is_closing())
    }
}

impl ServicesHandle {
    /// Returns the disabled methods that this node knows of.
    #[must_use]
    pub fn known_disabled_methods(&self) -> Vec<DisabledMethod> {
        self.node.inner.shared.view.state().map(|state| state.disabled.clone()).unwrap_or_default()
    }

    /// Returns the disabled methods, after catching up with the meta shard.
    ///
    /// # Errors
    /// Any error of reading the meta shard.
    pub fn disabled_methods(&self) -> BoxFuture<'_, Result<Vec<DisabledMethod>, RequestError>> {
        Box::pin(async move { self.node.refresh().await.map(|()| self.known_disabled_methods()) })
    }

    /// Records that a method is disabled, or removes the record if `undo` is set.
    ///
    /// # Errors
    /// Any error of writing to the meta shard.
    pub fn disable_method(
        &self,
        record: DisabledMethod,
        undo: bool,
    ) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Admin)?;
            match self
                .node
                .access()
                .change_audited(&MetaWrite::DisableMethod { record, undo })
                .await?
            {
                MetaReply::Done => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }
}
