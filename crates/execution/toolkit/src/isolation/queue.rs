//! The jobs that wait for the threads of one method.
//!
//! Waking a thread takes longer than most jobs do, so one thread runs jobs back to back and
//! delivers their results in batches. A task on the node's runtime adds a thread when jobs wait
//! behind a slow one, and delivers the results that the slow job would hold back.

use std::collections::VecDeque;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::Interrupted;
use super::compartment::{Compartment, Kind};
use super::supervisor::CHECKED_EVERY;
use super::threads::must_retire;
use crate::limits::{METHOD_CALLS_WAITING_MAX, READ_THREADS_FOR_EACH};

/// How long a job or a result waits for a busy thread.
const MOMENT: Duration = Duration::from_millis(1);
/// How long a job waits for a busy thread if the method has several threads per core already.
const LONG_MOMENT: Duration = Duration::from_millis(10);
/// The maximum number of results in one batch.
const RESULTS_MAX: usize = 16;

type Job = Box<dyn FnOnce() -> Delivery + Send>;
/// Passes the result of a job to its caller.
type Delivery = Box<dyn FnOnce() + Send>;

/// The waiting jobs of a method, with their arrival times.
#[derive(Default)]
pub(super) struct Queue {
    jobs: VecDeque<(Instant, Job)>,
    results: Vec<Delivery>,
    threads: usize,
    is_watched: bool,
}

impl Compartment {
    /// Runs work on one of the method's threads. Work whose caller has gone away is not started.
    pub(super) async fn execute<T: Send + 'static>(
        self: &Arc<Self>,
        limit: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Interrupted> {
        if self.queue.lock().jobs.len() >= METHOD_CALLS_WAITING_MAX {
            return Err(Interrupted::Busy);
        }
        let (begun, (reply, mut result)) = (Instant::now(), oneshot::channel());
        let is_first = self.push(Box::new(move || {
            let output = (!reply.is_closed()).then(work);
            Box::new(move || drop(output.map(|output| reply.send(output))))
        }));
        if self.kind == Kind::Reduce {
            self.add_thread(self.threads_allowed());
        } else if is_first {
            // Let other tasks queue their jobs before a thread is woken.
            tokio::task::yield_now().await;
            self.add_thread(self.threads_lost() + 1);
        }
        loop {
            if let Ok(result) = timeout(CHECKED_EVERY, &mut result).await {
                return result.map_err(|_| Interrupted::Failed("the function panicked".to_owned()));
            }
            self.check_enabled().map_err(Interrupted::Failed)?;
            if begun.elapsed() >= limit {
                return Err(Interrupted::TimedOut);
            }
        }
    }

    /// Runs work that has no caller. This also works after the node's runtime has stopped.
    pub(super) fn detach(self: &Arc<Self>, work: impl FnOnce() + Send + 'static) {
        self.push(Box::new(move || {
            work();
            Box::new(|| ())
        }));
        self.add_thread(self.threads_lost() + 1);
    }

    /// Queues a job, and returns whether it is the only one and no thread will take it.
    fn push(self: &Arc<Self>, job: Job) -> bool {
        let mut queue = self.queue.lock();
        queue.jobs.push_back((Instant::now(), job));
        if !mem::replace(&mut queue.is_watched, true) {
            self.threads.node_runtime.spawn(Arc::clone(self).watch());
        }
        queue.jobs.len() == 1 && queue.threads <= self.threads_lost()
    }

    /// Starts a thread unless the method has `wanted` threads, or as many as it may have.
    fn add_thread(self: &Arc<Self>, wanted: usize) {
        {
            let mut queue = self.queue.lock();
            if queue.threads >= wanted.min(self.threads_allowed()) {
                return;
            }
            queue.threads += 1;
        }
        let compartment = Arc::clone(self);
        if let Err(error) = self.threads.spawn(Box::new(move || compartment.work())) {
            tracing::debug!(%error, "cannot start a thread yet");
            self.queue.lock().threads -= 1;
        }
    }

    /// Adds threads and delivers results, until neither jobs nor results are waiting.
    async fn watch(self: Arc<Self>) {
        let mut pause = MOMENT;
        loop {
            sleep(pause).await;
            let (has_waited, threads, results) = {
                let mut queue = self.queue.lock();
                if queue.jobs.is_empty() && queue.results.is_empty() {
                    queue.is_watched = false;
                    return;
                }
                let has_waited = queue.jobs.front().is_some_and(|(at, _)| at.elapsed() >= pause);
                (has_waited, queue.threads, mem::take(&mut queue.results))
            };
            results.into_iter().for_each(|deliver| deliver());
            let has_many = threads >= self.threads.cores.saturating_mul(READ_THREADS_FOR_EACH);
            if has_waited && threads < self.threads_allowed() && !(has_many && self.is_cpu_bound())
            {
                self.add_thread(usize::MAX);
            }
            let has_many = has_many && self.kind == Kind::Async;
            pause = if has_many || self.is_exhausted() { LONG_MOMENT } else { MOMENT };
        }
    }

    /// Runs jobs until none is waiting, or the thread must retire.
    fn work(&self) {
        let mut result = None;
        loop {
            let (job, results) = {
                let mut queue = self.queue.lock();
                let retires = result.is_some() && must_retire();
                queue.results.extend(result.take());
                let job = if retires { None } else { queue.jobs.pop_front() };
                queue.threads -= usize::from(job.is_none());
                let delivers = job.is_none() || queue.results.len() >= RESULTS_MAX;
                (job, if delivers { mem::take(&mut queue.results) } else { Vec::new() })
            };
            results.into_iter().for_each(|deliver| deliver());
            let Some((_, job)) = job else { return };
            // A job that panics drops its response channel, which notifies its caller.
            result = Some(catch_unwind(AssertUnwindSafe(job)).unwrap_or_else(|_| Box::new(|| ())));
        }
    }
}
