//! Threads that share one queue of jobs, and run those of a shard one after the other.
//!
//! RocksDB takes one write at a time, so threads that apply short batches side by side mostly wait for each other, on
//! processors that connections need. Hence only half of the threads take jobs at once. The others stand by for jobs
//! that have waited for [`PATIENCE`]: behind a slow function, or because the first half cannot keep up.

use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use breccia_types::ShardId;
use parking_lot::{Condvar, Mutex, MutexGuard};

/// Longer than a round of the log takes to apply under load.
const PATIENCE: Duration = Duration::from_millis(5);

/// The threads. When this is dropped they do what waits, and end.
pub(crate) struct Threads(Arc<Shared>);

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    for_eager: Condvar,
    for_standby: Condvar,
}

#[derive(Default)]
struct Queue {
    /// Oldest first. A replica has one job that applies entries, and one for each caller that awaits it.
    waiting: VecDeque<Job>,
    running: BTreeSet<ShardId>,
    /// How many jobs have come.
    pushed: u64,
    /// Whether a thread that stands by has stopped looking.
    is_one_asleep: bool,
    is_closed: bool,
}

struct Job {
    shard: ShardId,
    since: Instant,
    work: Box<dyn FnOnce() + Send>,
}

impl Threads {
    /// Starts them, at least one.
    pub(crate) fn start(count: usize) -> std::io::Result<Self> {
        let threads = Self(Arc::default());
        for number in 0..count.max(1) {
            let (shared, is_eager) = (Arc::clone(&threads.0), number % 2 == 0);
            let thread = std::thread::Builder::new().name(format!("apply-{number}"));
            thread.spawn(move || if is_eager { shared.take_all() } else { shared.stand_by() })?;
        }
        Ok(threads)
    }

    /// Has a job run after all that were given before for its shard. A panic ends only the job.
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

impl Drop for Threads {
    fn drop(&mut self) {
        self.0.queue.lock().is_closed = true;
        self.0.for_eager.notify_all();
        self.0.for_standby.notify_all();
    }
}

impl Shared {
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
                Some((at, since)) if queue.is_closed || since.elapsed() >= PATIENCE => {
                    self.run(&mut queue, at);
                }
                Some((_, since)) => drop(self.for_standby.wait_until(&mut queue, since + PATIENCE)),
                None if queue.is_closed => return,
                // Under load it is cheaper to look now and then than to be woken for each job.
                None if queue.pushed != seen || !queue.waiting.is_empty() => {
                    seen = queue.pushed;
                    self.for_standby.wait_for(&mut queue, PATIENCE);
                }
                None => {
                    queue.is_one_asleep = true;
                    self.for_standby.wait(&mut queue);
                }
            }
        }
    }

    fn run(&self, queue: &mut MutexGuard<'_, Queue>, at: usize) {
        let Some(Job { shard, work, .. }) = queue.waiting.remove(at) else { return };
        queue.running.insert(shard);
        // Whoever waits for the job learns of a panic by its missing reply.
        let _ = MutexGuard::unlocked(queue, || catch_unwind(AssertUnwindSafe(work)));
        queue.running.remove(&shard);
        // Other threads may have passed over the shard's next job.
        if !queue.waiting.is_empty() {
            self.for_eager.notify_one();
        }
    }
}

impl Queue {
    /// Where the oldest job is that can run now, and since when it waits.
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
            let (threads, (done, finished)) = (Threads::start(count).expect("starts"), channel());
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
            let (threads, (done, finished)) = (Threads::start(count).expect("starts"), channel());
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
