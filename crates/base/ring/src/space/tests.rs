use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::simulation::{Cluster, GIBIBYTE, Outcome, run_events};
use super::*;

/// A cluster with 20 shards of 1 GiB, and nodes with these zones and capacities in GiB.
fn cluster(replicas: usize, nodes: &[(&'static str, u64)]) -> Cluster {
    let mut cluster = Cluster::new(20, replicas, 0);
    cluster.disks.shard_bytes.values_mut().for_each(|bytes| *bytes = GIBIBYTE);
    for (zone, capacity) in nodes {
        cluster.join(zone, capacity * GIBIBYTE);
    }
    cluster.populate();
    cluster
}

fn held(cluster: &Cluster) -> Vec<usize> {
    cluster.nodes.keys().map(|node| cluster.placement.held_by(*node).count()).collect()
}

#[test]
fn a_copy_leaves_space_for_the_write_ahead_file_that_its_arrival_preallocates() {
    for (spare_mebibytes, fits) in [(25, false), (68, false), (69, true)] {
        let usage = Usage { spare_bytes: spare_mebibytes << 20, ..Usage::default() };
        assert_eq!(usage.fits(5 << 20, FILL_PERCENT), fits, "{spare_mebibytes}");
    }
}

#[test]
fn a_small_disk_gets_only_what_fits() {
    let mut cluster = cluster(1, &[("", 100)]);
    assert!(cluster.disks.are_ample(&cluster.placement));
    cluster.join("", 5 * GIBIBYTE);
    assert_eq!(cluster.settle().shortages, []);
    assert_eq!(held(&cluster), [16, 4]);
    assert!(!cluster.disks.are_ample(&cluster.placement));
}

#[test]
fn a_disk_that_fills_up_sheds_replicas_and_gets_none_back_while_it_recovers() {
    let mut cluster = cluster(1, &[("", 100), ("", 100)]);
    cluster.node(2).capacity = 10 * GIBIBYTE;
    assert_eq!(cluster.settle().shortages, []);
    let after = held(&cluster);
    assert!((8..=9).contains(&after[1]), "{after:?}");
    cluster.node(2).capacity = 100 * GIBIBYTE;
    cluster.disks.recovering.insert(NodeId::new(2));
    assert_eq!(cluster.settle().copied_bytes, 0);
    cluster.disks.recovering.clear();
    cluster.settle();
    assert_eq!(held(&cluster), [10, 10]);
}

#[test]
fn an_overfull_node_does_not_shed_into_another_zone() {
    let mut cluster = cluster(3, &[("a", 99), ("a", 99), ("b", 99), ("c", 99)]);
    cluster.node(4).capacity = 21 * GIBIBYTE;
    assert_eq!(cluster.settle().shortages, [Shortage::Overfull(NodeId::new(4))]);
    assert_eq!(held(&cluster), [10, 10, 20, 20]);
}

#[test]
fn a_copy_to_a_disk_that_fills_up_meanwhile_is_canceled() {
    let mut cluster = cluster(1, &[("", 100)]);
    cluster.join("", 100 * GIBIBYTE);
    cluster.round(&mut Outcome::default());
    assert_eq!(held(&cluster), [20, 2]);
    cluster.node(2).capacity = 0;
    assert_eq!(cluster.settle().copied_bytes, 0);
    assert_eq!(held(&cluster), [20, 0]);
}

#[test]
fn a_drain_that_does_not_fit_keeps_its_replicas_until_there_is_space() {
    for replicas in 1..=3 {
        let mut cluster = cluster(replicas, &vec![("", 100); replicas]);
        cluster.join("", 10 * GIBIBYTE);
        cluster.draining.insert(NodeId::new(1));
        assert_eq!(cluster.settle().shortages, [Shortage::Drain(NodeId::new(1)); 11]);
        assert_eq!(held(&cluster)[0], 11);
        cluster.join("", 100 * GIBIBYTE);
        assert_eq!(cluster.settle().shortages, []);
        assert_eq!(held(&cluster)[0], 0);
    }
}

#[test]
fn a_lost_zone_is_rebuilt_only_as_far_as_the_others_can_hold_it() {
    let mut cluster = cluster(3, &[("a", 15), ("a", 15), ("b", 15), ("b", 15), ("c", 30)]);
    cluster.disks.lost.insert(NodeId::new(5));
    assert_eq!(cluster.settle().shortages, [Shortage::LostZone; 12]);
    assert_eq!(held(&cluster), [12; 5]);
    cluster.disks.lost.clear();
    assert_eq!(cluster.settle().shortages, []);
    cluster.assert_zones();
}

#[test]
fn a_repair_uses_another_zone_if_its_own_is_full() {
    let mut cluster = cluster(3, &[("a", 99), ("a", 99), ("b", 99), ("c", 10), ("c", 99)]);
    cluster.disks.lost.insert(NodeId::new(5));
    assert_eq!(cluster.settle().shortages, [Shortage::Spread; 11]);
    assert_eq!(held(&cluster)[2..], [20, 9, 0]);
}

#[test]
fn a_repair_does_not_wait_for_an_absent_node() {
    let mut cluster = cluster(3, &[("", 99); 3]);
    cluster.join("", 99 * GIBIBYTE);
    cluster.join("", 99 * GIBIBYTE);
    cluster.disks.lost.insert(NodeId::new(1));
    cluster.disks.absent.insert(NodeId::new(4));
    cluster.settle();
    assert_eq!(held(&cluster), [0, 20, 20, 0, 20]);
}

#[test]
fn a_sample_of_the_large_simulation_converges() {
    run_events(30, 160, 1, |_, _| {});
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(32) })]

    #[test]
    fn tight_disks_never_overflow_and_noise_in_the_sizes_causes_no_lasting_movement(
        joining in prop::collection::vec((0..3_usize, 20..400_u64), 2..6),
        replicas in 1..6_usize,
        seed in any::<u64>(),
    ) {
        let zones = ["a", "b", "c"];
        let mut cluster = Cluster::new(16, replicas, seed);
        (0..replicas).for_each(|at| cluster.join(zones[at % 3], 600 * GIBIBYTE));
        cluster.populate();
        joining.iter().for_each(|(zone, size)| cluster.join(zones[*zone], size * GIBIBYTE));
        cluster.measure();
        for _ in 0..seed % 8 {
            cluster.round(&mut Outcome::default());
        }
        cluster.draining.insert(NodeId::new(1));
        cluster.disks.lost.extend((replicas >= 3).then_some(NodeId::new(2)));
        cluster.settle();
        cluster.assert_zones();
        let small = cluster.disks.shard_bytes.clone();
        let large = small.iter().map(|(shard, bytes)| (*shard, bytes + bytes / 20)).collect();
        let mut copied = Vec::new();
        for sizes in [&large, &small].repeat(5) {
            cluster.disks.shard_bytes.clone_from(sizes);
            copied.push(cluster.settle().copied_bytes);
        }
        prop_assert!(copied.ends_with(&[0, 0]), "{copied:?}");
    }
}
