//! Small records that other crates keep on this node alone.

use std::sync::Arc;

use breccia_types::RequestError;
use bytes::Bytes;
use tokio::task::spawn_blocking;

use crate::handles::ServicesHandle;

impl ServicesHandle {
    /// Reads a record that [`ServicesHandle::set_local_record`] has stored.
    ///
    /// # Errors
    /// If the database cannot be read.
    #[doc(hidden)]
    pub async fn local_record(&self, name: &'static str) -> Result<Option<Bytes>, RequestError> {
        let engine = Arc::clone(&self.node.inner.storage.engine);
        let found = spawn_blocking(move || engine.get_node_record(name)).await;
        found.map_err(RequestError::internal)?.map_err(RequestError::internal)
    }

    /// Stores a record durably. It is neither replicated nor backed up.
    ///
    /// # Errors
    /// If the node is read-only, or the database cannot be written.
    #[doc(hidden)]
    pub async fn set_local_record(
        &self,
        name: &'static str,
        value: Vec<u8>,
    ) -> Result<(), RequestError> {
        if self.node.inner.shared.health.read_only().is_some() {
            return Err(RequestError::internal("the node is read-only"));
        }
        let engine = Arc::clone(&self.node.inner.storage.engine);
        let stored = spawn_blocking(move || engine.put_node_record(name, &value)).await;
        stored.map_err(RequestError::internal)?.map_err(RequestError::internal)
    }
}
