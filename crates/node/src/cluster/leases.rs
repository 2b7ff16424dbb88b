//! Grants and renews the leases on the catalog, and makes changes wait for their holders.
//!
//! The meta shard's leader records a holder, and only then reads the index that the holder must
//! apply before it uses its lease. To announce a change, the leader first applies it, and then waits
//! for each recorded holder to apply it or to lose its lease. Every lease thus either includes the
//! change or is waited for.
//!
//! A lease begins no later than the holder's request, and no later than a moment at which the leader
//! was certainly the leader. All leases from earlier leaders therefore begin before an election. The
//! new leader does not know them, and treats every member as if it had just received one.
//!
//! Clocks are never compared. Those that end a lease keep running while a machine is suspended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use breccia_replication::raft::{Leadership, RaftGroup, ReadMode};
use breccia_shard::machine::read_applied;
use breccia_transport::Transport;
use breccia_types::{Level, LogIndex, NodeId, ShardId};
use futures::future::{FutureExt, join_all};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::control::{self, Answer, Ask};
use crate::base::lease::{Announcer, LEASE, LEASE_HONORED, since_boot};
use crate::base::view::ClusterView;
use crate::shared::NodeShared;
use crate::storage::local::LocalShard;
use crate::storage::replicas::ShardMap;

/// The pause between a node's renewals, and between the leader's confirmations of its leadership.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_millis(25);
/// How long a node that is behind refrains from renewing. Each renewal would delay changes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// A request of the lease protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LeaseRequest {
    /// Asks the leader for a lease.
    Renew { holder: NodeId },
    /// Asks the leader to respond once every holder has applied an entry.
    Announce { index: LogIndex },
    /// Asks a holder to respond once it has applied an entry.
    Apply { index: LogIndex },
}

/// One node's part in the protocol, both as a holder and as the leader.
pub(crate) struct Leases {
    node: NodeId,
    view: Arc<ClusterView>,
    shards: ShardMap,
    transport: Arc<dyn Transport>,
    tenure: Mutex<Option<Tenure>>,
}

/// What the leader knows about the leases in one of its terms.
struct Tenure {
    term: u64,
    /// A time after the election.
    began: Instant,
    /// The reading of [`since_boot`] before the latest confirmation by a majority.
    confirmed: Option<Duration>,
    granted: BTreeMap<NodeId, Instant>,
}

impl Leases {
    pub(crate) fn new(shared: &NodeShared) -> Arc<Self> {
        Arc::new(Self {
            node: shared.id,
            view: Arc::clone(&shared.view),
            shards: Arc::clone(&shared.shards),
            transport: Arc::clone(&shared.transport),
            tenure: Mutex::default(),
        })
    }

    pub(crate) fn announcer(self: Arc<Self>) -> Announcer {
        Arc::new(move |index| {
            let leases = Arc::clone(&self);
            async move {
                while leases.ask_leader(LeaseRequest::Announce { index }).await.is_none() {
                    sleep(RETRY_PAUSE).await;
                }
            }
            .boxed()
        })
    }

