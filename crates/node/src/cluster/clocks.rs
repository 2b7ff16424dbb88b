//! Compares this node's clock with those of the other nodes.
//!
//! A clock that is hours ahead would expire every row that has a time to live, and a clock that is
//! behind would keep expired rows. A node whose clock is off by more than [`OFFSET_MAX`] therefore
//! uses the time of the majority. It then leads no shards, and `doctor` reports it. A node accepts
//! no writes until it has compared its clock.

use std::sync::Arc;
use std::time::Duration;

use breccia_transport::Transport;
use breccia_types::time::CLOCK_JUMP_MAX;
use breccia_types::{NodeClock, NodeId};
use futures::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::view::ClusterView;
use crate::cluster::control::{Answer, Ask, AskError, ask};
use crate::storage::replicas::LocalReplicas;

/// How far a node's clock may differ from the others before it is corrected. This equals the
/// largest accepted clock jump, so that the effect of one jump is detected before the next.
const OFFSET_MAX: Duration = CLOCK_JUMP_MAX;
/// How long a node may take to report its time. A slower response is too imprecise to use.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// How often clocks are compared: normally, and while too few nodes have responded.
const COMPARED_EVERY: Duration = Duration::from_secs(10);
const RETRIED_EVERY: Duration = Duration::from_millis(200);
/// How long to wait for a majority. After that, one other node's response is enough.
const MAJORITY_WITHIN: Duration = Duration::from_secs(3);

/// Compares this node's clock with the other clocks of its cluster.
pub(crate) struct Clocks {
    pub(crate) node: NodeId,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) transport: Arc<dyn Transport>,
    /// The replicas keep more of their logs while a node does not respond.
    pub(crate) replicas: Arc<LocalReplicas>,
}

/// The result of one round of clock requests.
struct Heard {
    /// How far each clock is ahead of this node's, in microseconds. Includes this node's own zero.
    offsets: Vec<i64>,
    /// The number of nodes that responded, including this one and those too old to report a time.
    answered: usize,
    members: usize,
}

impl Clocks {
    /// Compares the clocks periodically until stopped.
    pub(crate) async fn watch(self, stop: CancellationToken) {
        let begun = Instant::now();
        loop {
            let is_settled = self.compare(begun.elapsed()).await;
            let pause = if is_settled { COMPARED_EVERY } else { RETRIED_EVERY };
            if stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                return;
            }
        }
    }

    /// Requests the time from all nodes, and updates the correction if enough of them respond.
    /// Returns whether they did.
    pub(crate) async fn compare(&self, waited: Duration) -> bool {
        let heard = self.ask_all().await;
        self.replicas.groups.set_one_away(heard.answered < heard.members);
        let is_enough =
            heard.answered > heard.members / 2 || heard.answered > 1 && waited > MAJORITY_WITHIN;
        if !is_enough {
            return false;
        }
        let own = self.clock.uncorrected().as_micros();
        let seen = self.clock.latest().as_micros().saturating_sub(own);
        let correction = correction(heard.offsets, seen);
        let before = self.clock.correction_micros();
        if (correction == 0) != (before == 0) {
            let seconds = correction / 1_000_000;
            tracing::warn!(seconds, "changed the clock correction to match the other nodes");
        }
        self.clock.settle(correction);
        true
    }

    async fn ask_all(&self) -> Heard {
        let state = self.cluster.state();
        let members = state.iter().flat_map(|state| state.members.keys());
        // Otherwise the only survivor of a lost majority would never accept writes.
        let members: Vec<_> = members.filter(|node| !self.cluster.is_banned(**node)).collect();
        let others = members.iter().filter(|member| ***member != self.node);
        let answers = join_all(others.map(|other| self.ask_one(**other))).await;
        let answered = answers.iter().flatten().count() + 1;
        let offsets = answers.into_iter().flatten().flatten().chain([0]).collect();
        Heard { offsets, answered, members: members.len() }
    }

    /// Returns how far a node's clock is ahead of this node's. The outer `None` means that the node
    /// did not respond, and the inner one that its version does not report the time.
    async fn ask_one(&self, node: NodeId) -> Option<Option<i64>> {
        let asked = Instant::now();
        match ask(self.transport.as_ref(), node, &Ask::Clock, ANSWER_WITHIN).await {
            Ok(Answer::Clock { micros }) => {
                let way = i64::try_from(asked.elapsed().as_micros() / 2).unwrap_or(0);
                let theirs = micros.saturating_add(way);
                Some(Some(theirs.saturating_sub(self.clock.uncorrected().as_micros())))
            }
            Ok(_) | Err(AskError::NotDone { .. } | AskError::Unsupported) => Some(None),
            Err(AskError::Transport(_)) => None,
        }
    }
}

/// Returns the correction for this node's clock. `offsets` says how far each clock, including its
/// own, is ahead of it, and `seen` says the same for the latest timestamp that the node has seen.
fn correction(mut offsets: Vec<i64>, seen: i64) -> i64 {
    let most = i64::try_from(OFFSET_MAX.as_micros()).unwrap_or(i64::MAX);
    offsets.sort_unstable();
    let middle = match offsets.as_slice() {
        // Two clocks have no majority. A timestamp that was seen is in the past, so a clock that is
        // behind it is wrong. Otherwise use the earlier clock, because late expiry loses no data.
        [one, other] if *one < seen.saturating_sub(most) => *other,
        offsets => offsets.get(offsets.len().saturating_sub(1) / 2).copied().unwrap_or(0),
    };
    if middle.saturating_abs() > most { middle } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_goes_by_the_majority_and_never_by_one_that_is_behind_what_was_seen() {
        const HOUR: i64 = 3_600_000_000;
        const LONG_AGO: i64 = -1_000 * HOUR;
        const A_MINUTE_AGO: i64 = -60_000_000;
        let table = [
            // offsets, the own one last; what was seen; the correction
            (vec![0], LONG_AGO, 0),
            (vec![5_000_000, -5_000_000, 0], LONG_AGO, 0),
            // One that is ahead, as it sees itself and as the others see it.
            (vec![-2 * HOUR, -2 * HOUR, 0], A_MINUTE_AGO - 2 * HOUR, -2 * HOUR),
            (vec![2 * HOUR, 0, 0], A_MINUTE_AGO, 0),
            // One that is behind.
            (vec![2 * HOUR, 2 * HOUR, 0], 2 * HOUR + A_MINUTE_AGO, 2 * HOUR),
            (vec![-2 * HOUR, 0, 0], A_MINUTE_AGO, 0),
            // Of two nobody has a majority: it is the one that is not ahead, or not behind what was
            // seen.
            (vec![-2 * HOUR, 0], A_MINUTE_AGO - 2 * HOUR, -2 * HOUR),
            (vec![2 * HOUR, 0], A_MINUTE_AGO, 0),
            (vec![2 * HOUR, 0], 2 * HOUR + A_MINUTE_AGO, 2 * HOUR),
            (vec![-2 * HOUR, 0], A_MINUTE_AGO, 0),
            // All are behind what a wrong clock once gave out, and that one still runs.
            (vec![0, 0, 0], HOUR, 0),
            (vec![2 * HOUR, 0, 0], 2 * HOUR, 0),
            (vec![-2 * HOUR, -2 * HOUR, 0], 0, -2 * HOUR),
        ];
        for (offsets, seen, expected) in table {
            assert_eq!(correction(offsets.clone(), seen), expected, "{offsets:?}, seen {seen}");
        }
    }
}
