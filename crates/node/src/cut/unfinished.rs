//! The transactions that a cut has caught between their decision and their finishes.

use std::collections::BTreeMap;

use breccia_shard::transactions::{Attempt, Decision, Finish, LockTable, Verdict};
use breccia_types::wire::{DecodeError, Reader, Writer};
use breccia_types::{ShardId, Slot};
use serde::{Deserialize, Serialize};

/// The encoded parts and open decisions of one shard at a cut.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unfinished {
    pub(crate) shard: ShardId,
    /// Each attempt, with a slot of its part.
    #[serde(with = "hex")]
    parts: Vec<u8>,
    #[serde(with = "hex")]
    decisions: Vec<u8>,
}

impl Unfinished {
    pub(super) fn of(shard: ShardId, locks: &LockTable) -> Self {
        let mut parts = Vec::new();
        let mut to = Writer::new(&mut parts);
        for part in locks.parts() {
            part.attempt.put(&mut to);
            to.put_varint(part.slot().get().into());
        }
        let mut decisions = Vec::new();
        locks.open_decisions().for_each(|it| it.put(&mut Writer::new(&mut decisions)));
        Self { shard, parts, decisions }
    }

    pub(crate) const fn has_decisions(&self) -> bool {
        !self.decisions.is_empty()
    }
}

/// Returns the finishes that commit the parts of each shard in a cut.
pub(crate) fn missing_finishes(
    reports: &[Unfinished],
) -> Result<BTreeMap<ShardId, Vec<Finish>>, DecodeError> {
    let mut decisions = BTreeMap::new();
    for report in reports {
        let mut from = Reader::new(report.decisions.clone().into());
        while from.remaining() > 0 {
            let decision = Decision::take(&mut from)?;
            decisions.insert(decision.attempt, decision);
        }
    }
    let mut missing = BTreeMap::<_, Vec<_>>::new();
    for report in reports {
        let mut from = Reader::new(report.parts.clone().into());
        while from.remaining() > 0 {
            let decision = decisions.get(&Attempt::take(&mut from)?);
            let slot = Slot::new(from.take_number()?);
            if let Some(finish) = decision.zip(slot).map(|(it, slot)| it.finish_at(slot))
                && finish.verdict != Verdict::Discard
            {
                missing.entry(report.shard).or_default().push(finish);
            }
        }
    }
    Ok(missing)
}
