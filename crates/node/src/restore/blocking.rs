//! Keeps the use and the destruction of databases and directories off the runtime's threads.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::error::RestoreError;

/// Runs work on a blocking thread.
pub(super) async fn on_disk<R: Send + 'static>(
    work: impl FnOnce() -> Result<R, RestoreError> + Send + 'static,
) -> Result<R, RestoreError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| RestoreError::Thread { reason: error.to_string() })?
}

/// A value that is created, used and dropped on blocking threads. If its owner is dropped while
/// work is running, the value is dropped when that work ends.
pub(super) struct Blocking<T: Send + 'static>(Option<Arc<Mutex<Option<T>>>>);

impl<T: Send + 'static> Blocking<T> {
    pub(super) async fn create(
        create: impl FnOnce() -> Result<T, RestoreError> + Send + 'static,
    ) -> Result<Self, RestoreError> {
        on_disk(|| Ok(Self(Some(Arc::new(Mutex::new(Some(create()?))))))).await
    }

    pub(super) async fn run<R: Send + 'static>(
        &self,
        work: impl FnOnce(&T) -> Result<R, RestoreError> + Send + 'static,
    ) -> Result<R, RestoreError> {
        let shared = self.0.clone().ok_or_else(closed)?;
        on_disk(move || work(shared.lock().as_ref().ok_or_else(closed)?)).await
    }

    /// Passes the value to its last piece of work.
    pub(super) async fn finish<R: Send + 'static>(
        mut self,
        work: impl FnOnce(T) -> Result<R, RestoreError> + Send + 'static,
    ) -> Result<R, RestoreError> {
        let shared = self.0.take().ok_or_else(closed)?;
        on_disk(move || work(shared.lock().take().ok_or_else(closed)?)).await
    }

    /// Drops the value, and waits until it is gone.
    pub(super) async fn close(self) {
        if let Err(error) = self.finish(|_| Ok(())).await {
            tracing::warn!(%error, "cannot clean up after reading a backup");
        }
    }
}

impl<T: Send + 'static> Drop for Blocking<T> {
    fn drop(&mut self) {
        // Without a runtime, or if the runtime discards the task, the value is dropped directly.
        if let (Some(shared), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn_blocking(move || drop(shared.lock().take()));
        }
    }
}

fn closed() -> RestoreError {
    RestoreError::Thread { reason: "its database was already closed".to_owned() }
}
