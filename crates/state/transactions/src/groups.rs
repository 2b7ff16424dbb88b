//! Divides the steps of a transaction among the shards.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use breccia_ring::Placement;
use breccia_shard::transactions::PlacedStep;
use breccia_types::{ShardId, Slot};

/// The steps of one shard, in the client's order.
pub(crate) struct Group {
    pub(crate) shard: ShardId,
    /// The smallest range that includes the slots of all steps, and the home if it is here.
    pub(crate) slots: RangeInclusive<u16>,
    pub(crate) steps: Vec<PlacedStep>,
}

/// Returns the groups in the order in which a waiting attempt locks them. That is the order of
/// slots, because coordinators on both sides of a split would disagree on an order of shard ids.
/// The home has a group even if it has no steps.
pub(crate) fn group(placement: &Placement, home: Slot, steps: &[PlacedStep]) -> Vec<Group> {
    let shard = placement.shard_of(home);
    let slots = home.get()..=home.get();
    if steps.iter().all(|step| step.slot == home) {
        return vec![Group { shard, slots, steps: steps.to_vec() }];
    }
    let mut groups = BTreeMap::new();
    groups.insert(shard, Group { shard, slots, steps: Vec::new() });
    for step in steps {
        let shard = placement.shard_of(step.slot);
        let slot = step.slot.get();
        let empty = Group { shard, slots: slot..=slot, steps: Vec::new() };
        let group = groups.entry(shard).or_insert(empty);
        group.slots = slot.min(*group.slots.start())..=slot.max(*group.slots.end());
        group.steps.push(step.clone());
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_unstable_by_key(|group| *group.slots.start());
    groups
}

/// Like [`group`], but every shard has a group, which covers all its slots.
pub(crate) fn group_in_all(placement: &Placement, steps: &[PlacedStep]) -> Vec<Group> {
    let empty = |(shard, slots)| Group { shard, slots, steps: Vec::new() };
    let mut groups = Vec::from_iter(placement.shards().map(empty));
    groups.sort_unstable_by_key(|group| *group.slots.start());
    for step in steps {
        let at = groups.partition_point(|group| *group.slots.end() < step.slot.get());
        if let Some(group) = groups.get_mut(at) {
            group.steps.push(step.clone());
        }
    }
    groups
}
