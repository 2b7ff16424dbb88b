//! Follows the progress of a table's feed in all shards, once for all readers on this node.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use breccia_router::{Consistency, Router, ShardRead};
use breccia_shard::changes::wire::{FeedRead, FeedRequest, Progress};
use breccia_shard::rules;
use breccia_types::{RequestError, ShardId, TableId, Timestamp};
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{ChangeFeeds, HEARTBEAT_MAX, WAIT_MAX, heartbeat};
use crate::base::view::ClusterView;

/// How long a leader may take to respond, in addition to its wait for a change.
const RESPONSE_PATIENCE: Duration = Duration::from_millis(1_500);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The latest response of each shard, or `None` for a shard that has stopped responding.
pub(super) type Shards = BTreeMap<ShardId, Option<Progress>>;

/// The watches of the tables that have readers.
#[derive(Default)]
pub(crate) struct FeedWatches(Mutex<HashMap<TableId, Weak<FeedWatch>>>);

/// A task that polls the shards, until the watch is dropped.
pub(super) struct FeedWatch {
    /// Notifies when a shard has new changes, or stops or begins to respond.
    pub(super) shards: watch::Receiver<Shards>,
    _polling: AbortOnDropHandle<()>,
}

struct Poller {
    router: Router,
    view: Arc<ClusterView>,
    table: TableId,
    shards: watch::Sender<Shards>,
}

impl ChangeFeeds {
    pub(super) fn watch(&self, table: TableId) -> Arc<FeedWatch> {
        let mut watches = self.watches.0.lock();
        if let Some(watch) = watches.get(&table).and_then(Weak::upgrade) {
            return watch;
        }
        let (sender, shards) = watch::channel(Shards::new());
        let router = self.router.clone();
        let view = Arc::clone(&self.view);
        let polling = tokio::spawn(Poller { router, view, table, shards: sender }.run());
        let watch = Arc::new(FeedWatch { shards, _polling: AbortOnDropHandle::new(polling) });
        watches.retain(|_, watch| watch.strong_count() > 0);
        watches.insert(table, Arc::downgrade(&watch));
        watch
    }
}

impl Poller {
    async fn run(self) {
        let mut placements = self.view.placements();
        let (mut polled, mut polls) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            let placement = Arc::clone(&placements.borrow_and_update().shards);
            let new = placement.shards().filter(|(shard, _)| polled.insert(*shard));
            polls.extend(new.map(|(shard, _)| self.follow(shard)));
            tokio::select! {
                Some(()) = polls.next() => {}
                Ok(()) = placements.changed() => {}
                else => return,
            }
        }
    }

    /// Polls a shard until it has been split.
    async fn follow(&self, shard: ShardId) {
        let mut seen = None;
        while !self.view.placement().has_ended(shard) {
            let progress = self.poll(shard, seen.unwrap_or(Timestamp::MIN)).await.ok();
            let changed = progress.map(|progress| progress.changed);
            self.shards.send_if_modified(|shards| {
                shards.insert(shard, progress);
                std::mem::replace(&mut seen, changed) != changed
            });
            if progress.is_none() {
                sleep(RETRY_PAUSE).await;
            }
        }
        self.shards.send_modify(|shards| shards.retain(|other, _| *other != shard));
    }

    async fn poll(&self, shard: ShardId, seen: Timestamp) -> Result<Progress, RequestError> {
        let heartbeat = self.view.feed(self.table).as_ref().map_or(HEARTBEAT_MAX, heartbeat);
        let request = FeedRequest { heartbeat, read: FeedRead::Wait { table: self.table, seen } };
        let response = read(&self.router, shard, &request, WAIT_MAX + RESPONSE_PATIENCE).await?;
        Progress::decode(response).map_err(RequestError::internal)
    }
}

/// Sends a request to the leader of a shard.
pub(super) async fn read(
    router: &Router,
    shard: ShardId,
    request: &FeedRequest,
    within: Duration,
) -> Result<Bytes, RequestError> {
    let (request, consistency) = (request.encode(), Consistency::Linearizable);
    let read = ShardRead { service: rules::SERVICE_ID, request, consistency };
    router.read(shard, read, Instant::now() + within).await
}
