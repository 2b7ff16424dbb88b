//! Keeps a node from authorizing requests with permissions that have been revoked.

use std::sync::Arc;
use std::time::Duration;

use breccia_meta::ClusterState;
use breccia_replication::raft::GroupHealth;
use breccia_types::ShardId;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::base::meta::MetaLog;
use crate::storage::replicas::ShardMap;

const LOOKED_EVERY: Duration = Duration::from_millis(250);
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Runs until stopped. Flushes changes to users and the CA, so that a crash cannot bring back the
/// old ones. Also detects committed changes that this node's replica cannot apply, for example on a
/// full disk.
pub(crate) async fn keep_current(meta: MetaLog, shards: ShardMap, stop: CancellationToken) {
    let (mut changes, mut flushed) = (meta.cluster.changes(), None::<Arc<ClusterState>>);
    while stop.run_until_cancelled(timeout(LOOKED_EVERY, changes.changed())).await.is_some() {
        let state = meta.cluster.state().filter(|state| state.authorities.is_some());
        let Some(state) = state else { continue };
        let replica = shards.load().get(&ShardId::META).cloned();
        match replica.filter(|it| matches!(it.group.group_status().health, GroupHealth::Running)) {
            Some(_) if flushed.as_ref().is_some_and(|it| has_same_rights(it, &state)) => {}
            Some(replica) => {
                let flushing = tokio::task::spawn_blocking(move || replica.data.engine().flush());
                if let Some(Ok(Ok(()))) = stop.run_until_cancelled(flushing).await {
                    flushed = Some(state);
                }
            }
            // If no leader responds, no changes can be committed either.
            None => {
                if let Ok(agreed) = meta.agreed(Instant::now() + ANSWER_WITHIN).await {
                    meta.cluster.on_missed(agreed);
                }
            }
        }
    }
}

fn has_same_rights(old: &ClusterState, new: &ClusterState) -> bool {
    old.applied == new.applied
        || (old.access, &old.authorities, &old.users) == (new.access, &new.authorities, &new.users)
}
