//! Compares a recovery with the newest backup, and protects the store from the lost nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use breccia_backup::{Error, Repository};
use breccia_types::{ClusterId, NodeId};

use super::{RecoveredShard, RecoveryBackup};

/// How long a recovery waits for the store, which may have failed together with the nodes.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn newest_backup(
    store: &Repository,
    cluster: ClusterId,
    shards: &[RecoveredShard],
) -> Result<Option<RecoveryBackup>, String> {
    let backup = match in_time(store, store.open(cluster, None)).await {
        Err(Error::NoBackups { .. }) => return Ok(None),
        opened => opened.map_err(|error| error.to_string())?,
    };
    let (number, taken_at) = (backup.summary().number, backup.summary().taken_at);
    let older = shards.iter().filter(|shard| shard.complete_until < Some(taken_at));
    Ok(Some(RecoveryBackup { number, taken_at, newer_than: older.map(|it| it.shard).collect() }))
}

/// Records the bans, which the backup scheduler retries after a failure, and pins the backup that
/// the recovery reports.
pub(super) async fn protect_backups(
    store: &Repository,
    cluster: ClusterId,
    bans: BTreeSet<NodeId>,
    reported: Option<u64>,
) -> Result<(), String> {
    in_time(store, store.fence(cluster, bans)).await.map_err(|error| error.to_string())?;
    // Fencing pins nothing if the bans are known, and may find a later backup than the plan did.
    let Some(number) = reported else { return Ok(()) };
    let pinned = in_time(store, store.pin(cluster, number)).await;
    pinned.map_err(|error| format!("cannot pin backup {number}: {error}"))
}

async fn in_time<T>(
    store: &Repository,
    operation: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(STORE_TIMEOUT, operation).await.unwrap_or_else(|_| {
        let reason = format!("no response within {} s", STORE_TIMEOUT.as_secs());
        Err(Error::Unreachable { store: store.location().to_string(), reason })
    })
}
