//! Writes to the log of the meta shard, and waits for this node to catch up with it.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::rules::PassId;
use breccia_meta::{ClusterState, MetaRefusal, MetaReply, MetaWrite};
use breccia_router::{Consistency, Router, ShardRead};
use breccia_schema::{Error, SqlState, violation};
use breccia_types::limits::TABLES_MAX;
use breccia_types::{Command, Level, LogIndex, RequestError, RequestId, ShardId};
use bytes::Bytes;
use futures::future::{FutureExt, pending};
use tokio::time::{Instant, timeout};

use crate::base::context;
use crate::base::lease::{Announcer, LEASE_HONORED, is_visible};
use crate::base::outcome::{after_change, applied};
use crate::base::view::ClusterView;

/// How long this node's replica may take to catch up with the meta shard, unless the client has
/// extended the deadline.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(10);

/// Changes and refreshes the cluster state.
#[derive(Clone)]
pub(crate) struct MetaLog {
    pub(crate) router: Router,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) announcer: Announcer,
}

impl MetaLog {
    /// Creates a handle that outwaits all leases instead of asking their holders.
    pub(crate) fn new(router: Router, cluster: Arc<ClusterView>) -> Self {
        Self { router, cluster, announcer: Arc::new(|_| pending().boxed()) }
    }

    /// Applies a change exactly once, through whichever node leads the meta shard. When this
    /// succeeds, the change is visible on this node, and to statements on any node. If this node
    /// cannot catch up with the change, the outcome is unknown.
    pub(crate) async fn change(&self, write: &MetaWrite) -> Result<MetaReply, RequestError> {
        let deadline = context::write_deadline();
        let reply = loop {
            match self.commit(breccia_meta::encode_write(write)).await? {
                MetaReply::Refused { refusal: MetaRefusal::Migrating } => {
                    self.await_migration(deadline).await?;
                }
                reply => break reply,
            }
        };
        if is_visible(write) {
            self.announce().await;
        }
        Ok(reply)
    }

    /// Waits until the prepared migration is finished, if this node knows of one.
    pub(crate) async fn await_migration(&self, deadline: Instant) -> Result<(), RequestError> {
        let number_in =
            |state: &ClusterState| state.rules.migrations.prepared.as_ref().map(|it| it.number);
        let awaited = number_in(self.cluster.known_state()?.as_ref());
        let patience = deadline.saturating_duration_since(Instant::now()).mul_f32(0.9);
        let is_finished = |state: &ClusterState| awaited.is_none() || number_in(state) != awaited;
        if self.cluster.wait_until(patience, is_finished).await && Instant::now() < deadline {
            return Ok(());
        }
        let reason = "a transaction that has altered tables is still committing".to_owned();
        Err(RequestError::ShardUnavailable { shard: ShardId::META, reason })
    }

    /// Like [`MetaLog::change`], for an encoded command that statements can see.
    pub(crate) async fn submit(&self, payload: Bytes) -> Result<MetaReply, RequestError> {
        let reply = self.commit(payload).await?;
        self.announce().await;
        Ok(reply)
    }

    /// Waits until every node with a lease has applied all that this node has. This cannot fail,
    /// because any lease without those changes began before the call, and soon ends.
    pub(crate) async fn announce(&self) {
        if let Some(state) = self.cluster.state().filter(|it| it.level >= Level::SMALL_STATEMENTS) {
            let _outwaited = timeout(LEASE_HONORED, (self.announcer)(state.applied)).await;
        }
    }

    /// Waits until this node has applied every change that was announced before the call. With a
    /// lease, this returns at once.
    pub(crate) async fn confirm(&self) -> Result<(), RequestError> {
        if self.cluster.lease.is_held() {
            return Ok(());
        }
        // This node may have been the leader until its machine was suspended.
        Box::pin(self.catch_up(Consistency::Strict)).await
    }

    async fn commit(&self, payload: Bytes) -> Result<MetaReply, RequestError> {
        let request_id = Some(RequestId::new(rand::random()));
        let command = Command { service: breccia_meta::SERVICE_ID, request_id, payload };
        let deadline = context::write_deadline();
        let outcomes = self.router.write(ShardId::META, vec![command], deadline).await?;
        let reply = applied(ShardId::META, outcomes.into_iter().next())?;
        let reply = breccia_meta::decode_reply(&reply).map_err(|error| unexpected(&error))?;
        match self.refresh().await {
            Ok(()) => Ok(reply),
            Err(error) if matches!(reply, MetaReply::Refused { .. }) => Err(error),
            Err(error) => Err(after_change(error)),
        }
    }

    /// The index that the meta shard's leader has applied.
    pub(crate) async fn agreed(&self, deadline: Instant) -> Result<LogIndex, RequestError> {
        self.applied(Consistency::Linearizable, deadline).await
    }

