//! Threads for work that is too long or too deeply nested for the runtime's threads.

use std::sync::Arc;

use breccia_postgres_values::{Error, Result, SqlState};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::limits::{WORKER_TIMEOUT, WORKERS_MAX};

/// Only the pages that a statement touches take memory.
const STACK_BYTES: usize = 64 << 20;

/// Threads that start on demand. They are separate from the node's blocking threads, so that slow
/// queries cannot delay its disk I/O.
pub(crate) struct Workers {
    /// Only the runtime's pool of blocking threads is used.
    runtime: Option<Runtime>,
    permits: Arc<Semaphore>,
}

impl Workers {
    pub(crate) fn new() -> Self {
        let runtime = Builder::new_current_thread()
            .thread_name("postgres")
            .thread_stack_size(STACK_BYTES)
            .max_blocking_threads(WORKERS_MAX)
            .build();
        Self { runtime: runtime.ok(), permits: Arc::new(Semaphore::new(WORKERS_MAX)) }
    }

    /// Runs `work` on a worker. Once started, it continues even if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.start(Box::new(move || drop(sender.send(work())))).await?;
        receiver.await.map_err(|_| Error::internal("the statement's thread has panicked"))?
    }

    async fn start(&self, work: Box<dyn FnOnce() + Send>) -> Result<()> {
        let permit = timeout(WORKER_TIMEOUT, Arc::clone(&self.permits).acquire_owned()).await;
        let (Some(runtime), Ok(Ok(permit))) = (&self.runtime, permit) else {
            return Err(Error::new(
                SqlState::INSUFFICIENT_RESOURCES,
                "too many statements are running; retry later",
            ));
        };
        runtime.spawn_blocking(move || {
            work();
            drop(permit);
        });
        Ok(())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
