//! The apply threads, which share one job queue and run the jobs of each shard sequentially.
//!
//! RocksDB accepts one write at a time, so threads that apply short batches in parallel mostly wait
//! for each other, and use CPU time that connections need. Only half of the threads therefore take
//! jobs immediately. The others are on standby for jobs that have waited for [`STANDBY_DELAY`],
//! either behind a slow function or because the first half cannot keep up.

use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_types::ShardId;
use parking_lot::{Condvar, Mutex, MutexGuard};

/// Time that a job waits before a standby thread takes it. This is longer than applying one log
/// round takes under load.
const STANDBY_DELAY: Duration = Duration::from_millis(5);

/// A handle to the apply threads. When it is dropped, they finish the queued jobs and exit.
pub(crate) struct ApplyThreads(Arc<ThreadsShared>);

#[derive(Default)]
struct ThreadsShared {
    queue: Mutex<JobQueue>,
    for_eager: Condvar,
    for_standby: Condvar,
}

#[derive(Default)]
struct JobQueue {
    /// Queued jobs, oldest first. A replica has at most one job that applies entries, plus one for
    /// each caller that awaits its state machine.
    waiting: VecDeque<Job>,
    running: BTreeSet<ShardId>,
    /// The total number of jobs ever queued.
    pushed: u64,
    /// Whether a standby thread has stopped polling and must be woken.
    is_one_asleep: bool,
    is_closed: bool,
}

struct Job {
    shard: ShardId,
    since: Instant,
    work: Box<dyn FnOnce() + Send>,
}

impl ApplyThreads {
    /// Starts `count` threads, but at least one.
    pub(crate) fn start(count: usize) -> std::io::Result<Self> {
        let threads = Self(Arc::default());
        for number in 0..count.max(1) {
            let (shared, is_eager) = (Arc::clone(&threads.0), number % 2 == 0);
            let thread = std::thread::Builder::new().name(format!("apply-{number}"));
            thread.spawn(move || if is_eager { shared.take_all() } else { shared.stand_by() })?;
        }
        Ok(threads)
    }

    /// Queues a job to run after all earlier jobs of its shard. A panic ends only that job.
    pub(crate) fn push(&self, shard: ShardId, work: impl FnOnce() + Send + 'static) {
        let job = Job { shard, since: Instant::now(), work: Box::new(work) };
        let mut queue = self.0.queue.lock();
        queue.waiting.push_back(job);
        queue.pushed += 1;
        let is_one_asleep = std::mem::take(&mut queue.is_one_asleep);
        drop(queue);
        self.0.for_eager.notify_one();
        if is_one_asleep {
            self.0.for_standby.notify_all();
        }
    }
}

impl Drop for ApplyThreads {
    fn drop(&mut self) {
        self.0.queue.lock().is_closed = true;
        self.0.for_eager.notify_all();
        self.0.for_standby.notify_all();
    }
}

impl ThreadsShared {
    fn take_all(&self) {
        let mut queue = self.queue.lock();
        loop {
            match queue.next() {
                Some((at, _)) => self.run(&mut queue, at),
                None if queue.is_closed => return,
                None => self.for_eager.wait(&mut queue),
            }
        }
    }

    fn stand_by(&self) {
        let (mut queue, mut seen) = (self.queue.lock(), 0);
        loop {
            match queue.next() {
                Some((at, since)) if queue.is_closed || since.elapsed() >= STANDBY_DELAY => {
                    self.run(&mut queue, at);
                }
                Some((_, since)) => {
                    self.for_standby.wait_until(&mut queue, since + STANDBY_DELAY);
                }
                None if queue.is_closed => return,
                // Under load, polling is cheaper than a wakeup for each job.
                None if queue.pushed != seen || !queue.waiting.is_empty() => {
                    seen = queue.pushed;
                    self.for_standby.wait_for(&mut queue, STANDBY_DELAY);
                }
                None => {
                    queue.is_one_asleep = true;
                    self.for_standby.wait(&mut queue);
                }
            }
        }
    }

    fn run(&self, queue: &mut MutexGuard<'_, JobQueue>, at: usize) {
        let Some(Job { shard, work, .. }) = queue.waiting.remove(at) else { return };
        queue.running.insert(shard);
        // A caller that awaits the job detects a panic by the missing reply.
        let _ = MutexGuard::unlocked(queue, || catch_unwind(AssertUnwindSafe(work)));
        queue.running.remove(&shard);
        // Other threads may have skipped the shard's next job.
        if !queue.waiting.is_empty() {
            self.for_eager.notify_one();
        }
    }
}

impl JobQueue {
    /// The queue index and the enqueue time of the oldest job that can run now.
    fn next(&self) -> Option<(usize, Instant)> {
        let mut jobs = self.waiting.iter().enumerate();
        jobs.find(|(_, job)| !self.running.contains(&job.shard)).map(|(at, job)| (at, job.since))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    const WITHIN: Duration = Duration::from_secs(30);

    #[test]
    fn a_job_that_does_not_end_holds_up_its_own_shard_only() {
        for count in 2..=5 {
            let (threads, (done, finished)) =
                (ApplyThreads::start(count).expect("starts"), channel());
            let push = |shard| {
                let done = done.clone();
                threads.push(ShardId::new(shard), move || done.send(shard).expect("is heard"));
            };
            // All threads but one are stuck.
            let stuck = (1..count).zip(0..).map(|(_, shard)| {
                let (release, released) = channel::<()>();
                threads.push(ShardId::new(shard), move || while released.recv().is_ok() {});
                release
            });
            let stuck: Vec<_> = stuck.collect();
            push(0);
            for shard in 10..20 {
                push(shard);
                assert_eq!(finished.recv_timeout(WITHIN), Ok(shard), "of {count} threads");
            }
            drop(stuck);
            assert_eq!(finished.recv_timeout(WITHIN), Ok(0));
        }
    }

    #[test]
    fn jobs_of_a_shard_run_in_order_also_after_a_panic_and_at_the_end() {
        for count in 0..=4 {
            let (threads, (done, finished)) =
                (ApplyThreads::start(count).expect("starts"), channel());
            threads.push(ShardId::new(0), || std::panic::resume_unwind(Box::new(())));
            for number in 0..30_000 {
                let done = done.clone();
                threads.push(ShardId::new(number % 3), move || done.send(number).expect("heard"));
            }
            drop(threads);
            let mut next = [0, 1, 2];
            for _ in 0..30_000 {
                let number = finished.recv_timeout(WITHIN).expect("each job runs");
                let expected = &mut next[usize::try_from(number % 3).expect("small")];
                assert_eq!(number, *expected, "of {count} threads");
                *expected += 3;
            }
        }
    }
}
