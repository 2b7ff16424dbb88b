//! The findings of `doctor` about idle transactions that others wait for.

use std::collections::BTreeMap;
use std::time::Duration;

use breccia_types::Timestamp;
use breccia_types::connection::{Connection, ConnectionState, Connections};

use super::doctor::{Finding, Severity};
use crate::node::Node;

/// How long a transaction must have been idle to be reported.
const IDLE_MIN: Duration = Duration::from_secs(5);

pub(super) async fn lock_findings(node: &Node) -> Vec<Finding> {
    let connections = node.cluster().connections().await.unwrap_or_default();
    idle_blockers(&connections, node.clock().now())
}

fn idle_blockers(connections: &Connections, now: Timestamp) -> Vec<Finding> {
    let mut waiters = BTreeMap::<i32, usize>::new();
    for holder in connections.locks.blocking_holders().into_values().flatten() {
        *waiters.entry(holder).or_default() += 1;
    }
    let finding = |connection: &Connection| {
        let Connection { process_id, user, client, state, state_changed_at, .. } = connection;
        let waiters = waiters.get(process_id)?;
        let is_in_transaction = !matches!(state, ConnectionState::Active | ConnectionState::Idle);
        let seconds = now.as_micros().saturating_sub(state_changed_at.as_micros()) / 1_000_000;
        (is_in_transaction && state_changed_at.saturating_add(IDLE_MIN) <= now).then(|| Finding {
            severity: Severity::Warning,
            subject: format!("connection {process_id}"),
            message: format!(
                "of {user:?} from {client} has been idle in a transaction for {seconds} s, and \
                 holds a lock that others wait for ({waiters})"
            ),
            advice: format!(
                "end the transaction, or run `breccia connections --terminate {process_id}`; have \
                 the client set idle_in_transaction_session_timeout"
            ),
        })
    };
    connections.open.iter().filter_map(finding).collect()
}
