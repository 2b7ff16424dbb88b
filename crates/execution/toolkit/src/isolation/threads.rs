//! The threads that run user code, and the record of the call that each one is running.

use std::cell::RefCell;
use std::io;
use std::mem::ManuallyDrop;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::thread::ThreadId;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, setpriority_process};
use tokio::runtime::{self, Handle, Runtime};

use super::compartment::Compartment;
use super::crash::{self, Cause};
use super::stack;

/// The time after which an idle thread ends.
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);
/// The length of the part of a call's key that is recorded.
const KEY_BYTES_MAX: usize = 128;
/// The maximum number of threads that run the tasks of one runtime.
const TASK_THREADS_MAX: usize = 4;
/// The maximum number of threads for `spawn_blocking` in one runtime.
const BLOCKING_THREADS_MAX: usize = 64;
/// The nice value of those threads. Their work is not supervised, so they always yield to the node.
const TASK_NICE: i32 = 10;

/// The interval between the ends of two demoted threads. Ending a thread takes locks of the kernel
/// and the allocator. If many threads that rarely get a CPU queued for those, the node would stall.
const RETIRED_EVERY: Duration = Duration::from_millis(50);
static RETIRING: Mutex<()> = Mutex::new(());

thread_local! {
    /// This has no destructor, so that signal handlers and exit handlers can read it.
    static WORKER: ManuallyDrop<RefCell<Option<Arc<Worker>>>> =
        const { ManuallyDrop::new(RefCell::new(None)) };
}

type Work = Box<dyn FnOnce() + Send>;

/// A node's threads for user code. An idle thread can take work for any method.
pub(super) struct Threads {
    /// The node's `--threads` setting.
    pub(super) cores: usize,
    /// The node's own runtime.
    pub(super) node_runtime: Handle,
    shared_runtime: TaskRuntime,
    idle: Mutex<Vec<(ThreadId, SyncSender<Work>)>>,
    workers: Mutex<Vec<Weak<Worker>>>,
}

/// A thread that runs user code.
pub(super) struct Worker {
    /// The kernel's ID of the thread, on Linux.
    id: Option<Pid>,
    /// The signal handler takes this lock, so no holder may allocate or run user code.
    pub(super) call: std::sync::Mutex<Option<RunningCall>>,
    /// Whether the thread has a lowered priority. That cannot be undone, so it takes no more work.
    is_demoted: AtomicBool,
    /// Whether the supervisor has dealt with the thread's crash.
    pub(super) is_reported: AtomicBool,
}

/// The user code that a thread is running.
#[derive(Clone)]
pub(super) struct RunningCall {
    pub(super) compartment: Arc<Compartment>,
    key: [u8; KEY_BYTES_MAX],
    key_bytes: usize,
    /// `None` while the call's time is not measured.
    pub(super) since: Option<Instant>,
    pub(super) stuck_after: Duration,
    pub(super) is_stuck: bool,
    pub(super) crash: Option<Cause>,
}

/// A Tokio runtime for the timers, sockets and tasks of user code.
pub(super) struct TaskRuntime {
    pub(super) handle: Handle,
    runtime: Mutex<Option<Runtime>>,
}

impl Threads {
    pub(super) fn new(cores: usize) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            cores: cores.max(1),
            node_runtime: Handle::current(),
            shared_runtime: TaskRuntime::new(cores, Weak::new())?,
            idle: Mutex::default(),
            workers: Mutex::default(),
        }))
    }

    pub(super) fn shared_runtime(&self) -> Handle {
        self.shared_runtime.handle.clone()
    }

    /// Passes work to the thread that became idle last, or to a new one.
    pub(super) fn spawn(self: &Arc<Self>, work: Work) -> io::Result<()> {
        let idle = self.idle.lock().pop();
        if let Some((_, thread)) = idle {
            return thread.send(work).map_err(|_| io::Error::other("an idle thread has ended"));
        }
        // A new thread inherits the priority of its creator.
        let (threads, is_demoted) = (Arc::clone(self), must_retire());
        let builder = std::thread::Builder::new().name("service".to_owned());
        let serving = move || threads.serve(work, is_demoted);
        builder.stack_size(stack::ALLOCATED_BYTES).spawn(serving).map(drop)
    }

    fn serve(&self, first: Work, is_demoted: bool) {
        let _runtime = self.shared_runtime.handle.enter();
        self.adopt().is_demoted.store(is_demoted, Relaxed);
        let (id, (sender, receiver)) = (std::thread::current().id(), mpsc::sync_channel(1));
        let mut next = Some(first);
        while let Some(work) = next {
            // Work that panics drops its response channel, which notifies its caller.
            drop(std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)));
            if must_retire() {
                let _turn = RETIRING.try_lock_for(IDLE_TIME_MAX);
                std::thread::sleep(RETIRED_EVERY);
                break;
            }
            self.idle.lock().push((id, sender.clone()));
            next = receiver.recv_timeout(IDLE_TIME_MAX).ok().or_else(|| {
                let was_idle = self.idle.lock().extract_if(.., |(it, _)| *it == id).count() > 0;
                if was_idle { None } else { receiver.recv().ok() }
            });
        }
        release();
    }

    /// Prepares the current thread for user code.
    fn adopt(&self) -> Arc<Worker> {
        let worker = Arc::new(Worker::current());
        self.workers.lock().push(Arc::downgrade(&worker));
        WORKER.with(|own| own.replace(Some(Arc::clone(&worker))));
        stack::mark_top();
        crash::install_signal_stack();
        worker
    }

    pub(super) fn workers(&self) -> Vec<Arc<Worker>> {
        let mut workers = self.workers.lock();
        workers.retain(|worker| worker.strong_count() > 0);
        workers.iter().filter_map(Weak::upgrade).collect()
    }

    /// Cancels the tasks that synchronous functions have spawned.
    pub(super) fn close(&self) {
        self.shared_runtime.close();
    }
}

