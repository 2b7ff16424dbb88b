//! Parses the reduction requests of gRPC and REST, runs them, and reports their progress.

use std::sync::Arc;
use std::time::Duration;

use breccia_monoid::Monoid;
use breccia_node::{Named, Reduction};
use breccia_resources::memory::Reservation;
use breccia_types::limits::{REDUCE_PROGRESS_INTERVAL, REQUEST_DEADLINE_DEFAULT};
use breccia_types::reduce::{Aggregate, Input, Meter, Progress, Scope};
use breccia_types::{RequestError, Table, TableKind};
use bytes::Bytes;
use futures::stream::{Stream, unfold};
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::admission::ReductionPermit;
use super::app::App;
use super::deadline::Deadline;

/// The node reserves a tenth of the client's time, but at most this much, to respond with the
/// result that it has.
const MARGIN_MAX: Duration = Duration::from_millis(500);

/// A client's request for a reduction.
#[derive(Debug, Clone)]
pub(crate) struct ReductionRequest {
    pub(crate) table: String,
    pub(crate) by: Reducer,
    pub(crate) scope: Scope,
}

/// The aggregate or function that reduces the rows.
#[derive(Debug, Clone)]
pub(crate) enum Reducer {
    Aggregate(Aggregate),
    #[cfg(feature = "functions")]
    Function {
        name: String,
        arg: Bytes,
    },
}

impl Reducer {
    /// Whether the state can grow with the number of rows, rather than being a number or a sketch.
    const fn has_large_state(&self, table: &Table) -> bool {
        match self {
            Self::Aggregate(Aggregate::Operands { monoid, .. }) => matches!(monoid, Monoid::Bitmap),
            Self::Aggregate(Aggregate::Merge) => {
                matches!(table.options.kind, TableKind::Monoid(Monoid::Bitmap))
            }
            Self::Aggregate(_) => false,
            #[cfg(feature = "functions")]
            Self::Function { .. } => true,
        }
    }
}

/// The prefix that marks a reduction as a call to a function.
#[cfg(feature = "functions")]
const FUNCTION: &str = "fn:";

/// Parses the name, input and argument of a reduction.
pub(crate) fn by(name: &str, input: Option<Input>, arg: Bytes) -> Result<Reducer, RequestError> {
    let refuse = |argument, reason: &str| {
        Err(RequestError::InvalidArgument { argument, reason: reason.to_owned() })
    };
    #[cfg(feature = "functions")]
    if let Some(name) = name.strip_prefix(FUNCTION) {
        return match input {
            None => Ok(Reducer::Function { name: name.to_owned(), arg }),
            Some(_) => refuse("input", "a function reads whole rows and takes no input"),
        };
    }
    match arg.is_empty() {
        true => aggregate(name, input).map(Reducer::Aggregate),
        false => refuse("argument", "only a function (fn:NAME) takes an argument"),
    }
}

/// Parses a built-in reduction: `count`, `merge`, or a monoid over an input.
fn aggregate(name: &str, input: Option<Input>) -> Result<Aggregate, RequestError> {
    let refuse = |argument, reason: String| RequestError::InvalidArgument { argument, reason };
    match (name, input) {
        ("count", None) => Ok(Aggregate::Count),
        ("merge", None) => Ok(Aggregate::Merge),
        ("merge", Some(_)) => Err(refuse(
            "input",
            "merge combines a monoid table's states and takes no input".to_owned(),
        )),
        (monoid, input) => {
            let monoid = monoid.parse().map_err(|error| {
                refuse("reduction", format!("{error}; a monoid table also supports merge"))
            })?;
            let missing = || {
                let reason =
                    format!("{name} needs an input; specify a field, the key or the value");
                refuse("input", reason)
            };
            Ok(Aggregate::Operands { monoid, input: input.ok_or_else(missing)? })
        }
    }
}

