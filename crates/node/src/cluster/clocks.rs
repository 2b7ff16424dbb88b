//! Compares this node's clock with those of the other nodes.
//!
//! One clock that is hours ahead would let everything expire that has a time to live, and one that
//! is behind would keep it. So a node goes by the time of the majority when its own clock is off by
//! more than [`OFFSET_MAX`]; it then leads nothing, and `doctor` says so. It takes no writes before it
//! has asked.

use std::sync::Arc;
use std::time::Duration;

use breccia_transport::Transport;
use breccia_types::time::CLOCK_JUMP_MAX;
use breccia_types::{NodeClock, NodeId};
use futures::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::control::{Answer, Ask, AskError, ask};
use crate::cluster::view::ClusterView;
use crate::storage::replicas::LocalReplicas;

/// How far a node's clock may be from the others' before it is not followed any more: as far as it may
/// jump, so that what a jump does is known before the next one.
const OFFSET_MAX: Duration = CLOCK_JUMP_MAX;
/// How long a node may take to tell the time. What takes longer says little.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// How often clocks are compared, and how often while too few have answered.
const COMPARED_EVERY: Duration = Duration::from_secs(10);
const RETRIED_EVERY: Duration = Duration::from_millis(200);
/// How long to wait for a majority. Then whoever answers must do.
const MAJORITY_WITHIN: Duration = Duration::from_secs(3);

/// The clocks of a cluster, as one node compares them.
pub(crate) struct Clocks {
    pub(crate) node: NodeId,
    pub(crate) clock: Arc<NodeClock>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) transport: Arc<dyn Transport>,
    /// Their logs depend on whether all nodes answer.
    pub(crate) replicas: Arc<LocalReplicas>,
}

/// What one round of questions came to.
struct Heard {
    /// How far each clock is ahead of this node's, its own included, in microseconds.
    offsets: Vec<i64>,
    /// The nodes that answered, those of versions that do not tell the time too.
    answered: usize,
    members: usize,
}

impl Clocks {
    /// Compares until stopped.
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

    /// Asks all nodes for the time, and goes by it if enough have answered; whether they have.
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
            tracing::warn!(seconds, "what is added to the clock, to go by the other nodes'");
        }
        self.clock.settle(correction);
        true
    }

    async fn ask_all(&self) -> Heard {
        let state = self.cluster.state();
        let members: Vec<_> = state.iter().flat_map(|state| state.members.keys()).collect();
        let others = members.iter().filter(|member| ***member != self.node);
        let answers = join_all(others.map(|other| self.ask_one(**other))).await;
        let answered = answers.iter().flatten().count() + 1;
        let offsets = answers.into_iter().flatten().flatten().chain([0]).collect();
        Heard { offsets, answered, members: members.len() }
    }

    /// How far a node's clock is ahead of this one's; `None` if it does not answer, and within that
    /// if its version does not tell.
    async fn ask_one(&self, node: NodeId) -> Option<Option<i64>> {
        let asked = Instant::now();
        match ask(self.transport.as_ref(), node, &Ask::Clock, ANSWER_WITHIN).await {
            Ok(Answer::Clock { micros }) => {
                let way = i64::try_from(asked.elapsed().as_micros() / 2).unwrap_or(0);
                let theirs = micros.saturating_add(way);
                Some(Some(theirs.saturating_sub(self.clock.uncorrected().as_micros())))
            }
            Ok(_) | Err(AskError::NotDone { .. }) => Some(None),
            Err(AskError::Transport(_)) => None,
        }
    }
}

/// What to add to this node's clock, given how far each clock is ahead of it, its own included, and
/// the latest instant that was seen.
fn correction(mut offsets: Vec<i64>, seen: i64) -> i64 {
    let most = i64::try_from(OFFSET_MAX.as_micros()).unwrap_or(i64::MAX);
    offsets.sort_unstable();
    let middle = match offsets.as_slice() {
        // Two have no majority. What was seen lies in the past, so a clock that is behind it is wrong;
        // otherwise the earlier counts, as what expires late can be mended.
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
