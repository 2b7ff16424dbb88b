//! Finds overdue scheduled calls for `doctor`.

use std::time::Duration;

use breccia_service::commit::later::{LaterCall, LaterId, first};
use breccia_store::Transaction;
use breccia_types::{ShardId, Timestamp};

use crate::node::{LocalShard, Node};
use crate::report::doctor::{Finding, Severity};

/// How late a scheduled call may be before it is reported.
const OVERDUE: Duration = Duration::from_secs(60);

impl Node {
    /// Reports overdue calls in the shards that this node leads.
    pub(crate) async fn overdue_findings(&self) -> Vec<Finding> {
        let (node, now) = (self.clone(), self.inner.shared.clock.now());
        let looking = tokio::task::spawn_blocking(move || {
            let shards = node.inner.shared.shards.load_full();
            let led = shards.iter().filter(|(_, shard)| shard.led_in().is_some());
            led.filter_map(|(id, shard)| finding(*id, shard, now)).collect()
        });
        looking.await.unwrap_or_default()
    }
}

fn finding(id: ShardId, shard: &LocalShard, now: Timestamp) -> Option<Finding> {
    let engine = shard.data.engine();
    let snapshot = engine.snapshot();
    // Read errors are reported elsewhere.
    let first = first(&Transaction::new(snapshot.as_ref()), LaterId::FIRST, 1).ok()?;
    let LaterCall { id: later, service, method, .. } = first.into_iter().next()?;
    (later.due().saturating_add(OVERDUE) < now).then(|| {
        let late = now.as_micros().saturating_sub(later.due().as_micros()) / 1_000_000;
        Finding {
            severity: Severity::Warning,
            subject: id.to_string(),
            message: format!("a scheduled call of {service}/{method} is {late} s overdue"),
            advice: "check the log of the shard's leader to see why the call fails".into(),
        }
    })
}
