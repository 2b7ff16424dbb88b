//! The requests of users about splits.

use std::time::Duration;

use breccia_meta::{MetaReply, MetaWrite};
use breccia_types::id::SLOT_COUNT;
use breccia_types::limits::SPLIT_ABOVE_BYTES_MIN;
use breccia_types::{RequestError, Right, ShardId};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::base::meta::unexpected;
use crate::cluster::control::{Answer, Ask};
use crate::handles::SplitsHandle;
use crate::report::doctor::{Finding, Severity};
use crate::split::{BlockedSplit, SPLIT_WITHIN, SplitAt, SplitOutcome, SplitPolicy, SplitStatus};

/// How long a requested split waits for an obstacle that usually passes by itself.
const OBSTACLE_PATIENCE: Duration = Duration::from_secs(8);
/// The pause before a split is requested again.
const PAUSE: Duration = Duration::from_millis(100);
/// How long the leader of the meta shard may take to report on splits.
const STATUS_WITHIN: Duration = Duration::from_secs(2);

impl SplitsHandle {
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
            self.node.access().check_right(Right::Operate)?;
            self.node.refresh().await?;
            let existed = self.node.placement().slot_range(shard).is_some();
            let request = Ask::Split { shard, at: at.map_or(SplitAt::Half, SplitAt::Slot) };
            let deadline = Instant::now() + OBSTACLE_PATIENCE;
            let blocked = loop {
                let blocked = match self.ask_driver(request.clone(), SPLIT_WITHIN).await {
                    Ok(Answer::Split { result: Ok(outcome) }) => return self.finish(outcome).await,
                    Ok(Answer::Split { result: Err(blocked) }) => blocked,
                    Ok(other) => return Err(unexpected(&other)),
                    Err(reason) => BlockedSplit::for_now(shard, reason),
                };
                if blocked.advice.is_some() || Instant::now() >= deadline {
                    break blocked;
                }
                sleep(PAUSE).await;
            };
            // An attempt that reported a failure may still have sealed the shard.
            if existed && self.node.refresh().await.is_ok() {
                let is_as_asked = |it: &SplitOutcome| at.is_none_or(|at| it.slots[1].0 == at);
                let recorded = SplitOutcome::recorded(&self.node.placement(), shard);
                if let Some(outcome) = recorded.filter(is_as_asked) {
                    return self.finish(outcome).await;
                }
            }
            let advice = blocked.advice.as_deref().unwrap_or("retry later");
            let reason = format!("{shard} was not split: {}; {advice}", blocked.reason);
            Err(RequestError::rejected(reason))
        })
    }

    async fn finish(&self, outcome: SplitOutcome) -> Result<SplitOutcome, RequestError> {
        self.node.access().audit(format!("split shard {}", outcome.parent)).await;
        self.node.refresh().await.map(|()| outcome)
    }

    /// Returns the conditions under which shards are split automatically.
    ///
    /// # Errors
    /// Any error of reading the meta shard.
    pub async fn split_policy(&self) -> Result<SplitPolicy, RequestError> {
        self.node.refresh().await?;
        Ok(self.node.inner.shared.view.state().map(|state| state.split_policy).unwrap_or_default())
    }

    /// Sets the conditions under which shards are split automatically.
    ///
    /// # Errors
    /// [`RequestError::InvalidArgument`] for a value that is out of range; any error of writing to
    /// the meta shard.
    pub fn set_split_policy(&self, policy: SplitPolicy) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Operate)?;
            if policy.above_bytes.is_some_and(|bytes| bytes < SPLIT_ABOVE_BYTES_MIN) {
                let reason = "the size must be at least 1 MiB".to_owned();
                return Err(RequestError::InvalidArgument { argument: "above", reason });
            }
            if policy.shards_min > u32::from(SLOT_COUNT) {
                let reason = format!("a cluster has at most {SLOT_COUNT} shards");
                return Err(RequestError::InvalidArgument { argument: "to", reason });
            }
            self.node.refresh().await?;
            match self.node.access().change_audited(&MetaWrite::SetSplitPolicy { policy }).await? {
                MetaReply::Done => Ok(()),
                other => Err(unexpected(&other)),
            }
        })
    }

    /// Returns the progress of splits, and the shards that cannot be split although they are due.
    ///
    /// # Errors
    /// [`RequestError::ShardUnavailable`] if the leader of the meta shard does not respond.
    pub fn split_status(&self) -> BoxFuture<'_, Result<SplitStatus, RequestError>> {
        Box::pin(async move {
            self.node.access().check_right(Right::Observe)?;
            self.node.refresh().await?;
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
        let blocked = self.node.inner.cluster.control.split_status().map(|status| status.blocked);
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
                    if ended != Some(shard) && self.node.placement().has_ended(shard) =>
                {
                    ended = Some(shard);
                }
                result => return result,
            }
        }
    }

    async fn ask_driver(&self, request: Ask, within: Duration) -> Result<Answer, String> {
        let leader = self.node.leader(ShardId::META).ok_or("the meta shard has no leader")?;
        self.node
            .cluster()
            .ask_node(leader, request, within)
            .await
            .map_err(|error| error.to_string())
    }
}
