//! The gate, which gives a backup a period in which no transaction is half applied.
//!
//! Each round is a reduction, so it takes one request per node, and follows leaders and splits:
//!
//! 1. *Probe.* All leaders respond. An unavailable shard thus holds back no transaction.
//! 2. *Close.* Each leader holds back decisions across shards, and has its open ones finished.
//! 3. *Open.* Each leader opens its gate.
//!
//! A gate is lost with its lease or its leader, so the cut checks that no decision is open.

pub(crate) mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_router::{Consistency, Reducer, Work};
use breccia_types::redis::Database;
use breccia_types::reduce::{Gaps, KeyRange, Misfits, Order};
use breccia_types::{RequestError, ShardId};
use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};

use self::wire::{GateRequest, REDUCTION, ShardMark};
use crate::base::view::ClusterView;

/// The shortest time after which a gate opens even if its owner has died.
const LEASE_MIN: Duration = Duration::from_secs(2);
const LEASE_MAX: Duration = Duration::from_secs(5);
/// A lease is longer by this multiple of the time that the probe has taken.
const LEASE_PROBES: u32 = 8;
/// A lease is also longer by this multiple of the time that a failed attempt has taken.
const LEASE_FAILURES: u32 = 4;
/// The bounds of the period between attempts, which doubles each time.
const PERIOD_MIN: Duration = Duration::from_millis(16);
const PERIOD_MAX: Duration = Duration::from_millis(1_024);

/// The decision mark of each shard, or `None` if the shard has not reported one.
type Marks = BTreeMap<ShardId, Option<u64>>;

/// Closes the gates of all shards.
#[derive(Clone)]
pub(crate) struct Gate {
    pub(crate) view: Arc<ClusterView>,
    pub(crate) reducer: Reducer,
}

/// Opens the gates when it is dropped.
pub(crate) struct ClosedGate {
    gate: Gate,
    token: u64,
}

/// The time limits of one attempt to close the gates.
struct Allowance {
    lease: Duration,
    /// The part of the lease within which the open decisions must be finished.
    closing: Duration,
}

impl Gate {
    /// Holds back decisions, and returns once all earlier ones are finished. Cancel-safe.
    pub(crate) async fn close(&self, deadline: Instant) -> Result<ClosedGate, RequestError> {
        let mut period = PERIOD_MIN;
        let mut slowest = Duration::ZERO;
        loop {
            let probed_at = Instant::now();
            self.round(GateRequest::Probe, deadline).await?;
            let Allowance { lease, closing } = Allowance::new(probed_at.elapsed(), slowest);
            let began = Instant::now();
            let error = match self.try_close(lease, deadline.min(began + closing)).await {
                Err(error @ RequestError::ShardUnavailable { .. }) => error,
                closed => return closed,
            };
            slowest = slowest.max(began.elapsed());
            // Transactions get at least as much time as the failed attempt has taken.
            let retry_at = Instant::now() + began.elapsed() + period;
            if retry_at >= deadline {
                return Err(error);
            }
            sleep_until(retry_at).await;
            period = PERIOD_MAX.min(period * 2);
        }
    }

    async fn try_close(
        &self,
        lease: Duration,
        deadline: Instant,
    ) -> Result<ClosedGate, RequestError> {
        let token = rand::random();
        let closed = ClosedGate { gate: self.clone(), token };
        let marks = self.round(GateRequest::Close { token, lease }, deadline).await?;
        if let Some((&shard, _)) = marks.iter().find(|(_, mark)| mark.is_none()) {
            let reason = "its transactions could not be paused and finished in time".to_owned();
            return Err(RequestError::ShardUnavailable { shard, reason });
        }
        Ok(closed)
    }

    fn round(
        &self,
        request: GateRequest,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Marks, RequestError>> {
        let order = Arc::new(Order {
            reduction: REDUCTION,
            request: request.encode(),
            // An order must name a table, but no rows are read.
            table: Database::SPREAD.table().view(),
            keys: KeyRange::default(),
            misfits: Misfits::default(),
        });
        let consistency = Consistency::Linearizable;
        let work = Work { order, consistency, deadline, meter: Arc::default() };
        let shards: Vec<ShardId> = self.view.placement().shards().map(|(shard, _)| shard).collect();
        let reducer = self.reducer.clone();
        Box::pin(async move {
            let reduced = reducer.reduce_across_splits(&shards, &work, Gaps::Refuse).await?;
            let marks = ShardMark::decode_all(reduced.partial.unwrap_or_default());
            let marks = marks.map_err(RequestError::internal)?;
            Ok(marks.into_iter().map(|found| (found.shard, found.mark)).collect())
        })
    }
}

impl Drop for ClosedGate {
    fn drop(&mut self) {
        if let Ok(runtime) = Handle::try_current() {
            // If the request is lost, the leases expire.
            let open = GateRequest::Open { token: self.token };
            runtime.spawn(self.gate.round(open, Instant::now() + LEASE_MIN));
        }
    }
}

impl Allowance {
    /// A probe writes nothing, so only the `slowest` of the failed attempts reveals slow disks and
    /// large transactions.
    fn new(probe: Duration, slowest: Duration) -> Self {
        let least = LEASE_MAX.min(LEASE_MIN + probe * LEASE_PROBES);
        let lease = LEASE_MAX.min(least + slowest * LEASE_FAILURES);
        Self { lease, closing: lease.saturating_sub(least / 2) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_that_runs_out_of_time_gives_the_next_one_longer_to_finish_transactions() {
        let millis = Duration::from_millis;
        for (probe, slowest, lease, closing) in [
            (0, 0, 2_000, 1_000),
            (0, 5, 2_020, 1_020),
            (0, 900, 5_000, 4_000),
            (100, 0, 2_800, 1_400),
            (900, 2_500, 5_000, 2_500),
        ] {
            let allowance = Allowance::new(millis(probe), millis(slowest));
            assert_eq!([allowance.lease, allowance.closing], [lease, closing].map(millis));
        }
    }
}
