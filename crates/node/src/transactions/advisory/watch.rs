//! Looks for deadlocks and for the end of the epoch, as long as the node has claims.

use std::collections::BTreeSet;
use std::time::Duration;

use breccia_types::RequestError;
use breccia_types::lock::{Lock, LockQueues};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::registry::Epoch;
use super::{Host, rows};

const INTERVAL: Duration = Duration::from_millis(500);
/// How long an unavailable shard or node may delay a round.
const RESPONSE_WITHIN: Duration = Duration::from_millis(500);

pub(super) async fn run(node: Host) {
    let registry = &node.handle().advisory;
    let mut waiters = BTreeSet::new();
    loop {
        sleep(INTERVAL).await;
        if !registry.needs_watcher() || node.is_closing() {
            return;
        }
        let earlier = std::mem::replace(&mut waiters, waiting_holders(&registry.locks()));
        let confirming = async {
            if let Some(epoch) = registry.epoch() {
                let _ = timeout(RESPONSE_WITHIN, confirm(&node, epoch)).await;
            }
        };
        let detecting = async {
            if !earlier.is_disjoint(&waiters) {
                end_deadlocks(&node).await;
            }
        };
        tokio::join!(confirming, detecting);
    }
}

/// Returns whether an epoch lasts. Otherwise the connections that have claims are closed.
pub(super) async fn confirm(node: &Host, epoch: Epoch) -> Result<bool, RequestError> {
    let registry = &node.handle().advisory;
    let stored = rows::read(node, &rows::epoch_key(node.id())).await?;
    let lasts = stored == Some(rows::epoch_value(epoch.id))
        && registry.epoch() == Some(epoch)
        && bans(node) == epoch.bans;
    if !lasts {
        registry.lose(epoch);
    }
    Ok(lasts)
}

pub(super) fn bans(node: &Host) -> usize {
    node.handle().cluster.view.bans().len()
}

/// Returns the tokens of the waiters that hold another lock. Every cycle has one on some node.
fn waiting_holders(locks: &[Lock]) -> BTreeSet<u64> {
    let (held, awaited): (Vec<&Lock>, Vec<_>) = locks.iter().partition(|lock| lock.is_granted);
    let holders = BTreeSet::from_iter(held.iter().map(|lock| lock.process_id));
    awaited.iter().filter(|it| holders.contains(&it.process_id)).map(|it| it.token).collect()
}

async fn end_deadlocks(node: &Host) {
    let first = all_locks(node).await;
    let victims = |locks: BTreeSet<Lock>| {
        let search = move || LockQueues::from_iter(locks).deadlocked();
        async { tokio::task::spawn_blocking(search).await.unwrap_or_default() }
    };
    if !victims(first.clone()).await.iter().any(|victim| victim.node == node.id()) {
        return;
    }
    // The nodes respond at different moments, but whatever is in both lists has coexisted.
    for victim in victims(&first & &all_locks(node).await).await {
        node.handle().advisory.report_deadlock(victim.token);
    }
}

async fn all_locks(node: &Host) -> BTreeSet<Lock> {
    let lists = node.members().into_iter().map(|member| node.locks_of(member, RESPONSE_WITHIN));
    join_all(lists).await.into_iter().flatten().collect()
}