fn release() {
    drop(WORKER.with(|own| own.take()));
}

/// Calls `visit` if the current thread runs user code. Safe to call in a signal handler.
pub(super) fn with_worker<T>(visit: impl FnOnce(&Worker) -> T) -> Option<T> {
    WORKER.with(|own| own.try_borrow().ok()?.as_deref().map(visit))
}

/// Whether the current thread must end instead of taking more work.
pub(super) fn must_retire() -> bool {
    with_worker(|worker| worker.is_demoted.load(Relaxed)).unwrap_or_default()
}

/// Waits for a stream's reader. The run time of the current call then starts again.
pub(crate) fn waiting<T>(wait: impl FnOnce() -> T) -> T {
    let restart = |since| with_worker(|it| it.call().as_mut().map(|call| call.restart(since)));
    restart(None);
    let result = wait();
    restart(Some(Instant::now()));
    result
}

impl Compartment {
    /// Runs user code on the current thread, and attributes its run time and crash to this method.
    pub(super) fn enter<T>(
        self: &Arc<Self>,
        key: &[u8],
        stuck_after: Duration,
        function: impl FnOnce() -> T,
    ) -> T {
        struct Leave;
        impl Drop for Leave {
            fn drop(&mut self) {
                if let Some(Some(mut call)) = with_worker(|worker| worker.call().take()) {
                    call.restart(None);
                }
            }
        }
        let call = RunningCall::new(Arc::clone(self), key, Some(Instant::now()), stuck_after);
        with_worker(|worker| worker.call().replace(call));
        let _leave = Leave;
        function()
    }
}

impl Worker {
    fn current() -> Self {
        let path = std::fs::read_link("/proc/thread-self").ok();
        Self {
            id: path.and_then(|path| Pid::from_raw(path.file_name()?.to_str()?.parse().ok()?)),
            call: std::sync::Mutex::default(),
            is_demoted: AtomicBool::new(false),
            is_reported: AtomicBool::new(false),
        }
    }

    pub(super) fn call(&self) -> MutexGuard<'_, Option<RunningCall>> {
        self.call.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the thread is using or waiting for a CPU, at its original priority.
    pub(super) fn competes_for_cpu(&self) -> bool {
        !self.is_demoted.load(Relaxed) && self.is_runnable()
    }

    pub(super) fn is_runnable(&self) -> bool {
        let Some(id) = self.id else { return false };
        let status =
            std::fs::read_to_string(format!("/proc/self/task/{}/stat", id.as_raw_nonzero()));
        status.is_ok_and(|status| status.contains(") R "))
    }

    pub(super) fn demote(&self, nice: i32) {
        self.is_demoted.store(true, Relaxed);
        if self.id.is_some() {
            // This fails if the priority is already lower.
            let _ = setpriority_process(self.id, nice);
        }
    }
}

impl RunningCall {
    fn new(
        compartment: Arc<Compartment>,
        whole_key: &[u8],
        since: Option<Instant>,
        stuck_after: Duration,
    ) -> Self {
        let (mut key, key_bytes) = ([0; KEY_BYTES_MAX], whole_key.len());
        key.iter_mut().zip(whole_key).for_each(|(to, from)| *to = *from);
        Self { compartment, key, key_bytes, since, stuck_after, is_stuck: false, crash: None }
    }

    /// The partition key of the call, or the start of a long one.
    pub(super) fn key(&self) -> &[u8] {
        self.key.get(..self.key_bytes).unwrap_or(&self.key)
    }

    /// Whether the thread belongs to the method's [`TaskRuntime`].
    pub(super) fn is_task(&self) -> bool {
        self.stuck_after == Duration::MAX
    }

    pub(super) fn run_time(&self) -> Duration {
        self.since.map(|since| since.elapsed()).unwrap_or_default()
    }

    pub(super) fn restart(&mut self, since: Option<Instant>) {
        self.since = since;
        if std::mem::take(&mut self.is_stuck) {
            self.compartment.stuck.fetch_sub(1, Relaxed);
        }
    }
}

impl TaskRuntime {
    /// Starts a runtime. A crash of one of its tasks is attributed to `owner`, if there is one.
    pub(super) fn new(cores: usize, owner: Weak<Compartment>) -> io::Result<Self> {
        let on_start = move || match owner.upgrade() {
            Some(owner) => {
                let worker = owner.threads.adopt();
                worker.demote(TASK_NICE);
                *worker.call() = Some(RunningCall::new(owner, &[], None, Duration::MAX));
            }
            None => Worker::current().demote(TASK_NICE),
        };
        let runtime = runtime::Builder::new_multi_thread()
            .thread_name("service-tasks")
            .thread_stack_size(stack::ALLOCATED_BYTES)
            .worker_threads(cores.clamp(1, TASK_THREADS_MAX))
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .on_thread_start(on_start)
            .on_thread_stop(release)
            .enable_all()
            .build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Mutex::new(Some(runtime)) })
    }

    fn close(&self) {
        let runtime = self.runtime.lock().take();
        runtime.into_iter().for_each(Runtime::shutdown_background);
    }
}

impl Drop for TaskRuntime {
    fn drop(&mut self) {
        self.close();
    }
}
