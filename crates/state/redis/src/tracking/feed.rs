//! Polls the shards of a database for changes, for as long as a client of the node tracks its keys.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use breccia_ring::slot_of;
use breccia_types::redis::{CommandList, Database};
use breccia_types::{Slot, Timestamp};
use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::interest::{Interest, Listener};
use super::shard::{self, Deadlines, Poll};
use crate::front::Backend;
use crate::reply::Reply;

/// The pause between two rounds, for each [`SHARDS_PER_PAUSE`] shards.
const PAUSE: Duration = Duration::from_millis(10);
const SHARDS_PER_PAUSE: usize = 4;
/// The clients are told to flush if a shard does not respond within this time.
const RESPONSE_WITHIN: Duration = Duration::from_secs(1);

type Slots = RangeInclusive<u16>;

/// The feeds of a node, by database.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    running: Mutex<BTreeMap<Database, Weak<Feed>>>,
    last_listener: AtomicU64,
}

/// The changes of one database. Its task ends when the last client drops it.
#[derive(Debug)]
pub(crate) struct Feed {
    pub(crate) interest: Mutex<Interest>,
    /// Ends the pause before the next round.
    wanted: Notify,
    rounds_begun: AtomicU64,
    rounds_ended: watch::Sender<u64>,
}

impl Feeds {
    /// Returns an id that no other listener of the node has had.
    pub(crate) fn next_listener(&self) -> u64 {
        self.last_listener.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the feed of a database, and starts it unless it is running.
    pub(crate) fn open(&self, database: Database, node: &Arc<dyn Backend>) -> Arc<Feed> {
        let mut running = self.running.lock();
        running.get(&database).and_then(Weak::upgrade).unwrap_or_else(|| {
            let feed = Arc::new(Feed {
                interest: Mutex::new(Interest::new(database)),
                wanted: Notify::new(),
                rounds_begun: AtomicU64::new(0),
                rounds_ended: watch::Sender::new(0),
            });
            running.insert(database, Arc::downgrade(&feed));
            let (positions, scans, flushes) = Default::default();
            let poller = Poller { node: Arc::clone(node), database, positions, scans, flushes };
            tokio::spawn(poller.run(Arc::downgrade(&feed)));
            feed
        })
    }
}

impl Feed {
    /// Adds a listener, or replaces or removes the one with this id.
    pub(crate) fn set_listener(&self, id: u64, listener: Option<Listener>) {
        let listeners = &mut self.interest.lock().listeners;
        match listener {
            Some(listener) => listeners.insert(id, listener),
            None => listeners.remove(&id),
        };
    }

    /// Waits until the invalidations for all writes that have been acknowledged are queued. Returns
    /// `false` if that takes longer than `within`.
    pub(crate) async fn catch_up(&self, within: Duration) -> bool {
        let wanted = self.rounds_begun.load(Ordering::SeqCst) + 1;
        self.wanted.notify_one();
        let mut ended = self.rounds_ended.subscribe();
        timeout(within, ended.wait_for(|ended| *ended >= wanted)).await.is_ok()
    }
}

/// The task of a feed.
struct Poller {
    node: Arc<dyn Backend>,
    database: Database,
    /// The position in the journal of each shard's leader, by the shard's first and last slot.
    positions: HashMap<(u16, u16), i64>,
    /// The scans for keys that had expiry times before their prefix was tracked.
    scans: BTreeMap<Bytes, Scan>,
    /// The number of flushes when those scans began. A flush forgets what they have found.
    flushes: u64,
}

struct Scan {
    /// A slot of each shard that is not finished, and the key from which to continue there.
    rest: Vec<(Slot, Bytes)>,
    steps: u64,
}

impl Poller {
    async fn run(mut self, feed: Weak<Feed>) {
        while let Some(feed) = feed.upgrade() {
            let (round, shards) =
                (feed.rounds_begun.fetch_add(1, Ordering::SeqCst) + 1, self.shards());
            if self.follow(&feed, &shards).await.is_none()
                || self.scan(&feed, &shards).await.is_none()
            {
                feed.interest.lock().flush();
            }
            feed.rounds_ended.send_replace(round);
            let pauses = u32::try_from(shards.len().div_ceil(SHARDS_PER_PAUSE)).unwrap_or(u32::MAX);
            let _ = timeout(PAUSE * pauses, feed.wanted.notified()).await;
        }
    }

    fn shards(&self) -> Vec<Slots> {
        match self.database.slot() {
            Some(slot) => vec![Slots::new(slot.get(), slot.get())],
            None => self.node.placement().shards().map(|(_, slots)| slots).collect(),
        }
    }

