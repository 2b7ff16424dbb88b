//! Reductions in which only one given node can serve each shard, because it holds a snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_types::reduce::{Coverage, Gaps, MissingShard};
use breccia_types::{NodeId, RequestError, ShardId};
use tokio::time::Instant;

use super::gathered::{Gathered, Missed};
use super::plan::Task;
use super::{Reduced, Reducer, Work, late};

/// How the reason of a [`RequestError::ShardUnavailable`] starts if a snapshot cannot be read.
pub const SNAPSHOT_LOST: &str = "the snapshot that the query was reading is lost";

/// The reason of a [`RequestError::ShardUnavailable`] if a node has ended a snapshot on purpose.
pub const SNAPSHOT_TOO_OLD: &str =
    "snapshot too old: a node has ended it, because its disk is nearly full";

/// How long a node that fails is retried, for example while its connection is reestablished.
const RETRIED_FOR: Duration = Duration::from_secs(2);

impl Reducer {
    /// Like [`Reducer::reduce`], but reduces each shard on the given node, whatever its role is and
    /// even if the shard has moved or been split. `gaps` applies only to shards that are late.
    ///
    /// # Errors
    /// As [`Reducer::reduce`]. If a node keeps failing, the reason starts with [`SNAPSHOT_LOST`].
    /// A node that reports [`SNAPSHOT_TOO_OLD`] is not retried.
    pub async fn reduce_pinned(
        &self,
        mut holders: BTreeMap<ShardId, NodeId>,
        work: &Work,
        gaps: Gaps,
    ) -> Result<Reduced, RequestError> {
        let (inner, shards_asked) = (&self.0, holders.len());
        let (mut whole, mut failing_since) = (Gathered::default(), None);
        for round in 1..=u32::MAX {
            let mut tasks: BTreeMap<NodeId, Vec<ShardId>> = BTreeMap::new();
            holders.iter().for_each(|(shard, node)| tasks.entry(*node).or_default().push(*shard));
            let own = tasks.remove(&inner.router.0.node).unwrap_or_default();
            let others = tasks.into_iter().map(|(node, shards)| Task { node, shards }).collect();
            let mut gathered = inner.carry_out(own, others, work).await?;
            holders.retain(|shard, _| !gathered.covered.contains(shard));
            if let Some(ended) = gathered.missed.iter().find(|it| it.reason == SNAPSHOT_TOO_OLD) {
                let reason = SNAPSHOT_TOO_OLD.to_owned();
                return Err(RequestError::ShardUnavailable { shard: ended.shard, reason });
            }
            match gathered.missed.drain(..).find(|missed| missed.reason != late()) {
                None => failing_since = None,
                Some(Missed { shard, reason, .. }) => {
                    if failing_since.get_or_insert_with(Instant::now).elapsed() >= RETRIED_FOR {
                        let reason = format!("{SNAPSHOT_LOST} ({reason}); run the query again");
                        return Err(RequestError::ShardUnavailable { shard, reason });
                    }
                }
            }
            whole = inner.join(whole, gathered, work).await?;
            if holders.is_empty() || Instant::now() >= work.deadline {
                break;
            }
            inner.pause(inner.router.0.pause_after(round, false), work.deadline).await;
        }
        if let (Gaps::Refuse, Some(shard)) = (gaps, holders.keys().next()) {
            return Err(RequestError::ShardUnavailable { shard: *shard, reason: late() });
        }
        let missing = holders.into_keys().map(|shard| MissingShard { shard, reason: late() });
        let coverage = Coverage { shards_asked, missing: missing.collect(), read: whole.part.read };
        Ok(Reduced { partial: whole.part.partial, coverage })
    }
}
