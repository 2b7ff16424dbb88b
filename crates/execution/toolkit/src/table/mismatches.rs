//! The indexes whose samples did not match their functions on this node, for `doctor`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use breccia_types::ShardId;
use parking_lot::Mutex;

/// How long `doctor` reports a mismatch.
const REPORTED_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// The most serious mismatch of each index, by name.
#[derive(Default)]
pub(crate) struct Mismatches(Mutex<BTreeMap<String, (Mismatch, ShardId, Instant)>>);

/// What a sample has revealed, from the least to the most serious.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mismatch {
    /// The function has changed, and the shard has started to rebuild the index.
    Changed,
    /// The index differs again after the same function has rebuilt it.
    Unstable,
    /// The function fails for a row, for this reason.
    Failed(String),
}

impl Mismatches {
    pub(crate) fn record(&self, index: &str, shard: ShardId, mismatch: Mismatch) {
        let (finding, advice) = mismatch.describe(index, shard);
        tracing::warn!(%shard, index, finding, advice, "an index does not match its function");
        let mut all = self.0.lock();
        if all
            .get(index)
            .is_none_or(|(last, _, at)| *last <= mismatch || at.elapsed() > REPORTED_FOR)
        {
            all.insert(index.to_owned(), (mismatch, shard, Instant::now()));
        }
    }

    /// The message and the advice for each recent mismatch.
    pub(crate) fn warnings(&self) -> Vec<(String, String)> {
        let all = self.0.lock();
        let recent = all.iter().filter(|(_, (.., at))| at.elapsed() <= REPORTED_FOR);
        recent.map(|(index, (mismatch, shard, _))| mismatch.describe(index, *shard)).collect()
    }
}

impl Mismatch {
    fn describe(&self, index: &str, shard: ShardId) -> (String, String) {
        let (detail, advice) = match self {
            Self::Changed => (
                "the function has changed, so a rebuild was started",
                "give an index a new name when its function changes; otherwise it can omit rows \
                 in each shard until a sample reveals the change",
            ),
            Self::Unstable => (
                "it differs even after a rebuild",
                "make the function depend only on the row, not on the time or other state, and \
                 give the index a new name",
            ),
            Self::Failed(problem) => {
                (problem.as_str(), "overwrite that row, or deploy a release that accepts it")
            }
        };
        let message = format!(
            "found that the index {index:?} did not match its function in {shard}: {detail}"
        );
        (message, advice.to_owned())
    }
}
