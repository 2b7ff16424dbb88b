use super::*;

fn topology() -> Topology {
    let shard = |slot_first, slot_last, leader| v1::ShardRoute {
        slot_first,
        slot_last,
        leader: Some(leader),
        replicas: vec![1, 2, 9],
    };
    let addresses = ["a:1", "b:1", "d:1"].map(str::to_owned).to_vec();
    let shards = vec![shard(8_192, 16_383, 1), shard(0, 8_191, 0)];
    Topology::new(v1::RoutesResponse { digest: 7, addresses, shards, cluster: "c".into() })
}

fn slot(raw: u16) -> Slot {
    Slot::new(raw).expect("a slot")
}

fn choose(target: Target, doubtful: &[&str], draw: usize) -> String {
    let given: [Address; 1] = ["seed:1".into()];
    let is_doubtful = |address: &Address| doubtful.contains(&&**address);
    topology().choose(target, &given, is_doubtful, draw).expect("an address").to_string()
}

#[test]
fn shards_are_sorted_and_unknown_indexes_are_skipped() {
    let shard = |slot_first, slot_last, leader: &str| Shard {
        slot_first,
        slot_last,
        leader: Some(leader.into()),
        replicas: vec!["b:1".into(), "d:1".into()],
    };
    let nodes = vec!["a:1".into(), "b:1".into(), "d:1".into()];
    let shards = vec![shard(0, 8_191, "a:1"), shard(8_192, 16_383, "b:1")];
    assert_eq!(topology(), Topology { nodes, shards, digest: 7, cluster: "c".into() });
}

#[test]
fn each_slot_has_the_leader_of_its_shard() {
    let topology = topology();
    for (raw, leader) in [(0, "a:1"), (8_191, "a:1"), (8_192, "b:1"), (16_383, "b:1")] {
        assert_eq!(topology.leader_of(slot(raw)).map(|it| &**it), Some(leader), "slot {raw}");
    }
    assert!(topology.is_whole());
}

#[test]
fn a_leader_that_does_not_answer_is_none() {
    let mut topology = topology();
    topology.shards[0].leader = None;
    assert_eq!(topology.leader_of(slot(0)), None);
    assert!(!topology.is_whole());
    assert!(!Topology::default().is_whole());
    assert_eq!(Topology::default().leader_of(slot(0)), None);
}

#[test]
fn the_leader_is_asked_then_others_then_what_was_given_then_anyone() {
    let leader = Target::Leader(slot(0));
    assert_eq!(choose(leader, &[], 1), "a:1");
    assert_eq!(choose(leader, &["a:1"], 0), "b:1");
    assert_eq!(choose(leader, &["a:1", "b:1", "d:1"], 0), "seed:1");
    assert_eq!(choose(leader, &["a:1", "b:1", "d:1", "seed:1"], 1), "b:1");
}

#[test]
fn replicas_in_service_are_asked_in_turn_and_any_node_for_what_has_no_slot() {
    let asked = |target| (0..3).map(move |draw| choose(target, &[], draw));
    assert!(asked(Target::Replica(slot(0))).eq(["b:1", "d:1", "b:1"]));
    assert!(asked(Target::Anyone).eq(["a:1", "b:1", "d:1"]));
    assert_eq!(choose(Target::Replica(slot(0)), &["b:1"], 0), "d:1");
}

#[test]
fn before_anything_is_known_what_was_given_is_asked() {
    let nothing = Topology::default();
    let target = Target::Leader(slot(0));
    let given: [Address; 1] = ["seed:1".into()];
    assert_eq!(nothing.choose(target, &given, |_| false, 7).as_deref(), Some("seed:1"));
    assert_eq!(nothing.choose(target, &[], |_| false, 7), None);
}
