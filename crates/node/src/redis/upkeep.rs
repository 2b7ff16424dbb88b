//! Runs the background work on Redis keys that [`breccia_redis::upkeep`] defines. A node sweeps and
//! looks for expired keys in the shards that it leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_redis::messages::events::KeyspaceEvents;
use breccia_redis::upkeep::{self, ExpiryRefresh, Pass, Sweep};
use breccia_store::{Reader, StoreError};
use breccia_types::redis::{CommandList, Database};
use breccia_types::strings::{StringReply, StringWrite};
use breccia_types::{RequestError, ShardId, Slot, Timestamp};
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::node::{Node, NodeInner, WeakNode};
use crate::storage::local::LocalShard;

/// How often a node looks for collections to sweep.
const SWEEP_EVERY: Duration = Duration::from_secs(2);
/// The number of large collections of a shard that are checked each time.
const CHECKED_PER_SWEEP: usize = 5_000;
/// The number of rows that the sweep steps of one proposal may remove.
const SWEPT_TOGETHER_MAX: usize = 4_000;
/// The number of steps for the expired keys of one database before the others have their turn.
const EXPIRY_STEPS_MAX: usize = 8;
/// How often a node looks for expired keys while their notifications are enabled.
const EXPIRE_EVERY: Duration = Duration::from_millis(100);
/// How long after its expiry a key may still be applied to a shard, and must then be found.
const EXPIRY_LOOKBACK: Duration = Duration::from_secs(10);
/// How long other nodes may take to learn that notifications are enabled. Until then, they set
/// expiries that are missing from the index.
const REFRESH_DELAY: Duration = Duration::from_millis(500);
/// The number of rank indexes that a node builds at a time.
const RANK_BUILDS_MAX: usize = 16;

/// Starts the background tasks. They stop with the node's other tasks.
pub(crate) fn run(inner: &Arc<NodeInner>) {
    let (tasks, node) = (&inner.shared.tasks, WeakNode::new(inner));
    let sweeping = tasks.stop.clone().run_until_cancelled_owned(keep_sweeping(node.clone()));
    let expiring = tasks.stop.clone().run_until_cancelled_owned(keep_expiring(node));
    tasks.spawn("redis-sweep", async { sweeping.await.unwrap_or_default() });
    tasks.spawn("redis-expiry", async { expiring.await.unwrap_or_default() });
}

async fn keep_sweeping(node: WeakNode) {
    let (mut passes, mut is_behind) = (BTreeMap::<ShardId, Pass>::new(), false);
    loop {
        if !std::mem::take(&mut is_behind) {
            sleep(SWEEP_EVERY).await;
        }
        let Some(node) = node.upgrade().map(Node::of) else { return };
        for shard in led_shards(&node) {
            let (id, mut pass) = (shard.id(), passes.remove(&shard.id()).unwrap_or_default());
            let finding = read(&node, shard, move |shard, now| {
                Sweep::find(shard, now, &mut pass, CHECKED_PER_SWEEP).map(|it| (it, pass))
            });
            let Ok((sweeps, pass)) = finding.await else { continue };
            let has_more = pass.is_under_way() && sweeps.len() > CHECKED_PER_SWEEP / 10;
            passes.insert(id, pass);
            match sweep(&node, sweeps).await {
                Ok(()) => is_behind |= has_more,
                Err(error) => {
                    tracing::debug!(shard = %id, %error, "cannot sweep a collection; will retry");
                }
            }
        }
    }
}

/// Runs sweeps, a few at a time so that many small ones share their log entries.
async fn sweep(node: &Node, mut sweeps: Vec<Sweep>) -> Result<(), RequestError> {
    while !sweeps.is_empty() {
        let mut rows = 0;
        let fitting = sweeps.iter().rev().take_while(|sweep| {
            rows += sweep.rows_max();
            rows <= SWEPT_TOGETHER_MAX
        });
        let some = sweeps.split_off(sweeps.len() - fitting.count());
        let replies = step(node, some.iter().map(Sweep::step)).await?;
        sweeps.extend(some.into_iter().zip(replies).filter_map(|(it, reply)| it.after(&reply)));
    }
    Ok(())
}

