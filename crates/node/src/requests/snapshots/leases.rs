//! The snapshots that this node holds for queries.

use std::collections::HashMap;
use std::sync::Arc;

use breccia_router::LocalError;
use breccia_store::HeldSnapshot;
use breccia_types::{NodeId, RequestError, ShardId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::wire::Lease;
use super::{LEASE_DURATION, RENEWAL_INTERVAL, SNAPSHOTS_MAX};
use crate::storage::local::LocalShard;

/// A snapshot, and the replica of which it was taken.
pub(crate) type Leased = (LocalShard, Arc<dyn HeldSnapshot>);

/// Holds each snapshot until it is released or its lease expires.
pub(crate) struct Leases<T = Leased> {
    node: NodeId,
    stop: CancellationToken,
    /// The snapshots and their expiry times.
    held: Mutex<HashMap<Lease, (T, Instant)>>,
}

impl<T: Clone + Send + 'static> Leases<T> {
    pub(crate) fn new(node: NodeId, stop: CancellationToken) -> Self {
        Self { node, stop, held: Mutex::default() }
    }

    pub(crate) fn grant(&self, shard: ShardId, snapshot: T) -> Result<Lease, LocalError> {
        let mut held = self.held.lock();
        if self.stop.is_cancelled() {
            return Err(RequestError::ShuttingDown.into());
        }
        if held.len() >= SNAPSHOTS_MAX {
            let reason = format!("{} holds too many snapshots for other queries", self.node);
            return Err(LocalError::NotNow { reason });
        }
        let lease = Lease { shard, node: self.node, token: rand::random() };
        held.insert(lease, (snapshot, Instant::now() + LEASE_DURATION));
        Ok(lease)
    }

    /// Returns the snapshot of a shard that one of these leases identifies.
    pub(crate) fn get(&self, shard: ShardId, leases: &[Lease]) -> Result<T, LocalError> {
        let lease = leases.iter().find(|lease| lease.shard == shard);
        let found = lease.and_then(|lease| Some(self.held.lock().get(lease)?.0.clone()));
        found.ok_or_else(|| LocalError::NotNow {
            reason: format!("it has expired, or {} was stopped", self.node),
        })
    }

    pub(crate) fn renew(&self, leases: &[Lease]) {
        let mut held = self.held.lock();
        for lease in leases {
            if let Some((_, expiry)) = held.get_mut(lease) {
                *expiry = Instant::now() + LEASE_DURATION;
            }
        }
    }

    pub(crate) async fn release(&self, leases: &[Lease]) {
        let released: Vec<_> = leases.iter().filter_map(|it| self.held.lock().remove(it)).collect();
        if !released.is_empty() {
            // Dropping the last snapshot of a removed replica deletes its files.
            let _ = tokio::task::spawn_blocking(move || drop(released)).await;
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.held.lock().len()
    }

    /// Releases snapshots as their leases expire, and all of them when the node stops.
    pub(crate) async fn keep_expiring(self: Arc<Self>) {
        while self.stop.run_until_cancelled(sleep(RENEWAL_INTERVAL)).await.is_some() {
            self.release(&self.expired_by(Instant::now())).await;
        }
        let all: Vec<_> = self.held.lock().keys().copied().collect();
        self.release(&all).await;
    }

    fn expired_by(&self, now: Instant) -> Vec<Lease> {
        let held = self.held.lock();
        held.iter().filter(|(_, (_, expiry))| *expiry <= now).map(|(lease, _)| *lease).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId::new(1);

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_is_held_only_while_its_lease_is_renewed_and_the_node_runs() {
        let leases = Arc::new(Leases::new(NodeId::new(1), CancellationToken::new()));
        let expiring = tokio::spawn(Arc::clone(&leases).keep_expiring());
        let [renewed, abandoned] = [1, 2].map(|it| leases.grant(SHARD, it).expect("grants"));
        for _ in 0..3 {
            sleep(LEASE_DURATION / 2).await;
            leases.renew(&[renewed]);
        }
        leases.renew(&[abandoned]);
        assert_eq!([renewed, abandoned].map(|it| leases.get(SHARD, &[it]).ok()), [Some(1), None]);
        leases.stop.cancel();
        expiring.await.expect("ends");
        assert!(leases.grant(SHARD, 3).is_err());
        assert_eq!(leases.count(), 0);
    }

    #[tokio::test]
    async fn the_number_of_snapshots_is_limited() {
        let leases = Leases::new(NodeId::new(1), CancellationToken::new());
        let granted: Vec<_> = (0..=SNAPSHOTS_MAX).flat_map(|it| leases.grant(SHARD, it)).collect();
        assert_eq!(granted.len(), SNAPSHOTS_MAX);
        leases.release(&granted[..1]).await;
        assert!(leases.grant(SHARD, 0).is_ok());
    }
}
