//! Ends the transactions that were under way when a majority was lost.
//!
//! The home of a transaction may have lost its decision with the end of its log. The remaining parts
//! are then aborted although others were applied, so the operator must learn of them. Likewise, a
//! participant may have lost its part of a commit, and with it the only copy of its writes.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use breccia_ring::Placement;
use breccia_types::{NodeId, RequestError, ShardId, Timestamp};
use serde::{Deserialize, Serialize};

use super::protocol::{RecoveryRequest, RecoveryResponse};
use super::{Coordinator, RecoveredShard};
use crate::storage::local::LocalShard;

/// The most parts that a node reports in a survey.
const OWED_PARTS_MAX: usize = 1_000;

/// A part of a commit that its home does not know to be finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OwedPart {
    attempt: String,
    home: ShardId,
    decided_at: Timestamp,
    slots: RangeInclusive<u16>,
    prepared_at: Timestamp,
}

pub(super) fn owed_parts<'s>(shards: impl Iterator<Item = &'s LocalShard>) -> Vec<OwedPart> {
    let mut parts = Vec::new();
    for shard in shards {
        for decision in shard.data.locks().read().open_decisions() {
            parts.extend(decision.participants.iter().map(|participant| OwedPart {
                attempt: decision.attempt.to_string(),
                home: shard.id(),
                decided_at: decision.at,
                slots: participant.slots.clone(),
                prepared_at: participant.prepared_at,
            }));
        }
    }
    parts.truncate(OWED_PARTS_MAX);
    parts
}

/// Describes the commits with a part that is later than the surviving log of its shard.
pub(super) fn lost_parts<'p>(
    owed: impl Iterator<Item = &'p OwedPart>,
    placement: &Placement,
    recovered: &[RecoveredShard],
) -> Vec<String> {
    let mut lost = BTreeSet::new();
    for OwedPart { attempt, home, decided_at, slots, prepared_at } in owed {
        let overlaps =
            |it: RangeInclusive<u16>| it.start() <= slots.end() && slots.start() <= it.end();
        for RecoveredShard { shard, complete_until, .. } in recovered {
            if *complete_until < Some(*prepared_at)
                && placement.slot_range(*shard).is_some_and(overlaps)
            {
                let at =
                    jiff::Timestamp::from_microsecond(decided_at.as_micros()).unwrap_or_default();
                lost.insert(format!(
                    "{attempt} committed in {home} at {at}, but may have lost its writes in {shard}"
                ));
            }
        }
    }
    lost.into_iter().collect()
}

impl Coordinator {
    /// Has the survivors resolve their parts, and describes those that were aborted.
    pub(super) async fn resolve_transactions(
        &self,
        survivors: Vec<NodeId>,
    ) -> Result<Vec<String>, RequestError> {
        let mut aborted = Vec::new();
        let requests = survivors.into_iter().map(|node| (node, RecoveryRequest::Transactions));
        for response in self.ask_survivors(requests.collect()).await? {
            if let RecoveryResponse::Transactions { aborted: parts } = response {
                aborted.extend(parts);
            }
        }
        aborted.sort_unstable();
        aborted.dedup();
        Ok(aborted)
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::Epoch;

    use super::*;

    #[test]
    fn a_commit_is_listed_if_its_part_is_later_than_the_surviving_log() {
        let placement = Placement::even(Epoch::new(1), 2).expect("in range");
        let part = OwedPart {
            attempt: "a1".to_owned(),
            home: ShardId::new(0),
            decided_at: Timestamp::from_micros(2_000_000),
            slots: 8_192..=16_383,
            prepared_at: Timestamp::from_micros(10),
        };
        let listed = |shard, until: Option<i64>| {
            let complete_until = until.map(Timestamp::from_micros);
            let recovered =
                RecoveredShard { shard: ShardId::new(shard), source: None, complete_until };
            lost_parts([&part, &part].into_iter(), &placement, &[recovered])
        };
        let line = "a1 committed in s0 at 1970-01-01T00:00:02Z, but may have lost its writes in s1";
        assert_eq!(listed(1, Some(9)), [line]);
        assert_eq!(listed(1, None), [line]);
        assert_eq!(listed(1, Some(10)), [""; 0]);
        assert_eq!(listed(0, None), [""; 0]);
    }
}