    /// The index applied by a replica that can serve a read with this consistency.
    async fn applied(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<LogIndex, RequestError> {
        let read =
            ShardRead { service: breccia_meta::SERVICE_ID, request: Bytes::new(), consistency };
        let answer = self.router.read(ShardId::META, read, deadline).await?;
        breccia_meta::decode_applied(&answer).map_err(|error| unexpected(&error))
    }

    /// Waits until this node has applied every change that was committed before the call.
    pub(crate) async fn refresh(&self) -> Result<(), RequestError> {
        self.catch_up(Consistency::Linearizable).await
    }

    /// Returns a state with every change that was committed before the call.
    pub(crate) async fn current_state(&self) -> Result<Arc<ClusterState>, RequestError> {
        self.refresh().await?;
        self.cluster.known_state()
    }

    /// Waits until this node has applied every change that a read with this consistency must see.
    pub(crate) async fn catch_up(&self, consistency: Consistency) -> Result<(), RequestError> {
        let within = context::extended_deadline().map_or(FOLLOWED_WITHIN, |_| context::time_left());
        let applied = self.applied(consistency, context::deadline()).await?;
        let has_followed = self.cluster.wait_until(within, |s| s.applied >= applied).await;
        if has_followed {
            return Ok(());
        }
        let reason = "this node has not caught up with the cluster state".to_owned();
        Err(RequestError::ShardUnavailable { shard: ShardId::META, reason })
    }
}

/// Returns an id of 53 bits, which every reader of JSON represents exactly.
pub(crate) fn random_pass_id() -> PassId {
    PassId(rand::random::<u64>() >> 11)
}

/// The error for a rejected change to the table with this name.
pub(crate) fn table_error(name: &str, refusal: MetaRefusal) -> RequestError {
    let name = name.to_owned();
    match refusal {
        MetaRefusal::UnknownTable => RequestError::UnknownTable { name },
        MetaRefusal::TableExists => RequestError::TableExists { name },
        MetaRefusal::TableProtected => RequestError::TableProtected { name },
        MetaRefusal::TooManyTables => RequestError::TooManyTables { max: TABLES_MAX },
        MetaRefusal::Superseded => RequestError::Busy { shard: ShardId::META },
        MetaRefusal::Typed { reason } => RequestError::rejected(reason),
        MetaRefusal::InUse { reason } => {
            violation(&Error::new(SqlState::OBJECT_IN_USE, reason), &[]).into()
        }
        other => unexpected(&other),
    }
}

/// The error for an unexpected reply from the meta shard.
pub(crate) fn unexpected(found: &impl std::fmt::Debug) -> RequestError {
    RequestError::Internal { reason: format!("unexpected response from the meta shard: {found:?}") }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use breccia_meta::rules::RulesChange;
    use breccia_meta::rules::typed::TypedChange;
    use breccia_meta::rules::typed::identities::CounterChange;
    use breccia_types::{TableId, TableOptions};

    use super::*;
    use crate::config::NodeConfig;
    use crate::node::Node;

    #[tokio::test]
    async fn a_node_that_cannot_catch_up_does_not_report_that_an_applied_change_had_no_effect() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let never_updated = ClusterView::new(Arc::default()).expect("a view");
        let behind =
            MetaLog { cluster: Arc::new(never_updated), ..node.inner.cluster.meta.clone() };

        let create = MetaWrite::CreateTable { name: "t".into(), options: TableOptions::default() };
        let drop_missing = MetaWrite::BeginDrop { name: "missing".into() };
        let (applied, rejected) =
            tokio::join!(behind.change(&create), behind.change(&drop_missing));

        assert!(node.table("t").await.is_ok());
        assert_eq!(applied, Err(RequestError::OutcomeUnknown { shard: ShardId::META }));
        assert!(matches!(rejected, Err(RequestError::ShardUnavailable { .. })), "{rejected:?}");
    }

    #[tokio::test]
    async fn only_the_changes_that_statements_can_see_wait_for_other_nodes() {
        let node = Node::open(NodeConfig::in_memory()).await.expect("opens");
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        let announcer: Announcer = Arc::new(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            async {}.boxed()
        });
        let meta = MetaLog { announcer, ..node.inner.cluster.meta.clone() };
        let is_raised = |state: &ClusterState| state.level >= Level::SMALL_STATEMENTS;
        assert!(meta.cluster.wait_until(FOLLOWED_WITHIN, is_raised).await);
        let typed = |typed| MetaWrite::Rules { change: RulesChange::Typed { typed } };
        let table = TableId::new(999);
        let step = CounterChange::Reserve(1);
        for (write, expected) in [
            (MetaWrite::CreateTable { name: "t".into(), options: TableOptions::default() }, 1),
            (MetaWrite::CreateUser { name: "ann".into() }, 1),
            (MetaWrite::SetWeight { node: node.id(), weight: 100 }, 0),
            (typed(TypedChange::Renew(table)), 0),
            (typed(TypedChange::Count { name: "t".into(), table, column: 1, step }), 0),
        ] {
            meta.change(&write).await.expect("is applied");
            assert_eq!(calls.swap(0, Ordering::Relaxed), expected, "{write:?}");
        }
    }
}
