//! Reduce methods, which run on every shard and whose partial results are combined on the way back.

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use breccia_shard::DroppedTables;
use breccia_shard::executor::Executor;
use breccia_shard::reduce::{AnyReduce, ReduceError, Reductions, Rows};
use breccia_types::limits::REDUCE_STATE_BYTES_MAX;
use breccia_types::{ReductionId, RequestError};
use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Code, Status};

use crate::calls::Calls;
use crate::limits::READ_TIME_MAX;
use crate::reads::caught;
use crate::registry::{Method, Registry};
use crate::snapshot::Snapshot;
use crate::view::{Failure, Scope};
use crate::wire::{Answer, Call};

/// The id of this reduction.
pub(crate) const REDUCTION_ID: ReductionId = ReductionId::new(6);

/// The start of the details of the error with which a shard reports an incomplete index. The name
/// of the index follows.
const INCOMPLETE: &[u8] = b"breccia.incomplete-index:";
/// What a caller is told about a build that cannot get past a row.
const PROBLEM: &str = "a row cannot be indexed (see `breccia doctor`)";
/// The intervals between checks of an incomplete index.
const INDEX_CHECKS: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(10))
    .with_max_delay(Duration::from_millis(250))
    .without_max_times();
/// The most time before its deadline at which a call stops waiting, so that its caller receives the
/// progress and not a timeout.
const REPORTED_BEFORE_MAX: Duration = Duration::from_millis(500);

impl Calls {
    /// Runs a reduce call. If its function needs an incomplete index, waits for the index and runs
    /// the call again. Near the deadline, the call is rejected with the progress of the index.
    pub(crate) async fn when_indexed<F: Future<Output = Result<Bytes, RequestError>>>(
        &self,
        deadline: Instant,
        reduce: impl Fn() -> F,
    ) -> Result<Bytes, RequestError> {
        let left = || deadline.saturating_duration_since(Instant::now());
        let until = deadline - REPORTED_BEFORE_MAX.min(left() / 5);
        let mut pauses = INDEX_CHECKS.build();
        loop {
            let answer = reduce().await?;
            let Some(index) = incomplete_index(&answer) else { return Ok(answer) };
            let mut report = format!("the index {index:?} is incomplete");
            for pause in pauses.by_ref() {
                sleep_until(until.min(Instant::now() + pause)).await;
                let all = timeout_at(until, self.node().services().index_progress(left())).await;
                let mut progress = all.into_iter().flatten().find(|it| it.index == index);
                if let Some(progress) = &mut progress {
                    // The problem names a row, which the caller may not be permitted to read.
                    progress.problem = progress.problem.take().map(|_| PROBLEM.to_owned());
                    report = progress.to_string();
                }
                if Instant::now() >= until {
                    let status = Status::unavailable(format!("{report}; retry later"));
                    return Ok(Answer::Refused(status).encode());
                }
                if progress.is_none_or(|progress| progress.is_readable) {
                    break;
                }
            }
        }
    }
}

/// The name of the index, if the answer reports an incomplete one.
fn incomplete_index(answer: &Bytes) -> Option<String> {
    let Ok(Answer::Refused(status)) = Answer::decode(answer.clone()) else { return None };
    Some(String::from_utf8_lossy(status.details().strip_prefix(INCOMPLETE)?).into_owned())
}

fn incomplete(index: &str) -> Answer {
    let (message, details) = (format!("the index {index:?} is incomplete"), index.as_bytes());
    let details = [INCOMPLETE, details].concat().into();
    Answer::Refused(Status::with_details(Code::Unavailable, message, details))
}

/// Adds the reduction for services to `reductions`.
pub(crate) fn with_services(reductions: Reductions, registry: Arc<Registry>) -> Reductions {
    reductions.with_decoder(REDUCTION_ID, move |request| {
        Ok(Box::new(ByService { call: Call::decode(request)?, registry: Arc::clone(&registry) }))
    })
}

/// A call to a reduce method. Its partial results are encoded as [`Answer`]s, so that an error on
/// one shard becomes the error of the whole call.
struct ByService {
    call: Call,
    registry: Arc<Registry>,
}

impl ByService {
    fn with<T>(&self, use_it: impl FnOnce(Method<'_>) -> T) -> Result<T, ReduceError> {
        let opened = self.registry.opened(&self.call.service);
        let method = opened.and_then(|opened| opened.method(&self.call.method));
        self.call.by.run(|| method.map(use_it)).ok_or_else(|| {
            let Call { service, method, .. } = &self.call;
            let reason =
                format!("a node does not have the method {service}/{method}, or is still starting");
            let shard = breccia_types::ShardId::default();
            ReduceError::Stated(RequestError::ShardUnavailable { shard, reason })
        })
    }
}

fn misfit() -> Answer {
    Answer::Failed("the method is not a reduce method".to_owned())
}

fn bounded(answer: &Answer) -> Result<Bytes, ReduceError> {
    let encoded = answer.encode();
    match encoded.len() <= REDUCE_STATE_BYTES_MAX {
        true => Ok(encoded),
        false => Err(ReduceError::TooLarge { bytes: encoded.len() }),
    }
}

impl AnyReduce for ByService {
    fn name(&self) -> &'static str {
        "service"
    }

    /// User code may block.
    fn combines_at_once(&self) -> bool {
        false
    }

    fn executor(&self) -> Option<Executor> {
        let Call { service, method, .. } = &self.call;
        // The router enforces the deadline of the reduction.
        Some(self.registry.executor(service.clone(), method.clone(), Duration::MAX))
    }

    fn partial_bytes(&self, rows: &mut Rows<'_>) -> Result<Bytes, ReduceError> {
        let (shard, now) = rows.shard();
        let shard = (shard, DroppedTables::read(shard)?);
        let view = Snapshot::new(shard, now, Scope::Shard).until(rows.stop());
        let (Self { call, registry }, deadline) = (self, Instant::from_std(rows.stop().deadline));
        let stuck_after = READ_TIME_MAX.max(deadline - Instant::now());
        let observed = registry.observe((&call.service, &call.method), call.trace);
        let answer = self.with(|method| match method {
            Method::Reduce { run, .. } => {
                registry.isolation.run_read(call, &[], stuck_after, || {
                    observed.run(|| caught(|| run(&view, call.request.clone())))
                })
            }
            _ => misfit(),
        })?;
        let answer = view.incomplete_index().map_or(answer, incomplete);
        match view.into_failure() {
            None => bounded(&answer),
            Some(Failure::Store(error)) => Err(error.into()),
            Some(Failure::Dropped(id)) => {
                Err(ReduceError::Stated(RequestError::TableDropped { id }))
            }
            Some(Failure::Misuse(reason)) => bounded(&Answer::Failed(reason)),
            Some(Failure::GivenUp) => Err(ReduceError::Stopped),
        }
    }

    fn combine_bytes(&self, left: Bytes, right: Bytes) -> Result<Bytes, ReduceError> {
        match (Answer::decode(left)?, Answer::decode(right)?) {
            (Answer::Reply(left), Answer::Reply(right)) => {
                let joined = self.with(|method| match method {
                    Method::Reduce { join, .. } => {
                        let joining = || caught(|| join(left, right));
                        self.registry.isolation.run_read(&self.call, &[], READ_TIME_MAX, joining)
                    }
                    _ => misfit(),
                })?;
                bounded(&joined)
            }
            (error @ (Answer::Refused(_) | Answer::Failed(_)), _) | (_, error) => bounded(&error),
        }
    }

    fn present_bytes(&self, _whole: Bytes) -> Result<String, ReduceError> {
        Ok("null".to_owned())
    }
}
