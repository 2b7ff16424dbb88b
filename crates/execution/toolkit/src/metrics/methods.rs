//! A node's counters for each method.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use breccia_shard::commit::pending::PendingCall;

use crate::calls::Calls;
use crate::registry::Registry;

/// The upper bounds of the buckets of run times, in seconds.
const BUCKETS: [f64; 8] = [0.0001, 0.001, 0.01, 0.1, 1.0, 10.0, 60.0, f64::MAX];

/// The counters of one method on a node, since the node started.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct MethodMetrics {
    /// The full name of the service.
    pub service: &'static str,
    /// The current name of the method.
    pub method: &'static str,
    /// The runs of the method's function. Any error that it returns counts as `rejected`, and a
    /// panic or a cancellation as `failed`.
    pub runs: AttemptMetrics,
    /// The total time of those runs.
    pub run_time: Duration,
    /// The upper bound of each bucket of run times in seconds, and the number of runs above the
    /// previous bound and up to this one. The last bound is `f64::MAX`.
    pub run_time_buckets: Vec<(f64, u64)>,
    /// The attempts of sends, timers and effects that call the method, counted by their senders.
    pub attempts: AttemptMetrics,
}

/// Numbers of attempts by outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct AttemptMetrics {
    /// The number that succeeded.
    pub succeeded: u64,
    /// The number that the function rejected.
    pub rejected: u64,
    /// The number that failed.
    pub failed: u64,
}

/// The outcome of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempted {
    Succeeded,
    Rejected,
    Failed,
}

/// The counters by service and method.
pub(super) type Methods = BTreeMap<&'static str, BTreeMap<&'static str, Arc<MethodCounters>>>;

/// The live counters behind [`MethodMetrics`].
#[derive(Default)]
pub(crate) struct MethodCounters {
    service: &'static str,
    pub(crate) method: &'static str,
    runs: Outcomes,
    run_nanos: AtomicU64,
    buckets: [AtomicU64; BUCKETS.len()],
    attempts: Outcomes,
}

#[derive(Default)]
struct Outcomes([AtomicU64; 3]);

impl Calls {
    /// The node's counters for each method, ordered by service and method.
    #[must_use]
    pub fn method_metrics(&self) -> Vec<MethodMetrics> {
        let services = self.registry().all_method_counters().values();
        services.flat_map(BTreeMap::values).map(|counters| counters.read()).collect()
    }
}

impl Registry {
    /// Counts an attempt of a send, a timer or an effect.
    pub(crate) fn count_attempt(&self, call: &PendingCall, outcome: Attempted) {
        let target = &call.envelope.target;
        if let Some(counters) = self.method_counters((&target.service, &target.method)) {
            counters.attempts.add(outcome);
        }
    }

    /// The counters of a method, by its current or former name.
    pub(crate) fn method_counters(
        &self,
        (service, method): (&str, &str),
    ) -> Option<&Arc<MethodCounters>> {
        let methods = self.all_method_counters().get(service)?;
        methods.get(method).or_else(|| methods.get(self.services.get(service)?.successor(method)?))
    }

    fn all_method_counters(&self) -> &Methods {
        self.counters.methods.get_or_init(|| {
            let mut all = Methods::new();
            for (&service, known) in &self.services {
                for method in known.methods() {
                    let counters = MethodCounters { service, method, ..MethodCounters::default() };
                    all.entry(service).or_default().insert(method, Arc::new(counters));
                }
            }
            all
        })
    }
}

impl MethodCounters {
    pub(crate) fn ran(&self, outcome: Attempted, took: Duration) {
        self.runs.add(outcome);
        let nanos = u64::try_from(took.as_nanos()).unwrap_or_default();
        self.run_nanos.fetch_add(nanos, Ordering::Relaxed);
        let seconds = took.as_secs_f64();
        if let Some(bucket) = self.buckets.get(BUCKETS.partition_point(|bound| *bound < seconds)) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn read(&self) -> MethodMetrics {
        let counts = self.buckets.iter().map(|count| count.load(Ordering::Relaxed));
        MethodMetrics {
            service: self.service,
            method: self.method,
            runs: self.runs.read(),
            run_time: Duration::from_nanos(self.run_nanos.load(Ordering::Relaxed)),
            run_time_buckets: BUCKETS.into_iter().zip(counts).collect(),
            attempts: self.attempts.read(),
        }
    }
}

impl Outcomes {
    fn add(&self, outcome: Attempted) {
        if let Some(count) = self.0.get(outcome as usize) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn read(&self) -> AttemptMetrics {
        let [succeeded, rejected, failed] = self.0.each_ref().map(|it| it.load(Ordering::Relaxed));
        AttemptMetrics { succeeded, rejected, failed }
    }
}
