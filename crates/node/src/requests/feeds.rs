//! Serves the reads of change feeds on the leader of a shard.

use std::sync::Arc;
use std::time::Duration;

use breccia_replication::ShardConsensus;
use breccia_router::{Consistency, LocalError};
use breccia_shard::ReadError;
use breccia_shard::changes::read::{PageRequest, ShardPage};
use breccia_shard::changes::wire::{FeedRead, FeedRequest};
use breccia_types::{ShardId, Timestamp};
use bytes::Bytes;

use crate::feeds::WAIT_MAX;
use crate::requests::local::{LocalExecutor, malformed};
use crate::storage::local::LocalShard;

/// How long a read waits for its heartbeat to be committed.
const HEARTBEAT_PATIENCE: Duration = Duration::from_millis(500);

impl LocalExecutor {
    /// Serves an encoded [`FeedRequest`].
    pub(super) async fn read_feed(
        &self,
        shard: ShardId,
        request: Bytes,
    ) -> Result<Bytes, LocalError> {
        let FeedRequest { heartbeat, read } = FeedRequest::decode(request).map_err(malformed)?;
        let found = self.readable(shard, Consistency::Linearizable).await?;
        if found.data.feeds.applied().saturating_add(heartbeat) < self.clock.now()
            && let Some(proposal) = found.data.unless_sealing(|| found.group.propose(Vec::new()))
        {
            // Without the entry, for example on a full disk, the cursor merely stands still.
            let _ = tokio::time::timeout(HEARTBEAT_PATIENCE, proposal).await;
        }
        match read {
            FeedRead::Wait { table, seen } => {
                Ok(found.data.feeds.wait(table, seen, heartbeat.min(WAIT_MAX)).await.encode())
            }
            FeedRead::Page(request) => {
                let page = || self.read_page(&found, &request);
                self.read_limits.respond(shard, page, ShardPage::bytes, ShardPage::encode).await
            }
        }
    }

    async fn read_page(
        &self,
        found: &LocalShard,
        request: &PageRequest,
    ) -> Result<ShardPage, LocalError> {
        let permit = self.read_limits.enter_log().await;
        let watermark = request.is_by_commit.then(|| watermark(found, request));
        let (shard, owned, clock) = (found.clone(), request.clone(), Arc::clone(&self.clock));
        let reading = tokio::task::spawn_blocking(move || {
            let engine = shard.data.engine();
            (owned.read((shard.id(), engine.snapshot().as_ref()), || clock.now()), permit)
        });
        let (page, permit) = reading.await.map_err(malformed)?;
        found.data.check_named(request.table.to_ref())?;
        let page = page.map_err(|error| match error {
            ReadError::Store(error) => found.or_retry(found.on_read_error(&error)),
            ReadError::Refused(error) => LocalError::Failed(error),
            error => malformed(error),
        })?;
        permit.finish(page.bytes());
        Ok(ShardPage { watermark, ..page })
    }
}

/// Returns the [watermark](ShardPage::watermark) for a page that is read after this call.
///
/// The order matters. A part that was prepared before `applied` is still in the lock table, or was
/// finished before the page is read. Any other part commits after `applied`.
fn watermark(found: &LocalShard, request: &PageRequest) -> Timestamp {
    let applied = found.data.feeds.applied();
    let oldest = request.oldest_prepare(&found.data.locks().read());
    oldest.map_or(applied, |oldest| oldest.min(applied))
}
