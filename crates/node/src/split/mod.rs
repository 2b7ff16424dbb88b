//! Online splits: a shard ends, and two new shards take over its slots on the same nodes.
//!
//! 1. The placement driver decides that a shard is due and that nothing is in the way
//!    (`cluster/driver/splits.rs`).
//! 2. The shard's leader chooses the slot (`point.rs`), has every node *prepare* the children,
//!    *seals* the shard with a command in its log, and then *switches*
//!    the placement to the children (`seal.rs`).
//! 3. Each node *derives* the children from its sealed replica, and opens them
//!    (`storage/deriving.rs`). Requests wait from the seal until the children have leaders.
//! 4. The driver *retires* the parent once the children no longer need it.
//! 5. Each node *trims* the other child's rows from the files of each child
//!    (`storage/maintenance.rs`).
//!
//! No step is recorded except by its result, so any node can continue after a crash.

mod point;
pub(crate) mod seal;

use std::time::Duration;

pub use breccia_service::meta::SplitPolicy;
use breccia_service::meta::{MetaReply, MetaWrite};
use breccia_types::id::SLOT_COUNT;
use breccia_types::limits::SPLIT_ABOVE_BYTES_MIN;
use breccia_types::{Level, RequestError, Right, ShardId};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::cluster::control::{Answer, Ask};
use crate::cluster::meta::unexpected;
use crate::node::Node;
use crate::report::doctor::{Finding, Severity};

/// How long a requested split waits for an obstacle that usually passes by itself.
const OBSTACLE_PATIENCE: Duration = Duration::from_secs(8);
/// The pause before a split is requested again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a split may take, most of which is for preparing the children.
pub(crate) const SPLIT_WITHIN: Duration = Duration::from_secs(90);
/// How long the leader of the meta shard may take to report on splits.
const STATUS_WITHIN: Duration = Duration::from_secs(2);

pub(crate) const UPGRADE_UNFINISHED: &str = "the cluster's upgrade is not finished";

/// A completed split.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SplitOutcome {
    /// The shard that has ended.
    pub parent: ShardId,
    /// The shards that have its lower and its upper slots.
    pub children: [ShardId; 2],
    /// The first and the last slot of each child.
    pub slots: [(u16, u16); 2],
    /// The size of the parent on disk, in bytes.
    pub bytes: u64,
    /// The time from the seal until both children served a read.
    pub pause: Duration,
}

/// The progress of splits in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SplitStatus {
    /// When shards are split automatically.
    pub policy: SplitPolicy,
    /// The number of shards.
    pub shards: usize,
    /// The new shards that some replica has not created or trimmed yet.
    pub unfinished: Vec<ShardId>,
    /// The shards that are due for a split, but cannot be split.
    pub blocked: Vec<BlockedSplit>,
}

/// The reason why a shard is not split.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BlockedSplit {
    /// The shard.
    pub shard: ShardId,
    /// A description of the obstacle.
    pub reason: String,
    /// What an operator can do, or `None` if the obstacle usually passes by itself.
    pub advice: Option<String>,
}

/// How the slot of a split is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SplitAt {
    /// This slot becomes the first of the upper child.
    Slot(u16),
    /// The slot that halves the bytes. The split is declined if one slot has nearly all of them.
    Half,
    /// Like `Half`, but the slots are halved if the bytes cannot be.
    Anywhere,
}

impl BlockedSplit {
    /// An obstacle that usually passes by itself.
    pub(crate) fn for_now(shard: ShardId, reason: impl ToString) -> Self {
        Self { shard, reason: reason.to_string(), advice: None }
    }

    /// An obstacle that an operator must remove.
    pub(crate) fn until(shard: ShardId, reason: impl ToString, advice: &str) -> Self {
        Self { shard, reason: reason.to_string(), advice: Some(advice.to_owned()) }
    }
}

