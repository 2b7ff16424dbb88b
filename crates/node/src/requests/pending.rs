//! Selects the reads that must wait for the pending writes of transactions: linearizable reads by
//! key. Scans and stale reads ignore locks.

use std::time::Duration;

use breccia_router::{Consistency, LocalError, ShardRead, Work};
use breccia_shard::transactions::LockTable;
use breccia_types::read::{KvRead, KvReadReply};
use breccia_types::table::RowKind;
use breccia_types::validity::Validity;
use breccia_types::{TableView, Timestamp};
use bytes::Bytes;

use super::local::{LocalExecutor, not_run};
use crate::storage::local::LocalShard;
use crate::storage::waits::read_claim;

impl LocalExecutor {
    /// Describes the state that a leader is **about to** read, except for what it has applied.
    pub(super) fn validity_of(
        &self,
        found: &LocalShard,
        has_pending: impl FnOnce(&LockTable) -> bool,
    ) -> Validity {
        // In this order, a prepare or a transfer that is missed has a message with the horizon.
        let horizon = if found.is_led_here() { self.clock.horizon() } else { Timestamp::MIN };
        let lease = if found.data.is_sealed() { Duration::ZERO } else { found.group.lease_left() };
        let has_pending = !found.data.locks().is_empty() && has_pending(&found.data.locks().read());
        Validity { horizon, lease, has_pending, ..Validity::default() }
    }

    /// Reads rows of a replica that has passed its barrier.
    pub(super) async fn read_unlocked(
        &self,
        found: &LocalShard,
        read: &KvRead,
        wanted: Consistency,
    ) -> Result<KvReadReply, LocalError> {
        let keys = if is_stale(wanted) { &[] } else { read.operation.keys() };
        let version = found.data.waits.version();
        if !keys.iter().any(|key| found.data.locks().has_pending_write(read.table.id, key)) {
            let reply = self.read_from(found, read).await?;
            if keys.len() != 1 || !found.may_have_skipped_merge(read.table, version) {
                return Ok(reply);
            }
        }
        // Boxed, so that the future of every read does not grow.
        Box::pin(self.read_after_waiting(found, read, keys)).await
    }

    async fn read_after_waiting(
        &self,
        found: &LocalShard,
        read: &KvRead,
        keys: &[Bytes],
    ) -> Result<KvReadReply, LocalError> {
        let failed = |error| not_run(found.id(), error, self.health.is_closing());
        let claims = keys.iter().map(|key| read_claim(read.table.id, key)).collect();
        if read.table.kind != RowKind::Monoid || keys.len() != 1 {
            found.await_pending(claims).await.map_err(failed)?;
            return self.read_from(found, read).await;
        }
        let turn = found.guard_rows(claims).await.map_err(failed)?;
        let reply = self.read_from(found, read).await?;
        if !found.is_guarded(&turn) {
            let reason = "a transaction may have locked the row during the read".to_owned();
            return Err(LocalError::NotNow { reason });
        }
        Ok(reply)
    }

    /// Waits before a reduction of a single row, such as a planned SQL lookup. The row is not
    /// guarded, because the reduction may still have to wait for a thread behind long scans.
    pub(super) async fn await_reduced_row(
        &self,
        found: &LocalShard,
        work: &Work,
    ) -> Result<(), LocalError> {
        let key = work.order.keys.only_key().filter(|_| !is_stale(work.consistency));
        let claims = Vec::from_iter(key.map(|key| read_claim(work.order.table.id, key)));
        let waited = found.await_pending(claims).await;
        waited.map_err(|error| not_run(found.id(), error, self.health.is_closing()))
    }

    /// Waits before the read of a service, such as the call of a read function.
    pub(super) async fn await_service_rows(
        &self,
        found: &LocalShard,
        read: &ShardRead,
    ) -> Result<(), LocalError> {
        if found.data.locks().is_empty() || is_stale(read.consistency) {
            return Ok(());
        }
        let claims = self.services.get(read.service).map(|it| it.read_claims(&read.request));
        let waited = found.await_pending(claims.unwrap_or_default()).await;
        waited.map_err(|error| not_run(found.id(), error, self.health.is_closing()))
    }
}

impl LocalShard {
    /// Whether merges may have been prepared and finished out of order during a read that began at
    /// this version of the locks. Another leader acknowledges prepares before this replica has them.
    pub(super) fn may_have_skipped_merge(&self, table: TableView, version: u64) -> bool {
        table.kind == RowKind::Monoid
            && (self.data.waits.version() != version || !self.is_led_here())
    }
}

pub(super) const fn is_stale(wanted: Consistency) -> bool {
    matches!(wanted, Consistency::Stale { .. })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use breccia_types::TableOptions;
    use breccia_types::table::Partition;
    use breccia_types::transaction::Step;
    use futures::FutureExt;
    use tokio::time::sleep;

    use super::*;
    use crate::config::NodeConfig;
    use crate::node::Node;
    use crate::transactions::TableStep;

    #[tokio::test]
    async fn neither_a_stalled_request_nor_a_stopped_runtime_blocks_the_queue() {
        let config = NodeConfig { shards: Some(2), ..NodeConfig::in_memory() };
        let node = Node::open(config).await.expect("opens");
        let options = TableOptions { partition: Partition::HashTag, ..TableOptions::default() };
        let table = node.create_table("t", options).await.expect("creates");
        let steps = Vec::from(["a", "b"].map(|key| TableStep {
            table: Arc::clone(&table),
            step: Step::Write(table.put(key.into(), "1".into())),
        }));
        node.transactions().commit(steps.clone(), None).await.expect("commits");
        let id = node.shard_of(node.slot(&table, b"b"));
        let shard = node.inner.requests.local.get(id).expect("a replica");
        let claim = read_claim(table.id, &"b".into());
        let stalled = shard.guard_rows(vec![claim]).await.expect("guards");
        assert!(shard.is_guarded(&stalled));

        let waits = Arc::clone(&shard.data.waits);
        let queued = async move {
            while waits.counters().waits == 0 {
                sleep(Duration::from_millis(1)).await;
            }
        };
        let other_handle = node.clone();
        let abandoned = steps.clone();
        let stopped = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
            let committing = other_handle.transactions().commit(abandoned, None);
            let leaving = futures::future::select(committing, queued.boxed()).map(drop);
            runtime.expect("starts").block_on(leaving);
        });
        stopped.await.expect("ends");

        node.transactions().commit(steps, None).await.expect("commits");
        assert!(!shard.is_guarded(&stalled));
    }
}
