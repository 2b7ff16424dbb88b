//! Delegates a branch of a reduction to another node.

use std::time::Duration;

use breccia_transport::{Lane, Open, TransportError};
use breccia_types::RequestError;
use breccia_types::limits::REDUCE_PROGRESS_INTERVAL;
use breccia_types::reduce::{Meter, Progress};
use tokio::time::{Instant, timeout, timeout_at};

use super::gathered::{Gathered, Missed};
use super::plan::Branch;
use super::wire::{Message, Request};
use super::{METHOD, ReducerState, Work, late};
use crate::backoff::without_margin;

/// The longest time that a node may be silent. Nodes report their progress far more often.
const SILENCE_MAX: Duration = Duration::from_secs(4);

const _: () = assert!(SILENCE_MAX.as_millis() > 10 * REDUCE_PROGRESS_INTERVAL.as_millis());

/// Why a branch returned no result.
enum BranchFailure {
    /// The branch's first node was unreachable, or contact with it was lost.
    Contact(String),
    /// The reduction failed permanently.
    Failed(RequestError),
}

impl ReducerState {
    /// Returns the result of a branch. If its first node is lost, the whole branch is lost,
    /// including the shards of other nodes that may already have responded.
    pub(super) async fn ask(&self, branch: Branch, work: &Work) -> Result<Gathered, RequestError> {
        let mut told = ReportedProgress { meter: &work.meter, progress: Progress::default() };
        let heard = timeout_at(work.deadline, self.hear(&branch, work, &mut told)).await;
        let reason = match heard {
            Ok(Ok(gathered)) if gathered.answers(branch.shards()) => {
                told.is_for_good();
                return Ok(gathered);
            }
            Ok(Ok(_)) => {
                format!(
                    "the response from {} does not match the requested shards",
                    branch.head.node
                )
            }
            Ok(Err(BranchFailure::Failed(error))) => return Err(error),
            Ok(Err(BranchFailure::Contact(reason))) => reason,
            Err(_) => late(),
        };
        tracing::debug!(node = %branch.head.node, reason, "lost a branch of a reduction");
        let head = branch.head.shards.len();
        let missed = branch.shards().enumerate().map(|(at, shard)| Missed {
            shard,
            // The other nodes of the branch might have responded, so they do not count as tried.
            asked: (at < head).then_some(branch.head.node),
            leader: None,
            reason: reason.clone(),
        });
        Ok(Gathered::none(missed.collect()))
    }

    async fn hear(
        &self,
        branch: &Branch,
        work: &Work,
        told: &mut ReportedProgress<'_>,
    ) -> Result<Gathered, BranchFailure> {
        let (router, node) = (&self.router.0, branch.head.node);
        let left = work.deadline.saturating_duration_since(Instant::now());
        let request = Request {
            time_left: without_margin(left),
            consistency: work.consistency,
            order: work.order.as_ref().clone(),
            own: branch.head.shards.clone(),
            others: branch.rest.clone(),
        };
        let open =
            Open { method: METHOD, header: router.stamped(request.encode()), lane: Lane::Bulk };
        let lost = |error: TransportError| {
            if matches!(error, TransportError::Unreachable { .. }) {
                router.suspects.add(node);
            }
            BranchFailure::Contact(error.to_string())
        };
        let mut stream = router.transport.open(node, open).await.map_err(lost)?;
        loop {
            let heard = timeout(SILENCE_MAX, stream.receiver.receive()).await;
            let Ok(heard) = heard else {
                router.suspects.add(node);
                return Err(BranchFailure::Contact(format!(
                    "{node} has not responded for {SILENCE_MAX:?}"
                )));
            };
            let unread = |reason| {
                BranchFailure::Contact(format!("{node} sent an invalid message: {reason}"))
            };
            let message = match heard {
                Some(message) => message.map_err(lost)?,
                None => {
                    return Err(BranchFailure::Contact(format!(
                        "{node} closed the stream without a result"
                    )));
                }
            };
            match Message::decode(router.received(message))
                .map_err(|error| unread(error.to_string()))?
            {
                Message::Progress(progress) => told.set(progress),
                Message::Gathered(gathered) => return Ok(gathered),
                Message::Failed(error) => return Err(BranchFailure::Failed(error)),
            }
        }
    }
}

/// The progress of a branch that was added to the meter. Dropping this value subtracts it again.
struct ReportedProgress<'m> {
    meter: &'m Meter,
    progress: Progress,
}

impl ReportedProgress<'_> {
    fn set(&mut self, progress: Progress) {
        self.meter.add(progress);
        self.meter.take_back(std::mem::replace(&mut self.progress, progress));
    }

    fn is_for_good(&mut self) {
        self.progress = Progress::default();
    }
}

impl Drop for ReportedProgress<'_> {
    fn drop(&mut self) {
        self.meter.take_back(self.progress);
    }
}
