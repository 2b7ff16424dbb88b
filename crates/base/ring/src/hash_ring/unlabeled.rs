//! Chooses zones for the nodes that have none, while other nodes do.
//!
//! If those nodes formed one zone, the first node to be labeled would form another, and would get a
//! replica of every shard. So each of them counts as a zone of its own. With fewer named zones than
//! replicas, the same would then happen to the last ones, so those count toward the smallest zones.

use std::collections::BTreeMap;

use super::RingNode;

/// The unlabeled nodes stand in for missing zones up to this percentage of their fair share.
const SHARE_PERCENT_MAX: u64 = 150;

/// Gives a zone to every node that has none, unless no node has one. Lost and draining nodes count,
/// so that a failure does not change the zones of the others.
pub fn assume_zones(nodes: &mut [RingNode], replicas: usize) {
    let mut weights = BTreeMap::<String, u64>::new();
    for node in nodes.iter() {
        *weights.entry(node.zone.clone()).or_default() += u64::from(node.weight.get());
    }
    let total: u64 = weights.values().sum();
    let Some(unlabeled) = weights.remove("") else { return };
    let missing = replicas.saturating_sub(weights.len()) as u64;
    let can_stand_in = missing * total * 100 <= unlabeled * replicas as u64 * SHARE_PERCENT_MAX;
    for node in nodes.iter_mut().filter(|it| it.zone.is_empty()) {
        let Some((smallest, weight)) = weights.iter_mut().min_by_key(|(_, weight)| **weight) else {
            return;
        };
        if can_stand_in {
            // No command line can contain this name.
            node.zone = format!("\0{}", node.id.get());
        } else {
            node.zone.clone_from(smallest);
            *weight += u64::from(node.weight.get());
        }
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::NodeId;

    use super::*;
    use crate::{HashRing, Intake, Weight};

    #[test]
    fn labeling_nodes_one_by_one_piles_the_shards_on_none_of_them() {
        for labels in ["abcabcabc", "aaabbbccc", "ababababa", "aaaabbbbb", "aaaaaaaaa"] {
            for labeled in 0..=labels.len() {
                let node = |(at, zone): (usize, char)| RingNode {
                    id: NodeId::new(at as u64 + 1),
                    weight: Weight::default(),
                    zone: if at < labeled { zone.to_string() } else { String::new() },
                    intake: Intake::Open,
                };
                let mut nodes: Vec<_> = labels.char_indices().map(node).collect();
                assume_zones(&mut nodes, 3);
                let load = HashRing::new(&nodes).expect("distinct").assign(32, 3).load();
                assert!(load.values().all(|held| *held <= 20), "{labels}, {labeled}: {load:?}");
            }
        }
    }
}