impl Node {
    /// Splits a shard into two while it serves requests. `at` becomes the first slot of the upper
    /// one; by default, each gets half of the data.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] with the reason why the shard cannot be split. If the
    /// reason is a lost response, the split may still complete.
    pub fn split(
        &self,
        shard: ShardId,
        at: Option<u16>,
    ) -> BoxFuture<'_, Result<SplitOutcome, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Operate)?;
            self.check_split_level().await?;
            let request = Ask::Split { shard, at: at.map_or(SplitAt::Half, SplitAt::Slot) };
            let deadline = Instant::now() + OBSTACLE_PATIENCE;
            let blocked = loop {
                let blocked = match self.ask_driver(request.clone(), SPLIT_WITHIN).await {
                    Ok(Answer::Split { result: Ok(outcome) }) => {
                        self.audit(format!("split shard {shard}")).await;
                        return self.refresh().await.map(|()| outcome);
                    }
                    Ok(Answer::Split { result: Err(blocked) }) => blocked,
                    Ok(other) => return Err(unexpected(&other)),
                    Err(reason) => BlockedSplit::for_now(shard, reason),
                };
                if blocked.advice.is_some() || Instant::now() >= deadline {
                    break blocked;
                }
                sleep(PAUSE).await;
            };
            let advice = blocked.advice.as_deref().unwrap_or("retry later");
            let reason = format!("{shard} was not split: {}; {advice}", blocked.reason);
            Err(RequestError::InvalidArgument { argument: "shard", reason })
        })
    }

    /// Returns the conditions under which shards are split automatically.
    ///
    /// # Errors
    /// Any error of reading the meta shard.
    pub async fn split_policy(&self) -> Result<SplitPolicy, RequestError> {
        self.refresh().await?;
        Ok(self.inner.shared.view.state().map(|state| state.split_policy).unwrap_or_default())
    }

    /// Sets the conditions under which shards are split automatically.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] for a value that is out of range, or until the cluster's
    /// upgrade is finished; any error of writing to the meta shard.
    pub fn set_split_policy(&self, policy: SplitPolicy) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Operate)?;
            if policy.above_bytes.is_some_and(|bytes| bytes < SPLIT_ABOVE_BYTES_MIN) {
                let reason = "the size must be at least 1 MiB".to_owned();
                return Err(RequestError::InvalidArgument { argument: "above", reason });
            }
            if policy.shards_min > u32::from(SLOT_COUNT) {
                let reason = format!("a cluster has at most {SLOT_COUNT} shards");
                return Err(RequestError::InvalidArgument { argument: "to", reason });
            }
            self.check_split_level().await?;
            match self.change_audited(&MetaWrite::SetSplitPolicy { policy }).await? {
                MetaReply::Done => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Returns the progress of splits, and the shards that cannot be split although they are due.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] until the cluster's upgrade is finished;
    /// [`RequestError::ShardUnavailable`] if the leader of the meta shard does not respond.
    pub fn split_status(&self) -> BoxFuture<'_, Result<SplitStatus, RequestError>> {
        Box::pin(async move {
            self.check_right(Right::Observe)?;
            self.check_split_level().await?;
            let deadline = Instant::now() + OBSTACLE_PATIENCE;
            loop {
                match self.ask_driver(Ask::SplitStatus, STATUS_WITHIN).await {
                    Ok(Answer::SplitStatus { status }) => return Ok(status),
                    Ok(other) => return Err(unexpected(&other)),
                    Err(reason) if Instant::now() >= deadline => {
                        return Err(RequestError::ShardUnavailable {
                            shard: ShardId::META,
                            reason,
                        });
                    }
                    Err(_) => sleep(PAUSE).await,
                }
            }
        })
    }

    /// Returns the number of shards that are due for a split, but need an operator. Only the leader
    /// of the meta shard knows of them, so the result is 0 on every other node.
    #[must_use]
    pub fn blocked_splits(&self) -> usize {
        let blocked = self.inner.cluster.control.split_status().map(|status| status.blocked);
        blocked.unwrap_or_default().iter().filter(|blocked| blocked.advice.is_some()).count()
    }

    /// The findings about shards that are due for a split, but need an operator.
    pub(crate) async fn split_findings(&self) -> Vec<Finding> {
        let Ok(Answer::SplitStatus { status }) =
            self.ask_driver(Ask::SplitStatus, STATUS_WITHIN).await
        else {
            return Vec::new();
        };
        let finding = |BlockedSplit { shard, reason, advice }| {
            let (subject, message) = (shard.to_string(), format!("cannot be split: {reason}"));
            Some(Finding { severity: Severity::Warning, subject, message, advice: advice? })
        };
        status.blocked.into_iter().filter_map(finding).collect()
    }

    /// Runs a read, and runs it again if it failed because one of its shards was split. `read` must
    /// look up its shards each time.
    pub(crate) async fn across_splits<T, F: Future<Output = Result<T, RequestError>>>(
        &self,
        read: impl Fn() -> F,
    ) -> Result<T, RequestError> {
        let mut ended = None;
        loop {
            match read().await {
                Err(RequestError::ShardUnavailable { shard, .. })
                    if ended != Some(shard) && self.placement().has_ended(shard) =>
                {
                    ended = Some(shard);
                }
                result => return result,
            }
        }
    }

    async fn check_split_level(&self) -> Result<(), RequestError> {
        self.refresh().await?;
        if self.cluster_level() >= Level::SPLITS {
            return Ok(());
        }
        let reason = format!("{UPGRADE_UNFINISHED}; run `breccia upgrade finish`");
        Err(RequestError::InvalidArgument { argument: "the command", reason })
    }

    async fn ask_driver(&self, request: Ask, within: Duration) -> Result<Answer, String> {
        let leader = self.leader(ShardId::META).ok_or("the meta shard has no leader")?;
        self.ask_node(leader, request, within).await.map_err(|error| error.to_string())
    }
}