    /// Renews this node's lease until stopped.
    pub(crate) async fn keep_renewing(self: Arc<Self>, stop: CancellationToken) {
        let renewing = async {
            loop {
                // Below this level, some nodes may change the catalog without announcing it.
                if self.view.state().is_some_and(|state| state.level >= Level::SMALL_STATEMENTS) {
                    self.renew().await;
                }
                sleep(RENEWAL_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(renewing).await;
    }

    async fn renew(&self) {
        let asked = since_boot();
        let answer = self.ask_leader(LeaseRequest::Renew { holder: self.node }).await;
        if let Some(Answer::Lease { index, age }) = answer
            && self.view.wait_until(CATCH_UP_TIMEOUT, |state| state.applied >= index).await
        {
            self.view.lease.extend_from(asked.saturating_sub(age));
        }
    }

    async fn ask_leader(&self, request: LeaseRequest) -> Option<Answer> {
        match self.replica()?.group.leadership() {
            Leadership::Own => timeout(LEASE_HONORED, self.serve(request)).await.ok()?,
            Leadership::Other(leader) => self.ask(leader?.node, request).await,
            Leadership::Stopped => None,
        }
    }

    async fn ask(&self, to: NodeId, request: LeaseRequest) -> Option<Answer> {
        let ask = Ask::Lease { request };
        control::ask(self.transport.as_ref(), to, &ask, LEASE_HONORED).await.ok()
    }

    /// Returns `None` if this node is not the leader that the request needs, or is behind.
    pub(crate) async fn serve(&self, request: LeaseRequest) -> Option<Answer> {
        match request {
            LeaseRequest::Renew { holder } => self.grant(holder).await,
            LeaseRequest::Announce { index } => self.announce(index).await.map(|()| Answer::Done),
            LeaseRequest::Apply { index } => self.await_entry(index).await.then_some(Answer::Done),
        }
    }

    async fn grant(&self, holder: NodeId) -> Option<Answer> {
        let replica = self.replica()?;
        let now = since_boot();
        let latest = self.tenure(&replica.group)?.confirmed;
        let recent = latest.filter(|at| now.saturating_sub(*at) < RENEWAL_INTERVAL);
        let term = replica.group.leads_in()?;
        if recent.is_none() {
            // The lease of Raft does not end while the machine is suspended.
            replica.group.read_barrier_in(ReadMode::Strict).await.ok()?;
        }
        let confirmed = {
            let mut tenure = self.tenure(&replica.group).filter(|tenure| tenure.term == term)?;
            if recent.is_none() {
                tenure.confirmed = tenure.confirmed.max(Some(now));
            }
            tenure.granted.insert(holder, Instant::now());
            tenure.confirmed?
        };
        let index = read_applied(replica.data.engine().as_ref()).ok()?.index;
        Some(Answer::Lease { index, age: now.saturating_sub(confirmed) })
    }

    async fn announce(&self, index: LogIndex) -> Option<()> {
        if !self.await_entry(index).await {
            return None;
        }
        // This replica leads after it has applied the entry, so every later leader has it too.
        let state = self.view.state()?;
        let replica = self.replica()?;
        let mut holders =
            self.tenure(&replica.group)?.holders(state.members.keys().copied(), Instant::now());
        holders.remove(&self.node);
        let waits = holders.into_iter().map(|(holder, until)| {
            timeout_at(until, async move {
                while self.ask(holder, LeaseRequest::Apply { index }).await.is_none() {
                    sleep(RETRY_PAUSE).await;
                }
            })
        });
        join_all(waits).await;
        Some(())
    }

    async fn await_entry(&self, index: LogIndex) -> bool {
        self.view.wait_until(LEASE, |state| state.applied >= index).await
    }

    fn replica(&self) -> Option<LocalShard> {
        self.shards.load().get(&ShardId::META).cloned()
    }

    /// Returns the tenure of the current term, if this node is the leader.
    fn tenure(&self, group: &RaftGroup) -> Option<MappedMutexGuard<'_, Tenure>> {
        let term = group.leads_in()?;
        Some(MutexGuard::map(self.tenure.lock(), |tenure| {
            tenure.take_if(|tenure| tenure.term != term);
            tenure.get_or_insert_with(|| Tenure::new(term, Instant::now()))
        }))
    }
}

impl Tenure {
    const fn new(term: u64, began: Instant) -> Self {
        Self { term, began, confirmed: None, granted: BTreeMap::new() }
    }

    /// Returns the nodes that may hold a lease, with the time by which it has ended.
    fn holders(
        &self,
        members: impl Iterator<Item = NodeId>,
        now: Instant,
    ) -> BTreeMap<NodeId, Instant> {
        let mut starts: BTreeMap<_, _> = members.map(|member| (member, self.began)).collect();
        starts.extend(&self.granted);
        let ends = starts.into_iter().map(|(node, start)| (node, start + LEASE_HONORED));
        ends.filter(|(_, end)| *end > now).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_waits_for_every_member_and_later_only_for_those_that_have_renewed() {
        let began = Instant::now();
        let mut tenure = Tenure::new(7, began);
        // Node 4 has been removed since it renewed.
        tenure.granted.extend([2, 4].map(|node| (NodeId::new(node), began + LEASE)));
        let holders = |elapsed| -> Vec<_> {
            let found = tenure.holders((1..=3).map(NodeId::new), began + elapsed);
            found.into_keys().map(NodeId::get).collect()
        };
        assert_eq!(holders(LEASE), [1, 2, 3, 4]);
        assert_eq!(holders(LEASE_HONORED), [2, 4]);
        assert!(holders(LEASE + LEASE_HONORED).is_empty());
    }

    #[test]
    fn the_messages_keep_their_format() {
        let index = LogIndex::new(9);
        for (request, fixture) in [
            (LeaseRequest::Renew { holder: NodeId::new(2) }, r#"{"renew":{"holder":2}}"#),
            (LeaseRequest::Announce { index }, r#"{"announce":{"index":9}}"#),
            (LeaseRequest::Apply { index }, r#"{"apply":{"index":9}}"#),
        ] {
            let message = format!(r#"{{"ask":"lease","request":{fixture}}}"#);
            assert_eq!(serde_json::from_str(&message).ok(), Some(Ask::Lease { request }));
        }
        let answer = r#"{"answer":"lease","index":9,"age":{"secs":1,"nanos":0}}"#;
        assert_eq!(serde_json::from_str(answer).ok(), Some(Answer::Lease { index, age: LEASE }));
    }
}
