//! The snapshots that this node holds for queries.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use breccia_router::LocalError;
use breccia_router::reduce::SNAPSHOT_TOO_OLD;
use breccia_types::{NodeId, RequestError, ShardId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::pin::Pin;
use super::wire::Lease;
use super::{ABANDONED_AFTER, LEASE_DURATION, RENEWAL_INTERVAL, SNAPSHOTS_MAX};

/// Holds each snapshot until it is ended, or all its leases are released or have expired.
pub(crate) struct Leases<T = Pin> {
    node: NodeId,
    stop: CancellationToken,
    /// Canceled when the node grants no more leases.
    closed: CancellationToken,
    held: Mutex<HashMap<Lease, Held<T>>>,
    ended: Mutex<Ended>,
}

struct Held<T> {
    /// `None` once the snapshot is ended. The lease stays, so that its reader learns the cause.
    snapshot: Option<Arc<T>>,
    /// When the first lease on the snapshot was granted.
    taken: Instant,
    renewed: Instant,
}

/// The snapshots that were ended to free disk space.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Ended {
    pub(crate) count: usize,
    pub(crate) last_at: Option<Instant>,
}

impl<T: Send + Sync + 'static> Leases<T> {
    pub(crate) fn new(node: NodeId, stop: CancellationToken) -> Self {
        let closed = stop.child_token();
        Self { node, closed, stop, held: Mutex::default(), ended: Mutex::default() }
    }

    /// Grants a lease. A snapshot that already has another one keeps its age.
    pub(crate) fn grant(&self, shard: ShardId, snapshot: Arc<T>) -> Result<Lease, LocalError> {
        let mut held = self.held.lock();
        if self.closed.is_cancelled() {
            return Err(RequestError::ShuttingDown.into());
        }
        if held.len() >= SNAPSHOTS_MAX {
            let reason = format!("{} holds too many snapshots for other queries", self.node);
            return Err(LocalError::NotNow { reason });
        }
        let now = Instant::now();
        let mut taken = now;
        // This spares a new snapshot the search.
        if Arc::strong_count(&snapshot) > 1 {
            let shared = held.values().find(|it| it.address() == Some(Arc::as_ptr(&snapshot)));
            taken = shared.map_or(now, |it| it.taken);
        }
        let lease = Lease { shard, node: self.node, token: rand::random() };
        held.insert(lease, Held { snapshot: Some(snapshot), taken, renewed: now });
        Ok(lease)
    }

    /// Returns the snapshot of a shard that one of these leases identifies.
    pub(crate) fn get(&self, shard: ShardId, leases: &[Lease]) -> Result<Arc<T>, LocalError> {
        let lease = leases.iter().find(|lease| lease.shard == shard);
        let reason = match lease.and_then(|it| Some(self.held.lock().get(it)?.snapshot.clone())) {
            Some(Some(snapshot)) => return Ok(snapshot),
            Some(None) => SNAPSHOT_TOO_OLD.to_owned(),
            None => format!("it has expired, or {} was stopped", self.node),
        };
        Err(LocalError::NotNow { reason })
    }

    /// Renews leases, and returns the snapshots that they still hold.
    pub(crate) fn renew(&self, leases: &[Lease]) -> Vec<Arc<T>> {
        let mut held = self.held.lock();
        let renew = |lease| {
            let held = held.get_mut(lease)?;
            held.renewed = Instant::now();
            held.snapshot.clone()
        };
        leases.iter().filter_map(renew).collect()
    }

    pub(crate) async fn release(&self, leases: &[Lease]) {
        let released = leases.iter().filter_map(|it| self.held.lock().remove(it)?.snapshot);
        discard(released.collect()).await;
    }

    /// Ends the snapshots of at least this age, and returns their number. A read that is in
    /// progress keeps its snapshot until it returns.
    pub(crate) async fn end_older_than(&self, age: Duration) -> usize {
        let now = Instant::now();
        let snapshots: Vec<_> = {
            let mut held = self.held.lock();
            let old = held.values_mut().filter(|held| now.duration_since(held.taken) >= age);
            old.filter_map(|held| held.snapshot.take()).collect()
        };
        let count = snapshots.iter().map(Arc::as_ptr).collect::<HashSet<_>>().len();
        if count > 0 {
            let mut ended = self.ended.lock();
            ended.count += count;
            ended.last_at = Some(now);
        }
        discard(snapshots).await;
        count
    }

    /// Stops granting leases. The existing ones can still be read and renewed.
    pub(crate) fn close(&self) {
        self.closed.cancel();
    }

    /// The age of the oldest snapshot whose query is still running.
    pub(crate) fn longest_use(&self) -> Option<Duration> {
        let held = self.held.lock();
        let in_use = held.values().filter(|held| held.renewed.elapsed() < ABANDONED_AFTER);
        in_use.filter_map(Held::age).max()
    }

    /// The age of the oldest snapshot.
    pub(crate) fn oldest(&self) -> Option<Duration> {
        self.held.lock().values().filter_map(Held::age).max()
    }

    /// The number of snapshots. One with several leases counts once.
    pub(crate) fn count(&self) -> usize {
        self.held.lock().values().filter_map(Held::address).collect::<HashSet<_>>().len()
    }

    pub(crate) fn ended(&self) -> Ended {
        *self.ended.lock()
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

impl<T> Held<T> {
    fn address(&self) -> Option<*const T> {
        self.snapshot.as_ref().map(Arc::as_ptr)
    }

    fn age(&self) -> Option<Duration> {
        self.snapshot.as_ref().map(|_| self.taken.elapsed())
    }
}

async fn discard<T: Send + Sync + 'static>(snapshots: Vec<Arc<T>>) {
    if !snapshots.is_empty() {
        // Dropping the last snapshot of a removed replica deletes its files.
        let _ = tokio::task::spawn_blocking(move || drop(snapshots)).await;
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
        let [renewed, abandoned] =
            [1, 2].map(|it| leases.grant(SHARD, Arc::new(it)).expect("grants"));
        for _ in 0..3 {
            sleep(LEASE_DURATION / 2).await;
            leases.renew(&[renewed]);
        }
        leases.renew(&[abandoned]);
        let found = [renewed, abandoned].map(|it| leases.get(SHARD, &[it]).ok());
        assert_eq!(found, [Some(Arc::new(1)), None]);
        leases.stop.cancel();
        expiring.await.expect("ends");
        assert!(leases.grant(SHARD, Arc::new(3)).is_err());
        assert_eq!(leases.count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stopping_node_serves_only_existing_leases_and_waits_only_for_renewed_ones() {
        let leases = Leases::new(NodeId::new(1), CancellationToken::new());
        let lease = leases.grant(SHARD, Arc::new(1)).expect("grants");
        leases.close();
        assert!(leases.grant(SHARD, Arc::new(2)).is_err());
        assert_eq!(leases.get(SHARD, &[lease]).ok(), Some(Arc::new(1)));
        tokio::time::advance(ABANDONED_AFTER).await;
        assert_eq!(leases.longest_use(), None);
        leases.renew(&[lease]);
        assert_eq!(leases.longest_use(), Some(ABANDONED_AFTER));
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_snapshot_is_ended_for_all_who_share_it_and_they_learn_the_cause() {
        let leases = Leases::new(NodeId::new(1), CancellationToken::new());
        let first = leases.grant(SHARD, Arc::new(1)).expect("grants");
        let age = Duration::from_secs(5);
        tokio::time::advance(age).await;
        let snapshot = leases.get(SHARD, &[first]).expect("is held");
        let weak = Arc::downgrade(&snapshot);
        let shared = [Arc::clone(&snapshot), snapshot];
        let shared = shared.map(|it| leases.grant(SHARD, it).expect("grants"));
        let brief = leases.grant(SHARD, Arc::new(2)).expect("grants");
        leases.release(&[first]).await;
        assert_eq!((leases.count(), leases.oldest()), (2, Some(age)));

        assert_eq!(leases.end_older_than(age).await, 1);
        assert!(weak.upgrade().is_none() && leases.renew(&shared).is_empty());
        assert_eq!((leases.count(), leases.ended().count), (1, 1));
        assert_eq!(leases.longest_use(), Some(Duration::ZERO));
        assert_eq!(leases.get(SHARD, &[brief]).ok(), Some(Arc::new(2)));
        let reason = |lease| leases.get(SHARD, &[lease]).expect_err("is gone").to_string();
        assert_eq!(shared.map(reason), [SNAPSHOT_TOO_OLD; 2]);
        assert_ne!(reason(first), SNAPSHOT_TOO_OLD);
        assert_eq!(leases.expired_by(Instant::now() + LEASE_DURATION).len(), 3);
    }

    #[tokio::test]
    async fn the_number_of_snapshots_is_limited() {
        let leases = Leases::new(NodeId::new(1), CancellationToken::new());
        let granted: Vec<_> =
            (0..=SNAPSHOTS_MAX).flat_map(|it| leases.grant(SHARD, Arc::new(it))).collect();
        assert_eq!(granted.len(), SNAPSHOTS_MAX);
        leases.release(&granted[..1]).await;
        assert!(leases.grant(SHARD, Arc::new(0)).is_ok());
    }
}
