//! Threads for work that is too long or too deeply nested for the runtime's threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use breccia_postgres_values::{Error, Result, SqlState, meter};
use breccia_resources::memory::{Account, MemoryExhausted, Reservation};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::interrupts::{TICK, canceling};
use crate::limits::{LOCK_WAITERS_MAX, SLOW_AFTER, SLOW_WORKERS_MAX, WORKER_TIMEOUT, WORKERS_MAX};
use crate::memory;

/// Only the pages that a statement touches take memory.
const STACK_BYTES: usize = 64 << 20;

/// Threads that start on demand. They are separate from the node's blocking threads, so that slow
/// queries cannot delay its disk I/O.
pub(crate) struct Workers {
    /// Only the runtime's pool of blocking threads is used.
    runtime: Option<Runtime>,
    permits: Arc<Semaphore>,
    slow_permits: Semaphore,
    lock_permits: Arc<Semaphore>,
}

/// Lets a worker block until its statement is canceled at the latest.
#[derive(Clone)]
pub(crate) struct Waiter {
    runtime: Handle,
    canceled: CancellationToken,
    seat: Arc<Seat>,
}

/// The right of a statement to its thread.
struct Seat {
    permit: Mutex<OwnedSemaphorePermit>,
    lock_permits: Arc<Semaphore>,
    awaits_lock: AtomicBool,
}

impl Workers {
    pub(crate) fn new() -> Self {
        let runtime = Builder::new_current_thread()
            .thread_name("postgres")
            .thread_stack_size(STACK_BYTES)
            .max_blocking_threads(WORKERS_MAX + LOCK_WAITERS_MAX)
            .build();
        Self {
            runtime: runtime.ok(),
            permits: Arc::new(Semaphore::new(WORKERS_MAX)),
            slow_permits: Semaphore::new(SLOW_WORKERS_MAX),
            lock_permits: Arc::new(Semaphore::new(LOCK_WAITERS_MAX)),
        }
    }

    /// Runs `work` on a worker, and charges its temporary memory to `account`. If the future is
    /// dropped, the work fails at its next check.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        account: Account,
        work: impl FnOnce(Waiter) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let permit = timeout(WORKER_TIMEOUT, Arc::clone(&self.permits).acquire_owned()).await;
        let (Some(runtime), Ok(Ok(permit))) = (&self.runtime, permit) else { return Err(busy()) };
        let seat = Arc::new(Seat {
            permit: Mutex::new(permit),
            lock_permits: Arc::clone(&self.lock_permits),
            awaits_lock: AtomicBool::new(false),
        });
        let canceled = CancellationToken::new();
        let waiter = Waiter { runtime: Handle::current(), canceled, seat: Arc::clone(&seat) };
        let _cancel_on_exit = waiter.canceled.clone().drop_guard();
        let memory = account.reservation();
        let metered = move || meter::run(waiter.clone().into_grant(memory), || work(waiter))?;
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let job: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(metered())));
        runtime.spawn_blocking(job);
        tokio::select! {
            biased;
            sent = receiver => {
                sent.map_err(|_| Error::internal("the statement's thread has panicked"))?
            }
            error = self.eviction(&account, &seat) => Err(error),
        }
    }

    /// Ends when a statement is slow and holds a thread or memory that others need. Statements have
    /// no timeout by default, and the memory also serves the node's other ports.
    async fn eviction(&self, account: &Account, seat: &Seat) -> Error {
        sleep(SLOW_AFTER).await;
        while seat.awaits_lock.load(Ordering::Relaxed) {
            sleep(SLOW_AFTER).await;
        }
        let Ok(_permit) = self.slow_permits.try_acquire() else { return busy() };
        let _stalled = account.wait_for_client();
        while !account.must_yield() {
            sleep(TICK).await;
        }
        Error::new(
            SqlState::OUT_OF_MEMORY,
            "other requests needed the memory of this slow statement",
        )
        .with_cause(MemoryExhausted)
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn busy() -> Error {
    Error::new(SqlState::INSUFFICIENT_RESOURCES, "too many statements are running; retry later")
}

impl Waiter {
    fn into_grant(self, memory: Reservation) -> meter::Grant {
        Box::new(move |bytes| match bytes.saturating_sub(memory.bytes()) {
            0 => self.check(),
            missing => self.grow(&memory, missing),
        })
    }

    pub(crate) fn check(&self) -> Result<()> {
        if self.canceled.is_cancelled() { Err(canceling("user request")) } else { Ok(()) }
    }

    pub(crate) fn grow(&self, memory: &Reservation, bytes: usize) -> Result<()> {
        self.block_on(memory::grow(memory, bytes))?
    }

    /// Like [`Waiter::block_on`], but leaves the worker's place to others, such as the lock's holder.
    pub(crate) fn await_lock<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        let Seat { permit, lock_permits, awaits_lock } = self.seat.as_ref();
        let mut permit = permit.lock();
        if !Arc::ptr_eq(permit.semaphore(), lock_permits) {
            *permit = Arc::clone(lock_permits).try_acquire_owned().map_err(|_| busy())?;
        }
        awaits_lock.store(true, Ordering::Relaxed);
        let output = self.block_on(future);
        awaits_lock.store(false, Ordering::Relaxed);
        output
    }

    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> Result<T> {
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.canceled.cancelled() => Err(canceling("user request")),
                output = future => Ok(output),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use breccia_resources::memory::MemoryPool;
    use futures::future::{join_all, pending};

    use super::*;

    /// Returns the SQLSTATE with which an endless statement is evicted, if it is.
    async fn endless(workers: &Workers, pool: &MemoryPool, bytes: usize) -> Option<SqlState> {
        let account = Account::new(pool, 0);
        let memory = account.reservation();
        memory.grow(bytes).await.unwrap();
        let running = workers.run(account, |waiter| waiter.block_on(pending::<()>()));
        Some(timeout(10 * SLOW_AFTER, running).await.ok()?.unwrap_err().state())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_statements_yield_the_threads_and_the_memory_that_others_need() {
        let workers = Workers::new();
        let pool = MemoryPool::new(1 << 20);
        let ends = join_all((0..WORKERS_MAX).map(|_| endless(&workers, &pool, 0))).await;
        assert_eq!(ends.iter().filter(|end| end.is_none()).count(), SLOW_WORKERS_MAX);

        let workers = Workers::new();
        let ends = join_all((0..2).map(|_| endless(&workers, &pool, 2 << 20))).await;
        assert_eq!(ends, [Some(SqlState::OUT_OF_MEMORY), None]);
    }
}
