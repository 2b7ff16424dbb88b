//! Tells whether the coordinator of an attempt still works on it.
//!
//! A wrong answer never breaks atomicity: it delays a resolution, or costs another attempt.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use breccia_shard::transactions::Attempt;
use breccia_types::NodeId;
use breccia_types::limits::TRANSACTION_ATTEMPT_LIFETIME;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::rpc::Rpc;

/// How long a coordinator may take to respond. One that has not responded is not asked again for
/// the same time.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(750);
/// How long a coordinator that has not responded remains suspect.
const SUSPECT_FOR: Duration = Duration::from_secs(10);

/// The attempts of this node, and its knowledge of other coordinators.
pub(crate) struct Liveness {
    node: NodeId,
    /// Asks another node about the attempt with an id.
    ask: Rpc<u64, bool>,
    /// When each attempt of this node began.
    working: Mutex<HashMap<u64, Instant>>,
    /// When each suspect last failed to respond.
    failures: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Liveness {
    pub(crate) fn new(node: NodeId, ask: Rpc<u64, bool>) -> Self {
        Self { node, ask, working: Mutex::default(), failures: Mutex::default() }
    }

    pub(super) fn begin(&self, attempt: &Attempt) {
        self.working.lock().insert(attempt.id, Instant::now());
    }

    pub(super) fn end(&self, attempt: &Attempt) {
        self.working.lock().remove(&attempt.id);
    }

    /// Whether this node works on the attempt with this id. A coordinator runs in its caller's
    /// task, which may stop polling it, so an attempt counts only for its lifetime.
    pub(crate) fn works_on(&self, attempt: u64) -> bool {
        let began = self.working.lock().get(&attempt).copied();
        began.is_some_and(|began| began.elapsed() < TRANSACTION_ATTEMPT_LIFETIME)
    }

    pub(super) async fn is_working(&self, attempt: &Attempt) -> bool {
        let coordinator = attempt.coordinator;
        if coordinator == self.node {
            return self.works_on(attempt.id);
        }
        if self.has_failed_within(coordinator, RESPONSE_TIMEOUT) {
            return false;
        }
        let response = (self.ask)(coordinator, attempt.id, RESPONSE_TIMEOUT).await;
        let mut failures = self.failures.lock();
        failures.retain(|node, at| *node != coordinator && at.elapsed() < SUSPECT_FOR);
        if response.is_err() {
            failures.insert(coordinator, Instant::now());
        }
        response.unwrap_or(false)
    }

    /// Whether a node has recently failed to respond, and has not responded since.
    pub(super) fn is_suspect(&self, node: NodeId) -> bool {
        self.has_failed_within(node, SUSPECT_FOR)
    }

    fn has_failed_within(&self, node: NodeId, period: Duration) -> bool {
        self.failures.lock().get(&node).is_some_and(|at| at.elapsed() < period)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use breccia_types::{Slot, Timestamp};

    use super::*;
    use crate::rpc::AskError;

    #[tokio::test(start_paused = true)]
    async fn a_silent_coordinator_is_suspect_until_it_responds_again() {
        let has_failed = AtomicBool::new(false);
        let fails_once: Rpc<u64, bool> = Arc::new(move |_, _, _| {
            let responds = has_failed.swap(true, Ordering::Relaxed);
            Box::pin(async move { responds.then_some(true).ok_or_else(AskError::unexpected) })
        });
        let liveness = Liveness::new(NodeId::new(1), fails_once);
        let coordinator = NodeId::new(2);
        let attempt =
            Attempt { expires_at: Timestamp::MIN, id: 7, coordinator, home: Slot::default() };
        assert!(!liveness.is_working(&attempt).await);
        assert!(!liveness.is_working(&attempt).await, "it is not asked again at once");
        tokio::time::advance(RESPONSE_TIMEOUT).await;
        assert!(liveness.is_suspect(coordinator));
        assert!(liveness.is_working(&attempt).await);
        assert!(!liveness.is_suspect(coordinator));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_coordinator_keeps_its_locks_only_for_the_lifetime_of_its_attempt() {
        let coordinator = NodeId::new(1);
        let unused: Rpc<u64, bool> = Arc::new(|_, _, _| Box::pin(async { Ok(false) }));
        let liveness = Liveness::new(coordinator, unused);
        let attempt =
            Attempt { expires_at: Timestamp::MAX, id: 7, coordinator, home: Slot::default() };
        liveness.begin(&attempt);
        assert!(liveness.is_working(&attempt).await);
        tokio::time::advance(TRANSACTION_ATTEMPT_LIFETIME).await;
        assert!(!liveness.is_working(&attempt).await);
    }
}
