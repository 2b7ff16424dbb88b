//! One method's share of a node's threads, and the rules for admitting its calls.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::disabled::Switch;
use super::queue::Queue;
use super::threads::{RunningCall, TaskRuntime, Threads};
use super::{Name, Settings};
use crate::limits::{
    ASYNC_THREADS_MAX, INDEX_STEPS_AT_ONCE, READ_THREADS_FOR_EACH, STREAMS_MAX, THREADS_FOR_EACH,
    WATCH_READS_AT_ONCE, WRITE_TIME_MAX,
};
use crate::registry::Method;
use crate::replies::{self, Slots};
use crate::wire::Answer;

/// The state of one method on one node.
pub(crate) struct Compartment {
    pub(super) service: &'static str,
    pub(super) method: String,
    pub(super) kind: Kind,
    pub(super) threads: Arc<Threads>,
    /// The number of threads that the method can occupy, apart from those that have crashed.
    threads_max: usize,
    pub(super) queue: Mutex<Queue>,
    /// The runtime of an asynchronous method's timers, sockets and tasks, once it has been called.
    pub(super) runtime: Mutex<Option<TaskRuntime>>,
    pub(super) switch: Switch,
    /// The number of threads in the method's write function. Writes do not pass through `queue`.
    writing: AtomicUsize,
    /// The number of threads that have exceeded their time limit and not returned.
    pub(super) stuck: AtomicUsize,
    /// The number of threads that are suspended because they have crashed.
    pub(super) crashed: AtomicUsize,
    /// One permit for each read that watches may run, so that they do not crowd out other reads.
    pub(crate) watch_reads: Semaphore,
    pub(crate) streams: Arc<Slots>,
}

/// The way in which a method uses threads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Write,
    Read,
    Stream,
    Reduce,
    Index,
    Async,
}

/// A method that needs an operator's attention, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) service: String,
    pub(crate) method: String,
    pub(crate) stuck_calls: u64,
    /// The run time of the oldest stuck call.
    pub(crate) longest_seconds: u64,
    /// Whether stuck calls occupy all threads of the method, so that its calls fail.
    pub(crate) is_exhausted: bool,
    pub(crate) crashed_threads: u64,
    /// The kind of crash for which the method is disabled.
    pub(crate) disabled: Option<String>,
}

impl Kind {
    pub(super) const fn of(method: &Method<'_>) -> Self {
        match method {
            Method::Write { .. } => Self::Write,
            Method::Read { .. } => Self::Read,
            Method::Stream { .. } => Self::Stream,
            Method::Reduce { .. } => Self::Reduce,
            Method::Route { .. } | Method::Here { .. } | Method::Effect { .. } => Self::Async,
        }
    }
}

impl Compartment {
    pub(super) fn new(
        (service, method): (&'static str, &str),
        kind: Kind,
        settings: &Settings,
        threads: &Arc<Threads>,
    ) -> Arc<Self> {
        let threads_max = match kind {
            // Twice the number of groups that run at a time, so that only slow calls can reach it.
            Kind::Write => threads.cores.saturating_mul(2 * THREADS_FOR_EACH),
            Kind::Read => threads.cores.saturating_mul(READ_THREADS_FOR_EACH),
            Kind::Stream => STREAMS_MAX,
            Kind::Reduce => settings.reduce_threads.max(1),
            Kind::Index => INDEX_STEPS_AT_ONCE,
            Kind::Async => ASYNC_THREADS_MAX,
        };
        Arc::new(Self {
            service,
            method: method.to_owned(),
            kind,
            threads: Arc::clone(threads),
            threads_max,
            queue: Mutex::default(),
            runtime: Mutex::default(),
            switch: Switch::load(settings.directory.as_deref(), (service, method)),
            writing: AtomicUsize::new(0),
            stuck: AtomicUsize::new(0),
            crashed: AtomicUsize::new(0),
            watch_reads: Semaphore::new(WATCH_READS_AT_ONCE),
            streams: replies::slots(),
        })
    }

    pub(super) fn name(&self) -> Name<'_> {
        (self.service, &self.method)
    }

    /// Returns the reason why a new call must fail without running. `key` may be empty.
    pub(crate) fn admit(&self, key: &[u8]) -> Result<(), String> {
        self.check_enabled()?;
        if self.is_exhausted() {
            return Err(format!(
                "all {} threads of the method are stuck in earlier calls: see `breccia doctor`",
                self.threads_max
            ));
        }
        // Otherwise the retries of a single call would use up the method's threads.
        if !key.is_empty() && self.stuck_calls().iter().any(|(stuck, _)| stuck == key) {
            return Err(
                "an earlier call with this key is still running: see `breccia doctor`".into()
            );
        }
        Ok(())
    }

    /// Runs a write function. Returns `None` if slow calls occupy all threads of the method.
    pub(super) fn run_write(
        self: &Arc<Self>,
        key: &[u8],
        function: impl FnOnce() -> Answer,
    ) -> Option<Answer> {
        if let Err(reason) = self.admit(key) {
            return Some(Answer::Failed(reason));
        }
        let has_thread = self.writing.fetch_add(1, Relaxed) < self.threads_allowed();
        // The function has already caught the panics of user code.
        let answer = has_thread.then(|| self.enter(key, WRITE_TIME_MAX, function));
        self.writing.fetch_sub(1, Relaxed);
        answer
    }

    /// The number of threads that the method can occupy, including those that have crashed.
    pub(super) fn threads_allowed(&self) -> usize {
        self.threads_max.saturating_add(self.crashed.load(Relaxed))
    }

    /// The number of threads that are stuck or have crashed.
    pub(super) fn threads_lost(&self) -> usize {
        self.stuck.load(Relaxed) + self.crashed.load(Relaxed)
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.stuck.load(Relaxed) >= self.threads_max
    }

    /// Whether calls that are not stuck keep every core busy, so that more threads would not help.
    pub(super) fn is_cpu_bound(&self) -> bool {
        let is_own = |call: &RunningCall| {
            call.since.is_some() && !call.is_stuck && std::ptr::eq(&*call.compartment, self)
        };
        let mut workers = self.threads.workers();
        workers.retain(|it| it.call.try_lock().is_ok_and(|call| call.as_ref().is_some_and(is_own)));
        workers.iter().filter(|it| it.is_runnable()).nth(self.threads.cores).is_some()
    }

    /// The key and the run time of each stuck call.
    fn stuck_calls(&self) -> Vec<(Vec<u8>, Duration)> {
        if self.stuck.load(Relaxed) == 0 {
            return Vec::new();
        }
        let calls = self.threads.workers().into_iter().filter_map(|worker| worker.call().clone());
        let stuck = calls.filter(|call| call.is_stuck && std::ptr::eq(&*call.compartment, self));
        stuck.map(|call| (call.key().to_vec(), call.run_time())).collect()
    }

    pub(super) fn fault(&self) -> Option<Fault> {
        let (stuck, cause) = (self.stuck_calls(), self.switch.cause());
        (self.threads_lost() > 0 || cause.is_some()).then(|| Fault {
            service: self.service.to_owned(),
            method: self.method.clone(),
            stuck_calls: stuck.len() as u64,
            longest_seconds: stuck.iter().map(|(_, time)| time.as_secs()).max().unwrap_or_default(),
            is_exhausted: self.is_exhausted(),
            crashed_threads: self.crashed.load(Relaxed) as u64,
            disabled: cause.map(|cause| cause.name().to_owned()),
        })
    }
}