async fn keep_expiring(node: WeakNode) {
    // No key before these times is left to be notified of.
    let mut done = BTreeMap::<(ShardId, Database), Timestamp>::new();
    let mut refreshes = BTreeMap::new();
    let mut last_enabled_at = None;
    loop {
        sleep(EXPIRE_EVERY).await;
        let Some(node) = node.upgrade().map(Node::of) else { return };
        let Some(state) = node.inner.shared.view.state() else { continue };
        if !KeyspaceEvents(state.keyspace_events).include_expiry() {
            continue;
        }
        let enabled_at = state.expiry_events_since;
        if std::mem::replace(&mut last_enabled_at, enabled_at) != enabled_at {
            refreshes.clear();
            sleep(REFRESH_DELAY).await;
            continue;
        }
        let placement = node.placement();
        for shard in led_shards(&node) {
            let id = shard.id();
            let Some(slots) = placement.slot_range(id) else { continue };
            let slot = Slot::from_crc(*slots.start());
            let is_here =
                |it: &Database| it.slot().is_none_or(|slot| placement.shard_of(slot) == id);
            let databases = Vec::from_iter(Database::of_both_endpoints().filter(is_here));
            if let Some(since) = enabled_at {
                let begin = || Some(ExpiryRefresh::new(since, slot, &databases));
                let progress = refreshes.entry(id).or_insert_with(begin);
                if let Err(error) = refresh(&node, &shard, since, progress).await {
                    tracing::debug!(shard = %id, %error, "cannot index expiries; will retry");
                }
                if progress.is_some() {
                    continue;
                }
            }
            for database in databases {
                let since = done.entry((id, database)).or_insert(Timestamp::MIN);
                *since = enabled_at.unwrap_or(Timestamp::MIN).max(*since);
                let slot = database.slot().unwrap_or(slot);
                if let Err(error) = expire(&node, &shard, (database, slot), since).await {
                    tracing::debug!(shard = %id, %error, "cannot notify of expired keys; will retry");
                }
            }
        }
    }
}

/// Continues for a while to refresh a shard's index of expiries. `progress` is `None` at the end.
async fn refresh(
    node: &Node,
    shard: &LocalShard,
    since: Timestamp,
    progress: &mut Option<ExpiryRefresh>,
) -> Result<(), RequestError> {
    let began = Instant::now();
    while let Some(mut next) = progress.clone().filter(|_| began.elapsed() < EXPIRE_EVERY) {
        let advance = move |shard: &dyn Reader, now| {
            if ExpiryRefresh::is_finished(shard, since)? {
                return Ok((None, None));
            }
            Ok((next.step(shard, now)?, Some(next)))
        };
        let (list, next) = read(node, shard.clone(), advance).await?;
        if let Some(list) = list {
            step(node, [list]).await?;
        }
        *progress = next;
    }
    Ok(())
}

/// Notifies of some keys of a database that have expired since a time, and advances that time.
async fn expire(
    node: &Node,
    shard: &LocalShard,
    (database, slot): (Database, Slot),
    since: &mut Timestamp,
) -> Result<(), RequestError> {
    for _ in 0..EXPIRY_STEPS_MAX {
        let from = *since;
        let find = move |shard: &dyn Reader, now| {
            Ok((upkeep::find_expired((shard, slot), database, from, now)?, now))
        };
        let (list, now) = read(node, shard.clone(), find).await?;
        let Some(list) = list else {
            *since = from.max(now.saturating_sub(EXPIRY_LOOKBACK));
            break;
        };
        *since = step(node, [list]).await?.first().and_then(upkeep::expired_until).unwrap_or(from);
    }
    Ok(())
}

/// Builds the rank index of a sorted set in the background, unless this node is already doing so.
pub(super) fn build_ranks(node: &Node, database: Database, key: Bytes) {
    let messenger = Arc::clone(&node.inner.shared.messenger);
    let mut ranking = messenger.ranking.lock();
    if ranking.len() >= RANK_BUILDS_MAX || !ranking.insert((database, key.clone())) {
        return;
    }
    drop(ranking);
    let node = WeakNode::new(&node.inner);
    tokio::spawn(async move {
        // After a failure, the next command that counts many members starts the build again.
        while let Some(node) = node.upgrade().map(Node::of)
            && let Ok(replies) = step(&node, [upkeep::rank_step(database, &key)]).await
            && replies.iter().any(upkeep::needs_rank_step)
        {}
        messenger.ranking.lock().remove(&(database, key));
    });
}

/// Applies steps of background work, and then pauses for as long as they took, so that they use at
/// most half of a shard's time.
async fn step(
    node: &Node,
    lists: impl IntoIterator<Item = CommandList>,
) -> Result<Vec<StringReply>, RequestError> {
    let began = Instant::now();
    let writes = lists.into_iter().map(StringWrite::Commands).collect();
    let replies =
        node.redis().write_strings(writes).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    for reply in &replies {
        if let StringReply::Encoded { signals, .. } = reply {
            node.redis().redis_hub().signal(signals.clone(), node);
        }
    }
    sleep(began.elapsed().min(EXPIRE_EVERY)).await;
    Ok(replies)
}

fn led_shards(node: &Node) -> Vec<LocalShard> {
    node.shards().into_iter().filter(|shard| shard.led_in().is_some()).collect()
}

/// Reads a replica on a thread that may block.
async fn read<T: Send + 'static>(
    node: &Node,
    shard: LocalShard,
    read: impl FnOnce(&dyn Reader, Timestamp) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, RequestError> {
    let now = node.clock().now();
    let reading = move || {
        shard.data.health.check(shard.id())?;
        read(shard.data.engine().as_ref(), now).map_err(|error| shard.on_read_error(&error))
    };
    tokio::task::spawn_blocking(reading).await.map_err(RequestError::internal)?
}
