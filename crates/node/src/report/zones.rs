//! Reports what the loss of each zone would stop, and layouts of zones that cannot work well.

use std::collections::{BTreeMap, BTreeSet};

use breccia_ring::Weight;
use breccia_types::{MemberStatus, NodeId, ShardId};

use crate::report::doctor::{Finding, Severity};
use crate::report::overview::{ClusterOverview, ReplicaOverview, ShardOverview};

/// The number of nodes or shards that a finding names before it counts the rest.
const NAMED_MAX: usize = 4;
/// A zone is reported as small if another one that stores as much has this many times its weight.
const WEIGHT_RATIO_REPORTED: u64 = 2;

/// The nodes with one label.
#[derive(Default)]
struct Zone {
    nodes: BTreeSet<NodeId>,
    /// The number of nodes that are not being drained.
    active: usize,
    /// The total weight of the active nodes.
    weight: u64,
}

type Zones<'a> = BTreeMap<&'a str, Zone>;

/// Returns no finding if the cluster has no zones, or would survive the loss of each.
pub(super) fn zone_findings(
    overview: &ClusterOverview,
    weight_of: impl Fn(NodeId) -> Weight,
) -> Vec<Finding> {
    let mut zones = Zones::new();
    for member in overview.nodes.iter().map(|node| &node.member) {
        let zone = zones.entry(member.zone.as_str()).or_default();
        zone.nodes.insert(member.node);
        if member.status == MemberStatus::Active {
            zone.active += 1;
            zone.weight += u64::from(weight_of(member.node).get());
        }
    }
    zones.remove("");
    if zones.is_empty() {
        return Vec::new();
    }
    let replicas = usize::from(overview.replicas_wanted);
    let flaw = unlabeled_nodes(overview).or_else(|| impossible_layout(&zones, replicas));
    let remedy = flaw.as_ref().map(|finding| finding.advice.clone());
    let mut findings = Vec::from_iter(flaw.or_else(|| small_zone(&zones, replicas)));
    for (name, zone) in &zones {
        findings.extend(zone_loss(overview, name, zone, remedy.as_deref()));
    }
    findings
}

fn unlabeled_nodes(overview: &ClusterOverview) -> Option<Finding> {
    let members = overview.nodes.iter().map(|node| &node.member);
    let unlabeled = members.filter(|it| it.zone.is_empty() && it.status == MemberStatus::Active);
    let names: Vec<_> = unlabeled.map(|member| member.peer.clone()).collect();
    (!names.is_empty()).then(|| Finding {
        severity: Severity::Warning,
        subject: "cluster".into(),
        message: format!(
            "has nodes without a zone ({}): the replicas of a shard may fail together",
            list(&names)
        ),
        advice: "restart each node that has no zone with --zone, one at a time".into(),
    })
}

/// Reports zones over which no placement can spread the voters of a shard safely.
fn impossible_layout(zones: &Zones<'_>, replicas: usize) -> Option<Finding> {
    let sizes: Vec<_> = zones.values().map(|zone| zone.active).filter(|size| *size > 0).collect();
    // A shard has an odd number of voters, of which each zone may have only a minority.
    let minority = replicas.min(sizes.iter().sum()).saturating_sub(1) / 2;
    let placeable: usize = sizes.iter().map(|size| minority.min(*size)).sum();
    let (cause, advice) = if sizes.len() < 3 {
        ("it has fewer than three zones", "add nodes until there are three zones of equal size")
    } else if replicas < 3 {
        ("its shards have fewer than three replicas", "run `breccia replicas 3`")
    } else if placeable <= 2 * minority {
        (
            "too few nodes are outside its largest zone to hold a majority of the replicas",
            "add nodes to the smaller zones, or run `breccia replicas 3`",
        )
    } else {
        return None;
    };
    Some(Finding {
        severity: Severity::Warning,
        subject: "cluster".into(),
        message: format!("cannot be protected against the loss of a zone: {cause}"),
        advice: advice.into(),
    })
}

/// With no more zones than replicas, each zone stores all data, whatever its size.
fn small_zone(zones: &Zones<'_>, replicas: usize) -> Option<Finding> {
    let active = || zones.iter().filter(|(_, zone)| zone.active > 0);
    let (name, smallest) = active().min_by_key(|(_, zone)| zone.weight)?;
    let (other, largest) = active().max_by_key(|(_, zone)| zone.weight)?;
    let is_small = smallest.weight * WEIGHT_RATIO_REPORTED <= largest.weight;
    (is_small && active().count() <= replicas).then(|| Finding {
        severity: Severity::Info,
        subject: format!("zone {name}"),
        message: format!(
            "holds every shard on nodes with a total weight of {}, while zone {other} has {}",
            smallest.weight, largest.weight
        ),
        advice: "add the next nodes to this zone, before its disks fill".into(),
    })
}

