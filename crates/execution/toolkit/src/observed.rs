//! Makes a run of a user's function visible, in the metrics of its method and under its trace.

use std::sync::Arc;
use std::time::Instant;

use breccia_types::Trace;
use tracing::{Instrument, Span};

use crate::calls::Calls;
use crate::metrics::{Attempted, MethodCounters};
use crate::registry::Registry;
use crate::wire::Answer;

tokio::task_local! {
    static TRACE: Option<Trace>;
}

/// Returns the trace context of the call that the current function is serving: the `traceparent`
/// of the client's request that caused the call. Threads and tasks that the function starts do not
/// inherit it.
///
/// ```
/// let header = breccia_toolkit::trace().map(|trace| ("traceparent", trace.to_string()));
/// assert_eq!(header, None);
/// ```
#[must_use]
pub fn trace() -> Option<Trace> {
    TRACE.try_with(|trace| *trace).ok().flatten()
}

/// A run of a function that has not started yet.
pub(crate) struct Observed {
    /// Absent for an unknown method, so that callers cannot create metrics.
    counters: Option<Arc<MethodCounters>>,
    trace: Option<Trace>,
    span: Span,
}

/// The result of a function.
pub(crate) trait Ended {
    fn outcome(&self) -> Attempted;
}

/// Counts a run when it is dropped, so that a canceled run counts as a failure.
struct Run {
    counters: Option<Arc<MethodCounters>>,
    begun: Instant,
    outcome: Attempted,
}

impl Calls {
    /// Returns a handle whose calls belong to a trace.
    #[must_use]
    pub fn traced(&self, trace: Trace) -> Self {
        let mut calls = self.clone();
        calls.trace = Some(trace);
        calls
    }
}

impl Registry {
    pub(crate) fn observe(
        &self,
        (service, method): (&str, &str),
        trace: Option<Trace>,
    ) -> Observed {
        // The span has the highest level, so that any event that is logged has its fields.
        let span = trace.map_or_else(Span::none, |trace| {
            let trace_id = trace.id();
            tracing::error_span!(target: "breccia_call", "call", %service, %method, %trace_id)
        });
        Observed { counters: self.method_counters((service, method)).cloned(), trace, span }
    }
}

impl Observed {
    pub(crate) fn run<T: Ended>(self, function: impl FnOnce() -> T) -> T {
        let run = Run::begin(self.counters);
        self.span.in_scope(|| run.end(TRACE.sync_scope(self.trace, function)))
    }

    pub(crate) async fn run_async<T: Ended>(self, function: impl Future<Output = T>) -> T {
        let run = Run::begin(self.counters);
        let result = TRACE.scope(self.trace, function).instrument(self.span.clone()).await;
        self.span.in_scope(|| run.end(result))
    }
}

impl Run {
    fn begin(counters: Option<Arc<MethodCounters>>) -> Self {
        Self { counters, begun: Instant::now(), outcome: Attempted::Failed }
    }

    fn end<T: Ended>(mut self, result: T) -> T {
        self.outcome = result.outcome();
        if let Some(counters) = &self.counters {
            tracing::debug!(
                method = counters.method,
                outcome = ?self.outcome,
                took = ?self.begun.elapsed(),
                "a function has run"
            );
        }
        result
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        if let Some(counters) = &self.counters {
            counters.ran(self.outcome, self.begun.elapsed());
        }
    }
}

impl Ended for Answer {
    fn outcome(&self) -> Attempted {
        match self {
            Self::Reply(_) => Attempted::Succeeded,
            Self::Refused(_) => Attempted::Rejected,
            Self::Failed(_) => Attempted::Failed,
        }
    }
}

impl<T, E> Ended for Result<T, E> {
    fn outcome(&self) -> Attempted {
        if self.is_ok() { Attempted::Succeeded } else { Attempted::Rejected }
    }
}