/// Parses a field path as the input of a reduction.
pub(crate) fn field(path: &str) -> Result<Input, RequestError> {
    path.parse().map(Input::Field).map_err(|error: breccia_types::reduce::FieldPathError| {
        RequestError::InvalidArgument { argument: "field", reason: error.to_string() }
    })
}

/// How long a reduction may take so that its result reaches the client before the deadline.
pub(crate) fn within(deadline: Deadline) -> Duration {
    let left = deadline.time_left().unwrap_or(REQUEST_DEADLINE_DEFAULT);
    left.saturating_sub((left / 10).min(MARGIN_MAX))
}

/// An event that is sent to the client of a reduction.
pub(crate) enum Event {
    Progress(Progress),
    End(Reduction),
}

/// Runs a reduction and reports its progress from time to time; the last event is its result.
/// Dropping the stream stops the reduction on all nodes.
///
/// The reduction runs in a task of its own, so a client that does not read cannot keep the permit.
/// `memory` covers the result until the client takes it.
pub(crate) fn run(
    app: App,
    asked: ReductionRequest,
    permit: ReductionPermit,
    memory: Reservation,
) -> impl Stream<Item = Result<Event, RequestError>> + Send {
    let meter = Arc::new(Meter::default());
    let reducing = reduce(app, asked, Arc::clone(&meter), permit);
    let running = AbortOnDropHandle::new(tokio::spawn(async move {
        let result = reducing.await?;
        memory.set(result.partial.as_ref().map_or(0, Bytes::len) + result.presented.len());
        Ok((result, memory))
    }));
    let mut ticks = interval(REDUCE_PROGRESS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    unfold(Some(RunningReduction { running, ticks, meter }), |running| async {
        let mut running = running?;
        match running.next().await {
            Ok(Event::Progress(progress)) => Some((Ok(Event::Progress(progress)), Some(running))),
            end => Some((end, None)),
        }
    })
}

/// Runs a reduction to completion.
pub(crate) async fn reduce(
    app: App,
    asked: ReductionRequest,
    meter: Arc<Meter>,
    _permit: ReductionPermit,
) -> Result<Reduction, RequestError> {
    let (app, asked, meter) = (&app, &asked, &meter);
    let reduced = app.node.on_table(&asked.table, async |on: Named| {
        let _turn = if asked.by.has_large_state(&on.table) {
            let turn = timeout(asked.scope.within, app.admission.large_reductions.acquire()).await;
            turn.or(Err(RequestError::DeadlineExceeded))?.ok()
        } else {
            None
        };
        match &asked.by {
            Reducer::Aggregate(aggregate) => {
                app.node.reduce(&on.table, aggregate, &asked.scope, meter).await
            }
            #[cfg(feature = "functions")]
            Reducer::Function { name, arg } => {
                app.functions.reduce(&on.table, (name, arg.clone()), &asked.scope, meter).await
            }
        }
    });
    reduced.await
}

struct RunningReduction {
    running: AbortOnDropHandle<Result<(Reduction, Reservation), RequestError>>,
    ticks: Interval,
    meter: Arc<Meter>,
}

impl RunningReduction {
    async fn next(&mut self) -> Result<Event, RequestError> {
        tokio::select! {
            end = &mut self.running => end.map_err(RequestError::internal)?.map(|(result, _)| Event::End(result)),
            _ = self.ticks.tick() => Ok(Event::Progress(self.meter.progress())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_monoid_needs_an_input_and_merge_takes_none() {
        assert_eq!(aggregate("count", None), Ok(Aggregate::Count));
        assert_eq!(aggregate("merge", None), Ok(Aggregate::Merge));
        let delay = || Some(field("delay").expect("a path"));
        for name in ["count", "sum:f64", "top:5", "hll"] {
            assert!(aggregate(name, delay()).is_ok(), "{name}");
        }
        for (name, input) in [("merge", delay()), ("sum:f64", None), ("avg", delay()), ("", None)] {
            let refused = aggregate(name, input).expect_err(name);
            assert_eq!(refused.code(), "invalid-argument");
        }
        assert!(field("a..b").is_err());
    }
}
