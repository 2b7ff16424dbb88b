//! A thread pool for jobs that may be slow. Each thread runs one job after another.
//!
//! Waking a thread takes longer than most jobs do. A thread is therefore woken only after all jobs
//! that have arrived are queued, and replies are sent in batches, so that those for one node or
//! client share a message. Every [`MOMENT`], a task starts another thread if jobs are waiting
//! behind a slow one, and sends the pending replies. This bounds the delay that a slow job causes
//! for others.

use std::collections::VecDeque;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::sleep;

/// How long a job or a reply waits for a busy thread.
const MOMENT: Duration = Duration::from_millis(1);
/// The maximum number of replies in one batch.
const REPLIES_MAX: usize = 16;

struct QueuedJob {
    /// When the job was queued.
    at: Instant,
    work: Box<dyn FnOnce() -> JobReply + Send>,
}

/// Delivers the result of a job to its caller.
type JobReply = Box<dyn FnOnce() + Send>;

/// A pool of threads that starts jobs in the order of their arrival.
pub(crate) struct WorkerPool {
    threads_max: usize,
    queue: Mutex<JobQueue>,
}

#[derive(Default)]
struct JobQueue {
    jobs: VecDeque<QueuedJob>,
    replies: Vec<JobReply>,
    threads: usize,
    is_watched: bool,
}

impl WorkerPool {
    /// Creates a pool that runs at most `threads_max` threads at a time. Zero counts as one.
    pub(crate) fn new(threads_max: usize) -> Arc<Self> {
        Arc::new(Self { threads_max: threads_max.max(1), queue: Mutex::default() })
    }

    /// Runs a job, and returns `None` if it panicked. A job whose caller has stopped waiting is not
    /// started.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, done) = oneshot::channel();
        let work = move || {
            let done = (!reply.is_closed()).then(work);
            // The caller may have stopped waiting by now.
            Box::new(move || drop(done.map(|done| reply.send(done)))) as JobReply
        };
        let job = QueuedJob { at: Instant::now(), work: Box::new(work) };
        let is_first = {
            let mut queue = self.queue.lock();
            queue.jobs.push_back(job);
            if !mem::replace(&mut queue.is_watched, true) {
                tokio::spawn(Arc::clone(self).watch());
            }
            queue.threads == 0 && queue.jobs.len() == 1
        };
        if is_first {
            // Let other tasks queue their jobs before a thread is woken.
            yield_now().await;
            let mut queue = self.queue.lock();
            if queue.threads == 0 {
                self.begin(&mut queue);
            }
        }
        done.await.ok()
    }

    fn begin(self: &Arc<Self>, queue: &mut JobQueue) {
        queue.threads += 1;
        let workers = Arc::clone(self);
        tokio::task::spawn_blocking(move || workers.work());
    }

    /// Starts threads for delayed jobs and sends pending replies, for as long as there is work.
    async fn watch(self: Arc<Self>) {
        loop {
            sleep(MOMENT).await;
            let replies = {
                let mut queue = self.queue.lock();
                if queue.jobs.is_empty() && queue.replies.is_empty() && queue.threads == 0 {
                    queue.is_watched = false;
                    return;
                }
                let has_waited = queue.jobs.front().is_some_and(|job| job.at.elapsed() >= MOMENT);
                if has_waited && queue.threads < self.threads_max {
                    self.begin(&mut queue);
                }
                mem::take(&mut queue.replies)
            };
            replies.into_iter().for_each(|reply| reply());
        }
    }

    /// Runs jobs until the queue is empty.
    fn work(&self) {
        let mut reply = None;
        loop {
            let (job, replies) = {
                let mut queue = self.queue.lock();
                queue.replies.extend(reply.take());
                let job = queue.jobs.pop_front();
                let leave = job.is_none() || queue.replies.len() >= REPLIES_MAX;
                let replies = if leave { mem::take(&mut queue.replies) } else { Vec::new() };
                if job.is_none() && replies.is_empty() {
                    queue.threads -= 1;
                    return;
                }
                (job, replies)
            };
            replies.into_iter().for_each(|reply| reply());
            // A job that panics drops its sender, which notifies the caller.
            reply = job.and_then(|job| catch_unwind(AssertUnwindSafe(job.work)).ok());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::future::join_all;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn what_is_slow_holds_the_others_up_for_a_moment_only_while_there_are_threads() {
        let workers = WorkerPool::new(3);
        let (release, held) = mpsc::channel::<()>();
        let held = Arc::new(std::sync::Mutex::new(held));
        let slow: Vec<_> = (0..2)
            .map(|_| {
                let (workers, held) = (Arc::clone(&workers), Arc::clone(&held));
                tokio::spawn(async move {
                    workers.run(move || held.lock().expect("locks").recv().is_ok()).await
                })
            })
            .collect();
        let quick = join_all((0..1_000).map(|number| workers.run(move || number))).await;
        assert!(quick.into_iter().eq((0..1_000).map(Some)));
        for _ in &slow {
            release.send(()).expect("is waited for");
        }
        for slow in slow {
            assert_eq!(slow.await.expect("ends"), Some(true));
        }
        assert_eq!(workers.run(|| 1).await, Some(1));
    }

    #[tokio::test]
    async fn no_reply_waits_for_the_next_job_to_end() {
        let workers = WorkerPool::new(1);
        let (release, held) = mpsc::channel::<()>();
        let busy = workers.run(|| std::thread::sleep(MOMENT * 20));
        let quick = workers.run(|| "done");
        let slow = tokio::spawn({
            let workers = Arc::clone(&workers);
            async move { workers.run(move || held.recv().is_ok()).await }
        });
        let replies = async { tokio::join!(busy, quick) };
        let replies = timeout(Duration::from_secs(10), replies).await;
        assert_eq!(replies, Ok((Some(()), Some("done"))));
        release.send(()).expect("is waited for");
        assert_eq!(slow.await.expect("ends"), Some(true));
    }

    #[tokio::test]
    async fn a_panic_is_told_and_the_thread_goes_on() {
        let workers = WorkerPool::new(1);
        let (panicked, next) =
            tokio::join!(workers.run(|| panic!("as it must")), workers.run(|| "next"));
        assert_eq!((panicked, next), (None::<()>, Some("next")));
    }

    #[tokio::test]
    async fn what_nobody_waits_for_is_not_begun() {
        let workers = WorkerPool::new(1);
        let (release, held) = mpsc::channel::<()>();
        let (begins, has_begun) = oneshot::channel();
        let first = tokio::spawn({
            let workers = Arc::clone(&workers);
            let job = move || begins.send(()).is_ok() && held.recv().is_ok();
            async move { workers.run(job).await }
        });
        has_begun.await.expect("begins");
        let (begun, was_begun) = mpsc::channel();
        let given_up = workers.run(move || begun.send(()));
        assert!(timeout(Duration::from_millis(20), given_up).await.is_err());
        release.send(()).expect("is waited for");
        assert_eq!(first.await.expect("ends"), Some(true));
        assert_eq!(workers.run(|| ()).await, Some(()));
        assert!(was_begun.try_recv().is_err());
    }
}