/// Reports the shards that need a zone for their majority, always or while other replicas are down.
fn zone_loss(
    overview: &ClusterOverview,
    name: &str,
    zone: &Zone,
    remedy: Option<&str>,
) -> Option<Finding> {
    let is_outside = |replica: &ReplicaOverview| !zone.nodes.contains(&replica.node);
    let is_working =
        |replica: &ReplicaOverview| replica.role.is_some() && replica.trouble.is_none();
    let would_stop = |shard: &&ShardOverview| {
        !has_majority(shard, is_outside)
            || has_majority(shard, is_working)
                && !has_majority(shard, |it| is_working(it) && is_outside(it))
    };
    let stopped: Vec<_> = overview.shards.iter().filter(would_stop).collect();
    if stopped.is_empty() {
        return None;
    }
    let ids = stopped.iter().map(|shard| ShardId::new(shard.shard));
    let data: Vec<_> = ids.filter(|id| *id != ShardId::META).map(|id| id.to_string()).collect();
    let mut effects = Vec::new();
    if !data.is_empty() {
        effects.push(format!("reads and writes of {}", list(&data)));
    }
    if data.len() < stopped.len() {
        effects.push("the meta shard (SQL, table changes, repairs and backups)".to_owned());
    }
    let mut message = format!("its loss would stop {}", effects.join(", and "));
    let only_here = stopped.iter().filter(|it| !it.replicas.iter().any(is_outside)).count();
    if only_here > 0 {
        message = format!("{message}; it has every copy of {only_here} of these shards");
    }
    let advice = if stopped.iter().all(|shard| has_majority(shard, is_outside)) {
        "replicas in other zones are unavailable; bring them back before you stop a node here"
    } else if let Some(remedy) = remedy {
        remedy
    } else if overview.replicas_wanted.is_multiple_of(2) {
        "the zone has a majority of the voters; choose an odd number with `breccia replicas`"
    } else {
        "the zone has a majority of the voters; they move once all nodes are running and have \
         disk space; see `breccia plan`"
    };
    let subject = format!("zone {name}");
    Some(Finding { severity: Severity::Warning, subject, message, advice: advice.into() })
}

fn has_majority(shard: &ShardOverview, counts: impl Fn(&ReplicaOverview) -> bool) -> bool {
    let voters = || shard.replicas.iter().filter(|replica| replica.votes);
    voters().filter(|replica| counts(replica)).count() * 2 > voters().count()
}

fn list(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((named, rest)) if !rest.is_empty() => {
            format!("{} and {} more", named.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use breccia_types::Member;

    use super::*;
    use crate::report::overview::NodeOverview;
    use crate::report::status::ShardRole;

    /// `zones` has a letter for each node, which is a capital if the node is down, or `-`. `data`
    /// and `meta` have the positions of a shard's voters, as digits.
    fn findings(zones: &str, data: &str, meta: &str) -> Vec<String> {
        let node = |(id, zone): (u64, char)| {
            let zone = zone.to_lowercase().filter(|it| *it != '-').collect();
            let member =
                Member { node: NodeId::new(id), peer: format!("n{id}"), zone, ..Member::default() };
            NodeOverview { member, status: None, unreachable: None, is_joining: false, heard: None }
        };
        let replica = |digit: u8| {
            let node = NodeId::new(u64::from(digit - b'0'));
            let is_down = zones.as_bytes()[usize::from(digit - b'0')].is_ascii_uppercase();
            let role = (!is_down).then_some(ShardRole::Follower);
            ReplicaOverview {
                node,
                votes: true,
                role,
                lag: None,
                behind_millis: None,
                trouble: None,
            }
        };
        let shard = |shard, voters: &str| ShardOverview {
            shard,
            slot_first: 0,
            slot_last: 0,
            leader: None,
            replicas: voters.bytes().map(replica).collect(),
            status: None,
        };
        let overview = ClusterOverview {
            cluster: String::new(),
            node: NodeId::new(0),
            epoch: 1,
            replicas_wanted: u8::try_from(data.len()).expect("a small number"),
            nodes: (0..).zip(zones.chars()).map(node).collect(),
            shards: vec![shard(0, data), shard(ShardId::META.get(), meta)],
        };
        let found = zone_findings(&overview, |_| Weight::default());
        found.iter().map(|it| format!("{}: {}: {}", it.subject, it.message, it.advice)).collect()
    }

    #[test]
    fn each_layout_gets_its_cause_and_the_effect_of_losing_each_zone() {
        for (zones, data, meta, expected) in [
            ("---", "012", "012", vec![]),
            ("abc", "012", "012", vec![]),
            ("aabbcc", "01234", "01234", vec![]),
            ("aaabcd", "034", "034", vec![]),
            ("aaabbcc", "035", "01234", vec!["zone a: its loss would stop the meta shard"]),
            ("aabbcc", "023", "01234", vec!["b: its loss would stop reads and writes of s0:"]),
            ("abC", "012", "012", vec!["bring them back", "zone b: its loss"]),
            ("aBC", "012", "012", vec![]),
            ("aAbBcc", "013", "024", vec!["zone a: its loss would stop reads and writes of s0:"]),
            ("a--", "012", "012", vec!["without a zone (n1, n2)"]),
            ("aaa", "012", "012", vec!["fewer than three zones", "every copy of 2"]),
            ("aab", "012", "012", vec!["fewer than three zones", "backups): add nodes"]),
            ("abc", "1", "012", vec!["fewer than three replicas", "every copy of 1"]),
            ("aaabc", "01234", "034", vec!["outside its largest zone", "zone a: its loss"]),
            ("aabbc", "024", "01234", vec!["zone c: holds every shard"]),
        ] {
            let found = findings(zones, data, meta);
            assert_eq!(found.len(), expected.len(), "{zones}: {found:?}");
            for (finding, text) in found.iter().zip(expected) {
                assert!(finding.contains(text), "{zones}: {finding}");
            }
        }
    }
}
