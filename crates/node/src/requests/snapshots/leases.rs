//! The snapshots that this node holds for queries.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_router::LocalError;
use breccia_types::{NodeId, RequestError, ShardId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::pin::Pin;
use super::wire::Lease;
use super::{ABANDONED_AFTER, LEASE_DURATION, RENEWAL_INTERVAL, SNAPSHOTS_MAX};

/// Holds each snapshot until it is released or its lease expires.
pub(crate) struct Leases<T = Arc<Pin>> {
    node: NodeId,
    stop: CancellationToken,
    /// Canceled when the node grants no more leases.
    closed: CancellationToken,
    held: Mutex<HashMap<Lease, Held<T>>>,
}

struct Held<T> {
    snapshot: T,
    granted: Instant,
    renewed: Instant,
}

impl<T: Clone + Send + 'static> Leases<T> {
    pub(crate) fn new(node: NodeId, stop: CancellationToken) -> Self {
        Self { node, closed: stop.child_token(), stop, held: Mutex::default() }
    }

    pub(crate) fn grant(&self, shard: ShardId, snapshot: T) -> Result<Lease, LocalError> {
        let mut held = self.held.lock();
        if self.closed.is_cancelled() {
            return Err(RequestError::ShuttingDown.into());
        }
        if held.len() >= SNAPSHOTS_MAX {
            let reason = format!("{} holds too many snapshots for other queries", self.node);
            return Err(LocalError::NotNow { reason });
        }
        let lease = Lease { shard, node: self.node, token: rand::random() };
        let now = Instant::now();
        held.insert(lease, Held { snapshot, granted: now, renewed: now });
        Ok(lease)
    }

    /// Returns the snapshot of a shard that one of these leases identifies.
    pub(crate) fn get(&self, shard: ShardId, leases: &[Lease]) -> Result<T, LocalError> {
        let lease = leases.iter().find(|lease| lease.shard == shard);
        let found = lease.and_then(|lease| Some(self.held.lock().get(lease)?.snapshot.clone()));
        found.ok_or_else(|| LocalError::NotNow {
            reason: format!("it has expired, or {} was stopped", self.node),
        })
    }

    /// Renews leases, and returns the snapshots of those that have not expired.
    pub(crate) fn renew(&self, leases: &[Lease]) -> Vec<T> {
        let mut held = self.held.lock();
        let renew = |lease| {
            let held = held.get_mut(lease)?;
            held.renewed = Instant::now();
            Some(held.snapshot.clone())
        };
        leases.iter().filter_map(renew).collect()
    }

    pub(crate) async fn release(&self, leases: &[Lease]) {
        let released: Vec<_> = leases.iter().filter_map(|it| self.held.lock().remove(it)).collect();
        if !released.is_empty() {
            // Dropping the last snapshot of a removed replica deletes its files.
            let _ = tokio::task::spawn_blocking(move || drop(released)).await;
        }
    }

    /// Stops granting leases. The existing ones can still be read and renewed.
    pub(crate) fn close(&self) {
        self.closed.cancel();
    }

    /// The age of the oldest snapshot whose query is still running.
    pub(crate) fn longest_use(&self) -> Option<Duration> {
        let held = self.held.lock();
        let in_use = held.values().filter(|held| held.renewed.elapsed() < ABANDONED_AFTER);
        in_use.map(|held| held.granted.elapsed()).max()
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
        let expired = held.iter().filter(|(_, held)| held.renewed + LEASE_DURATION <= now);
        expired.map(|(lease, _)| *lease).collect()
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

    #[tokio::test(start_paused = true)]
    async fn a_stopping_node_serves_only_existing_leases_and_waits_only_for_renewed_ones() {
        let leases = Leases::new(NodeId::new(1), CancellationToken::new());
        let lease = leases.grant(SHARD, 1).expect("grants");
        leases.close();
        assert!(leases.grant(SHARD, 2).is_err());
        assert_eq!(leases.get(SHARD, &[lease]).ok(), Some(1));
        tokio::time::advance(ABANDONED_AFTER).await;
        assert_eq!(leases.longest_use(), None);
        leases.renew(&[lease]);
        assert_eq!(leases.longest_use(), Some(ABANDONED_AFTER));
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
