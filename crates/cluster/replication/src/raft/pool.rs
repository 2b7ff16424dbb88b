//! Runs state machines on dedicated threads, so that a stalled write never blocks the runtime that
//! handles heartbeats and votes.

use std::fmt;
use std::sync::Arc;

use breccia_types::{ReplicaId, ShardId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::machine::{MachineSource, ReplicaMachine, ReplicaStore};
use super::threads::ApplyThreads;
use crate::consensus::ApplyError;

/// A pool of threads that apply entries. Each shard uses one thread at a time.
pub struct ApplyPool {
    threads: Arc<ApplyThreads>,
}

impl fmt::Debug for ApplyPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApplyPool").finish_non_exhaustive()
    }
}

impl ApplyPool {
    /// Starts `threads` threads, but at least one. They exit when the pool and all replicas that
    /// use it have been dropped.
    ///
    /// # Errors
    /// The operating system's error, if a thread cannot be started.
    pub fn start(threads: usize) -> std::io::Result<Self> {
        Ok(Self { threads: Arc::new(ApplyThreads::start(threads)?) })
    }

    /// Opens a replica's state machine, after all jobs of the shard's previous machine have
    /// finished.
    pub(crate) async fn open(
        &self,
        source: Arc<dyn MachineSource>,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<MachineHandle, ApplyError> {
        let jobs = ShardJobs { threads: Arc::clone(&self.threads), shard };
        let machine = run(&jobs, move || source.open(shard, replica)).await??;
        Ok(MachineHandle { jobs, machine: Arc::new(Mutex::new(Some(machine))) })
    }
}

/// The destination of one shard's jobs.
#[derive(Clone)]
struct ShardJobs {
    threads: Arc<ApplyThreads>,
    shard: ShardId,
}

/// A replica's state machine and the threads that it runs on.
#[derive(Clone)]
pub(crate) struct MachineHandle {
    jobs: ShardJobs,
    /// The state machine, or `None` once it is retired. It is locked by its jobs, and by callers
    /// that pause it briefly.
    machine: Arc<Mutex<Option<Box<dyn ReplicaMachine>>>>,
}

/// A guard that keeps a state machine paused until it is dropped.
pub(crate) struct HeldMachine<'a>(MutexGuard<'a, Option<Box<dyn ReplicaMachine>>>);

impl HeldMachine<'_> {
    /// The store that the machine writes to.
    pub(crate) fn store(&self) -> Result<Arc<dyn ReplicaStore>, ApplyError> {
        self.0.as_ref().map(|machine| machine.store()).ok_or_else(closed)
    }
}

impl MachineHandle {
    /// Runs a job on the machine after all earlier jobs, and returns its result.
    pub(crate) async fn with<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut dyn ReplicaMachine) -> Result<T, ApplyError> + Send + 'static,
    ) -> Result<T, ApplyError> {
        let machine = Arc::clone(&self.machine);
        let job = move || match machine.lock().as_mut() {
            Some(machine) => job(machine.as_mut()),
            None => Err(closed()),
        };
        run(&self.jobs, job).await?
    }

    /// Blocks until the machine has finished its current job, and then keeps it paused.
    pub(crate) fn hold(&self) -> HeldMachine<'_> {
        HeldMachine(self.machine.lock())
    }

    /// Runs a slow job on the machine's store, on a blocking thread and concurrently with the
    /// machine.
    pub(crate) async fn with_store<T: Send + 'static>(
        &self,
        job: impl FnOnce(&dyn ReplicaStore) -> Result<T, ApplyError> + Send + 'static,
    ) -> Result<T, ApplyError> {
        let store = self.with(|machine| Ok(machine.store())).await?;
        tokio::task::spawn_blocking(move || job(store.as_ref())).await.map_err(|_| lost())?
    }

    /// Queues a job to run on the machine after all earlier jobs, without waiting for it.
    pub(crate) fn start(&self, job: impl FnOnce(&mut dyn ReplicaMachine) + Send + 'static) {
        let machine = Arc::clone(&self.machine);
        self.jobs.threads.push(self.jobs.shard, move || {
            if let Some(machine) = machine.lock().as_mut() {
                job(machine.as_mut());
            }
        });
    }

    /// Drops the machine after all earlier jobs. When this method returns, no remaining part of the
    /// replica's run can access its data, so the data may be opened again.
    pub(crate) async fn retire(&self) {
        let machine = Arc::clone(&self.machine);
        // The machine is gone even if dropping it panics.
        let _ = run(&self.jobs, move || drop(machine.lock().take())).await;
    }
}

async fn run<T: Send + 'static>(
    jobs: &ShardJobs,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApplyError> {
    let (reply, result) = oneshot::channel();
    jobs.threads.push(jobs.shard, move || {
        // The replica may have been closed in the meantime.
        let _ = reply.send(job());
    });
    result.await.map_err(|_| lost())
}

fn closed() -> ApplyError {
    ApplyError::Quarantined { reason: "the replica is closed".to_owned() }
}

fn lost() -> ApplyError {
    ApplyError::Quarantined { reason: "the state machine panicked".to_owned() }
}
