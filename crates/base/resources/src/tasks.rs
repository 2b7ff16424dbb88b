//! Notices when a long-running background task panics.
//!
//! Nothing waits for the result of such a task, so without a monitor its work would stop silently.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use futures::FutureExt;

/// Logs the failures of one node's background tasks, and remembers the first. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct TaskMonitor {
    first_failure: Arc<OnceLock<String>>,
}

impl TaskMonitor {
    /// Wraps a task, so that a panic ends it and is recorded under `name`.
    pub fn watch<F: Future<Output = ()>>(
        &self,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = ()> + use<F> {
        let monitor = self.clone();
        AssertUnwindSafe(task).catch_unwind().map(move |result| {
            result.unwrap_or_else(|panic| monitor.record_panic(name, panic.as_ref()));
        })
    }

    /// Runs the body of a thread, and records a panic under `name`.
    pub fn run(&self, name: &'static str, body: impl FnOnce()) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(body)) {
            self.record_panic(name, panic.as_ref());
        }
    }

    /// Records that a task has stopped for good. `cause` continues the sentence "the task …".
    pub fn record(&self, name: &'static str, cause: &str) {
        tracing::error!(task = name, cause, "a background task has failed: restart this node");
        self.first_failure.get_or_init(|| format!("the background task `{name}` {cause}"));
    }

    /// Describes the first task that failed, if any has.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.first_failure.get().map(String::as_str)
    }

    fn record_panic(&self, name: &'static str, panic: &(dyn Any + Send)) {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
        self.record(name, &format!("panicked: {}", message.unwrap_or("no message")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_panic_is_recorded_with_the_name_of_its_task() {
        let monitor = TaskMonitor::default();
        monitor.watch("finishes", async {}).await;
        let canceled = tokio::spawn(monitor.watch("canceled", std::future::pending()));
        canceled.abort();
        assert!(canceled.await.is_err());
        assert_eq!(monitor.failure(), None);

        let shard = 3;
        monitor.watch("first", async move { panic!("no shard {shard}") }).await;
        monitor.watch("second", async { panic!("a consequence") }).await;
        assert_eq!(monitor.failure(), Some("the background task `first` panicked: no shard 3"));
    }

    #[test]
    fn a_panic_of_a_thread_is_recorded() {
        let monitor = TaskMonitor::default();
        monitor.run("reclaim", || panic!("overflow"));
        assert_eq!(monitor.failure(), Some("the background task `reclaim` panicked: overflow"));
    }
}