    /// Invalidates the keys that were written or have expired. Returns `None` if any may be missing.
    async fn follow(&mut self, feed: &Feed, shards: &[Slots]) -> Option<()> {
        let id = |slots: &Slots| (*slots.start(), *slots.end());
        let list = |slots| {
            shard::changes_list(self.database, slots, self.positions.get(&id(slots)).copied())
        };
        let polls = self.read_all(shards.iter().map(list).collect(), Poll::of).await;
        let positions =
            shards.iter().zip(&polls).filter_map(|(it, poll)| Some((id(it), poll.as_ref()?.next)));
        self.positions = positions.collect();
        let (mut changed, mut now) = (BTreeSet::new(), Timestamp::MAX);
        for poll in polls {
            let poll = poll?;
            changed.extend(poll.keys?);
            now = now.min(poll.now);
        }
        let prefixes = {
            let interest = feed.interest.lock();
            changed.extend(interest.due(now).cloned());
            if changed.is_empty() { BTreeSet::new() } else { interest.prefixes() }
        };
        // The clients are told afterward, so a key that expires meanwhile needs no deadline.
        let deadlines = self.deadlines(&changed, &prefixes, shards).await?;
        let mut interest = feed.interest.lock();
        interest.invalidate(&changed);
        deadlines.iter().for_each(|(key, at)| interest.add_deadline(key, *at));
        Some(())
    }

    /// The new deadlines of those changed keys that have one of the prefixes.
    async fn deadlines(
        &self,
        changed: &BTreeSet<Bytes>,
        prefixes: &BTreeSet<Bytes>,
        shards: &[Slots],
    ) -> Option<Vec<(Bytes, Timestamp)>> {
        let matching = |prefix: &Bytes| {
            let keys = changed.range(prefix.clone()..).take_while(|key| key.starts_with(prefix));
            keys.collect::<Vec<_>>()
        };
        let mut by_shard = BTreeMap::<u16, Vec<Bytes>>::new();
        for key in prefixes.iter().flat_map(matching).collect::<BTreeSet<_>>() {
            let slot = slot_of(self.database.partition(), key).get();
            let shard = shards.iter().find(|slots| slots.contains(&slot))?;
            by_shard.entry(*shard.start()).or_default().push(key.clone());
        }
        let list = |(slot, keys): (u16, Vec<_>)| {
            shard::deadlines_list(self.database, Slot::from_crc(slot), &keys)
        };
        let replies = self.read_all(by_shard.into_iter().map(list).collect(), Deadlines::of).await;
        replies
            .into_iter()
            .map(|it| Some(it?.found))
            .collect::<Option<Vec<_>>>()
            .map(|it| it.concat())
    }

    /// Continues the scans of the prefixes. Returns `None` if a step has failed.
    async fn scan(&mut self, feed: &Feed, shards: &[Slots]) -> Option<()> {
        let (prefixes, flushes) = {
            let interest = feed.interest.lock();
            (interest.prefixes(), interest.flushes)
        };
        let is_valid = std::mem::replace(&mut self.flushes, flushes) == flushes;
        self.scans.retain(|prefix, _| is_valid && prefixes.contains(prefix));
        for prefix in prefixes {
            let start = |slots: &Slots| (Slot::from_crc(*slots.start()), Bytes::new());
            let new = || Scan { rest: shards.iter().map(start).collect(), steps: 0 };
            let Scan { rest, steps } = self.scans.remove(&prefix).unwrap_or_else(new);
            let list = |(slot, from): &(Slot, Bytes)| {
                shard::scan_list(self.database, *slot, &prefix, from)
            };
            let pages = self.read_all(rest.iter().map(list).collect(), Deadlines::of).await;
            let (mut interest, mut next) = (feed.interest.lock(), Vec::new());
            for ((slot, _), page) in rest.iter().zip(pages) {
                let page = page?;
                page.found.iter().for_each(|(key, at)| interest.add_deadline(key, *at));
                next.extend(page.next.map(|from| (*slot, from)));
            }
            // Keys may have expired before the scan reached them.
            if steps > 0 && !rest.is_empty() && next.is_empty() {
                interest.flush_prefix(&prefix);
            }
            self.scans.insert(prefix, Scan { rest: next, steps: steps + 1 });
        }
        Some(())
    }

    async fn read_all<T>(
        &self,
        lists: Vec<CommandList>,
        parse: fn(Reply) -> Option<T>,
    ) -> Vec<Option<T>> {
        let reads: Vec<_> = lists.into_iter().map(|list| read(&*self.node, list)).collect();
        join_all(reads).await.into_iter().map(|reply| parse(reply?)).collect()
    }
}

/// Runs an internal read on the leader of its shard. Returns `None` if that fails or is slow.
pub(crate) async fn read(node: &dyn Backend, list: CommandList) -> Option<Reply> {
    let reading = node.databases().peers().read(list);
    Reply::of(&timeout(RESPONSE_WITHIN, reading).await.ok()?.ok()?)
}
