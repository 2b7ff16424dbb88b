//! Watches the threads of user code: names slow and crashed calls, and demotes threads that spin.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use breccia_node::Node;
use breccia_ring::key::shown;
use tokio::time::sleep;

use super::Isolation;
use super::compartment::Kind;
use super::threads::{RunningCall, Threads, Worker};
use crate::limits::{LOST_THREADS_FOR_EACH, LOST_THREADS_MIN};
use crate::registry::Registry;

/// The interval between checks of the threads. A call that runs for longer is slow.
pub(super) const CHECKED_EVERY: Duration = Duration::from_millis(100);
/// The run time at which a call is logged, unless its kind of method is expected to take long.
const LOGGED_AFTER: Duration = Duration::from_secs(1);
/// The minimum interval between two such messages about one method.
const LOGGED_EVERY: Duration = Duration::from_secs(60);
/// The nice value of the lowest priority.
const LOWEST_NICE: i32 = 19;

/// What the supervisor remembers about a method.
#[derive(Default)]
struct Observations {
    logged: Option<Instant>,
    /// The method's slow threads that compete for a CPU, in the current check.
    spinning: usize,
}

/// Stops the runtimes of user code when the supervisor ends, even if it is canceled.
struct Shutdown<'s>(&'s Isolation, &'s Threads);

impl Drop for Shutdown<'_> {
    fn drop(&mut self) {
        self.0.all().for_each(|compartment| drop(compartment.runtime.lock().take()));
        self.1.close();
    }
}

/// Supervises a node's threads until the node closes.
pub(super) async fn run(
    registry: Arc<Registry>,
    threads: Arc<Threads>,
    node: impl Fn() -> Option<Node> + Sync,
) {
    let isolation = &registry.isolation;
    let _shutdown = Shutdown(isolation, &threads);
    let checking = async {
        let mut methods = BTreeMap::new();
        while node().map(|node| check_health(isolation, &threads, &node)).is_some() {
            check_threads(&threads, &mut methods);
            sleep(CHECKED_EVERY).await;
        }
    };
    // Reporting waits for the cluster, which must not delay the checks.
    let reporting = async {
        loop {
            if let Some(node) = node() {
                report_crashes(isolation, &threads, &node).await;
            }
            sleep(CHECKED_EVERY).await;
        }
    };
    tokio::select! {
        () = checking => {}
        () = reporting => {}
    }
}

fn check_health(isolation: &Isolation, threads: &Threads, node: &Node) {
    let lost: usize = isolation.all().map(|compartment| compartment.threads_lost()).sum();
    let lost_max = threads.cores.saturating_mul(LOST_THREADS_FOR_EACH).max(LOST_THREADS_MIN);
    if lost >= lost_max && node.reports().task_failure().is_none() {
        let cause = format!("has lost {lost} threads to methods that are stuck or have crashed");
        node.reports().task_monitor().record("service-supervisor", &cause);
    }
}

fn check_threads(threads: &Threads, methods: &mut BTreeMap<(&'static str, String), Observations>) {
    methods.values_mut().for_each(|seen| seen.spinning = 0);
    for worker in threads.workers() {
        // A demoted thread can hold its lock for long, and the node must not wait for it.
        let call = worker.call.try_lock().ok().and_then(|call| call.clone());
        if let Some(call) = call.filter(|call| call.run_time() >= CHECKED_EVERY) {
            let name = (call.compartment.service, call.compartment.method.clone());
            check_slow_call(&worker, &call, methods.entry(name).or_default());
        }
    }
}

fn check_slow_call(worker: &Worker, call: &RunningCall, seen: &mut Observations) {
    let (compartment, run_time) = (&call.compartment, call.run_time());
    let is_stuck = run_time >= call.stuck_after;
    let is_spinning = worker.competes_for_cpu();
    seen.spinning += usize::from(is_spinning);
    {
        let Ok(mut current) = worker.call.try_lock() else { return };
        let Some(current) = current.as_mut().filter(|it| it.since == call.since) else { return };
        // A method may compute on every core at the normal priority, as a long reduction does.
        if is_spinning && (is_stuck || seen.spinning > compartment.threads.cores) {
            worker.demote(LOWEST_NICE);
        }
        if is_stuck && !std::mem::replace(&mut current.is_stuck, true) {
            compartment.stuck.fetch_add(1, Relaxed);
        }
    }
    let ((service, method), key) = (compartment.name(), shown(call.key()));
    if is_stuck && !call.is_stuck {
        tracing::error!(%service, %method, %key, ?run_time, "a call is stuck");
    } else if !is_stuck
        && run_time >= LOGGED_AFTER
        && matches!(compartment.kind, Kind::Write | Kind::Read | Kind::Async)
        && seen.logged.is_none_or(|logged| logged.elapsed() >= LOGGED_EVERY)
    {
        seen.logged = Some(Instant::now());
        tracing::warn!(%service, %method, %key, ?run_time, "a call is blocking its thread");
    }
}

async fn report_crashes(isolation: &Isolation, threads: &Threads, node: &Node) {
    let mut crashed = Vec::new();
    for worker in threads.workers().into_iter().filter(|it| !it.is_reported.load(Relaxed)) {
        let call = worker.call.try_lock().ok().and_then(|call| call.clone());
        let Some((cause, call)) = call.and_then(|call| Some((call.crash?, call))) else { continue };
        let ((service, method), key) = (call.compartment.name(), shown(call.key()));
        tracing::error!(
            %service, %method, %key, cause = cause.name(),
            "a call has crashed, so its method is disabled: see `breccia doctor`"
        );
        if call.is_task() {
            // The runtime has lost a worker, so the next call starts a new one.
            drop(call.compartment.runtime.lock().take());
        }
        call.compartment.streams.add_one();
        crashed.push(worker);
    }
    isolation.exchange_crashes(node).await;
    crashed.iter().for_each(|worker| worker.is_reported.store(true, Relaxed));
}
