//! Validates a prepared transaction on the nodes that hold its snapshot.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use breccia_router::reduce::SNAPSHOT_LOST;
use breccia_shard::transactions::{Attempt, Participant, Request};
use breccia_transactions::Validator;
use breccia_types::reduce::{Gaps, Scope};
use breccia_types::{RequestError, ShardId, Slot, TableId, Timestamp};
use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all};
use tokio::time::Instant;

use super::Snapshots;
use super::reads::ShardReads;
use super::wire::{SnapshotRequest, Validation, Verdict};

/// The timeout of each of the two steps. It outlasts a failover, and limits how long an unavailable
/// shard keeps the rows of others locked.
const STEP_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) struct SnapshotValidator {
    pub(super) snapshots: Arc<Snapshots>,
    /// The reads of rows that the transaction does not lock. No entry is empty.
    pub(super) reads: BTreeMap<ShardId, ShardReads>,
    /// The parents of foreign keys that the transaction locks and does not write.
    pub(super) referenced: BTreeMap<ShardId, Vec<(TableId, Bytes)>>,
}

impl Validator for SnapshotValidator {
    fn validate<'a>(
        &'a self,
        attempt: Attempt,
        participants: &'a [Participant],
    ) -> BoxFuture<'a, Result<Option<Timestamp>, RequestError>> {
        Box::pin(async move {
            let clock = self.snapshots.node.clock();
            // Rows that are locked cannot change after their prepare.
            let mut shards = BTreeMap::new();
            for Participant { slots, prepared_at } in participants {
                let shard = self.snapshots.shard_of(Slot::new(*slots.start()).unwrap_or_default());
                shards.insert(shard, prepared_at.next());
            }
            // A reader may have missed a prepare, with a horizon that only the reply has carried.
            let at = shards.values().copied().fold(clock.shared().next(), Ord::max);
            clock.advance_past(at);
            shards.extend(self.reads.keys().map(|shard| (*shard, at)));
            let of_shard = |(shard, until)| self.validate_shard(shard, attempt, until);
            try_join_all(shards.into_iter().map(of_shard)).await?;
            Ok((!self.reads.is_empty()).then_some(at))
        })
    }
}

impl SnapshotValidator {
    async fn validate_shard(
        &self,
        shard: ShardId,
        attempt: Attempt,
        until: Timestamp,
    ) -> Result<(), RequestError> {
        let reads = self.reads.get(&shard).cloned().unwrap_or_default();
        let lease = self.snapshots.leases.get(&shard).copied().ok_or_else(|| moved(shard))?;
        if !reads.is_empty() {
            self.advance_log(shard).await.map_err(|error| definite(shard, error))?;
        }
        let scope = Scope { within: STEP_TIMEOUT, ..Scope::default() };
        let referenced = self.referenced.get(&shard).cloned().unwrap_or_default();
        let validation = Validation { attempt, until, reads, referenced };
        let request = SnapshotRequest::Validate(lease, validation);
        let node = &self.snapshots.node;
        let work = self.snapshots.work(&node.inner.redis, &request, &scope, &Arc::default());
        let reduced = self.snapshots.reduce_pinned(&[lease], &work, Gaps::Refuse).await;
        match Verdict::decode(reduced.map_err(|error| definite(shard, error))?.partial)? {
            Verdict::Valid => Ok(()),
            Verdict::Conflict => Err(RequestError::GuardFailed { index: 0 }),
            Verdict::Unknown => Err(moved(shard)),
        }
    }

    /// Logs a command without any effect. Its message carries this node's clock, so no leader of the
    /// shard can commit anything before that time afterward.
    async fn advance_log(&self, shard: ShardId) -> Result<(), RequestError> {
        let command = Request::Finish(Vec::new()).command(None);
        let router = &self.snapshots.node.inner.requests.router;
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            match router.write(shard, vec![command.clone()], deadline).await {
                Err(RequestError::OutcomeUnknown { .. }) if Instant::now() < deadline => {}
                result => return result.map(drop),
            }
        }
    }
}

impl fmt::Debug for SnapshotValidator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotValidator").finish_non_exhaustive()
    }
}

/// Nothing is written without a decision, so a timeout leaves no outcome open.
fn definite(shard: ShardId, error: RequestError) -> RequestError {
    if !matches!(error, RequestError::DeadlineExceeded | RequestError::OutcomeUnknown { .. }) {
        return error;
    }
    let reason = "it did not validate the transaction in time".to_owned();
    RequestError::ShardUnavailable { shard, reason }
}

fn moved(shard: ShardId) -> RequestError {
    let reason = format!("{SNAPSHOT_LOST} (it was moved or split); run the transaction again");
    RequestError::ShardUnavailable { shard, reason }
}
