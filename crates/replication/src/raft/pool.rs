//! The threads on which state machines run, so that a stalled write never holds up the
//! runtime that carries heartbeats and votes.

use std::fmt;
use std::sync::Arc;

use breccia_types::{ReplicaId, ShardId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::machine::{MachineSource, ReplicaMachine, ReplicaStore};
use super::threads::Threads;
use crate::consensus::ApplyError;

/// A few threads that apply entries, of each shard on one at a time.
pub struct ApplyPool {
    threads: Arc<Threads>,
}

impl fmt::Debug for ApplyPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApplyPool").finish_non_exhaustive()
    }
}

impl ApplyPool {
    /// Starts the threads, at least one. They end when the pool and all replicas that use it
    /// are gone.
    ///
    /// # Errors
    /// The operating system's, if a thread cannot be started.
    pub fn start(threads: usize) -> std::io::Result<Self> {
        Ok(Self { threads: Arc::new(Threads::start(threads)?) })
    }

    /// Opens a replica's machine, after all jobs of the shard's last one.
    pub(crate) async fn open(
        &self,
        source: Arc<dyn MachineSource>,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<MachineHandle, ApplyError> {
        let jobs = Jobs { threads: Arc::clone(&self.threads), shard };
        let machine = run(&jobs, move || source.open(shard, replica)).await??;
        Ok(MachineHandle { jobs, machine: Arc::new(Mutex::new(Some(machine))) })
    }
}

/// Where the jobs of a shard go.
#[derive(Clone)]
struct Jobs {
    threads: Arc<Threads>,
    shard: ShardId,
}

/// A replica's machine and the threads it runs on.
#[derive(Clone)]
pub(crate) struct MachineHandle {
    jobs: Jobs,
    /// Locked by its jobs, and by whoever wants the machine to stand still for a moment. Empty
    /// once it is retired.
    machine: Arc<Mutex<Option<Box<dyn ReplicaMachine>>>>,
}

/// A machine that stands still until this is dropped.
pub(crate) struct Held<'a>(MutexGuard<'a, Option<Box<dyn ReplicaMachine>>>);

impl Held<'_> {
    /// What the machine writes to.
    pub(crate) fn store(&self) -> Result<Arc<dyn ReplicaStore>, ApplyError> {
        self.0.as_ref().map(|machine| machine.store()).ok_or_else(closed)
    }
}

impl MachineHandle {
    /// Runs a job on the machine, after all that were given before.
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

    /// Waits until the machine has done what it is at, and holds it there. Blocks.
    pub(crate) fn hold(&self) -> Held<'_> {
        Held(self.machine.lock())
    }

    /// Does what may take long with the machine's store, beside the machine.
    pub(crate) async fn beside<T: Send + 'static>(
        &self,
        job: impl FnOnce(&dyn ReplicaStore) -> Result<T, ApplyError> + Send + 'static,
    ) -> Result<T, ApplyError> {
        let store = self.with(|machine| Ok(machine.store())).await?;
        tokio::task::spawn_blocking(move || job(store.as_ref())).await.map_err(|_| lost())?
    }

    /// Has a job run on the machine, after all that were given before.
    pub(crate) fn start(&self, job: impl FnOnce(&mut dyn ReplicaMachine) + Send + 'static) {
        let machine = Arc::clone(&self.machine);
        self.jobs.threads.push(self.jobs.shard, move || {
            if let Some(machine) = machine.lock().as_mut() {
                job(machine.as_mut());
            }
        });
    }

    /// Drops the machine, after all jobs that were given before. When this returns, nothing
    /// that is still left of the replica's run can touch its data, and it may be opened again.
    pub(crate) async fn retire(&self) {
        let machine = Arc::clone(&self.machine);
        // A panic while it is dropped leaves it dropped.
        let _ = run(&self.jobs, move || drop(machine.lock().take())).await;
    }
}

async fn run<T: Send + 'static>(
    jobs: &Jobs,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApplyError> {
    let (reply, result) = oneshot::channel();
    jobs.threads.push(jobs.shard, move || {
        // The replica may have been closed meanwhile.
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
