//! Releases the locks of a transaction, in the background.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::time::Duration;

use breccia_types::{ShardId, TableId};
use bytes::Bytes;
use futures::future::{join, join_all};
use tokio::runtime;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::RowLocks;
use super::ledger::Ledger;
use crate::storage::row_locks::{Call, Want};

/// How long a release is retried. After that, the leader frees the rows once the owner has ended.
pub(super) const RELEASE_WITHIN: Duration = Duration::from_secs(10);
/// How long a client waits for a release, which only keeps others from seeing a needless lock.
const RELEASE_AWAITED: Duration = Duration::from_secs(1);

/// A release that continues even if this is dropped.
#[derive(Default)]
pub struct Releasing(Option<JoinHandle<()>>);

impl RowLocks {
    /// Releases the locks from a stamp on, except those on the rows for which `keeps` holds.
    pub fn release_from(&self, stamp: u64, keeps: impl Fn(TableId, &Bytes) -> bool) -> Releasing {
        let mut ledger = self.0.ledger.lock();
        let recent = ledger.holds.values().rev().take_while(|hold| hold.stamp >= stamp);
        let ending =
            recent.filter(|it| it.want.target.key().is_none_or(|key| !keeps(it.table, key)));
        let numbers = Vec::from_iter(ending.map(|hold| hold.want.number));
        let released = numbers.into_iter().filter_map(|number| ledger.remove(number)).collect();
        drop(ledger);
        self.release_wants(released)
    }

    /// Releases the locks on the rows for which `ends` holds, given the stamp of each lock.
    pub fn release_rows(&self, ends: impl Fn(TableId, &Bytes, u64) -> bool) -> Releasing {
        let mut ledger = self.0.ledger.lock();
        let holds = ledger.holds.values();
        let ending = holds
            .filter(|it| it.want.target.key().is_some_and(|key| ends(it.table, key, it.stamp)));
        let numbers = Vec::from_iter(ending.map(|hold| hold.want.number));
        let released = numbers.into_iter().filter_map(|number| ledger.remove(number)).collect();
        drop(ledger);
        self.release_wants(released)
    }

    pub(super) fn release_wants(&self, mut wants: Vec<Want>) -> Releasing {
        let holder = self.holder();
        Releasing::of((!wants.is_empty()).then_some(async move {
            let deadline = Instant::now() + RELEASE_WITHIN;
            while !wants.is_empty() {
                let placement = holder.locks.cluster.view.placement();
                let mut groups = BTreeMap::<_, Vec<Want>>::new();
                // After a split, both children have a strong lock on a table.
                let (rows, tables) =
                    wants.drain(..).partition::<Vec<_>, _>(|it| !it.target.is_everywhere());
                if !tables.is_empty() {
                    groups.extend(placement.shards().map(|(shard, _)| (shard, tables.clone())));
                }
                for want in rows {
                    groups.entry(placement.shard_of(want.slot)).or_default().push(want);
                }
                let calls = groups.into_iter().map(async |(shard, wants)| {
                    let numbers = Some(wants.iter().map(|want| want.number).collect());
                    let call = Call::Release { owner: holder.owner, token: None, numbers };
                    let is_split = holder.call(shard, &call, deadline).await == Ok(None);
                    if is_split { wants } else { Vec::new() }
                });
                wants = join_all(calls).await.concat();
            }
        }))
    }

    /// Releases all locks, and discards the spills that are not committed. After a commit, its shards
    /// have released theirs already.
    pub fn release_all(&self, has_committed: bool) -> Releasing {
        let holder = self.holder();
        if !holder.is_listed.swap(false, Ordering::Relaxed) {
            return Releasing::default();
        }
        holder.locks.owners.remove(holder.owner);
        let Ledger { parts, spills, .. } = std::mem::take(&mut *holder.ledger.lock());
        let placement = holder.locks.cluster.view.placement();
        let is_remaining = |(shard, slots): &(ShardId, RangeInclusive<u16>)| match parts.get(shard)
        {
            Some(part) => !(has_committed && part.joins_commit),
            None => parts.values().any(|part| part.slots.contains(slots.start())),
        };
        let shards =
            Vec::from_iter(placement.shards().filter(is_remaining).map(|(shard, _)| shard));
        Releasing::of((!shards.is_empty() || !spills.is_empty()).then_some(async move {
            let call = Call::Release { owner: holder.owner, token: None, numbers: None };
            let deadline = Instant::now() + RELEASE_WITHIN;
            let releases = shards.into_iter().map(|shard| holder.call(shard, &call, deadline));
            join(join_all(releases), Box::pin(holder.discard(spills))).await;
        }))
    }
}

impl Releasing {
    pub(super) fn of(work: Option<impl Future<Output = ()> + Send + 'static>) -> Self {
        Self(work.and_then(|work| Some(runtime::Handle::try_current().ok()?.spawn(work))))
    }

    /// Whether there is nothing to wait for.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Waits until the leaders have released the locks, but only briefly.
    pub async fn done(self) {
        if let Some(task) = self.0 {
            let _ = timeout(RELEASE_AWAITED, task).await;
        }
    }
}
