//! Suspends a thread whose user code has crashed, so that the process survives.
//!
//! The thread never leaves its signal handler. Nothing is unwound or freed, so to the rest of the
//! process it is a thread that is no longer scheduled. Ending the process instead would lose the
//! majority whenever several leaders run into the same bug at once.
//!
//! The thread keeps its locks. [`super::stack`] keeps overflows out of the code that takes the
//! node's locks. If the node still cannot report the crash in time, the thread ends the process.
//!
//! The handlers must not allocate, and may call only async-signal-safe functions.

use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::sleep;
use std::time::Duration;
use std::{mem, ptr};

use super::stack;
use super::threads::{Worker, with_worker};

const SIGNALS: [c_int; 6] =
    [libc::SIGSEGV, libc::SIGBUS, libc::SIGABRT, libc::SIGILL, libc::SIGFPE, libc::SIGTRAP];
/// The interval at which a crashed thread checks for the node's progress.
const PAUSE: Duration = Duration::from_millis(10);
/// The number of pauses after which the node counts as deadlocked. Unlike a deadline, a count does
/// not expire while the whole process is stopped.
const PAUSES_MAX: usize = 2_000;
/// The time that the node gets to fail or park a call that ends the process.
const EXIT_DELAY: Duration = Duration::from_secs(1);
const SIGNAL_STACK_BYTES: usize = 128 << 10;

/// The earlier handler of each of [`SIGNALS`].
static PREVIOUS: OnceLock<[libc::sigaction; SIGNALS.len()]> = OnceLock::new();

type Handler = extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void);

/// The kind of a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Cause {
    StackOverflow = 1,
    InvalidAccess,
    Abort,
    Exit,
    Other,
}

impl Cause {
    pub(super) const ALL: [Self; 5] =
        [Self::StackOverflow, Self::InvalidAccess, Self::Abort, Self::Exit, Self::Other];

    /// The name that is shown and stored.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::StackOverflow => "stack overflow",
            Self::InvalidAccess => "segmentation fault",
            Self::Abort => "abort",
            Self::Exit => "exit",
            Self::Other => "fatal signal",
        }
    }

    pub(super) fn parse(name: &[u8]) -> Self {
        Self::ALL.into_iter().find(|it| it.name().as_bytes() == name).unwrap_or(Self::Other)
    }
}

/// Installs the handlers, once per process. Crashes outside user code keep their usual effect.
pub(super) fn install_handlers() {
    // SAFETY: All zeros is a valid `sigaction`, and both handlers have the expected signatures.
    PREVIOUS.get_or_init(|| unsafe {
        libc::atexit(on_exit);
        SIGNALS.map(|signal| {
            let [mut action, mut previous]: [libc::sigaction; 2] = mem::zeroed();
            action.sa_sigaction = on_signal as Handler as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK | libc::SA_NODEFER;
            libc::sigaction(signal, &raw const action, &raw mut previous);
            previous
        })
    });
}

/// The stack on which a thread's handlers run. The standard library's is only a few kilobytes.
struct SignalStack(Vec<u8>);

impl SignalStack {
    fn set(&mut self, ss_flags: c_int) {
        let (ss_sp, ss_size) = (self.0.as_mut_ptr().cast(), self.0.capacity());
        // SAFETY: The buffer has no other use, and `drop` disables it before it is freed.
        unsafe { libc::sigaltstack(&libc::stack_t { ss_sp, ss_flags, ss_size }, ptr::null_mut()) };
    }
}

impl Drop for SignalStack {
    fn drop(&mut self) {
        self.set(libc::SS_DISABLE);
    }
}

pub(super) fn install_signal_stack() {
    thread_local! {
        static STACK: SignalStack = {
            let mut stack = SignalStack(Vec::with_capacity(SIGNAL_STACK_BYTES));
            stack.set(0);
            stack
        };
    }
    STACK.with(|_| ());
}

extern "C" fn on_signal(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    suspend(match signal {
        // SAFETY: The kernel passes valid information, which has an address for these signals.
        libc::SIGSEGV | libc::SIGBUS => {
            match stack::is_overflow(unsafe { (*info).si_addr() }.addr()) {
                true => Cause::StackOverflow,
                false => Cause::InvalidAccess,
            }
        }
        libc::SIGABRT => Cause::Abort,
        _ => Cause::Other,
    });
    let mut previous = SIGNALS.iter().zip(PREVIOUS.get().into_iter().flatten());
    let previous = previous.find(|(it, _)| **it == signal).map(|(_, action)| action);
    // SAFETY: With `SA_SIGINFO`, the field is a function with this signature. Otherwise the earlier
    // disposition is restored, and receives the signal.
    unsafe {
        match previous {
            Some(action)
                if action.sa_flags & libc::SA_SIGINFO != 0
                    && action.sa_sigaction > libc::SIG_IGN =>
            {
                mem::transmute::<usize, Handler>(action.sa_sigaction)(signal, info, context);
            }
            _ => {
                libc::signal(signal, previous.map_or(libc::SIG_DFL, |action| action.sa_sigaction));
                libc::raise(signal);
            }
        }
    }
}

/// An exit cannot be undone, because other exit handlers have run. It is delayed until the cluster
/// knows its cause, so that a retry does not end the next leader too.
extern "C" fn on_exit() {
    if with_worker(|worker| report(worker, Cause::Exit)) == Some(true) {
        sleep(EXIT_DELAY);
    }
}

/// Suspends the current thread for good. Returns only if the thread is not running user code.
#[cold]
pub(super) fn suspend(cause: Cause) {
    if with_worker(|worker| report(worker, cause)) == Some(true) {
        loop {
            sleep(Duration::from_secs(86_400));
        }
    }
}

/// Disables the running method, and waits until the supervisor has reported the crash. Returns
/// `false` if no method is running.
fn report(worker: &Worker, cause: Cause) -> bool {
    let Some(mut running) = wait_for(|| worker.call.try_lock().ok()) else { return false };
    let Some(call) = running.as_mut() else { return false };
    call.restart(None);
    let call = call.clone();
    drop(running);
    call.compartment.crashed.fetch_add(1, Relaxed);
    call.compartment.switch.trip(cause, call.key());
    worker.call().iter_mut().for_each(|call| call.crash = Some(cause));
    if wait_for(|| worker.is_reported.load(Relaxed).then_some(())).is_none() {
        let (service, method) = call.compartment.name();
        // SAFETY: Each pointer is valid for its length, and the default disposition is always
        // valid.
        unsafe {
            for text in [service, "/", method, " has crashed the node: ", cause.name(), "\n"] {
                libc::write(libc::STDERR_FILENO, text.as_ptr().cast(), text.len());
            }
            libc::signal(libc::SIGABRT, libc::SIG_DFL);
        }
        std::process::abort();
    }
    true
}

fn wait_for<T>(mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    (0..PAUSES_MAX).find_map(|_| {
        attempt().or_else(|| {
            sleep(PAUSE);
            None
        })
    })
}
