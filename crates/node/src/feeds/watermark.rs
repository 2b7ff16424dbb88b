//! The commit timestamp before which a consumer has all changes of some slots.
//!
//! A shard stores the part of a transaction when it finishes that part, so commit timestamps are
//! not in the order of its feed. A leader can bound them only for the changes after the end of its
//! feed. That bound therefore takes effect when the consumer has read up to that end.

use std::time::Duration;

use breccia_shard::changes::read::ShardPage;
use breccia_types::Timestamp;
use tokio::time::Instant;

/// The shortest interval at which a range without changes is read to advance its watermark.
pub(super) const REFRESH_EVERY: Duration = Duration::from_millis(100);

/// The watermark of a range of slots. It stays valid for both children of a split.
#[derive(Clone, Default)]
pub(super) struct Watermark {
    /// Every change that was committed before this time has been delivered.
    pub(super) reached: Option<Timestamp>,
    /// The value for a consumer that is behind. It is kept until it takes effect, because such a
    /// consumer may never reach the latest end.
    promised: Option<Promise>,
    read_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Promise {
    end: Timestamp,
    watermark: Timestamp,
}

impl Watermark {
    /// Records a page that is being delivered.
    pub(super) fn advance(&mut self, page: &ShardPage) {
        let Some(watermark) = page.watermark else { return };
        self.read_at = Some(Instant::now());
        let latest = Promise { end: page.end, watermark };
        for promise in self.promised.take().into_iter().chain([latest]) {
            if page.position.next.is_some_and(|next| next.at >= promise.end) {
                self.reached = self.reached.max(Some(promise.watermark));
            } else {
                self.promised.get_or_insert(promise);
            }
        }
    }

    /// Whether the range may be read only to advance its watermark.
    pub(super) fn may_refresh(&self) -> bool {
        self.read_at.is_none_or(|at| at.elapsed() >= REFRESH_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use breccia_shard::changes::read::{Copied, Position};
    use breccia_shard::changes::record::Sequence;

    use super::*;

    #[test]
    fn a_consumer_that_stays_behind_gets_the_watermark_of_each_end_that_it_passes() {
        let at = Timestamp::from_micros;
        let mut range = Watermark::default();
        for (next, end, watermark, expected) in [
            (10, 30, 25, None),
            (29, 40, 35, None),
            (30, 50, 45, Some(25)),
            (49, 60, 55, Some(25)),
            (51, 70, 65, Some(45)),
            (80, 80, 75, Some(75)),
        ] {
            let next = Some(Sequence::first_at(at(next)));
            range.advance(&ShardPage {
                changes: Vec::new(),
                position: Position { next, copied: Copied::All },
                end: at(end),
                watermark: Some(at(watermark)),
            });
            assert_eq!(range.reached, expected.map(at), "{next:?}");
        }
    }
}
