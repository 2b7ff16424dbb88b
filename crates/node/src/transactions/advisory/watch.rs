//! Looks for the end of the epoch, as long as the node has claims.

use std::time::Duration;

use breccia_types::RequestError;
use tokio::time::{sleep, timeout};

use super::registry::Epoch;
use super::{Host, rows};

const INTERVAL: Duration = Duration::from_millis(500);
/// How long an unavailable shard may delay a round.
const RESPONSE_WITHIN: Duration = Duration::from_millis(500);

pub(super) async fn run(node: Host) {
    let registry = &node.handle().locks.advisory;
    loop {
        sleep(INTERVAL).await;
        if !registry.needs_watcher() || node.is_closing() {
            return;
        }
        if let Some(epoch) = registry.epoch() {
            let _ = timeout(RESPONSE_WITHIN, confirm(&node, epoch)).await;
        }
    }
}

/// Returns whether an epoch lasts. Otherwise the connections that have claims are closed.
pub(super) async fn confirm(node: &Host, epoch: Epoch) -> Result<bool, RequestError> {
    let registry = &node.handle().locks.advisory;
    let stored = rows::read(node, &rows::epoch_key(node.id())).await?;
    let lasts = stored == Some(rows::epoch_value(epoch.id))
        && registry.epoch() == Some(epoch)
        && bans(node) == epoch.bans;
    if !lasts {
        registry.lose(epoch);
    }
    Ok(lasts)
}

pub(super) fn bans(node: &Host) -> usize {
    node.handle().cluster.view.bans().len()
}
