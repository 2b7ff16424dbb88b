//! An export in two steps, so that many shards can be captured before any of them is read.

use crate::error::StoreError;

/// An export whose contents are fixed, but whose directory is not complete yet.
pub trait CapturedExport: Send {
    /// Whether completing the export takes only a moment. Such an export may hold a write buffer,
    /// and should not wait behind large ones.
    fn is_small(&self) -> bool;

    /// Completes the directory. The functions are those of
    /// [`ShardEngine::export_checked`](crate::ShardEngine::export_checked).
    ///
    /// # Errors
    /// As [`ShardEngine::export_checked`](crate::ShardEngine::export_checked).
    fn complete(
        self: Box<Self>,
        may_copy: &dyn Fn() -> Result<(), StoreError>,
        on_read: &dyn Fn(),
    ) -> Result<(), StoreError>;
}

/// The export of an engine that does all the work while it captures the shard.
pub(crate) struct CompleteExport;

impl CapturedExport for CompleteExport {
    fn is_small(&self) -> bool {
        true
    }

    fn complete(
        self: Box<Self>,
        _may_copy: &dyn Fn() -> Result<(), StoreError>,
        _on_read: &dyn Fn(),
    ) -> Result<(), StoreError> {
        Ok(())
    }
}
