//! The request by which a node takes the next values of a sequence from the meta shard's leader.

use std::time::Duration;

use breccia_meta::rules::RulesChange;
use breccia_meta::rules::typed::TypedChange;
use breccia_meta::rules::typed::identities::CounterChange;
use breccia_meta::{MetaReply, MetaWrite};
use breccia_schema::{Identity, Type};
use breccia_types::{ServiceId, TableId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The service of [`Draw`]s. No log entry has it.
pub(crate) const SERVICE_ID: ServiceId = ServiceId::new(18);

/// The usual and the largest size of a block. Every reservation makes all nodes reload the cluster
/// state, so a block that lasts less than [`BLOCK_LIFE_MIN`] is followed by one of twice the size.
const BLOCK_VALUES: u32 = 1_000;
const BLOCK_VALUES_MAX: u32 = 128_000;
const BLOCK_LIFE_MIN: Duration = Duration::from_secs(1);
/// A sequence has room for at least this many blocks, so that failovers do not exhaust a `smallint`.
const BLOCKS_MIN: i64 = 1_000;

/// Identifies a counter.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct CounterId {
    pub(crate) family: TableId,
    pub(crate) column: u16,
}

/// Asks for values. The reply is a [`Run`] of at most `count`, which is empty only if `count` is
/// zero or the sequence is exhausted, or else `None` if the table or its identity is gone.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Draw {
    pub(crate) id: CounterId,
    pub(crate) table: TableId,
    /// The earliest epoch whose values may be used.
    pub(crate) epoch: i64,
    pub(crate) identity: Identity,
    pub(crate) ty: Type,
    pub(crate) count: u32,
}

/// Consecutive values of a sequence.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The value before the first one.
    pub(crate) after: i64,
    pub(crate) count: u32,
}

/// Values that are reserved in the meta shard.
#[derive(Default)]
pub(crate) struct Block {
    pub(crate) unused: Run,
    epoch: i64,
    /// The options under which the values were reserved.
    identity: Option<Identity>,
    size: u32,
    reserved_at: Option<Instant>,
}

impl Draw {
    pub(crate) fn write(&self, name: &str, step: CounterChange) -> MetaWrite {
        let typed = TypedChange::Count {
            name: name.to_owned(),
            table: self.table,
            column: self.id.column,
            step,
        };
        MetaWrite::Rules { change: RulesChange::Typed { typed } }
    }
}

impl Run {
    /// Removes up to `count` values from the start.
    pub(crate) fn take(&mut self, count: u32, increment: i64) -> Self {
        let taken = Self { count: count.min(self.count), ..*self };
        self.after = self.after.wrapping_add(increment.wrapping_mul(taken.count.into()));
        self.count -= taken.count;
        taken
    }

    pub(crate) fn values(self, increment: i64) -> impl Iterator<Item = i64> {
        (1..=self.count)
            .map(move |step| self.after.wrapping_add(increment.wrapping_mul(step.into())))
    }
}

impl Block {
    /// Holds values that the leader has handed out for a request.
    pub(crate) const fn of(draw: &Draw, unused: Run) -> Self {
        Self {
            unused,
            epoch: draw.epoch,
            identity: Some(draw.identity),
            size: 0,
            reserved_at: None,
        }
    }

    /// Whether the block continues the sequence as a request knows it.
    pub(crate) fn serves(&self, draw: &Draw) -> bool {
        self.epoch >= draw.epoch && self.identity == Some(draw.identity)
    }

    /// Returns the command that reserves the next block.
    pub(crate) fn reservation(&mut self, draw: &Draw) -> MetaWrite {
        let is_busy =
            self.serves(draw) && self.reserved_at.is_some_and(|at| at.elapsed() < BLOCK_LIFE_MIN);
        let wanted = if is_busy { self.size * 2 } else { BLOCK_VALUES };
        let steps = draw.identity.steps;
        let share = steps.remaining(draw.ty, steps.first(draw.ty)) / BLOCKS_MIN;
        self.size = wanted.min(share.try_into().unwrap_or(u32::MAX)).min(BLOCK_VALUES_MAX);
        draw.write("", CounterChange::Reserve(self.size.max(draw.count)))
    }

    /// Takes the reply to a reservation, and returns whether that has succeeded.
    pub(crate) fn refill(&mut self, draw: &Draw, reply: &MetaReply) -> bool {
        let MetaReply::Reserved { after, last, epoch } = *reply else { return false };
        let distance = i128::from(last) - i128::from(after);
        let count = distance.checked_div(draw.identity.steps.increment.into()).unwrap_or(0);
        let unused = Run { after, count: count.try_into().unwrap_or(0) };
        *self = Self {
            epoch,
            size: self.size,
            reserved_at: Some(Instant::now()),
            ..Self::of(draw, unused)
        };
        true
    }
}
