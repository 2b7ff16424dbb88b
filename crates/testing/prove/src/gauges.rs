//! Reads the gauges that show what transactions have left in a cluster.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clients::HttpConnection;
use crate::retry::retry_every;

/// The gauges that return to 0 soon after the last transaction.
pub const OPEN_TRANSACTIONS: [&str; 5] = [
    "breccia_transactions_running",
    "breccia_transaction_locks",
    "breccia_transaction_parts",
    "breccia_transaction_decisions",
    "breccia_lock_waiters",
];
const DEADLINE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(500);

/// Waits until some gauges are 0 on all nodes.
///
/// # Errors
/// If a gauge is still missing or above 0 after this time.
pub async fn until_zero(nodes: &[SocketAddr], names: &[&str], within: Duration) -> Result<()> {
    retry_every(PAUSE, within, || async {
        for node in nodes {
            let response = HttpConnection::get(*node, "/metrics", DEADLINE).await?;
            let metrics = String::from_utf8_lossy(&response.body);
            for name in names {
                let value =
                    gauge(&metrics, name).with_context(|| format!("{node} lacks {name}"))?;
                ensure!(value == 0, "{name} is {value} on {node}");
            }
        }
        Ok(())
    })
    .await
}

/// The value of a gauge without labels in the text of `/metrics`.
#[must_use]
pub fn gauge(metrics: &str, name: &str) -> Option<u64> {
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}
