//! Lets a node read its own followers in place of their leaders, while their shards are idle.
//!
//! A stamp from the leader names a state that a statement may read, and a follower with the same
//! applied position has exactly that state. Concurrent statements ask for their stamps in one
//! message for each leader, and their later rounds need none. Writes never wait for such reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_lookup::{Request, Selected, Selection, Stamp};
use breccia_router::Consistency;
use breccia_types::validity::Validity;
use breccia_types::{NodeId, ShardId};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout_at};

use super::{Destination, Moment, RecentTables};
use crate::handles::ScansHandle;

/// The shards of a request that is still likely to fit the budget of a runtime thread.
const SHARDS_MAX: usize = 32;
/// How long a statement waits for stamps before it sends its selections to the leaders.
const STAMPS_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a table is read only on leaders after stamps were late, or a read was not small and in
/// memory.
const PAUSE: Duration = Duration::from_secs(1);

/// The state that a node's reads of followers share.
#[derive(Default)]
pub(in crate::requests) struct FollowerReads {
    unsent: Mutex<BTreeMap<NodeId, Arc<Inquiry>>>,
    paused: RecentTables,
}

/// A request for stamps, which statements can join until it is sent.
#[derive(Default)]
struct Inquiry {
    shards: Mutex<Vec<ShardId>>,
    /// Its stamps are in ascending order, and omit the shards that the node could not serve.
    response: OnceCell<Selected>,
}

impl ScansHandle {
    /// Answers all messages on this node. Returns `None` if they must go to their destinations.
    pub(super) async fn select_on_followers(
        &self,
        messages: &[(Destination, Request)],
        deadline: Instant,
    ) -> Option<Selected> {
        let requests = &self.node.inner.requests;
        let selections = Arc::clone(&messages.first()?.1.selections);
        let mut shards = Vec::from_iter(messages.iter().flat_map(|it| &it.1.shards).copied());
        shards.sort_unstable_by_key(|(shard, _)| *shard);
        let unstamped = messages.iter().filter_map(|(destination, request)| {
            let Destination::Leader(leader) = *destination else { return None };
            request.shards.iter().any(|(_, stamp)| stamp.is_none()).then_some((leader, request))
        });
        let inquiries = Vec::from_iter(unstamped);
        let mut validity = Validity::default();
        if !inquiries.is_empty() {
            let expected_by = deadline.min(Instant::now() + STAMPS_TIMEOUT);
            let asking = inquiries.iter().map(|&(leader, to)| self.inquire(leader, to, deadline));
            let Ok(answered) = timeout_at(expected_by, join_all(asking)).await else {
                if expected_by < deadline {
                    requests.follower_reads.pause(&selections);
                }
                return None;
            };
            let responses = answered.iter().filter_map(|it| it.response.get());
            validity = responses.map(|it| it.validity).fold(validity, Validity::and);
            (!validity.has_pending).then_some(())?;
            for (shard, stamp) in &mut shards {
                *stamp = stamp.or_else(|| answered.iter().find_map(|it| it.stamp_of(*shard)));
            }
        }
        let request = Request { shards, selections };
        let reply = requests.local.select_at_stamps(&request)?;
        let selected =
            reply.inspect_err(|_| requests.follower_reads.pause(&request.selections)).ok()?;
        Some(Selected { validity: validity.and(selected.validity), ..selected })
    }

    /// Whether this node can probably answer all messages, and would save work by that.
    pub(super) fn may_use_followers(
        &self,
        messages: &[(Destination, Request)],
        moment: Moment,
    ) -> bool {
        let requests = &self.node.inner.requests;
        let Some((destination, first)) = messages.first() else { return false };
        let shards = messages.iter().flat_map(|(_, request)| &request.shards);
        // One message costs as much as its stamps, and leaves each row in the cache of one node.
        let saves_work = messages.len() > 1 || shards.clone().all(|(_, stamp)| stamp.is_some());
        saves_work
            && matches!(destination, Destination::Leader(_))
            && self.node.consistency == Consistency::Linearizable
            && first.selections.iter().all(|it| it.skipper.is_none())
            && shards.clone().count() <= SHARDS_MAX
            && (moment == Moment::Stamped || shards.clone().all(|(_, stamp)| stamp.is_none()))
            && shards.copied().all(|(shard, stamp)| requests.local.is_idle(shard, stamp))
            && !requests.follower_reads.is_paused(&first.selections)
    }

    /// Returns an answered inquiry that was sent after this call.
    async fn inquire(&self, leader: NodeId, request: &Request, deadline: Instant) -> Arc<Inquiry> {
        let reads = &self.node.inner.requests.follower_reads;
        let inquiry = reads.join(leader, request);
        let ask = || async {
            // The other statements that are ready to run can join meanwhile.
            tokio::task::yield_now().await;
            let request = reads.close(leader, &inquiry);
            let reply = self.send(Destination::Leader(leader), &request, deadline).await;
            reply.ok().and_then(Result::ok).unwrap_or_default()
        };
        inquiry.response.get_or_init(ask).await;
        inquiry
    }
}

impl FollowerReads {
    fn join(&self, leader: NodeId, request: &Request) -> Arc<Inquiry> {
        let mut unsent = self.unsent.lock();
        let inquiry = unsent.entry(leader).or_default();
        let mut shards = inquiry.shards.lock();
        for (shard, _) in &request.shards {
            if let Err(at) = shards.binary_search(shard) {
                shards.insert(at, *shard);
            }
        }
        Arc::clone(inquiry)
    }

    /// Lets no further statement join an inquiry, and returns its request. If the statement that
    /// sends it is canceled, another one calls this method again.
    fn close(&self, leader: NodeId, inquiry: &Arc<Inquiry>) -> Request {
        self.unsent.lock().retain(|to, unsent| *to != leader || !Arc::ptr_eq(unsent, inquiry));
        let shards = inquiry.shards.lock().iter().map(|shard| (*shard, None)).collect();
        Request { shards, selections: Arc::default() }
    }

    fn pause(&self, selections: &[Selection]) {
        self.paused.extend(selections.iter().map(|it| it.shape.owner), PAUSE);
    }

    fn is_paused(&self, selections: &[Selection]) -> bool {
        selections.iter().any(|it| self.paused.contains(it.shape.owner))
    }
}

impl Inquiry {
    fn stamp_of(&self, shard: ShardId) -> Option<Stamp> {
        let stamps = &self.response.get()?.stamps;
        let at = stamps.binary_search_by_key(&shard, |(shard, _)| *shard).ok()?;
        stamps.get(at).map(|(_, stamp)| *stamp)
    }
}
